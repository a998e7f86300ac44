//! Runs the `mooseng` binary.

#![allow(dead_code, reason = "each test binary uses its part of this")]

use std::process::{Command, Output};

pub(crate) fn mooseng(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mooseng"));
    command.args(arguments);
    command
}

pub(crate) fn run(arguments: &[&str]) -> Output {
    mooseng(arguments).output().expect("the binary starts")
}

/// The standard output of a command that must have succeeded.
#[track_caller]
pub(crate) fn stdout(output: Output) -> String {
    let Output { status, stdout, stderr } = output;
    assert!(status.success(), "{status}: {}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).expect("UTF-8")
}

/// The exit code and standard error.
pub(crate) fn failure(output: Output) -> (Option<i32>, String) {
    (output.status.code(), String::from_utf8(output.stderr).expect("UTF-8"))
}
