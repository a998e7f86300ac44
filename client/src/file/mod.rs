//! Open files: written bytes that wait to be sent, reads that see them, errors that stick. Knows
//! nothing of names, permissions and handles' numbers ([`crate::mount`] does), nor of the chunk
//! servers ([`crate::data`] does).
//!
//! The decisions are plain: [`state`] (what is where, in which order), [`dirty`] (what was written),
//! [`pack`] (runs to slices), [`map`] (what a file is made of), [`ahead`] (how far to read ahead),
//! [`budget`] (who waits for memory). [`shared`], [`write_back`] and [`reading`] carry them out.

mod ahead;
mod budget;
pub mod compactor;
mod dirty;
mod error;
mod grants;
mod inline;
mod map;
mod open;
mod pack;
mod pieces;
mod reading;
mod service;
mod session;
mod shared;
mod spans;
mod state;
mod write_back;

pub use error::FileError;
pub use open::OpenFile;
pub use service::{Commit, Delegation, FileService, RangeCopy, RangeMap, Size};
pub use session::Metadata;
pub use state::CommitLimits;

use crate::data::Store;
use budget::Budget;
use futures::future::join_all;
use grants::Grants;
use mooseng_core::class::StorageClass;
use mooseng_core::env::Env;
use mooseng_core::extent::INLINE_BYTES_MAX;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, without_set_id};
use mooseng_core::plant;
use shared::{Mounted, Shared};
use state::Known;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct FileConfig {
    /// What one commit may hold; the metadata service refuses more.
    pub commit: CommitLimits,
    /// So many dirty bytes of a file are written back without waiting for more.
    pub flush_bytes: usize,
    /// How long less than that waits for more.
    pub dirty_age: Duration,
    pub slice_bytes_max: usize,
    /// Write sets of one file that are uploaded at once.
    pub batches_max: usize,
    /// Bytes dirty or on their way, of one file and of all: whoever writes more waits.
    pub file_unwritten_max: usize,
    pub unwritten_max: usize,
    /// The farthest that is read ahead of a stream, and the bytes so held by all.
    pub ahead_bytes_max: u64,
    pub ahead_max: usize,
    /// How long what was read ahead is of use, if nobody is known to have changed the file. Long, or a
    /// slow reader has the same bytes read again and again.
    pub ahead_age: Duration,
    /// How old a file's map may grow before it is asked for again.
    pub map_age: Duration,
    /// A part of a file is copied by reference if it is at least so long. Shorter ones are read and written: a log
    /// entry takes longer than that, and each would be an extent by itself.
    pub copy_bytes_min: u64,
    /// A set of so many bytes is sent to the metadata service if somebody waits for it, and not to chunk servers; 0:
    /// none is.
    pub inline_bytes_max: usize,
    /// Slices asked for at a time.
    pub grant_batch: u32,
    /// How long a read goes on when chunk servers do not answer.
    pub operation_timeout: Duration,
}

impl FileConfig {
    /// So many bytes in one run fit a commit: a write that is no longer is seen whole or not at all.
    pub fn commit_bytes_max(&self) -> usize {
        self.slice_bytes_max.saturating_mul(self.commit.extents_max.min(self.commit.slices_max))
    }
}

impl Default for FileConfig {
    fn default() -> Self {
        Self {
            commit: CommitLimits::default(),
            flush_bytes: 8 << 20,
            dirty_age: Duration::from_secs(1),
            slice_bytes_max: 4 << 20,
            batches_max: 8,
            file_unwritten_max: 64 << 20,
            unwritten_max: 256 << 20,
            ahead_bytes_max: 8 << 20,
            ahead_max: 256 << 20,
            ahead_age: Duration::from_secs(10),
            map_age: Duration::from_secs(1),
            copy_bytes_min: 1 << 20,
            inline_bytes_max: INLINE_BYTES_MAX as usize,
            grant_batch: 16,
            operation_timeout: Duration::from_secs(60),
        }
    }
}

