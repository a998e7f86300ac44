//! Background mounts. `--background` returns once the file system is mounted, or reports the error.

use super::super::failure::CliError;
use crate::fuse::MountPoint;
use rustix::process::{set_parent_process_death_signal, setsid};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};

/// Spawns a mount process and waits until it has mounted. `arguments` are those of `mooseng mount`.
pub(super) fn start(
    arguments: impl IntoIterator<Item = OsString>,
    place: &MountPoint,
) -> Result<(), CliError> {
    let failed = |error: io::Error| CliError::Other(format!("cannot start the mount process: {error}"));
    let mut process = Command::new(std::env::current_exe().map_err(failed)?)
        .args(arguments)
        .args(["--detached", "--parent", &std::process::id().to_string()])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    let mut output = String::new();
    // The child closes its standard error once mounted, and exits on failure.
    process.stderr.take().map(|mut stderr| stderr.read_to_string(&mut output)).transpose().map_err(failed)?;
    if place.is_mounted() {
        return Ok(());
    }
    let status = process.wait().map_err(failed)?;
    let line = output.lines().last().map(|line| line.trim_start_matches("mooseng: ").to_owned());
    Err(CliError::Other(line.unwrap_or_else(|| format!("the mount process exited: {status}"))))
}

/// Detaches the child that `start` spawned from its parent's terminal.
pub(super) fn detach_terminal() {
    // Fails if the process is already a session leader, which is fine.
    let _ = setsid();
}

/// Lets the waiting parent exit, and redirects log lines to syslog.
pub(super) fn release_parent() -> Result<(), CliError> {
    let failed = |error: io::Error| CliError::Other(format!("cannot go to the background: {error}"));
    set_parent_process_death_signal(None).map_err(|error| failed(error.into()))?;
    let logger = Command::new("logger")
        .args(["--tag", "mooseng"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    let log = match logger.ok().and_then(|mut logger| logger.stdin.take()) {
        Some(log) => OwnedFd::from(log),
        None => OwnedFd::from(File::options().write(true).open("/dev/null").map_err(failed)?),
    };
    rustix::stdio::dup2_stderr(log).map_err(|error| failed(error.into()))
}
