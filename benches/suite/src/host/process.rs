//! Child processes that end with the runner, even if it is killed.

use super::Stop;
use crate::error::{Context, one_line};
use crate::{Error, Result};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{MemfdFlags, OFlags, fcntl_setfl, memfd_create};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open, pidfd_send_signal};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

const STOP_CHECK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
const EXIT_MAX: Timespec = Timespec { tv_sec: 20, tv_nsec: 0 };

/// A command that the kernel ends when the thread that has started it ends.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "TERM", "--"]).arg(program);
    command
}

/// A child in a process group of its own: Ctrl-C reaches only the runner, which stops its children in order.
pub(crate) struct Process {
    name: String,
    child: Child,
    pub(super) descriptor: OwnedFd,
    stdout: File,
    stderr: File,
}

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> Result<Self> {
        let stdout = buffer()?;
        let stderr = buffer()?;
        command.stdin(Stdio::null()).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?).process_group(0);
        let child = command.spawn().context(command.get_program().display())?;
        let descriptor = pidfd_open(Pid::from_child(&child), PidfdFlags::empty()).map_err(io::Error::from)?;
        Ok(Self { name: program_name(command), child, descriptor, stdout, stderr })
    }

    pub(crate) fn id(&self) -> i32 {
        self.child.id().cast_signed()
    }

    pub(crate) fn wait(&mut self, stop: &Stop) -> Result<ExitStatus> {
        while !self.exits_within(&STOP_CHECK_INTERVAL) {
            stop.check()?;
        }
        Ok(self.child.wait()?)
    }

    pub(crate) fn check_running(&mut self) -> Result<()> {
        self.child.try_wait()?.map_or(Ok(()), |status| Err(self.failure(status)))
    }

    /// The standard output so far.
    pub(crate) fn output(&self) -> Result<String> {
        Ok(contents(&self.stdout)?)
    }

    pub(super) fn failure(&self, status: ExitStatus) -> Error {
        let errors = contents(&self.stderr).unwrap_or_default();
        let last = errors.trim_end().lines().last().unwrap_or("no message");
        Error::Failed(format!("{} has ended with {status}: {}", self.name, one_line(last)))
    }

    /// Signals the process group, and kills it if the process does not exit in time.
    pub(crate) fn end(&mut self, signal: Signal) {
        // After the child is reaped, its number may belong to another process.
        if !matches!(self.child.try_wait(), Ok(None)) {
            return;
        }
        for signal in [signal, Signal::KILL] {
            let _ = kill_process_group(Pid::from_child(&self.child), signal);
            self.exits_within(&EXIT_MAX);
        }
        let _ = self.child.try_wait();
    }

    fn exits_within(&self, time: &Timespec) -> bool {
        poll(&mut [PollFd::new(&self.descriptor, PollFlags::IN)], Some(time)) == Ok(1)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.end(Signal::TERM);
    }
}

/// A process that is stopped until this is dropped. Its peers notice only silence, as if its host had lost power.
pub(crate) struct Paused(OwnedFd);

impl Paused {
    pub(crate) fn new(process: i32) -> io::Result<Self> {
        let descriptor =
            pidfd_open(Pid::from_raw(process).ok_or(io::ErrorKind::NotFound)?, PidfdFlags::empty())?;
        pidfd_send_signal(&descriptor, Signal::STOP)?;
        Ok(Self(descriptor))
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        let _ = pidfd_send_signal(&self.0, Signal::CONT);
    }
}

/// The program behind all wrappers, each of which ends its own arguments with `--`.
fn program_name(command: &Command) -> String {
    let arguments: Vec<&OsStr> = command.get_args().collect();
    let wrapped = arguments.windows(2).rfind(|pair| pair[0] == "--").map(|pair| pair[1]);
    Path::new(wrapped.unwrap_or(command.get_program())).file_name().unwrap_or_default().display().to_string()
}

/// A file in memory. Unlike a pipe, it needs no reader.
fn buffer() -> io::Result<File> {
    let file = memfd_create("output", MemfdFlags::CLOEXEC)?;
    fcntl_setfl(&file, OFlags::APPEND)?;
    Ok(file.into())
}

fn contents(file: &File) -> io::Result<String> {
    let mut bytes = vec![0; file.metadata()?.len() as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