/// So many files are remembered that are open no more: what an answer says of one that was asked for before
/// the last handle went is older than what was known then.
const CLOSED_MAX: usize = 16_384;

struct Entry<E: Env, S: FileService> {
    file: Weak<Shared<E, S>>,
    known: Known,
}

struct Open<E: Env, S: FileService> {
    entries: BTreeMap<InodeId, Entry<E, S>>,
    /// With so many, those that are open no more are forgotten.
    full: usize,
}

impl<E: Env, S: FileService> Default for Open<E, S> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), full: CLOSED_MAX }
    }
}

impl<E: Env, S: FileService> Open<E, S> {
    fn find(&self, inode: InodeId) -> Option<Arc<Shared<E, S>>> {
        self.entries.get(&inode)?.file.upgrade()
    }

    fn add(
        &mut self,
        mounted: &Arc<Mounted<E, S>>,
        inode: InodeId,
        class: StorageClass,
        size: Size,
    ) -> Arc<Shared<E, S>> {
        let known = self.entries.get(&inode).map(|entry| entry.known.size());
        let size = known.filter(|known| known.version > size.version).unwrap_or(size);
        if self.entries.len() >= self.full {
            self.entries.retain(|_, entry| entry.file.strong_count() > 0);
            self.full = (self.entries.len() * 2).max(CLOSED_MAX);
        }
        let file = Arc::new(Shared::new(mounted.clone(), inode, class, size));
        let known = file.with(|state| state.known());
        self.entries.insert(inode, Entry { file: Arc::downgrade(&file), known });
        file
    }
}

/// The open files of a mount. A handle; clones share them.
pub struct Files<E: Env, S: FileService> {
    mounted: Arc<Mounted<E, S>>,
    open: Arc<Mutex<Open<E, S>>>,
}

/// The open files of a mount, as long as the mount is there.
pub struct WeakFiles<E: Env, S: FileService> {
    mounted: Weak<Mounted<E, S>>,
    open: Weak<Mutex<Open<E, S>>>,
}

impl<E: Env, S: FileService> WeakFiles<E, S> {
    pub fn upgrade(&self) -> Option<Files<E, S>> {
        Some(Files { mounted: self.mounted.upgrade()?, open: self.open.upgrade()? })
    }
}

impl<E: Env, S: FileService> Clone for Files<E, S> {
    fn clone(&self) -> Self {
        Self { mounted: self.mounted.clone(), open: self.open.clone() }
    }
}

impl<E: Env, S: FileService> Files<E, S> {
    pub fn new(env: &E, config: FileConfig, store: Store<E>, service: S) -> Self {
        assert!(
            config.flush_bytes <= config.file_unwritten_max.min(config.unwritten_max),
            "room for a batch"
        );
        assert!(config.batches_max > 0 && config.slice_bytes_max > 0, "batches and slices hold something");
        let mounted = Mounted {
            env: env.clone(),
            store,
            service,
            grants: Grants::default(),
            unwritten: Budget::new(config.unwritten_max),
            ahead: Budget::new(config.ahead_max),
            stored_first: Mutex::default(),
            config,
        };
        Self { mounted: Arc::new(mounted), open: Arc::default() }
    }

    /// Opens a file whose attributes were just looked at: what was closed anywhere before that is
    /// seen.
    pub fn open(&self, inode: InodeId, class: StorageClass, size: Size) -> OpenFile<E, S> {
        let file = {
            let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
            match open.find(inode) {
                Some(file) => {
                    file.learn(class, size);
                    file
                }
                None => open.add(&self.mounted, inode, class, size),
            }
        };
        OpenFile::new(self.clone(), file)
    }

    /// Takes in a newer answer about a file, if it is open.
    pub fn learn(&self, attr: &Attr) {
        if let Some(file) = self.find(attr.inode) {
            file.learn(attr.class, attr.into());
        }
    }

    /// How long an open file is to this mount, if it is open.
    pub fn size(&self, inode: InodeId) -> Option<u64> {
        Some(self.find(inode)?.with(|state| state.size()))
    }

