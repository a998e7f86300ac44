//! Aborts the FUSE connection when this process dies.
//!
//! The kernel does that itself once the last thread has exited. But a notification may wait, unkillably, for a page or
//! a directory that an unanswered request has locked. Then the process, the caller and all later callers hang for ever.

use rustix::fs::{Mode, OFlags, open, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::mpsc;

/// A shell is small, and survives `pkill -9 mooseng`. Its input ends only when all threads of this process have exited.
const SCRIPT: &str = "trap '' HUP INT TERM; trap 'echo 1; exit' USR2; read -r _";

/// Starts the watchdog of the mount with this device number, as in `0:52`.
pub(super) fn start(device: &str) -> io::Result<()> {
    let mut command = Command::new("setpriv");
    command
        .args(["--pdeathsig", "USR2", "sh", "-c", SCRIPT, "fuse-watchdog"])
        .current_dir("/")
        .process_group(0);
    command.stdin(Stdio::piped()).stdout(open_abort_file(device)?).stderr(Stdio::null());
    let (sender, started) = mpsc::channel();
    // The signal comes when the thread exits that has started the child.
    std::thread::spawn(move || match command.spawn() {
        Ok(mut child) => {
            let (_input, _) = (child.stdin.take(), sender.send(Ok(())));
            let _ = child.wait();
        }
        Err(error) => _ = sender.send(Err(io::Error::other(format!("setpriv: {error}")))),
    });
    started.recv().map_err(io::Error::other)?
}

/// The open file stays with this connection, even after the kernel has reused the device number.
fn open_abort_file(device: &str) -> io::Result<OwnedFd> {
    let (name, flags) =
        (format!("{}/abort", device.trim_start_matches("0:")), OFlags::WRONLY | OFlags::CLOEXEC);
    let path = format!("/sys/fs/fuse/connections/{name}");
    // Containers usually lack that directory. Root can mount it without a mount point.
    let open_unmounted = || {
        let context = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_create(&context)?;
        let root = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
        openat(root, &name, flags, Mode::empty())
    };
    open(&path, flags, Mode::empty())
        .or_else(|error| open_unmounted().map_err(|_| io::Error::other(format!("{path}: {error}"))))
}
