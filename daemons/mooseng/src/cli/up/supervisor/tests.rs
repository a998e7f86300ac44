//! Supervisor tests with processes that sleep, exit or ignore SIGTERM.

use super::*;
use crate::testing::{TempDir, WAIT_MAX, runtime, wait_until};

fn shell(name: &str, script: &str) -> ProcessSpec {
    ProcessSpec {
        name: name.to_owned(),
        program: PathBuf::from("/bin/sh"),
        arguments: vec!["-c".into(), script.into()],
        log: Some(PathBuf::from("/dev/null")),
        stop_first: false,
        optional: false,
    }
}

const FAST: SupervisorConfig = SupervisorConfig {
    pause: Duration::from_millis(10),
    exits_max: 3,
    stable_after: Duration::MAX,
    stop_timeout: Duration::from_millis(200),
    rotate_every: Duration::from_millis(20),
    log_bytes_max: 1_000,
};

/// Supervises until the supervisor gives up and has stopped all processes. Returns its error.
fn run_until_failure(children: Vec<ProcessSpec>) -> String {
    let supervisor =
        async { timeout(WAIT_MAX, Supervisor::new(children, FAST).run(std::future::pending())).await };
    runtime().block_on(supervisor).expect("the supervisor gives up").unwrap_err()
}

/// Supervises until `reached` holds, and then for `extra`. Returns the duration of the shutdown.
fn run_until(
    children: Vec<ProcessSpec>,
    config: SupervisorConfig,
    extra: Duration,
    reached: impl Fn() -> bool,
) -> Duration {
    runtime().block_on(async {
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
    let directory = TempDir::fresh();
    let pid = directory.path().join("pid");
    let steady = shell("one", &format!("echo $$ > {}; exec sleep 600", pid.display()));
    let crashing = shell("two", &format!("until test -s {}; do sleep 0.01; done; exit 3", pid.display()));
    assert_eq!(
        run_until_failure(vec![steady, crashing]),
        "two exited 3 times in a row (exit status: 3); see /dev/null"
    );
    wait_until("the other process is gone", || !PathBuf::from("/proc").join(read(&pid).trim()).exists());
}

#[test]
fn an_optional_process_is_not_restarted_after_a_clean_exit() {
    let directory = TempDir::fresh();
    let starts = directory.path().join("starts");
    let script = format!("echo >> {}", starts.display());
    let leaver = ProcessSpec { optional: true, ..shell("leaver", &script) };
    // The extra time lets a wrong restart happen.
    run_until(vec![leaver], FAST, Duration::from_millis(300), || !read(&starts).is_empty());
    assert_eq!(read(&starts).len(), 1);
}

#[test]
fn a_failing_optional_process_is_abandoned() {
    let directory = TempDir::fresh();
    let starts = directory.path().join("starts");
    let script = format!("echo >> {}; exit 1", starts.display());
    let failing = ProcessSpec { optional: true, ..shell("failing", &script) };
    let children = vec![failing, shell("steady", "sleep 60")];
    // The extra time lets a wrong restart happen.
    run_until(children, FAST, Duration::from_millis(700), || read(&starts).len() >= 3);
    assert_eq!(read(&starts).len(), 3, "a failing process is started `exits_max` times");
}

#[test]
fn a_process_that_ignores_sigterm_is_killed() {
    let directory = TempDir::fresh();
    let ready = directory.path().join("ready");
    let script = format!("trap '' TERM; echo $$ > {}; while :; do sleep 0.05; done", ready.display());
    let took =
        run_until(vec![shell("stubborn", &script)], FAST, Duration::ZERO, || read(&ready).ends_with('\n'));
    assert!(took >= FAST.stop_timeout, "SIGTERM comes first: {took:?}");
    wait_until("SIGKILL follows", || !PathBuf::from("/proc").join(read(&ready).trim()).exists());
}

#[test]
fn log_size_is_bounded() {
    let directory = TempDir::fresh();
    let log = directory.path().join("log");
    // Each round exceeds the limit by one byte and waits for the rotation.
    let script = format!(
        "for round in 1 2 3; do printf %01001d 0 >&2; while test -s {}; do sleep 0.01; done; done
         printf end >&2; exec sleep 60",
        log.display()
    );
    let talker = ProcessSpec { log: Some(log.clone()), ..shell("talker", &script) };
    run_until(vec![talker], FAST, Duration::ZERO, || read(&log) == "end");
    let length = |path: &std::path::Path| std::fs::metadata(path).unwrap().len();
    let (now, before) = (length(&log), length(&logs::rotated(&log)));
    assert_eq!((now, before), (3, FAST.log_bytes_max));
}

#[test]
fn a_spawn_error_names_the_process_and_program() {
    let missing = ProcessSpec { program: PathBuf::from("/nowhere/mooseng"), ..shell("three", "") };
    let why = run_until_failure(vec![missing]);
    assert!(why.starts_with("three cannot be started: /nowhere/mooseng: "), "{why}");
}

/// The other processes still run while the dependent one shuts down.
#[test]
fn a_dependent_process_is_stopped_first() {
    let directory = TempDir::fresh();
    let marker = directory.path().join("marker");
    let ready = marker.with_extension("ready");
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
    assert_eq!(read(&marker), "yes\n");
}
