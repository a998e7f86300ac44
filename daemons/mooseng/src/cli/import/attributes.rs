//! The attributes that an import carries over. No function here follows a symbolic link.

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_OMIT, XattrFlags, utimensat};
use rustix::fs::{lgetxattr, llistxattr, lremovexattr, lsetxattr};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::Path;

const NANOS: i64 = 1_000_000_000;
/// The kernel's limit on a value, and on a list of names.
const XATTR_BYTES_MAX: usize = 64 << 10;
const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";
/// The tags of the entries for a named user and a named group.
const NAMED_TAGS: [u8; 2] = [2, 8];

#[derive(PartialEq, Eq)]
pub(super) struct Attributes {
    owner: (u32, u32),
    /// With the kind of the entry.
    mode: u32,
    mtime: i64,
    xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// The modification time as MooseNG stores it: in nanoseconds, and so clamped to the years 1677 to 2262.
pub(super) fn mtime(found: &Metadata) -> i64 {
    let nanos = i128::from(found.mtime()) * i128::from(NANOS) + i128::from(found.mtime_nsec());
    // The earliest second is incomplete.
    nanos.clamp((i64::MIN / NANOS * NANOS).into(), i64::MAX.into()) as i64
}

impl Attributes {
    pub(super) fn read(path: &Path, found: &Metadata) -> io::Result<Self> {
        let list = fetch(|buffer| llistxattr(path, buffer))?.unwrap_or_default();
        let listed = list.split(|byte| *byte == 0).filter(|name| !name.is_empty());
        let mut xattrs = BTreeMap::new();
        for name in listed.filter(|name| !name.starts_with(b"system.")) {
            xattrs.extend(fetch(|buffer| lgetxattr(path, name, buffer))?.map(|value| (name.to_vec(), value)));
        }
        // Not every file system lists its ACLs.
        for (name, is_possible) in [(ACCESS_ACL, !found.is_symlink()), (DEFAULT_ACL, found.is_dir())] {
            if is_possible && let Some(acl) = fetch(|buffer| lgetxattr(path, name, buffer))? {
                xattrs.extend(normal_acl(&acl, name == ACCESS_ACL).map(|acl| (name.to_vec(), acl)));
            }
        }
        Ok(Self { owner: (found.uid(), found.gid()), mode: found.mode(), mtime: mtime(found), xattrs })
    }

    /// Changes what differs. The owner comes first, because its change clears capabilities and set-ID bits.
    pub(super) fn give_to(&self, path: &Path) -> io::Result<()> {
        let found = fs::symlink_metadata(path)?;
        if (found.uid(), found.gid()) != self.owner {
            lchown(path, Some(self.owner.0), Some(self.owner.1))?;
        }
        let old = Self::read(path, &found)?;
        if old == *self {
            return Ok(());
        }
        for name in old.xattrs.keys().filter(|name| !self.xattrs.contains_key(*name)) {
            lremovexattr(path, &name[..])?;
        }
        for (name, value) in self.xattrs.iter().filter(|(name, value)| old.xattrs.get(*name) != Some(value)) {
            lsetxattr(path, &name[..], value, XattrFlags::empty())?;
        }
        if !found.is_symlink() {
            fs::set_permissions(path, Permissions::from_mode(self.mode))?;
        }
        let times = Timestamps {
            last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
            last_modification: Timespec {
                tv_sec: self.mtime.div_euclid(NANOS),
                tv_nsec: self.mtime.rem_euclid(NANOS),
            },
        };
        Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }
}

/// `None` if the entry has no such attribute.
fn fetch(call: impl FnOnce(&mut [u8]) -> Result<usize, Errno>) -> io::Result<Option<Vec<u8>>> {
    let mut buffer = [0; XATTR_BYTES_MAX];
    match call(&mut buffer) {
        Ok(length) => Ok(Some(buffer[..length].to_vec())),
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// One encoding for equal ACLs. `None` for one that says no more than the mode.
///
/// ```text
/// version (4)  then for each entry:  tag (2)  permissions (2)  user or group (4)
/// ```
fn normal_acl(acl: &[u8], is_access: bool) -> Option<Vec<u8>> {
    let (version, entries) = acl.split_first_chunk::<4>()?;
    let mut entries = entries.as_chunks::<8>().0.to_vec();
    for entry in entries.iter_mut().filter(|entry| !NAMED_TAGS.contains(&entry[0])) {
        entry[4..].fill(0xff);
    }
    entries.sort_by_key(|&[tag, _, _, _, id @ ..]| (tag, u32::from_le_bytes(id)));
    let implied = if is_access { 3 } else { 0 };
    (entries.len() > implied).then(|| [version, entries.as_flattened()].concat())
}
