//! Runs the `mooseng` binary.

#![allow(dead_code, reason = "each test binary uses its part of this")]

use mooseng::credentials::LocalAuthority;
use mooseng_core::id::ClusterId;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// The default credentials of all commands, instead of /etc/mooseng. All tests share them.
const CREDENTIALS: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/credentials");

/// The binary to test: Cargo's unoptimised one, unless `MOOSENG_BINARY` has the absolute path of another.
pub(crate) fn path() -> String {
    std::env::var("MOOSENG_BINARY").unwrap_or_else(|_| env!("CARGO_BIN_EXE_mooseng").to_owned())
}

/// The file of a principal's credential, from the CA of the servers that tests start one by one.
pub(crate) fn credential(principal: &str) -> PathBuf {
    std::fs::create_dir_all(CREDENTIALS).expect("mkdir");
    let lock = std::fs::OpenOptions::new().read(true).open(CREDENTIALS).expect("open");
    lock.lock().expect("flock");
    let authority = LocalAuthority::open(Path::new(CREDENTIALS), ClusterId(7)).expect("a CA");
    let principal = principal.parse().expect("a principal");
    let path =
        authority.ensure_named(&principal, &LocalAuthority::file_name(&principal)).expect("a credential");
    // A child that another thread is starting may hold a copy of the descriptor.
    lock.unlock().expect("flock");
    path
}

/// A server gets a credential for its `--server`. A client gets an operator's, unless it finds that of `up`.
pub(crate) fn mooseng(arguments: &[&str]) -> Command {
    let mut command = Command::new(path());
    let number =
        arguments.windows(2).find(|pair| pair[0] == "--server").and_then(|pair| pair[1].parse::<u64>().ok());
    credential(&match (arguments, number) {
        (["server", role @ ("meta" | "chunk"), ..], Some(number)) => format!("{role}/{number}"),
        _ => "operator/test".to_owned(),
    });
    command.args(arguments).env("MOOSENG_CREDENTIALS", CREDENTIALS);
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

/// The list under one key of a reply. It is empty if the command has failed.
pub(crate) fn list_in(reply: impl AsRef<[u8]>, key: &str) -> Vec<serde_json::Value> {
    let reply: serde_json::Value = serde_json::from_slice(reply.as_ref()).unwrap_or_default();
    reply[key].as_array().cloned().unwrap_or_default()
}
