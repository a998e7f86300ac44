//! File system operations on inodes and handles, independent of FUSE. Errors are [`FsError`] values; the FUSE
//! layer handles errno, file descriptors and the kernel's caches.
//!
//! Every operation ends in bounded time ([`SessionConfig::operation_timeout`]) and may be cancelled at any
//! point. A cancelled change takes effect at most once.

mod access_times;
mod attributes;
mod cache_control;
mod changes;
mod directories;
mod error;
mod files;
mod handles;
mod late_commit;
mod listing;
mod locks;
mod lost_and_found;
mod names;
mod page_cache;
mod pages;
mod quota_retries;
mod ranges;
mod rmdir;
mod sender;
mod service;
mod sessions;
mod sharing;
mod space;
mod sync_pattern;
mod tenants;
mod unsafe_changes;
mod views;
mod walks;
mod write_back;
mod write_behind;
mod xattrs;

pub use crate::file::WriteMode;
pub use access_times::{AtimeConfig, AtimeMode};
pub use error::FsError;
pub use files::{AccessMode, NewFile, NewOwner, OpenResult};
pub use handles::HandleId;
pub use listing::ListEntry;
pub(crate) use ranges::seek_by_maps;
pub use ranges::{Reserve, Seek};
pub use space::{FsSpace, Inodes, MountStats, RestoreSpace};
pub use views::ViewFile;

use crate::cache::{Cache, CacheConfig, LeaseGeneration};
use crate::data::{SliceStore, SliceStoreConfig};
use crate::file::{FileConfig, OpenFileSet};
use crate::write_behind::WriteBehind;
use crate::{ClientError, SessionConfig};
use access_times::AccessTimes;
use directories::OpenDir;
use files::MountFile;
use futures::future::{join_all, select};
use handles::Handles;
use locks::MountLocks;
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::export::Export;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, Caller, Name, Query};
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};
use sessions::MountSessions;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use walks::TreeWalks;
use write_back::WriteBack;

/// Max refetches of attributes that are older than an open file's state.
const REFRESHES_MAX: u32 = 8;
/// Buggify delay before attributes are checked.
const BUGGIFY_DELAY: Duration = Duration::from_millis(100);
/// How often an unmount checks whether data that wait for space are stored.
const FLUSH_POLL: Duration = Duration::from_millis(100);
/// Max time an unmount waits to report its last access times.
const REPORT_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub struct MountConfig {
    pub session: SessionConfig,
    pub store: SliceStoreConfig,
    pub file: FileConfig,
    pub atime: AtimeConfig,
    /// How many files, and how many directories, may be open at a time.
    pub handles_max: usize,
    /// The number of the first handle. Lower ones are those of an earlier mount, and stale.
    pub first_handle: u64,
    /// Min consecutive writes with their own fsync before commits start early.
    pub sync_streak_min: u8,
}

impl MountConfig {
    pub fn new(session: SessionConfig) -> Self {
        let operation_timeout = session.operation_timeout;
        let session = SessionConfig { cache: Some(CacheConfig::default()), ..session };
        let file = FileConfig { operation_timeout, ..FileConfig::default() };
        let store = SliceStoreConfig::default();
        // Write-back retries, so each attempt must report its error within the timeout.
        let store = SliceStoreConfig { write_max: store.write_max.min(operation_timeout), ..store };
        Self {
            session,
            store,
            file,
            atime: AtimeConfig::default(),
            handles_max: 1 << 20,
            first_handle: 1,
            sync_streak_min: 16,
        }
    }
}

/// A file system as one machine sees it.
pub struct Mount {
    env: Env,
    sessions: Arc<MountSessions>,
    /// Per-inode state, shared by all handles of a file.
    open_files: OpenFileSet,
    files: Handles<MountFile>,
    directories: Handles<OpenDir>,
    walks: TreeWalks,
    locks: Arc<MountLocks>,
    access_times: Arc<AccessTimes>,
    sync_streak_min: u8,
}

