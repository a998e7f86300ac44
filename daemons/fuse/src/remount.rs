//! Follows `mount -o remount`. The kernel enforces the new options but does not notify a FUSE process, which
//! must stop its own updates of access times, or its write-behind. So a thread watches the mount table.

use super::adapter::MountRef;
use super::mount_table::MountTable;
use super::write_behind::Choice;
use crate::mount_table;
use mooseng_machine::{LogLevel, RealEnv};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use std::fs::File;

/// Pauses access times while all mounts of `device` are `ro` or `noatime`. `paused` is the current state.
pub(super) fn follow(env: RealEnv, mount: MountRef, device: String, mut paused: bool, mut choice: Choice) {
    let Ok(changes) = File::open(mount_table::PATH) else { return };
    std::thread::spawn(move || {
        loop {
            let table = MountTable::read();
            if is_synchronous(&table, &device) == Some(!choice.is_synchronous) {
                choice.is_synchronous = !choice.is_synchronous;
                choice.apply(&mount);
                choice.log(&env, &mount);
            }
            if keeps_access_times(&table, &device) == Some(!paused) {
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

/// All mounts of a device share these options.
fn is_synchronous(table: &MountTable, device: &str) -> Option<bool> {
    let entry = table.entries().find(|entry| entry.device == device)?;
    Some(entry.has_option("sync") || entry.has_option("dirsync"))
}

/// `None` if the device is not in the table, as after `umount -l`.
fn keeps_access_times(table: &MountTable, device: &str) -> Option<bool> {
    let entries = table.entries().filter(|entry| entry.device == device);
    entries.map(|entry| entry.has_option("ro") || entry.has_option("noatime")).reduce(|all, next| all && next)
}
