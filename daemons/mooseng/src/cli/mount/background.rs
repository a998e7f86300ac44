//! Background mounts. The command starts a mount process, and returns once that serves or has failed.

use super::super::failure::{CliError, Result};
use rustix::process::{set_parent_process_death_signal, setsid};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::os::fd::{OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

/// Spawns a mount process and waits until it has mounted. `arguments` follow `mooseng mount`.
pub(super) fn start(arguments: impl IntoIterator<Item = OsString>) -> Result<()> {
    let failed = |error: io::Error| CliError::Spawn(format!("cannot start the mount process: {error}"));
    let mut process = Command::new(std::env::current_exe().map_err(failed)?)
        // The program may be a copy or hard link with the helper's name.
        .arg0("mooseng")
        .args(["mount", "--detached", "--parent", &std::process::id().to_string()])
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    // The child prints one line once mounted. Until then it shares this process's standard error.
    let mut output = BufReader::new(process.stdout.take().expect("piped"));
    if output.skip_until(b'\n').map_err(failed)? > 0 {
        return Ok(());
    }
    let status = process.wait().map_err(failed)?;
    match status.code() {
        Some(1..) => Err(CliError::Reported { exit_code: 1 }),
        _ => Err(CliError::Other(format!("the mount process was stopped before it had mounted ({status})"))),
    }
}

/// Closes all descriptors but the standard three. The mount would otherwise keep its caller's locks and pipes until it
/// is unmounted. Call this before the process opens a file or starts a thread.
pub(super) fn close_inherited() {
    let entries = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let numbers: Vec<RawFd> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for number in numbers.into_iter().filter(|number| *number > 2) {
        // The descriptor of the listing is closed already.
        let _ = nix::unistd::close(number);
    }
}

/// Detaches the child of `start` from its parent, terminal and working directory. Call this after mounting: an
/// automounter blocks all other process groups at the mount point until then.
pub(super) fn detach() -> Result<()> {
    outlive_parent()?;
    std::env::set_current_dir("/").map_err(failed)
}

pub(super) fn outlive_parent() -> Result<()> {
    set_parent_process_death_signal(None).map_err(failed)?;
    // Fails if the process is already a session leader, which is fine.
    let _ = setsid();
    Ok(())
}

/// Redirects standard error to syslog, or discards it if logger(1) is not installed.
pub(super) fn log_to_syslog() -> Result<()> {
    let logger = Command::new("logger")
        .args(["--tag", "mooseng", "--priority", "daemon.notice", &format!("--id={}", std::process::id())])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    let log = match logger.ok().and_then(|mut logger| logger.stdin.take()) {
        Some(log) => OwnedFd::from(log),
        None => OwnedFd::from(File::options().write(true).open("/dev/null").map_err(failed)?),
    };
    rustix::stdio::dup2_stderr(log).map_err(failed)
}

fn failed(error: impl Into<io::Error>) -> CliError {
    CliError::Other(format!("cannot go to the background: {}", error.into()))
}
