//! `cargo sim` exits silently when its stdout is closed.

use std::process::{Command, Stdio};

fn assert_silent_exit(arguments: &[&str]) {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut command = Command::new(env!("CARGO_BIN_EXE_cargo-sim"));
    let child = command
        .args(arguments)
        .stdout(writer)
        .stderr(Stdio::piped())
        .spawn()
        .expect("the runner was built with its tests");
    let output = child.wait_with_output().expect("the runner exits");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "", "{arguments:?}");
    assert_eq!(output.status.code(), Some(141), "{arguments:?}");
}

#[test]
fn a_closed_pipe_causes_a_silent_exit() {
    assert_silent_exit(&["replay", "swarm", "--seed", "1", "--trace"]);
    assert_silent_exit(&["replay", "swarm", "--seed", "1", "--json"]);
    assert_silent_exit(&["plan", "swarm", "--seed", "1"]);
    assert_silent_exit(&["hashes", "--seeds", "1", "--from", "0"]);
}
