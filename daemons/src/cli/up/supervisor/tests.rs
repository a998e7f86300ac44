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

/// A longer wait counts as a hang.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Supervises until `reached` holds, and then for `extra`. Returns the duration of the shutdown.
fn run_until(
    children: Vec<ProcessSpec>,
    config: SupervisorConfig,
    extra: Duration,
    reached: impl Fn() -> bool,
) -> Duration {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let end = Instant::now() + WAIT_MAX;
        let mut stopped = None;
        let stop = async {
            while !reached() {
                if Instant::now() >= end {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            tokio::time::sleep(extra).await;
            stopped = Some(Instant::now());
        };
        Supervisor::new(children, config).run(stop).await.unwrap();
        stopped.expect("the processes reach the expected state").elapsed()
    })
}

/// Reads a file. A missing file counts as empty.
fn read(path: &std::path::Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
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
    // The extra time lets a wrong restart happen.
    run_until(vec![leaver], FAST, Duration::from_millis(300), || !read(&starts).is_empty());
    let count = std::fs::read_to_string(&starts).unwrap().len();
    std::fs::remove_file(&starts).unwrap();
    assert_eq!(count, 1);
}

#[test]
fn a_failing_optional_process_is_abandoned() {
    let name = format!("mooseng-supervisor-falls-{}", std::process::id());
    let starts = std::env::temp_dir().join(name);
    let _ = std::fs::remove_file(&starts);
    let script = format!("echo >> {}; exit 1", starts.display());
    let failing = ProcessSpec { optional: true, ..shell("failing", &script) };
    let children = vec![failing, shell("steady", "sleep 60")];
    // The extra time lets a wrong restart happen.
    run_until(children, FAST, Duration::from_millis(700), || read(&starts).len() >= 3);
    let count = std::fs::read_to_string(&starts).unwrap().len();
    std::fs::remove_file(&starts).unwrap();
    assert_eq!(count, 3, "a failing process is started `exits_max` times");
}

#[test]
fn a_process_that_ignores_sigterm_is_killed() {
    let ready = std::env::temp_dir().join(format!("mooseng-supervisor-trap-{}", std::process::id()));
    let _ = std::fs::remove_file(&ready);
    let script = format!("trap '' TERM; echo > {}; while :; do sleep 0.05; done", ready.display());
    let took = run_until(vec![shell("stubborn", &script)], FAST, Duration::ZERO, || read(&ready) == "\n");
    std::fs::remove_file(&ready).unwrap();
    assert!(took >= FAST.stop_timeout, "SIGTERM comes first: {took:?}");
    assert!(took < Duration::from_secs(10), "SIGKILL follows: {took:?}");
}

#[test]
fn log_size_is_bounded() {
    let log = std::env::temp_dir().join(format!("mooseng-supervisor-log-{}", std::process::id()));
    let _ = std::fs::remove_file(&log);
    // Each round exceeds the limit by one byte and waits for the rotation.
    let script = format!(
        "for round in 1 2 3; do printf %01001d 0 >&2; while test -s {}; do sleep 0.01; done; done
         printf end >&2; exec sleep 60",
        log.display()
    );
    let talker = ProcessSpec { log: log.clone(), ..shell("talker", &script) };
    run_until(vec![talker], FAST, Duration::ZERO, || read(&log) == "end");
    let length = |path: &std::path::Path| std::fs::metadata(path).unwrap().len();
    let (now, before) = (length(&log), length(&logs::rotated(&log)));
    std::fs::remove_file(logs::rotated(&log)).unwrap();
    std::fs::remove_file(&log).unwrap();
    assert_eq!((now, before), (3, FAST.log_bytes_max));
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
    let ready = marker.with_extension("ready");
    let _ = std::fs::remove_file(&marker);
    let _ = std::fs::remove_file(&ready);
    let script = format!(
        "trap 'sleep 0.1; kill -0 $(cat {0}) && echo yes > {0}; exit' TERM
         echo > {1}; while :; do sleep 0.02; done",
        marker.display(),
        ready.display()
    );
    let used = shell("used", &format!("echo $$ > {}; while :; do sleep 0.02; done", marker.display()));
    let user = ProcessSpec { stop_first: true, ..shell("user", &script) };
    let config = SupervisorConfig { stop_timeout: WAIT_MAX, ..FAST };
    let started = || read(&ready) == "\n" && !read(&marker).is_empty();
    run_until(vec![used, user], config, Duration::ZERO, started);
    std::fs::remove_file(&ready).unwrap();
    let contents = std::fs::read_to_string(&marker).unwrap();
    std::fs::remove_file(&marker).unwrap();
    assert_eq!(contents, "yes\n");
}
