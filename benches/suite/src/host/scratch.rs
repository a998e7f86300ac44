//! A new directory that is deleted on drop. The suite deletes nothing outside such directories.

use crate::{Error, Result};
use std::fs::{self, DirBuilder, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Other users can only pass through, as PostgreSQL must.
const MODE: u32 = 0o711;

pub(crate) struct Scratch(PathBuf);

impl Scratch {
    /// Never adopts a directory that exists.
    pub(crate) fn create(parent: &Path) -> Result<Self> {
        let mut number = 0_u64;
        loop {
            let path =
                std::path::absolute(parent)?.join(format!("mooseng-bench-{}-{number}", std::process::id()));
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
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            mooseng_machine::stderr::log(format_args!("{}: {error}; delete it by hand", self.0.display()));
        }
    }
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
}
