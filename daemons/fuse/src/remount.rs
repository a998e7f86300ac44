//! Follows `mount -o remount`. The kernel enforces the new options but does not notify a FUSE process, which
//! must stop its own updates of access times. So a thread watches the mount table.

use super::adapter::MountRef;
use super::mount_table::MountTable;
use crate::mount_table;
use mooseng_machine::{LogLevel, RealEnv};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use std::fs::File;

/// Pauses access times while all mounts of `device` are `ro` or `noatime`. `paused` is the current state.
pub(super) fn follow(env: RealEnv, mount: MountRef, device: String, mut paused: bool) {
    let Ok(changes) = File::open(mount_table::PATH) else { return };
    std::thread::spawn(move || {
        loop {
            if keeps_access_times(&MountTable::read(), &device) == Some(!paused) {
                paused = !paused;
                mount.pause_access_times(paused);
                let effect = if paused { "no longer change" } else { "now change" };
                env.log(LogLevel::Info, format_args!("remounted: reads {effect} access times"));
            }
            if !matches!(poll(&mut [PollFd::new(&changes, PollFlags::PRI)], None), Ok(_) | Err(Errno::INTR)) {
                return;
            }
        }
    });
}

/// `None` if the device is not in the table, as after `umount -l`.
fn keeps_access_times(table: &MountTable, device: &str) -> Option<bool> {
    let entries = table.entries().filter(|entry| entry.device == device);
    entries.map(|entry| entry.has_option("ro") || entry.has_option("noatime")).reduce(|all, next| all && next)
}