impl Mount {
    pub async fn open(env: &Env, config: MountConfig) -> Result<Self, ClientError> {
        let sessions = MountSessions::open(env, config.session).await?;
        let is_read_only = sessions.export.as_ref().is_some_and(|export| !export.rule.writable);
        let atime =
            if is_read_only { AtimeConfig { mode: AtimeMode::Never, ..config.atime } } else { config.atime };
        let store = SliceStore::new(env, config.store, sessions.clone());
        let open_files = OpenFileSet::new(env, config.file, store, sessions.clone());
        sessions.files.get_or_init(|| open_files.downgrade());
        if let Some(cache) = sessions.cache() {
            cache.write_back_through(Arc::new(WriteBack {
                files: open_files.downgrade(),
                sessions: Arc::downgrade(&sessions),
            }));
        }
        Ok(Self {
            env: env.clone(),
            locks: MountLocks::new(env, sessions.clone(), open_files.clone()),
            sync_streak_min: config.sync_streak_min,
            access_times: AccessTimes::new(env, atime, sessions.clone()),
            open_files,
            sessions,
            files: Handles::new(config.handles_max, config.first_handle),
            directories: Handles::new(config.handles_max, config.first_handle),
            walks: TreeWalks::default(),
        })
    }

    /// Flushes all files and queues, waiting for space if necessary. Returns the inodes whose changes were dropped meanwhile, or
    /// are still unwritten when `give_up` resolves.
    pub async fn flush_all(&self, give_up: impl Future<Output = ()>) -> Vec<InodeId> {
        let losses = self.sessions.with_state(|state| state.losses);
        let flush = async {
            self.open_files.flush_all().await;
            while self.open_files.unwritten_bytes() > 0 {
                sleep(&self.env, FLUSH_POLL).await;
            }
            join_all(self.sessions.start_flushes()).await;
            // The files record a loss.
            let _ = self.sessions.wait_until_all_safe().await;
        };
        let mut lost = self.open_files.lost_during(select(pin!(flush), pin!(give_up))).await;
        self.sessions.for_each_queue(|queue| lost.extend(queue.dirty_inodes()));
        lost.extend(self.sessions.with_state(|state| state.lost_since(losses)));
        self.sessions.with_state(|state| lost.extend(state.unsafe_files.keys()));
        lost.sort_unstable();
        lost.dedup();
        lost
    }

    /// Commits all that was written before this call. Without such data, it needs no server.
    pub async fn sync(&self) -> Result<(), FsError> {
        let losses = self.sessions.with_state(|state| state.losses);
        let written = self.open_files.try_flush_all().await;
        self.sessions.flush_queues().await?;
        self.sessions.wait_until_all_safe().await?;
        if self.sessions.with_state(|state| state.losses) > losses {
            return Err(ClientError::queue_lost().into());
        }
        Ok(written?)
    }

    /// Fails if buffered data or queued changes were dropped since the last call, for syncfs(2).
    pub fn report_loss(&self) -> Result<(), FsError> {
        Ok(self.open_files.report_loss()?)
    }

    /// The files that are open, or still have buffered data.
    pub fn open_inodes(&self) -> Vec<InodeId> {
        self.open_files.inodes()
    }

    /// Commits the queues and the last access times, and ends the session, which releases its resources immediately.
    pub async fn close(&self) -> Result<(), ClientError> {
        self.set_write_behind(WriteBehind::Off);
        let flushed = self.sessions.flush_queues().await;
        self.sessions.with_state(|state| state.is_closed = true);
        let _ = timeout(&self.env, REPORT_MAX, self.access_times.report()).await;
        self.sessions.current().await?.close().await.and(flushed)
    }

    /// Gives up the cluster without waiting for it. No further change is sent, so buffered data are lost.
    pub async fn abandon(&self) {
        self.sessions.abandon().await;
    }

    /// While paused, reads leave access times unchanged, also through files that are already open.
    pub fn pause_access_times(&self, paused: bool) {
        self.access_times.set_paused(paused);
    }

    /// The export that confines this mount. `None` with an operator's credential.
    pub fn export(&self) -> Option<&Export> {
        self.sessions.export.as_ref()
    }

    /// The credentials for a query of the mount's own while it serves `caller`: root, unless that is squashed.
    pub fn on_behalf_of(&self, caller: &Caller) -> Caller {
        self.sessions.on_behalf_of(caller)
    }