    /// What programs on this mount see of an open file whose attributes the metadata service has just reported.
    pub fn shown(&self, told: &Attr) -> Option<Attr> {
        self.find(told.inode)?.with(|state| {
            let mtime = plant!("unwritten-time-not-shown", state.unwritten_since(), None);
            let mode = if state.clears_set_id() { without_set_id(told.mode) } else { told.mode };
            Some(Attr {
                size: state.size_told(told.into()),
                mtime: mtime.unwrap_or(told.mtime),
                ctime: mtime.map_or(told.ctime, |mtime| mtime.max(told.ctime)),
                mode,
                ..*told
            })
        })
    }

    /// Is something newer known of the file than this? It was said before the last change of this mount was
    /// answered, or what is known was said after it.
    pub fn is_behind(&self, inode: InodeId, told: Size) -> bool {
        let open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.entries.get(&inode).is_some_and(|entry| entry.known.size().version > told.version)
    }

    /// Waits until everything written to a file before now is committed, has failed, or waits for space.
    pub async fn flush(&self, inode: InodeId) {
        // A failure is reported to whoever has the file open.
        let _ = self.try_flush(inode).await;
    }

    /// Waits as [`Self::flush`] does. Fails only if data wait for space: they are committed later.
    pub async fn try_flush(&self, inode: InodeId) -> Result<(), FileError> {
        let Some(file) = self.find(inode) else { return Ok(()) };
        file.flush().await
    }

    /// Waits in the same way for what was written while the file was delegated, and for nothing else.
    pub async fn flush_delegated(&self, inode: InodeId) {
        if let Some(file) = self.find(inode) {
            file.flush_delegated().await;
        }
    }

    /// A change by this mount, other than a write, was answered with this.
    pub fn changed_here(&self, inode: InodeId, size: Size) {
        if let Some(file) = self.find(inode) {
            file.changed_here(size);
        }
    }

    /// May data that are written to the file wait here until they are committed, or do some wait already?
    pub fn is_written_back(&self, inode: InodeId) -> bool {
        let file = self.find(inode);
        file.is_some_and(|file| file.is_delegated() || file.with(|state| state.unwritten_bytes() > 0))
    }

    /// What was taken in and is not yet committed, of all files together.
    pub fn unwritten_bytes(&self) -> u64 {
        let Mounted { config, unwritten, .. } = &*self.mounted;
        config.unwritten_max.saturating_sub(unwritten.left()) as u64
    }

    /// Waits as [`Self::flush`] does, for every open file.
    pub async fn flush_all(&self) {
        join_all(self.all().iter().map(|file| file.flush())).await;
    }

    fn all(&self) -> Vec<Arc<Shared<E, S>>> {
        let open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.entries.values().filter_map(|entry| entry.file.upgrade()).collect()
    }

    pub fn downgrade(&self) -> WeakFiles<E, S> {
        WeakFiles { mounted: Arc::downgrade(&self.mounted), open: Arc::downgrade(&self.open) }
    }

    fn find(&self, inode: InodeId) -> Option<Arc<Shared<E, S>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner).find(inode)
    }

    /// Writes back whatever is dirty in any file: a writer waits for memory. Fails if all of that memory belongs to
    /// files that wait for space.
    fn free_memory(&self) -> Result<(), FileError> {
        let (mut stuck, mut moving) = (Ok(()), false);
        for file in self.all() {
            file.start_write_back();
            match file.with(|state| state.has_space().map(|()| state.unwritten_bytes())) {
                Ok(unwritten) => moving |= unwritten > 0,
                Err(error) => stuck = Err(error),
            }
        }
        if moving { Ok(()) } else { stuck }
    }

    /// The files that have data which are not committed, and how many bytes that is.
    pub fn unwritten(&self) -> Vec<(InodeId, usize)> {
        let files =
            self.all().into_iter().map(|file| (file.inode, file.with(|state| state.unwritten_bytes())));
        files.filter(|(_, bytes)| *bytes > 0).collect()
    }
}
