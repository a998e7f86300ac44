//! The umount(8) helper. It waits until the mount has stored its buffered data, and then lets umount(8) go on.
//!
//! umount(8) runs it as `umount.fuse.mooseng` or `umount.fuseblk.mooseng`, with the mount point and then its flags.

use mooseng_fuse::sync_mount;
use mooseng_machine::stderr;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// A lazy or forced unmount must not wait, and the mount point of another namespace is out of reach.
const FLAGS_WITHOUT_WAIT: [&str; 3] = ["-l", "-f", "-N"];
const EXIT_SYSTEM: u8 = 2;
const EXIT_FAILURE: u8 = 32;

pub(in crate::cli) fn is_helper_call(arguments: &[OsString]) -> bool {
    let name = arguments.first().and_then(|program| Path::new(program).file_name());
    name.is_some_and(|name| name.as_encoded_bytes().starts_with(b"umount."))
}

/// Returns only after a failure. It unmounts even if data are not stored, because a shutdown must go on.
pub(in crate::cli) fn run(arguments: &[OsString]) -> u8 {
    let waits = !arguments.iter().any(|argument| FLAGS_WITHOUT_WAIT.iter().any(|flag| argument == flag));
    // Only root may pass -c, which avoids requests to the mount.
    let mut umount = Command::new("umount");
    umount.arg(if rustix::process::getuid().is_root() { "-ci" } else { "-i" }).args(arguments);
    let error = if waits
        && let Some(point) = arguments.first().map(Path::new)
        && let Err(error) = sync_mount(point)
        // The process is dead, or belongs to another user.
        && !matches!(error.kind(), ErrorKind::NotConnected | ErrorKind::PermissionDenied)
    {
        let point = point.display();
        stderr::log(format_args!("{point}: some data are not stored: {error}; see the log of the mount"));
        let Err(error) = umount.status() else { return EXIT_FAILURE };
        error
    } else {
        umount.exec()
    };
    stderr::log(format_args!("cannot run umount: {error}"));
    EXIT_SYSTEM
}
