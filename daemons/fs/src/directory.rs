//! Lists directories, and removes trees.

use crate::walk::{Entry, retrying};
use crate::{FileSystem, io_error};
use futures::future::join_all;
use mooseng_client::mount::{HandleId, ListEntry, Mount};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{FileKind, Name};
use rustix::io::Errno;
use std::collections::VecDeque;
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::sync::Arc;

const PAGE_ENTRIES: usize = 1_024;
/// How many files of a directory are removed at a time. They share the syncs of the metadata servers.
const REMOVALS_MAX: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirEntry {
    pub name: OsString,
    pub inode: InodeId,
    pub kind: FileKind,
}

/// A listing in no particular order, without `.` and `..`. An entry that exists throughout it appears exactly once.
pub struct ReadDir {
    mount: Arc<Mount>,
    inode: InodeId,
    handle: HandleId,
    offset: u64,
    page: VecDeque<ListEntry>,
}

impl ReadDir {
    pub async fn next_entry(&mut self) -> io::Result<Option<DirEntry>> {
        loop {
            if self.page.is_empty() {
                let page = self.mount.readdir(self.handle, self.offset, PAGE_ENTRIES).await;
                self.page = page.map_err(io_error)?.into();
            }
            let Some(entry) = self.page.pop_front() else { return Ok(None) };
            self.offset = entry.offset;
            if !entry.is_dot() {
                let name = OsStr::from_bytes(&entry.name).to_owned();
                return Ok(Some(DirEntry { name, inode: entry.inode, kind: entry.kind }));
            }
        }
    }
}

impl Drop for ReadDir {
    fn drop(&mut self) {
        let _ = self.mount.releasedir(self.handle);
    }
}

/// Another client may have removed the entry first.
fn unless_removed<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}

impl FileSystem {
    pub async fn read_dir(&self, path: impl AsRef<Path>) -> io::Result<ReadDir> {
        let path = path.as_ref();
        retrying(|| async {
            let found = self.find(path, true).await?;
            if found.kind != FileKind::Directory {
                return Err(Errno::NOTDIR.into());
            }
            self.list(found.inode).await
        })
        .await
    }

    async fn list(&self, inode: InodeId) -> io::Result<ReadDir> {
        let handle = self.mount.opendir(&self.caller, inode, false).await.map_err(io_error)?;
        Ok(ReadDir { mount: self.mount.clone(), inode, handle, offset: 0, page: VecDeque::new() })
    }

    /// Removes a directory with all that is in it. It removes symbolic links, and never follows one in the tree.
    pub async fn remove_dir_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref();
        let top = retrying(|| self.entry(path, Errno::INVAL)).await?;
        let found = self.lookup(&top).await?.ok_or(Errno::NOENT)?;
        match found.kind {
            FileKind::Directory => {}
            FileKind::Symlink => return self.unlink(top).await,
            _ => return Err(Errno::NOTDIR.into()),
        }
        // It descends by inode, so a directory that becomes a symbolic link cannot lead it elsewhere.
        let mut stack = vec![(top, self.list(found.inode).await?)];
        while let Some((directory, mut listing)) = stack.pop() {
            let Some((below, inode)) = self.remove_files(&mut listing).await? else {
                unless_removed(self.rmdir(directory).await)?;
                continue;
            };
            stack.push((directory, listing));
            stack.extend(unless_removed(self.list(inode).await)?.map(|listing| (below, listing)));
        }
        Ok(())
    }

    /// Removes the entries of a listing up to its next directory, and returns that.
    async fn remove_files(&self, listing: &mut ReadDir) -> io::Result<Option<(Entry, InodeId)>> {
        let mut removals = Vec::new();
        let mut directory = None;
        while let Some(DirEntry { name, inode, kind }) = listing.next_entry().await? {
            let entry = Entry { parent: listing.inode, name: Name::new(name.into_vec()).map_err(io_error)? };
            if kind == FileKind::Directory {
                directory = Some((entry, inode));
                break;
            }
            removals.push(entry);
            if removals.len() == REMOVALS_MAX {
                self.unlink_all(std::mem::take(&mut removals)).await?;
            }
        }
        self.unlink_all(removals).await?;
        Ok(directory)
    }

    async fn unlink_all(&self, entries: Vec<Entry>) -> io::Result<()> {
        let results = join_all(entries.into_iter().map(|entry| self.unlink(entry))).await;
        results.into_iter().try_for_each(|result| unless_removed(result).map(drop))
    }
}
