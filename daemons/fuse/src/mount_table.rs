//! The kernel's table of mounts. Reading it sends no request to any file system, so it cannot hang.

use crate::mount_point::{BLOCK_TYPE, TYPE};
use rustix::fs::{AtFlags, CWD, Statx, StatxFlags, statx};
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

pub(super) const PATH: &str = "/proc/self/mountinfo";

pub(super) struct MountTable(String);

/// One line of the table.
#[derive(Clone, Copy)]
pub(super) struct MountEntry<'a> {
    id: u64,
    parent: u64,
    /// `MAJOR:MINOR`. Bind mounts of one file system share it.
    pub(super) device: &'a str,
    /// The directory of the file system that a bind mount shows.
    root: &'a str,
    point: &'a str,
    options: &'a str,
    pub(super) kind: &'a str,
    /// The options of the file system, which hold for all its bind mounts.
    shared_options: &'a str,
}

impl MountTable {
    /// Empty if /proc is not mounted.
    pub(super) fn read() -> Self {
        Self(String::from_utf8_lossy(&fs::read(PATH).unwrap_or_default()).into_owned())
    }

    pub(super) fn entries(&self) -> impl DoubleEndedIterator<Item = MountEntry<'_>> {
        self.0.lines().filter_map(MountEntry::parse)
    }

    /// The last mount at `path`.
    pub(super) fn topmost(&self, path: &Path) -> Option<MountEntry<'_>> {
        let wanted = path.to_string_lossy();
        self.entries().rfind(|entry| unescape(entry.point) == wanted.as_bytes())
    }

    /// The mount in which a lookup of `path` ends, and its mount point. A mount hides all earlier ones below its point.
    fn visible<'a>(&self, path: &'a Path) -> Option<(&'a Path, MountEntry<'_>)> {
        let all = Vec::from_iter(self.entries());
        let parent_of = |entry: &MountEntry<'_>| {
            all.iter().map(|other| other.id).find(|id| *id == entry.parent && *id != entry.id)
        };
        let mut found: Option<(&Path, MountEntry<'_>)> = None;
        for point in Vec::from_iter(path.ancestors()).into_iter().rev() {
            let wanted = point.to_string_lossy();
            let here = Vec::from_iter(all.iter().filter(|entry| unescape(entry.point) == wanted.as_bytes()));
            // A lookup does not enter a mount on top of the process's root.
            let layers = if point.parent().is_some() { here.len() } else { 1 };
            for _ in 0..layers {
                let below = found.map(|(_, entry)| entry.id);
                if let Some(entry) = here.iter().rfind(|entry| parent_of(entry) == below) {
                    found = Some((point, **entry));
                }
            }
        }
        found
    }

    fn locate(&self, path: &Path) -> Option<MountedPath> {
        let (point, entry) = self.visible(path)?;
        let root = PathBuf::from(OsString::from_vec(unescape(entry.root)));
        let inner = root.join(path.strip_prefix(point).ok()?);
        let found = MountedPath { device: entry.device.to_owned(), point: point.to_owned(), root, inner };
        [TYPE, BLOCK_TYPE].contains(&entry.kind).then_some(found)
    }
}

/// Where a path of this computer lies in a MooseNG mount.
#[derive(PartialEq, Eq, Debug)]
pub struct MountedPath {
    /// `MAJOR:MINOR`.
    pub device: String,
    pub point: PathBuf,
    /// What `point` shows, in the terms of `inner`. Only a bind mount has another than `/`.
    pub root: PathBuf,
    /// From the directory that the mount's process serves.
    pub inner: PathBuf,
}

impl MountedPath {
    /// The inode that the kernel has at `path`, if that is in this file system. `served` is the mount's directory.
    pub fn inode_at(&self, path: &Path, served: u64) -> Option<u64> {
        // As in `InodeNumbers`.
        Some(match cached_inode(path, &self.device)?.stx_ino {
            1 => served,
            number if number == served => 1,
            number => number,
        })
    }
}

/// Whether a later mount covers an open directory, so that its `path` leads elsewhere. `link` is its link in /proc.
pub fn is_covered(link: &Path, path: &Path) -> bool {
    let Ok(found) = statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::MNT_ID) else { return false };
    found.stx_mask & StatxFlags::MNT_ID.bits() != 0
        && MountTable::read().visible(path).is_some_and(|(_, entry)| entry.id != found.stx_mnt_id)
}

