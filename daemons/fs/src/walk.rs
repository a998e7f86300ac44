//! Resolves paths as Linux does under `chroot`: neither `..` nor a symbolic link leads above the root.

use crate::path::components;
use crate::{FileSystem, io_error};
use mooseng_client::mount::FsError;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, FileKind, Name, Refusal};
use rustix::io::Errno;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// As in Linux.
const SYMLINKS_MAX: usize = 40;
/// Max walks of a path whose inodes other clients keep replacing.
const TRIES_MAX: usize = 16;

/// A name in a directory. It need not exist.
pub(crate) struct Entry {
    pub(crate) parent: InodeId,
    pub(crate) name: Name,
}

/// Where a path leads.
pub(crate) enum Place {
    Existing(Attr),
    Free(Entry),
}

/// Repeats an operation on a path if an inode has vanished between its lookup and its use.
pub(crate) async fn retrying<T, F>(operation: impl Fn() -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    for _ in 1..TRIES_MAX {
        match operation().await {
            Err(error) if error.kind() == io::ErrorKind::StaleNetworkFileHandle => {}
            result => return result,
        }
    }
    operation().await
}

/// Adds the components of a path to a stack. A slash at the end asks for a directory, as `/.` does.
fn push_components(rest: &mut Vec<Vec<u8>>, path: &[u8]) {
    if path.ends_with(b"/") {
        rest.push(b".".to_vec());
    }
    rest.extend(components(path).rev().map(<[u8]>::to_vec));
}

impl FileSystem {
    /// `follows_last`: whether to follow a symbolic link at the end of the path.
    pub(crate) async fn walk(&self, path: &Path, follows_last: bool) -> io::Result<Place> {
        if path.as_os_str().is_empty() {
            return Err(Errno::NOENT.into());
        }
        let root = self.mount().root();
        let mut rest = Vec::new();
        push_components(&mut rest, path.as_os_str().as_bytes());
        // Those from below the root to the current one.
        let mut directories = Vec::new();
        let mut symlinks = 0;
        while let Some(component) = rest.pop() {
            if component == b".." {
                directories.pop();
            }
            if component == b".." || component == b"." {
                continue;
            }
            let name = Name::new(component).map_err(io_error)?;
            let entry = Entry { parent: directories.last().copied().unwrap_or(root), name };
            let is_last = rest.is_empty();
            match self.lookup(&entry).await? {
                None if is_last => return Ok(Place::Free(entry)),
                None => return Err(Errno::NOENT.into()),
                Some(link) if link.kind == FileKind::Symlink && (follows_last || !is_last) => {
                    symlinks += 1;
                    if symlinks > SYMLINKS_MAX {
                        return Err(Errno::LOOP.into());
                    }
                    let target = self.mount().readlink(self.caller(), link.inode).await.map_err(io_error)?;
                    if target.as_bytes().starts_with(b"/") {
                        directories.clear();
                    }
                    push_components(&mut rest, target.as_bytes());
                }
                Some(found) if is_last => return Ok(Place::Existing(found)),
                Some(found) if found.kind == FileKind::Directory => directories.push(found.inode),
                Some(_) => return Err(Errno::NOTDIR.into()),
            }
        }
        let directory = directories.last().copied().unwrap_or(root);
        self.mount().getattr(self.caller(), directory).await.map(Place::Existing).map_err(io_error)
    }

    pub(crate) async fn lookup(&self, entry: &Entry) -> io::Result<Option<Attr>> {
        match self.mount().lookup(self.caller(), entry.parent, entry.name.clone()).await {
            Err(FsError::Refused(Refusal::NotFound)) => Ok(None),
            found => found.map(Some).map_err(io_error),
        }
    }

    pub(crate) async fn find(&self, path: &Path, follows_last: bool) -> io::Result<Attr> {
        match self.walk(path, follows_last).await? {
            Place::Existing(attr) => Ok(attr),
            Place::Free(_) => Err(Errno::NOENT.into()),
        }
    }

    /// The last name of a path, in its directory. A path that ends in `.`, in `..` or at the root fails with `nameless`.
    pub(crate) async fn entry(&self, path: &Path, nameless: Errno) -> io::Result<Entry> {
        let bytes = path.as_os_str().as_bytes();
        let last = components(bytes).next_back().unwrap_or(b".");
        let (Some(above), false) = (path.parent(), last == b"." || last == b"..") else {
            self.find(path, true).await?;
            return Err(nameless.into());
        };
        let parent = self.find(&above.join("."), true).await?.inode;
        let entry = Entry { parent, name: Name::new(last.to_vec()).map_err(io_error)? };
        if bytes.ends_with(b"/")
            && self.lookup(&entry).await?.is_some_and(|found| found.kind != FileKind::Directory)
        {
            return Err(Errno::NOTDIR.into());
        }
        Ok(entry)
    }
}
