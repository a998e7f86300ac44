//! A FUSE mount and the child process that serves it.

use crate::Result;
use crate::host::{Host, Process};
use rustix::mount::{UnmountFlags, unmount};
use rustix::process::Signal;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;

pub(crate) struct Mounted {
    pub(crate) path: PathBuf,
    pub(crate) process: Process,
}

impl Mounted {
    /// Appends the mount point to a command that stays in the foreground.
    pub(super) fn start(host: &Host, name: &str, command: &mut Command) -> Result<Self> {
        let path = host.path(name);
        fs::create_dir_all(&path)?;
        let device = fs::metadata(&path)?.dev();
        let mut mounted = Self { process: Process::spawn(command.arg(&path))?, path };
        host.wait_until("the file system is mounted", || {
            mounted.process.check_running()?;
            Ok(fs::metadata(&mounted.path).is_ok_and(|root| root.dev() != device))
        })?;
        Ok(mounted)
    }

    pub(super) fn end(&mut self, signal: Signal) {
        let detach = || unmount(&self.path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW);
        let _ = detach();
        self.process.end(signal);
        // A process that was still starting may have mounted since.
        let _ = detach();
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        self.end(Signal::TERM);
    }
}