/// Finds the MooseNG mount of an absolute path, which need not exist. Follows no symbolic link.
pub fn locate(path: &Path) -> Option<MountedPath> {
    MountTable::read().locate(path)
}

impl<'a> MountEntry<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (own, shared) = line.split_once(" - ")?;
        let (mut own, mut shared) = (own.split(' '), shared.split(' '));
        let id = own.next()?.parse().ok()?;
        let parent = own.next()?.parse().ok()?;
        let (device, root, point, options) = (own.next()?, own.next()?, own.next()?, own.next()?);
        Some(Self {
            id,
            parent,
            device,
            root,
            point,
            options,
            kind: shared.next()?,
            shared_options: shared.nth(1)?,
        })
    }

    pub(super) fn has_option(&self, name: &str) -> bool {
        self.options.split(',').chain(self.shared_options.split(',')).any(|option| option == name)
    }
}

/// What the kernel has cached of the inode behind a link in /proc, if it is on this device. Sends no request.
pub(super) fn cached_inode(link: &Path, device: &str) -> Option<Statx> {
    let found = statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::INO | StatxFlags::SIZE).ok()?;
    (format!("{}:{}", found.stx_dev_major, found.stx_dev_minor) == device).then_some(found)
}

/// Whether an existing file is in a MooseNG mount. The lookup of its path may send requests.
pub fn is_in_mount(path: &Path) -> bool {
    let table = MountTable::read();
    table
        .entries()
        .any(|entry| [TYPE, BLOCK_TYPE].contains(&entry.kind) && cached_inode(path, entry.device).is_some())
}

/// Decodes the `\ooo` escapes that mountinfo uses for spaces, tabs, newlines and backslashes.
fn unescape(text: &str) -> Vec<u8> {
    let mut pieces = text.split('\\');
    let mut plain = Vec::from(pieces.next().unwrap_or_default());
    for piece in pieces {
        match piece.get(..3).and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) => plain.extend([&[byte], &piece.as_bytes()[3..]].concat()),
            None => plain.extend([b"\\", piece.as_bytes()].concat()),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "\
        22 1 0:20 / / rw,relatime shared:1 - ext4 /dev/vda1 rw\n\
        40 22 0:35 / /mnt/a\\040b rw,nosuid,nodev - tmpfs tmpfs rw\n\
        41 40 0:36 / /mnt/a\\040b rw,nosuid shared:9 - fuse.mooseng mooseng ro,user_id=0\n\
        invalid\n\n1 2 3 4 /x";

    #[test]
    fn a_path_belongs_to_its_innermost_mount() {
        let table = MountTable(format!(
            "{MOUNTS}\n42 22 0:36 /home /srv rw - fuse.mooseng mooseng rw\n43 42 0:37 / /srv/tmp rw - tmpfs tmpfs rw"
        ));
        let inner = |path: &str| table.locate(Path::new(path)).map(|found| found.inner);
        assert_eq!(inner("/mnt/a b/c"), Some("/c".into()));
        assert_eq!(inner("/srv"), Some("/home".into()));
        for outside in ["/", "/mnt/a bc", "/srv/tmp/file"] {
            assert_eq!(inner(outside), None, "{outside}");
        }
    }

    #[test]
    fn a_later_mount_on_a_parent_hides_a_mount() {
        for (kind, expected) in [("tmpfs", None), ("fuse.mooseng", Some("/test/a b/c".into()))] {
            let table = MountTable(format!("{MOUNTS}\n42 22 0:37 /test /mnt rw - {kind} source rw"));
            assert_eq!(table.locate(Path::new("/mnt/a b/c")).map(|found| found.inner), expected);
        }
    }

    #[test]
    fn the_topmost_mount_is_found_by_its_path() {
        let table = MountTable(MOUNTS.to_owned());
        let found = |path: &str| table.topmost(Path::new(path)).map(|entry| (entry.kind, entry.device));
        assert_eq!(found("/mnt/a b"), Some(("fuse.mooseng", "0:36")));
        assert_eq!(found("/"), Some(("ext4", "0:20")));
        assert_eq!((found("/mnt"), found("/x")), (None, None));
        assert_eq!(unescape("a\\134b\\9"), b"a\\b\\9");
    }

    #[test]
    fn options_of_the_mount_and_of_its_file_system_count() {
        let table = MountTable(MOUNTS.to_owned());
        let entry = table.topmost(Path::new("/mnt/a b")).unwrap();
        assert_eq!(["nosuid", "ro", "nodev"].map(|name| entry.has_option(name)), [true, true, false]);
    }
}
