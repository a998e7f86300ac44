//! Checks a mount point before mounting, and removes a stale mount left by a killed process.

use super::mount_table::MountTable;
use crate::MountError;
use mooseng_machine::stderr;
use rustix::fs::makedev;
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

pub(super) const DEVICE: &str = "/dev/fuse";
const DEVICE_NUMBER: (u32, u32) = (10, 229);

/// The file system subtype shown by `mount` and /proc/mounts.
pub(super) const SUBTYPE: &str = "mooseng";
pub(super) const TYPE: &str = "fuse.mooseng";
pub(super) const BLOCK_TYPE: &str = "fuseblk.mooseng";

/// A directory that can be mounted on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MountPoint(PathBuf);

impl MountPoint {
    pub fn prepare(point: &Path) -> Result<Self, MountError> {
        check_device()?;
        let refuse = |what: &str, remedy: String| MountError::Point {
            point: point.display().to_string(),
            what: what.to_owned(),
            remedy,
        };
        let shown = point.display();
        let mut metadata = stat(point);
        // A mount whose process has died returns ENOTCONN.
        if metadata.as_ref().err().and_then(Errno::from_io_error) == Some(Errno::NOTCONN) {
            remove_stale_mount(point).map_err(|what| refuse(&what, format!("umount -l {shown}")))?;
            metadata = stat(point);
        }
        match metadata {
            Ok(metadata) if metadata.is_dir() => {}
            Ok(_) => return Err(refuse("is not a directory", "specify a directory".to_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(refuse("does not exist", format!("mkdir -p {shown}")));
            }
            Err(error) if error.kind() == io::ErrorKind::StaleNetworkFileHandle => {
                return Err(refuse("is the mount of a removed directory", format!("umount {shown}")));
            }
            Err(error) => return Err(refuse(&error.to_string(), "choose another directory".to_owned())),
        }
        let path = fs::canonicalize(point)
            .map_err(|error| refuse(&error.to_string(), "choose another directory".to_owned()))?;
        let mount_point = Self(path);
        mount_point.check_unused()?;
        Ok(mount_point)
    }

    pub(super) fn check_unused(&self) -> Result<(), MountError> {
        if !self.is_mounted() {
            return Ok(());
        }
        let point = self.0.display().to_string();
        let (what, remedy) = ("is already a MooseNG mount".to_owned(), format!("umount {point}"));
        Err(MountError::Point { point, what, remedy })
    }

    /// The mount point of an existing MooseNG mount.
    pub fn mounted(point: &Path) -> Result<Self, MountError> {
        let mount_point = Self(fs::canonicalize(point).unwrap_or_else(|_| point.to_owned()));
        if mount_point.is_mounted() {
            return Ok(mount_point);
        }
        Err(MountError::Point {
            point: point.display().to_string(),
            what: "is not a MooseNG mount".to_owned(),
            remedy: "mount it first".to_owned(),
        })
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Whether MooseNG is currently mounted here.
    pub fn is_mounted(&self) -> bool {
        is_mooseng(&self.0)
    }
}

/// Checks /dev/fuse, to report problems before mounting.
fn check_device() -> Result<(), MountError> {
    let failed = |error: io::Error| match Errno::from_io_error(&error) {
        // The last two mean that the device has no driver.
        Some(Errno::NOENT | Errno::NXIO | Errno::NODEV) => MountError::NoDevice,
        _ => MountError::Device { what: error.to_string() },
    };
    let metadata = fs::metadata(DEVICE).map_err(failed)?;
    if !metadata.file_type().is_char_device() || metadata.rdev() != makedev(DEVICE_NUMBER.0, DEVICE_NUMBER.1)
    {
        return Err(MountError::NotDevice);
    }
    fs::OpenOptions::new().read(true).write(true).open(DEVICE).map_err(failed).map(drop)
}

/// Stats the mount point. Cached attributes can hide a stale mount, so statfs, which is never cached, runs
/// first.
fn stat(point: &Path) -> io::Result<fs::Metadata> {
    rustix::fs::statfs(point)?;
    fs::metadata(point)
}

/// Detaches a MooseNG mount whose process has died. It cannot be in use.
fn remove_stale_mount(point: &Path) -> Result<(), String> {
    let dead = "is a stale mount";
    // A stale mount cannot be resolved, so resolve its parent.
    let absolute = std::path::absolute(point).map_err(|error| format!("{dead} ({error})"))?;
    let path = match (absolute.parent().map(fs::canonicalize), absolute.file_name()) {
        (Some(Ok(parent)), Some(name)) => parent.join(name),
        _ => absolute,
    };
    if !is_mooseng(&path) {
        return Err(format!("{dead} of another file system"));
    }
    detach(&path).map_err(|error| format!("{dead} and cannot be unmounted ({error})"))?;
    stderr::log(format_args!("{}: removed a stale mount", point.display()));
    Ok(())
}

/// Unmounts lazily. Users other than root need fusermount3 for that.
pub(super) fn detach(point: &Path) -> Result<(), Errno> {
    let as_user = || Command::new("fusermount3").args(["-u", "-z", "--"]).arg(point).status();
    match unmount(point, UnmountFlags::DETACH) {
        Err(Errno::PERM) if as_user().is_ok_and(|status| status.success()) => Ok(()),
        result => result,
    }
}

fn is_mooseng(path: &Path) -> bool {
    MountTable::read().topmost(path).is_some_and(|entry| [TYPE, BLOCK_TYPE].contains(&entry.kind))
}