    /// The topmost directory that this mount can reach.
    pub fn root(&self) -> InodeId {
        self.export().map_or(InodeId::ROOT, |export| export.root)
    }

    /// How long an operation may take.
    pub fn operation_timeout(&self) -> Duration {
        self.sessions.operation_timeout
    }

    /// The connections to the chunk servers.
    pub fn store(&self) -> &SliceStore {
        self.open_files.store()
    }

    /// The metadata cache, if enabled.
    pub fn cache(&self) -> Option<&Cache> {
        self.sessions.cache()
    }

    /// Changes when the mount's leases in the inode's group expire, or the inode moves; `None` if it has none.
    pub fn lease_generation(&self, inode: InodeId) -> Option<LeaseGeneration> {
        self.sessions.lease_generation(inode)
    }

    /// For how long the kernel may cache these attributes. They may include buffered writes: the kernel drops them at
    /// its next write, and the commit invalidates them.
    pub fn attr_ttl(&self, attr: &Attr) -> Duration {
        let Some(cache) = self.cache().filter(|_| !self.may_miss_writes(attr.inode)) else {
            return Duration::ZERO;
        };
        let committed = cache.attr(attr.inode).filter(|committed| self.local_attr(*committed) == *attr);
        // A local append changes the ctime, and does not notify the kernel.
        if committed != Some(*attr)
            && self.sessions.with_queue(attr.inode, |queue| queue.may_append(attr.inode))
        {
            return Duration::ZERO;
        }
        cache.attr_ttl(&committed.unwrap_or(*attr), self.env.clock().now())
    }

    /// For how long the kernel may cache a positive or negative lookup result.
    pub fn entry_ttl(&self, parent: InodeId, name: &Name, child: Option<InodeId>) -> Duration {
        let now = self.env.clock().now();
        self.cache().map_or(Duration::ZERO, |cache| cache.entry_ttl(parent, name, child, now))
    }

    async fn query_attr(&self, caller: &Caller, query: &Query) -> Result<Attr, FsError> {
        Ok(self.current_attr(attr(self.sessions.query(caller, query).await?)?).await)
    }

    async fn current_attr(&self, committed: Attr) -> Attr {
        self.local_attr(self.refresh_if_stale(committed).await)
    }

    /// Refetches attributes that predate a local commit. The committed writes have left the buffer, so only
    /// fresh attributes reflect them.
    async fn refresh_if_stale(&self, mut committed: Attr) -> Attr {
        if self.env.buggify("attributes looked at late") {
            sleep(&self.env, BUGGIFY_DELAY).await;
        }
        for _ in 0..REFRESHES_MAX {
            let stale = self.open_files.is_stale(committed.inode, (&committed).into());
            if !plant!("attributes-older-than-commit", stale, false) {
                break;
            }
            probe!("received attributes are older than the open file");
            let now = self.sessions.query(&Caller::ROOT, &Query::GetAttr { inode: committed.inode }).await;
            let Ok(Answer::Attr(now)) = now else { break };
            committed = now;
        }
        committed
    }

    /// Adds uncommitted writes and pending access times to the attributes. Never pass the result to an open
    /// file, which needs the service's attributes.
    fn local_attr(&self, attr: Attr) -> Attr {
        self.access_times.visible(self.open_files.visible_attr(&attr).unwrap_or(attr))
    }

    /// Records a read at time `at`. `committed`: attributes received from the service earlier.
    fn record_read(&self, committed: Attr, at: WallTime) {
        if !self.access_times.records_reads() {
            return;
        }
        let cached = self.cache().and_then(|cache| cache.attr(committed.inode));
        let committed = cached.filter(|cached| cached.version >= committed.version).unwrap_or(committed);
        let local = self.open_files.visible_attr(&committed).unwrap_or(committed);
        self.access_times.read(&committed, &local, at);
    }
}

pub(crate) fn attr(answer: Answer) -> Result<Attr, FsError> {
    match answer {
        Answer::Attr(attr) => Ok(attr),
        other => Err(unexpected_reply(&other)),
    }
}

/// An error rather than a panic, because the service may be faulty or run another version.
pub(crate) fn unexpected_reply(answer: &Answer) -> FsError {
    FsError::Io { what: format!("unexpected reply from the metadata service: {answer:?}") }
}
