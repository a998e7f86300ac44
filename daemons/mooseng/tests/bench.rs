//! `mooseng bench` as a user runs it. No test judges a time.

#![allow(clippy::disallowed_methods, reason = "these tests run real processes")]

#[path = "support/binary.rs"]
mod binary;
mod support;

use binary::{failure, mooseng, stdout};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::fs;
use std::process::{Command, Output};
use support::{KillOnDrop, TempDir, leave_out, wait_until};

/// A database, and the directory `target` with one file of the user's.
struct Place(TempDir);

impl Place {
    fn new() -> Self {
        let directory = TempDir::fresh();
        fs::create_dir(directory.path().join("target")).expect("mkdir");
        fs::write(directory.path().join("target/kept"), "").expect("write");
        Self(directory)
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = mooseng(&["bench"]);
        command
            .args(arguments.split(' '))
            .current_dir(self.0.path())
            .env("MOOSENG_BENCH_DATABASE", "results");
        command
    }

    fn run(&self, arguments: &str) -> Output {
        self.command(arguments).output().expect("the binary starts")
    }

    fn json(&self, arguments: &str) -> Value {
        serde_json::from_str(&stdout(self.run(&format!("{arguments} --json")))).expect("JSON")
    }

    fn assert_clean(&self) {
        let entries = fs::read_dir(self.0.path().join("target")).expect("readdir");
        assert_eq!(Vec::from_iter(entries.map(|entry| entry.expect("readdir").file_name())), ["kept"]);
    }
}

#[test]
fn results_are_saved_compared_and_carried_to_another_database() {
    let place = Place::new();
    for commit in ["one", "two"] {
        stdout(
            place.run(&format!(
                "run default a=target b=target --profile smoke --work target --commit {commit}"
            )),
        );
    }
    place.assert_clean();
    assert_eq!(place.json("compare")["rows"][6]["cells"][1]["ratio"]["difference"], "too_few_rounds");
    assert_eq!(place.json("compare 1 2")["columns"], json!(["b in run 1", "b in run 2"]));
    assert_eq!(place.json("history untar")["histories"][0]["points"][1]["commit"], "two");

    let export = stdout(place.run("export 1"));
    fs::write(place.0.path().join("run.json"), &export).unwrap();
    assert_eq!(stdout(place.run("import run.json run.json --database other")), "imported 1 new run\n");
    assert_eq!(stdout(place.run("export --database other")), export);
}

#[test]
fn bad_input_gets_one_line() {
    let place = Place::new();
    for (arguments, code, start) in [
        ("run fly", 2, "benchmarks: `fly` is unknown; "),
        ("run target", 2, "benchmarks: `target` is a path; "),
        ("run create nowhere", 2, "target: nowhere: not found; "),
        ("run failover target", 2, "benchmarks: failover needs a build of mooseng"),
        ("run full-link target", 2, "benchmarks: full-link needs a limited link; "),
        ("run create target --rounds 0", 2, "rounds: "),
        ("export 7", 1, "run: there is no run 7; "),
        ("import target/kept", 1, "target/kept: the file is empty; "),
        ("history --database mistyped", 1, "database: mistyped: does not exist; "),
        ("history --database target", 1, "database: target: "),
        ("run create target --database postgres://127.0.0.1:1/a", 1, "database: postgres://127.0.0.1:1/a: "),
        ("run create /proc", 1, "create on /proc: /proc: "),
    ] {
        let (found, line) = failure(place.run(arguments));
        assert!(line.starts_with(&format!("mooseng: {start}")) && line.lines().count() == 1, "{line}");
        assert_eq!(found, Some(code), "{line}");
    }
    assert_eq!(place.json("history")["runs"][0]["state"], "failed");
}

#[test]
fn ctrl_c_stops_the_cluster_and_keeps_the_finished_benchmarks() {
    if !rustix::process::geteuid().is_root() || !fs::exists("/dev/fuse").unwrap() {
        return leave_out("an interrupted benchmark", "needs root and /dev/fuse");
    }
    let place = Place::new();
    assert_eq!(place.json("history")["runs"], json!([]));
    // The failovers would take half a minute.
    let mut command =
        place.command("run stat,failover memory mooseng --profile smoke --rounds 12 --work target");
    let errors = place.0.path().join("errors");
    let mut child = KillOnDrop(command.stderr(fs::File::create(&errors).unwrap()).spawn().unwrap());
    wait_until("the failovers have begun", || {
        let run = &place.json("history")["runs"][0];
        assert_ne!(run["state"], "failed", "{run}");
        run["progress"]["benchmark"] == "failover" && run["progress"]["step"] != "preparing"
    });
    kill_process(Pid::from_child(&child.0), Signal::INT).unwrap();
    let line = "mooseng: interrupted; `mooseng bench compare 1` shows the finished benchmarks\n";
    assert_eq!(child.0.wait().unwrap().code(), Some(1));
    assert_eq!(fs::read_to_string(errors).unwrap(), line);
    let run = place.json("export");
    assert_eq!(run["info"]["state"], "interrupted");
    assert_eq!(run["measurements"].as_array().unwrap().len(), 2);
    place.assert_clean();
    let mut directories =
        fs::read_dir("/proc").unwrap().filter_map(|entry| fs::read_link(entry.ok()?.path().join("cwd")).ok());
    assert_eq!(
        directories.find(|directory| directory.starts_with(place.0.path())),
        None,
        "a server still runs"
    );
}
