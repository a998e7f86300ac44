//! The paths in the arguments of a copy, of which the end may be removed.

use super::{failed, problem};
use crate::cli::failure::Result;
use mooseng_client::copier::Files;
use mooseng_client::mount::FsError;
use mooseng_core::namespace::{Name, Refusal};
use mooseng_fuse::{SystemFile, SystemFiles};
use rustix::fs::{Mode, OFlags};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// As in Linux.
const SYMLINKS_MAX: usize = 40;

/// An absolute path without `..`, in which only the last name may be a symbolic link.
pub(super) struct LocalPath(pub(super) PathBuf);

/// The owner and the target of a symbolic link.
fn read_link(path: &Path) -> Option<(u32, PathBuf)> {
    let link =
        rustix::fs::open(path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let target = rustix::fs::readlinkat(&link, "", Vec::new()).ok()?;
    Some((rustix::fs::fstat(&link).ok()?.st_uid, OsString::from_vec(target.into_bytes()).into()))
}

impl LocalPath {
    /// Root follows only its own symbolic links. That of a user could lead a copy to any place.
    pub(super) fn new(argument: &Path) -> Result<Self> {
        let absolute = std::path::absolute(argument).map_err(|error| problem(argument, error))?;
        let follows_last = argument.as_os_str().as_bytes().ends_with(b"/");
        let mut rest = Vec::from_iter(absolute.iter().rev().map(OsStr::to_owned));
        let mut path = PathBuf::new();
        let mut links = 0;
        while let Some(name) = rest.pop() {
            if name == ".." {
                path.pop();
            } else if name != "." {
                path.push(name);
            }
            if (follows_last || !rest.is_empty())
                && let Some((owner, target)) = read_link(&path)
            {
                links += 1;
                if links > SYMLINKS_MAX {
                    return Err(problem(argument, "has too many symbolic links; name the real path"));
                }
                if owner != 0 && rustix::process::geteuid().is_root() {
                    return Err(problem(&path, "is a symbolic link of another user; name the real path"));
                }
                path.pop();
                rest.extend(target.iter().rev().map(OsStr::to_owned));
            }
        }
        Ok(Self(path))
    }

    pub(super) fn open(&self) -> Result<SystemFile> {
        SystemFiles::at(&self.0).map_err(|error| failed(&self.0, &error))
    }

    fn name(&self, name: &OsStr) -> Result<Name> {
        Name::new(name.as_bytes().to_vec()).map_err(|refusal| problem(&self.0, refusal))
    }

    /// Its directory, and its name there.
    pub(super) fn split(&self) -> Result<(Self, Name)> {
        let (parent, name) =
            self.0.parent().zip(self.0.file_name()).ok_or(problem(&self.0, Refusal::Exists))?;
        Ok((Self(parent.to_owned()), self.name(name)?))
    }

    /// Its mount point, and the names below that.
    pub(super) fn in_mount(&self) -> Result<(Self, Vec<Name>)> {
        let outside = || problem(&self.0, "is in no mount of MooseNG; name a path below a mount point");
        let point = mooseng_fuse::locate(&self.0).ok_or_else(outside)?.point;
        let names =
            self.0.iter().skip(point.iter().count()).map(|name| self.name(name)).collect::<Result<_, _>>()?;
        Ok((Self(point), names))
    }

    /// Opens it as a snapshot has it. The deepest directory that has one of this name chooses it, even from the trash.
    /// The highest one from which the path leads anywhere finds the inode, because those below may have other names now.
    pub(super) fn in_snapshot(&self, snapshot: &str) -> Result<SystemFile> {
        let missing =
            || problem(&self.0, format!("is in no snapshot `{snapshot}`; see `mooseng snapshot ls`"));
        let name = Name::new(snapshot.to_owned()).map_err(|_| missing())?;
        let (point, names) = self.in_mount()?;
        match SystemFiles::run(find_in_snapshot(point.open()?, &names, &name)) {
            Err(FsError::Refused(Refusal::NotFound | Refusal::NotDirectory)) => Err(missing()),
            found => found.map_err(|error| failed(&self.0, &error)),
        }
    }
}

async fn find_in_snapshot(top: SystemFile, names: &[Name], snapshot: &Name) -> Result<SystemFile, FsError> {
    let files = SystemFiles::default();
    let mut directories = vec![(0, top)];
    for (depth, name) in names.iter().enumerate() {
        let Some((_, above)) = directories.last().filter(|(reached, _)| *reached == depth) else { break };
        let removed = async { files.find(&files.trash(above).await?, name).await }.await;
        for found in [removed, files.find(above, name).await] {
            match found {
                Ok(found) if found.status.is_directory() => directories.push((depth + 1, found)),
                Ok(_) | Err(FsError::Refused(_) | FsError::Unsupported) => {}
                Err(error) => return Err(error),
            }
        }
    }
    let mut nearest = None;
    let mut result = Err(FsError::Unsupported);
    for (depth, directory) in directories.into_iter().rev() {
        let past = match SystemFiles::snapshot(&directory, snapshot) {
            Err(FsError::Unsupported) => continue,
            Err(FsError::Refused(refusal))
                if result.is_ok() || matches!(refusal, Refusal::NotFound | Refusal::Stale) =>
            {
                result = result.or(Err(Refusal::NotFound.into()));
                continue;
            }
            past => past?,
        };
        let view = (past.status.view, past.status.volume);
        if nearest.is_some_and(|nearest| nearest != view) {
            continue;
        }
        match descend(past, &names[depth..]).await {
            // A snapshot shows a volume below its root as empty.
            Ok(found) if found.status.volume == directory.status.volume => result = Ok(found),
            Ok(_) | Err(FsError::Refused(Refusal::NotFound | Refusal::NotDirectory)) => {
                result = result.or(Err(Refusal::NotFound.into()));
            }
            Err(error) => return Err(error),
        }
        nearest = Some(view);
    }
    result
}

async fn descend(mut found: SystemFile, names: &[Name]) -> Result<SystemFile, FsError> {
    for name in names {
        found = SystemFiles::default().find(&found, name).await?;
    }
    Ok(found)
}
