//! Supervisor tests with processes that sleep, exit or ignore SIGTERM.

use super::*;

fn shell(name: &str, script: &str) -> ProcessSpec {
    ProcessSpec {
        name: name.to_owned(),
        program: PathBuf::from("/bin/sh"),
        arguments: vec!["-c".into(), script.into()],
        log: PathBuf::from("/dev/null"),
        stop_first: false,
        optional: false,
    }
}

const FAST: SupervisorConfig = SupervisorConfig {
    pause: Duration::from_millis(10),
    exits_max: 3,
    stable_after: Duration::from_secs(60),
    stop_timeout: Duration::from_millis(200),
    rotate_every: Duration::from_millis(20),
    log_bytes_max: 1_000,
};

fn run(children: Vec<ProcessSpec>, stop_after: Duration) -> (Result<(), String>, Duration) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let start = Instant::now();
        let result = Supervisor::new(children, FAST).run(tokio::time::sleep(stop_after)).await;
        (result, start.elapsed())
    })
}

#[test]
fn a_crash_loop_stops_all_processes() {
    let (result, took) = run(vec![shell("one", "sleep 60"), shell("two", "exit 3")], Duration::from_secs(30));
    let why = result.unwrap_err();
    assert_eq!(why, "two exited 3 times in a row (exit status: 3); see /dev/null");
    assert!(took < Duration::from_secs(10), "the other one was stopped: {took:?}");
}

#[test]
fn an_optional_process_is_not_restarted_after_a_clean_exit() {
    let name = format!("mooseng-supervisor-starts-{}", std::process::id());
    let starts = std::env::temp_dir().join(name);
    let _ = std::fs::remove_file(&starts);
    let script = format!("echo >> {}", starts.display());
    let leaver = ProcessSpec { optional: true, ..shell("leaver", &script) };
    let (result, took) = run(vec![leaver], Duration::from_millis(300));
    let count = std::fs::read_to_string(&starts).unwrap().len();
    std::fs::remove_file(&starts).unwrap();
    assert_eq!((result, count), (Ok(()), 1), "{took:?}");
}

#[test]
fn a_failing_optional_process_is_abandoned() {
    let name = format!("mooseng-supervisor-falls-{}", std::process::id());
    let starts = std::env::temp_dir().join(name);
    let _ = std::fs::remove_file(&starts);
    let script = format!("echo >> {}; exit 1", starts.display());
    let failing = ProcessSpec { optional: true, ..shell("failing", &script) };
    let (result, _) = run(vec![failing, shell("steady", "sleep 60")], Duration::from_millis(700));
    let count = std::fs::read_to_string(&starts).unwrap().len();
    std::fs::remove_file(&starts).unwrap();
    assert_eq!((result, count), (Ok(()), 3), "a failing process is started `exits_max` times");
}

#[test]
fn a_process_that_ignores_sigterm_is_killed() {
    let stubborn = shell("stubborn", "trap '' TERM; while :; do sleep 0.05; done");
    let (result, took) = run(vec![stubborn], Duration::from_millis(200));
    assert_eq!(result, Ok(()));
    assert!(took >= Duration::from_millis(400), "SIGTERM comes first: {took:?}");
    assert!(took < Duration::from_secs(10), "SIGKILL follows: {took:?}");
}

#[test]
fn log_size_is_bounded() {
    let log = std::env::temp_dir().join(format!("mooseng-supervisor-log-{}", std::process::id()));
    let script = "while :; do echo 0123456789 >&2; sleep 0.002; done";
    let talker = ProcessSpec { log: log.clone(), ..shell("talker", script) };
    assert_eq!(run(vec![talker], Duration::from_secs(3)).0, Ok(()));
    let length = |path: &std::path::Path| std::fs::metadata(path).unwrap().len();
    let (now, before) = (length(&log), length(&logs::rotated(&log)));
    std::fs::remove_file(logs::rotated(&log)).unwrap();
    std::fs::remove_file(&log).unwrap();
    assert!(now < 2_500 && before <= 1_000, "{now} bytes, and {before} before");
}

#[test]
fn a_spawn_error_names_the_process_and_program() {
    let missing = ProcessSpec { program: PathBuf::from("/nowhere/mooseng"), ..shell("three", "") };
    let why = run(vec![missing], Duration::from_secs(30)).0.unwrap_err();
    assert!(why.starts_with("three cannot be started: /nowhere/mooseng: "), "{why}");
}

/// The other processes still run while the dependent one shuts down.
#[test]
fn a_dependent_process_is_stopped_first() {
    let name = format!("mooseng-supervisor-{}", std::process::id());
    let marker = std::env::temp_dir().join(name);
    let _ = std::fs::remove_file(&marker);
    let script = format!(
        "trap 'sleep 0.1; kill -0 $(cat {0}) && echo yes > {0}; exit' TERM; while :; do sleep 0.02; done",
        marker.display()
    );
    let used = shell("used", &format!("echo $$ > {}; while :; do sleep 0.02; done", marker.display()));
    let user = ProcessSpec { stop_first: true, ..shell("user", &script) };
    let (result, _) = run(vec![used, user], Duration::from_millis(300));
    assert_eq!(result, Ok(()));
    let contents = std::fs::read_to_string(&marker).unwrap();
    std::fs::remove_file(&marker).unwrap();
    assert_eq!(contents, "yes\n");
}
