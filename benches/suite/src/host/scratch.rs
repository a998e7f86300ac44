//! A new directory that is deleted on drop. The suite deletes nothing outside such directories.

use super::{command, is_root};
use crate::error::Context;
use crate::targets::write_behind_at;
use crate::{Error, Result};
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Other users can only pass through, as PostgreSQL must.
const MODE: u32 = 0o711;
const WRITABLE_BY_OTHERS: u32 = 0o022;
const STICKY: u32 = 0o1000;

pub(crate) struct Scratch(PathBuf);

impl Scratch {
    /// Never adopts a directory that exists.
    pub(crate) fn create(parent: &Path) -> Result<Self> {
        let resolved = resolve(parent)?;
        let mut number = 0_u64;
        loop {
            let path = resolved.join(format!("mooseng-bench-{}-{number}", std::process::id()));
            match DirBuilder::new().mode(MODE).create(&path) {
                Ok(()) => {
                    // This overrides the umask. Some file systems have no modes.
                    let _ = fs::set_permissions(&path, Permissions::from_mode(MODE));
                    return Ok(Self(path));
                }
                Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
                Err(error) => {
                    return Err(Error::Failed(format!(
                        "{}: {error}; specify a writable directory",
                        parent.display()
                    )));
                }
            }
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Its path in another mount of its parent.
    pub(crate) fn path_in(&self, parent: &Path) -> Result<PathBuf> {
        Ok(resolve(parent)?.join(self.0.file_name().unwrap_or_default()))
    }
}

fn resolve(parent: &Path) -> Result<PathBuf> {
    let resolved = fs::canonicalize(parent).context(parent.display())?;
    if is_root() {
        check_ancestors(&resolved)?;
    }
    Ok(resolved)
}

/// A user who can rename a part of the path could redirect root's writes and deletions with a symbolic link.
/// The check starts at `/`, so a part that has passed cannot be replaced.
fn check_ancestors(resolved: &Path) -> Result<()> {
    let sudo_user = std::env::var_os("SUDO_UID").and_then(|text| text.to_str()?.parse::<u32>().ok());
    for directory in Vec::from_iter(resolved.ancestors()).into_iter().rev() {
        let status = fs::symlink_metadata(directory).context(directory.display())?;
        if let Some(remedy) = remedy(status.uid(), status.mode(), sudo_user) {
            let directory = directory.display();
            return Err(Error::Failed(format!(
                "{directory}: another user could redirect root's writes; {remedy}, or specify another directory"
            )));
        }
    }
    Ok(())
}

/// `None`: only root and the user who ran sudo can rename root's entries in such a directory.
fn remedy(owner: u32, mode: u32, sudo_user: Option<u32>) -> Option<&'static str> {
    if owner != 0 && Some(owner) != sudo_user {
        return Some("run as its owner");
    }
    (mode & WRITABLE_BY_OTHERS != 0 && mode & STICKY == 0).then_some("run `chmod +t` on it")
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            mooseng_machine::stderr::log(format_args!("{}: {error}; delete it by hand", self.0.display()));
        } else if let Some((parent, name)) = self.0.parent().zip(self.0.file_name())
            && may_be_in_trash(parent, name)
            && !purge(parent, name)
        {
            mooseng_machine::stderr::log(format_args!(
                "{}: may stay in the trash; an operator frees its space with `mooseng trash purge`",
                self.0.display()
            ));
        }
    }
}

/// A mount of MooseNG has a trash even if it shows none.
fn may_be_in_trash(parent: &Path, name: &OsStr) -> bool {
    let trash = parent.join(".mooseng/trash");
    write_behind_at(parent).is_some() && (!trash.exists() || trash.join(name).exists())
}

/// Needs an operator's credential. A relative path selects the cluster of the mount.
fn purge(parent: &Path, name: &OsStr) -> bool {
    let Ok(binary) = std::env::current_exe() else { return false };
    let output = command(binary).args(["trash", "purge", "--yes"]).arg(name).current_dir(parent).output();
    output.is_ok_and(|output| output.status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_of_the_same_name_survives_even_behind_a_link() {
        let parent = Scratch::create(&std::env::temp_dir()).unwrap();
        let foreign = parent.path().join(format!("mooseng-bench-{}-0", std::process::id()));
        fs::create_dir_all(foreign.join("kept")).unwrap();
        let scratch = Scratch::create(parent.path()).unwrap();
        std::os::unix::fs::symlink(&foreign, scratch.path().join("link")).unwrap();
        drop(scratch);
        assert!(foreign.join("kept").exists());
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_directory_needs_a_trusted_owner_and_is_sticky_if_shared() {
        for (owner, mode) in [(0, 0o755), (0, 0o1777), (1_000, 0o755)] {
            assert_eq!(remedy(owner, mode, Some(1_000)), None);
        }
        for (owner, mode) in [(0, 0o757), (0, 0o775), (1_001, 0o755), (1_001, 0o1777)] {
            assert!(remedy(owner, mode, Some(1_000)).is_some(), "{owner} {mode:o}");
        }
    }

    #[test]
    fn root_refuses_a_directory_below_one_that_others_can_change() {
        let outer = Scratch::create(&std::env::temp_dir()).unwrap();
        let inner = Scratch::create(outer.path()).unwrap();
        fs::set_permissions(outer.path(), Permissions::from_mode(0o777)).unwrap();
        assert_eq!(Scratch::create(inner.path()).is_err(), is_root());
    }
}
