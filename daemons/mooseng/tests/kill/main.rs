//! Crash test for the journal on a real disk. A child process appends from many tasks and prints each
//! acknowledgement. The test kills it at a random time, reopens the journal and compares the recovered
//! records with that output. This repeats on the same journal. The page cache survives SIGKILL, so only the
//! simulator covers pages lost in a power failure.

#![allow(clippy::disallowed_methods, reason = "these tests kill real processes")]

#[path = "../support/binary.rs"]
mod binary;
mod child;
mod chunk;
mod expected;
mod full_store;
mod many_parts;
mod record;
#[path = "../support/mod.rs"]
mod support;

use expected::Expected;
use mooseng_core::random::{self, Rng};
use mooseng_machine::RealEnv;
use mooseng_storage::{Journal, JournalConfig, JournalRecord, Tail};
use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};
use support::{TempDir, WAIT_MAX, runtime};

const KILLS: u32 = 80;
/// Time limit. A slow machine performs fewer kills, but at least `KILLS_MIN`.
const SECONDS_MAX: u64 = 50;
/// Minimum for a meaningful run.
const KILLS_MIN: u32 = 50;
/// Environment variable that passes the data directory to the child.
const DIRECTORY: &str = "MOOSENG_KILL_TEST_DIRECTORY";
const JOURNAL: &str = "journal";

fn config() -> JournalConfig {
    JournalConfig { segment_bytes: 256 << 10, batch_bytes_max: 64 << 10, sector_bytes: 4_096 }
}

#[test]
#[ignore = "the child of the test below, which starts and kills it"]
fn child() {
    let directory = std::env::var_os(DIRECTORY).expect("only the test below runs this");
    runtime().block_on(child::append_forever(Path::new(&directory)));
}

#[test]
fn acknowledged_appends_survive_kill_9() {
    let directory = TempDir::fresh();
    with_env(&directory, async |env| {
        Journal::format(&env, JOURNAL, &config()).await.expect("a new journal");
    });
    let mut expected = Expected::default();
    let mut rng = random::stream(u64::from(std::process::id()), "kill", 0, 0);
    let start = Instant::now();
    let kills_max =
        std::env::var("MOOSENG_JOURNAL_KILLS").map_or(KILLS, |text| text.parse().expect("a number"));
    let (mut kills, mut torn) = (0, 0);
    while kills < KILLS_MIN || (kills < kills_max && start.elapsed() < Duration::from_secs(SECONDS_MAX)) {
        let lifetime = Duration::from_micros(rng.below(120_000));
        // On a slow machine, wait for enough appends that they outnumber the kills.
        let acks_min = (u64::from(kills) + 2).saturating_sub(expected.acknowledged());
        let status =
            run_and_kill(directory.path().as_os_str(), acks_min, lifetime, |line| expected.parse_line(line));
        assert!(status.code().is_none(), "the child ended by itself: {status}");
        kills += 1;
        let (records, tail) = reopen(&directory);
        match tail {
            Tail::Clean => {}
            Tail::Ambiguous { .. } => torn += 1,
            damaged @ Tail::Damaged { .. } => panic!("after kill {kills}: {damaged:?}"),
        }
        expected.compare(&records).unwrap_or_else(|why| panic!("after kill {kills}: {why}"));
    }
    let acked = expected.acknowledged();
    eprintln!("{kills} kills, {torn} torn tails, {acked} acknowledged appends");
    assert!(acked > u64::from(kills), "too few appends: {acked}");
}

/// Runs the child, kills it after `lifetime`, and passes each complete output line to `on_line`.
/// The lifetime starts after `acks_min` acknowledgements.
fn run_and_kill(
    directory: &OsStr,
    acks_min: u64,
    lifetime: Duration,
    mut on_line: impl FnMut(&str),
) -> ExitStatus {
    let mut child = Command::new(std::env::current_exe().expect("this test has a file"))
        .args(["--exact", "child", "--ignored", "--nocapture"])
        .env(DIRECTORY, directory)
        .stdout(Stdio::piped())
        .spawn()
        .expect("the child starts");
    let mut output = BufReader::new(child.stdout.take().expect("piped"));
    let (started, start) = channel();
    let reader = std::thread::spawn(move || {
        let mut lines = Vec::new();
        let mut line = String::new();
        let mut acks = 0;
        while output.read_line(&mut line).expect("the child writes text") > 0 {
            acks += u64::from(line.starts_with("ack "));
            if acks >= acks_min {
                let _ = started.send(());
            }
            // Ignore a last line that the kill left incomplete.
            if line.ends_with('\n') {
                lines.push(std::mem::take(&mut line));
            }
        }
        lines
    });
    // Wait for output first, so that a slow start does not use up the lifetime.
    let progress = start.recv_timeout(WAIT_MAX);
    std::thread::sleep(lifetime);
    child.kill().expect("the child can be killed");
    let status = child.wait().expect("the child can be waited for");
    assert!(progress.is_ok(), "the child made no progress: {status}");
    for line in reader.join().expect("the reader does not panic") {
        on_line(line.trim_end());
    }
    status
}

fn reopen(directory: &TempDir) -> (Vec<JournalRecord>, Tail) {
    with_env(directory, async |env| {
        let (journal, recovered) = Journal::open(&env, JOURNAL, config()).await.expect("reopen");
        if recovered.tail != Tail::Clean {
            journal.resolve_tail().await.expect("resolve the tail");
        }
        (recovered.records, recovered.tail)
    })
}

/// Runs `job` in a new `RealEnv`. On return, its tasks have stopped and the directory is unlocked.
fn with_env<T>(directory: &TempDir, job: impl AsyncFnOnce(RealEnv) -> T) -> T {
    runtime().block_on(async { job(RealEnv::start(directory.path()).expect("an Env")).await })
}
