//! The two ends of an import, and the walk of its source.

use super::counter;
use crate::cli::failure::{Result, problem};
use crate::cli::ns::mounted::read_path;
use mooseng_admin::path::NsPath;
use mooseng_core::namespace::Name;
use rustix::fd::OwnedFd;
use rustix::fs::{Mode, OFlags, open, openat};
use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::ops::Deref;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Both local paths are absolute, and have no symbolic links.
pub(super) struct Trees {
    pub(super) source: PathBuf,
    pub(super) target: PathBuf,
    target_in_cluster: NsPath,
    target_point: PathBuf,
    devices: [u64; 2],
}

impl Trees {
    /// `named` is the path of the cluster that the argument `target` stands for.
    pub(super) fn new(source: &Path, target: &Path, named: &NsPath) -> Result<Self> {
        let source = fs::canonicalize(source).map_err(|error| problem(source, error))?;
        let real = real_path(target).ok();
        let is_named = |path: &Path| read_path(path).is_ok_and(|it| it.names() == named.names());
        let (Some(mount), Some(target)) = (named.mount(), real.filter(|path| is_named(path))) else {
            let remedy = "name a path below a mount point, without symbolic links, whose parent exists";
            return Err(problem(target, format!("is no directory in a mount of MooseNG; {remedy}")));
        };
        let overlaps_in_cluster = read_path(&source).is_ok_and(|other| {
            other.mount().is_some_and(|other| other.origin.authorities == mount.origin.authorities)
                && (other.names().starts_with(named.names()) || named.names().starts_with(other.names()))
        });
        if overlaps_in_cluster || source.starts_with(&target) || target.starts_with(&source) {
            return Err(problem(&target, "overlaps the source; choose another target"));
        }
        if is_empty(&source)? {
            return Err(problem(&source, "is empty; check that it is mounted"));
        }
        let target_point = mount.point.clone();
        let devices = [device(&source)?, device(&target_point)?];
        Ok(Self { source, target, target_in_cluster: named.clone(), target_point, devices })
    }

    /// After an unmount, the source would look empty, and the target would be the local disk.
    pub(super) fn check_mounted(&self) -> Result<()> {
        for (path, first) in [&self.source, &self.target_point].into_iter().zip(self.devices) {
            if device(path)? != first {
                return Err(problem(path, "was unmounted meanwhile; mount it, and repeat the command"));
            }
        }
        Ok(())
    }

    /// The same relative path in the source and in the target.
    pub(super) fn both(&self, below: &Path) -> io::Result<(ShortPath, ShortPath)> {
        Ok((ShortPath::to(&self.source, below)?, ShortPath::to(&self.target, below)?))
    }

    /// The names in a directory of the target that the source lacks.
    pub(super) fn surplus(&self, below: &Path) -> io::Result<Vec<OsString>> {
        let source = ShortPath::inside(&self.source, below)?;
        let mut names = Vec::new();
        for entry in fs::read_dir(&*ShortPath::inside(&self.target, below)?)? {
            let name = entry?.file_name();
            if find(&source.join(&name))?.is_none() {
                names.push(name);
            }
        }
        Ok(names)
    }

    /// Stores all that the target's mount has buffered.
    pub(super) fn sync(&self) -> Result<()> {
        self.check_mounted()?;
        mooseng_fuse::sync_mount(&self.target_point).map_err(|error| problem(&self.target_point, error))
    }

    /// The target's path in the cluster, for a path below the source.
    pub(super) fn in_cluster(&self, below: &Path) -> Result<NsPath> {
        below.iter().try_fold(self.target_in_cluster.clone(), |path, name| {
            let name = Name::new(name.as_bytes().to_vec()).map_err(|refusal| problem(below, refusal))?;
            Ok(path.join(name))
        })
    }
}

/// Leads to an entry at any depth, though the kernel takes no path of over 4,095 bytes.
///
/// It passes through no symbolic link, because a user may replace a directory with one at any time.
pub(super) struct ShortPath {
    path: PathBuf,
    _directory: OwnedFd,
}

impl ShortPath {
    pub(super) fn to(top: &Path, below: &Path) -> io::Result<Self> {
        let mut short = Self::inside(top, below.parent().unwrap_or(below))?;
        short.path.push(below.file_name().unwrap_or(".".as_ref()));
        Ok(short)
    }

    /// Opens the directory itself, to list it or to name its entries.
    pub(super) fn inside(top: &Path, below: &Path) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let top = open(top, flags, Mode::empty())?;
        let directory =
            below.iter().try_fold(top, |above, name| openat(above, name, flags, Mode::empty()))?;
        Ok(Self { path: format!("/proc/self/fd/{}", directory.as_raw_fd()).into(), _directory: directory })
    }
}

impl Deref for ShortPath {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.path
    }
}

/// The last name need not exist.
fn real_path(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    fs::canonicalize(&path).or_else(|error| match path.parent().zip(path.file_name()) {
        Some((parent, name)) => Ok(fs::canonicalize(parent)?.join(name)),
        None => Err(error),
    })
}

fn device(path: &Path) -> Result<u64> {
    fs::metadata(path).map(|found| found.dev()).map_err(|error| problem(path, error))
}

pub(super) fn is_empty(directory: &Path) -> Result<bool> {
    let first = fs::read_dir(directory).and_then(|mut entries| entries.next().transpose());
    first.map(|entry| entry.is_none()).map_err(|error| problem(directory, error))
}

/// `None` if the path is gone.
pub(super) fn unless_gone<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if is_gone(&error) => Ok(None),
        Err(error) => Err(problem(path, error)),
    }
}

pub(super) fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// `None` if the entry is gone.
pub(super) fn find(path: &Path) -> io::Result<Option<Metadata>> {
    fs::symlink_metadata(path).map(Some).or_else(|error| if is_gone(&error) { Ok(None) } else { Err(error) })
}

/// Visits `top` and all below it, by relative paths. Follows no symbolic link, and skips what is removed meanwhile.
///
/// `visit` gets the value that it has returned for the parent. With `None`, it skips the entries of a directory.
pub(super) fn walk<T>(
    what: &'static str,
    top: &Path,
    above: T,
    mut visit: impl FnMut(&Path, &Metadata, &T) -> Result<Option<T>>,
) -> Result<()> {
    let progress = counter(what);
    let found = fs::metadata(top).map_err(|error| problem(top, error))?;
    let mut pending = Vec::from_iter(visit(Path::new(""), &found, &above)?.map(|it| (PathBuf::new(), it)));
    while let Some((below, inherited)) = pending.pop() {
        let directory = top.join(&below);
        let listing = ShortPath::inside(top, &below).and_then(|inside| fs::read_dir(&*inside));
        for entry in unless_gone(&directory, listing)?.into_iter().flatten() {
            let Some(entry) = unless_gone(&directory, entry)? else { break };
            let path = below.join(entry.file_name());
            let Some(found) = unless_gone(&top.join(&path), entry.metadata())? else { continue };
            if let Some(value) = visit(&path, &found, &inherited)?
                && found.is_dir()
            {
                pending.push((path, value));
            }
            progress.inc(1);
        }
    }
    Ok(())
}

/// The same in every build.
pub(super) fn hash(path: &Path) -> u64 {
    let bytes = path.as_os_str().as_bytes();
    bytes.iter().fold(1, |hash, byte| mooseng_core::random::mix(hash ^ u64::from(*byte)))
}
