//! Aborts the FUSE connection when this process dies.
//!
//! The kernel does that itself once the last thread has exited. But a notification may wait, unkillably, for a page or
//! a directory that a request has locked. [`super::isolated_writer`] ends only the requests that this process has read.

use mooseng_machine::stderr;
use rustix::fs::{Mode, OFlags, open, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use rustix::process::Signal;
use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// A shell is small, and survives `pkill -9 mooseng`. Its input ends only when all threads of this process have exited.
const SCRIPT: &str = "trap '' HUP INT TERM; trap 'echo 1; exit' USR2; read -r _";
const REMEDY: &str = "run `mount -t fusectl fusectl /sys/fs/fuse/connections` as root";
/// A connection is named after the device number as the kernel stores it.
const MINOR_BITS: u32 = 20;
const RESTART_PAUSE: Duration = Duration::from_millis(500);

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
        Ok(child) => {
            let _ = sender.send(Ok(()));
            let Err(error) = supervise(child, &mut command);
            warn(&error);
        }
        Err(error) => _ = sender.send(Err(io::Error::other(format!("setpriv: {error}")))),
    });
    started.recv().map_err(io::Error::other)?
}

/// Replaces a watchdog that was killed. One that ends by itself would do so again.
fn supervise(mut child: Child, command: &mut Command) -> io::Result<Infallible> {
    loop {
        // `wait` would close the input.
        let (_input, status) = (child.stdin.take(), child.wait()?);
        if status.signal() != Some(Signal::KILL.as_raw()) {
            return Err(io::Error::other(format!("setpriv has ended with {status}")));
        }
        // After an out-of-memory kill, a new process might fail at first.
        std::thread::sleep(RESTART_PAUSE);
        child = command.spawn()?;
    }
}

pub(super) fn warn(error: &io::Error) {
    stderr::log(format_args!("no watchdog, so programs may hang if this process is killed: {error}"));
}

/// The open file stays with this connection, even after the kernel has reused the device number.
fn open_abort_file(device: &str) -> io::Result<OwnedFd> {
    let number = |part: &str| part.parse::<u32>().map_err(io::Error::other);
    let (major, minor) = device.split_once(':').unwrap_or_default();
    let name = format!("{}/abort", number(major)? << MINOR_BITS | number(minor)?);
    let flags = OFlags::WRONLY | OFlags::CLOEXEC;
    let path = format!("/sys/fs/fuse/connections/{name}");
    // Containers usually lack that directory. Root can mount it without a mount point.
    let open_unmounted = || {
        let context = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_create(&context)?;
        let root = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
        openat(root, &name, flags, Mode::empty())
    };
    open(&path, flags, Mode::empty())
        .or_else(|error| open_unmounted().map_err(|_| io::Error::other(format!("{path}: {error}; {REMEDY}"))))
}
