//! Open files: buffered writes, reads that see them, and their errors. [`crate::mount`] handles names,
//! permissions and handle numbers; [`crate::data`] talks to chunk servers.
//!
//! The logic is in [`state`] (order of changes), [`dirty`] (buffered bytes), [`pack`] (runs to slices),
//! [`losses`] (error reports), [`map`] (extent map cache), [`read_ahead`] and [`budget`] (memory limits).
//! [`shared`], [`write_back`] and [`reading`] do the I/O.

mod budget;
mod cache_control;
pub mod compactor;
mod dirty;
mod error;
mod grants;
mod inline;
mod listed;
mod local;
mod losses;
mod map;
mod open;
mod pack;
mod pieces;
mod read_ahead;
mod reading;
mod service;
mod shared;
mod small_files;
mod spans;
mod stalls;
mod state;
mod write_back;

pub use cache_control::{CacheAction, CacheStep};
pub use error::FileError;
pub(crate) use listed::ListedFiles;
pub use open::{OpenFile, WriteMode};
pub(crate) use service::RangeMap;
pub use service::{Delegation, FileService, PendingAnswer, Size};
pub use state::CommitLimits;

use crate::data::{SliceStore, scaled};
use crate::disk_cache::DiskCache;
use budget::MemoryBudget;
use futures::future::join_all;
use grants::Grants;
use losses::Losses;
use mooseng_core::class::{CHUNK_BYTES, FileClass, SliceTarget};
use mooseng_core::env::Env;
use mooseng_core::extent::{COMMIT_BYTES_MAX, INLINE_BYTES_MAX};
use mooseng_core::id::{InodeId, VolumeId};
use mooseng_core::limit;
use mooseng_core::namespace::{Attr, InodeFlags, without_set_id};
use mooseng_core::sync::Mutex;
use mooseng_core::time::WallTime;
use mooseng_net::convert::FailureDomain;
use shared::{MountContext, SharedFile};
use state::CommittedSize;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct FileConfig {
    /// Size limits of one commit; the metadata service refuses larger ones.
    pub commit: CommitLimits,
    /// Write-back starts when a file has this many dirty bytes.
    pub flush_bytes: usize,
    /// Write-back starts at the latest when dirty data are this old.
    pub dirty_age: Duration,
    /// For copies. Classes with many data parts have up to four times as much, and `flush_bytes` follows.
    pub slice_bytes_max: usize,
    /// Max write sets of one file that are uploaded concurrently.
    pub batches_max: usize,
    /// Max uncommitted bytes (dirty or in flight), per file and per mount. Writers block at the limit.
    pub file_unwritten_max: usize,
    pub unwritten_max: usize,
    /// Max read-ahead window per stream, and max read-ahead memory per mount.
    pub ahead_bytes_max: u64,
    pub ahead_max: usize,
    /// How long prefetched data stay valid unless the file is known to have changed. If too short, a slow
    /// reader prefetches the same bytes repeatedly.
    pub ahead_age: Duration,
    /// Serves the reads that it can, and keeps the others.
    pub disk_cache: Option<DiskCache>,
    /// Max age of a cached extent map.
    pub map_age: Duration,
    /// Min length at which part of a file is copied by reference. Shorter ranges are read and written: that
    /// is faster than a log entry, and avoids one extent per range.
    pub copy_bytes_min: u64,
    /// Max size of a write set that is committed inline if a caller waits for it. 0 disables inline writes.
    pub inline_bytes_max: usize,
    /// Plain writes are buffered without a delegation, too. Other clients miss them until their commit.
    pub is_lazy: bool,
    /// Slice ids requested per grant, initially.
    pub grant_batch: u32,
    /// How long reads and write-back retry before they fail.
    pub operation_timeout: Duration,
}

impl FileConfig {
    /// Max bytes buffered in one step. Longer writes may interleave with others.
    pub fn piece_bytes_max(&self) -> usize {
        [self.file_unwritten_max, self.unwritten_max, self.commit_bytes_max()]
            .into_iter()
            .fold(1 << 20, usize::min)
    }

    /// Raises `flush_bytes` to whole slices of a target, but by no more than its slices are larger.
    fn flush_bytes_for(&self, target: &SliceTarget) -> usize {
        let whole_slices = self.flush_bytes.next_multiple_of(scaled(self.slice_bytes_max, target));
        whole_slices
            .min(scaled(self.flush_bytes, target))
            .min(self.file_unwritten_max)
            .min(self.unwritten_max)
    }

    /// The longest run that fits one commit. Writes up to this size become visible atomically.
    pub fn commit_bytes_max(&self) -> usize {
        self.slice_bytes_max
            .saturating_mul(self.commit.extents_max.min(self.commit.slices_max))
            .min(COMMIT_BYTES_MAX)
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
            ahead_bytes_max: 64 << 20,
            ahead_max: 256 << 20,
            ahead_age: Duration::from_secs(10),
            disk_cache: None,
            map_age: Duration::from_secs(1),
            copy_bytes_min: 1 << 20,
            inline_bytes_max: INLINE_BYTES_MAX as usize,
            is_lazy: false,
            grant_batch: 16,
            operation_timeout: Duration::from_secs(60),
        }
    }
}

/// Max closed files whose size, version and losses are remembered. A reply to a query sent before the last close
/// may be older than that version.
const CLOSED_MAX: usize = 16_384;

struct FileEntry {
    file: Weak<SharedFile>,
    committed: CommittedSize,
    losses: Losses,
    /// The flags, and the version that had them. They include flags that this mount is about to set.
    flags: (InodeFlags, u64),
}

#[derive(Default)]
struct FileTable {
    entries: BTreeMap<InodeId, FileEntry>,
    /// Closed files are removed when there are this many entries, and at least [`CLOSED_MAX`].
    prune_at: usize,
}

impl FileTable {
    fn find(&self, inode: InodeId) -> Option<Arc<SharedFile>> {
        self.entries.get(&inode)?.file.upgrade()
    }

    fn add(
        &mut self,
        mount: &Arc<MountContext>,
        inode: InodeId,
        class: FileClass,
        size: Size,
    ) -> Arc<SharedFile> {
        let committed = self.entries.get(&inode).map(|entry| entry.committed.size());
        let size = committed.filter(|committed| committed.version > size.version).unwrap_or(size);
        let losses = self.entries.get(&inode).map(|entry| entry.losses.clone()).unwrap_or_default();
        losses.on_reopened();
        if self.entries.len() >= self.prune_at.max(limit!(CLOSED_MAX, 2)) {
            self.entries.retain(|_, entry| entry.file.strong_count() > 0);
            self.prune_at = self.entries.len() * 2;
        }
        let file = Arc::new(SharedFile::new(mount.clone(), inode, class, size));
        let committed = file.with(|state| state.committed());
        file.with(|state| state.losses = losses.clone());
        let entry = FileEntry { file: Arc::downgrade(&file), committed, losses, flags: Default::default() };
        self.entries.insert(inode, entry);
        file
    }
}

/// The open files of a mount. Clones share them.
#[derive(Clone)]
pub struct OpenFileSet {
    mount: Arc<MountContext>,
    open: Arc<Mutex<FileTable>>,
}

/// A weak reference to [`OpenFileSet`].
pub struct WeakOpenFileSet {
    mount: Weak<MountContext>,
    open: Weak<Mutex<FileTable>>,
}

impl WeakOpenFileSet {
    pub fn upgrade(&self) -> Option<OpenFileSet> {
        Some(OpenFileSet { mount: self.mount.upgrade()?, open: self.open.upgrade()? })
    }
}

impl OpenFileSet {
    pub fn new(env: &Env, config: FileConfig, store: SliceStore, service: Arc<dyn FileService>) -> Self {
        assert!(
            config.flush_bytes <= config.file_unwritten_max.min(config.unwritten_max),
            "flush_bytes must not exceed file_unwritten_max or unwritten_max"
        );
        assert!(
            config.batches_max > 0 && config.slice_bytes_max > 0,
            "batches_max and slice_bytes_max must be positive"
        );
        let (timers, started) = futures::channel::mpsc::unbounded();
        env.spawn("write-back timer", shared::seal_when_due(env.clone(), started));
        let mount = MountContext {
            env: env.clone(),
            store,
            service,
            grants: Grants::default(),
            losses: Losses::default(),
            unwritten: MemoryBudget::new(config.unwritten_max),
            ahead: MemoryBudget::new(config.ahead_max),
            small_files: Mutex::default(),
            inline_backoff: Mutex::default(),
            timers,
            stalls: Mutex::default(),
            config,
        };
        Self { mount: Arc::new(mount), open: Arc::default() }
    }

    /// Opens a file with freshly fetched attributes. Reads see the data of every close that preceded the
    /// fetch.
    pub fn open(&self, inode: InodeId, class: FileClass, size: Size) -> OpenFile {
        let file = {
            let mut open = self.open.lock();
            match open.find(inode) {
                Some(file) => {
                    file.update(class, size);
                    file
                }
                None => open.add(&self.mount, inode, class, size),
            }
        };
        OpenFile::new(self.clone(), file)
    }

    /// Fetches the class of a file, and uses it for the next writes.
    pub(crate) async fn refresh_class(&self, inode: InodeId) -> Option<FileClass> {
        let class = self.mount.fetch_class(inode).await?;
        if let Some(file) = self.find(inode) {
            file.set_class(class);
        }
        Some(class)
    }

    /// Opens a file in the trash or in a snapshot, with the map of its start. It shares no state with the live file.
    pub(crate) fn open_past(&self, attr: &Attr, first: RangeMap, maps: Arc<dyn FileService>) -> OpenFile {
        let mut file = SharedFile::new(self.mount.clone(), attr.inode, attr.class, attr.into());
        file.past = Some(maps);
        let first = Arc::new(map::CachedMap::new(first, 0, CHUNK_BYTES));
        file.with(|state| state.maps.insert(self.mount.env.clock().now(), first));
        OpenFile::new(self.clone(), Arc::new(file))
    }

    /// Applies newer attributes to a file, if it is open.
    pub fn update(&self, attr: &Attr) {
        if let Some(file) = self.find(attr.inode) {
            file.update(attr.class, attr.into());
        }
        self.update_flags(attr);
    }

    /// Records a file's flags, if it is open and they are newer.
    pub fn update_flags(&self, attr: &Attr) {
        self.with_flags(attr.inode, |known| {
            if attr.version > known.1 {
                *known = (attr.flags, attr.version);
            }
        });
    }

    /// Records flags that a request may set at any time from now on.
    pub fn expect_flags(&self, inode: InodeId, flags: InodeFlags) {
        self.with_flags(inode, |known| known.0 = known.0.and(flags));
    }

    /// The flags that an open file may have. Under a delegation it has no others.
    pub fn possible_flags(&self, inode: InodeId) -> InodeFlags {
        self.with_flags(inode, |known| known.0).unwrap_or_default()
    }

    fn with_flags<T>(&self, inode: InodeId, work: impl FnOnce(&mut (InodeFlags, u64)) -> T) -> Option<T> {
        self.open.lock().entries.get_mut(&inode).map(|entry| work(&mut entry.flags))
    }

    /// The size that this mount sees, if the file is open.
    pub fn size(&self, inode: InodeId) -> Option<u64> {
        Some(self.find(inode)?.with(|state| state.size()))
    }

    /// The attributes that programs on this mount see for an open file: `reported`, plus uncommitted writes.
    pub fn visible_attr(&self, reported: &Attr) -> Option<Attr> {
        self.find(reported.inode)?.with(|state| {
            let mtime = state.unwritten_since();
            let mode = if state.clears_set_id() { without_set_id(reported.mode) } else { reported.mode };
            let size = state.visible_size(reported.into());
            // Buffered bytes may replace stored ones, so this can be too many until their commit.
            let blocks = reported.blocks.saturating_add((state.unwritten_bytes() as u64).div_ceil(512));
            Some(Attr {
                size,
                blocks: blocks.min(size.div_ceil(512)),
                mtime: mtime.unwrap_or(reported.mtime),
                ctime: mtime.map_or(reported.ctime, |mtime| mtime.max(reported.ctime)),
                mode,
                ..*reported
            })
        })
    }

    /// Does this mount know a newer version than `reported`, from its own change or from a later reply?
    pub fn is_stale(&self, inode: InodeId, reported: Size) -> bool {
        self.open
            .lock()
            .entries
            .get(&inode)
            .is_some_and(|entry| entry.committed.size().version > reported.version)
    }

    /// Waits until everything written to a file before now is committed, has failed, or waits for space.
    pub async fn flush(&self, inode: InodeId) {
        // Failures are reported through the file's open handles.
        let _ = self.try_flush(inode).await;
    }

    /// Waits as [`Self::flush`] does. Fails only if data wait for space: they are committed later.
    pub async fn try_flush(&self, inode: InodeId) -> Result<(), FileError> {
        let Some(file) = self.find(inode) else { return Ok(()) };
        file.flush().await
    }

    /// Like [`Self::try_flush`], but the data get this mtime unless a write follows. Returns false, and does nothing,
    /// if no data are dirty under a delegation.
    pub async fn flush_with_mtime(&self, inode: InodeId, mtime: WallTime) -> Result<bool, FileError> {
        let Some(file) = self.find(inode).filter(|file| file.is_delegated()) else { return Ok(false) };
        if !file.with(|state| state.backdate(mtime)) {
            return Ok(false);
        }
        let flushed = file.flush().await;
        file.with(|state| state.backdated = None);
        flushed.map(|()| true)
    }

    /// Like [`Self::flush`], but waits only for data written under a delegation.
    pub async fn flush_delegated(&self, inode: InodeId) {
        if let Some(file) = self.find(inode) {
            file.flush_delegated().await;
        }
    }

    /// Forgets the version of a closed file, which may never have come to exist. Returns false if the file is open.
    pub(crate) fn forget_closed(&self, inode: InodeId) -> bool {
        let entries = &mut self.open.lock().entries;
        let is_closed = entries.get(&inode).is_none_or(|entry| entry.file.strong_count() == 0);
        if is_closed {
            entries.remove(&inode);
        }
        is_closed
    }

    pub(crate) fn store(&self) -> &SliceStore {
        &self.mount.store
    }

    /// Handles the loss of local changes. The files' handles fail and their buffers are dropped. The next open starts
    /// afresh, because the known versions never came to exist.
    pub(crate) fn undo(&self, inodes: impl IntoIterator<Item = InodeId>, error: &FileError) {
        self.mount.losses.record(error.clone(), 0);
        for inode in inodes {
            let Some(entry) = self.open.lock().entries.remove(&inode) else { continue };
            entry.losses.record(error.clone(), 0);
            if let Some(file) = entry.file.upgrade() {
                file.with(|state| state.undone = Some(error.clone()));
                file.start_write_back();
            }
        }
    }

    /// Flushes a locked file, and the others whose data the lock's next owner cannot recall.
    pub(crate) async fn flush_for_next_owner(&self, locked: InodeId) {
        if self.mount.config.is_lazy {
            return self.flush_all().await;
        }
        self.flush(locked).await;
        if let Some(volume) = locked.volume() {
            self.flush_forwarding(volume).await;
        }
    }

    /// Flushes the files of a volume whose commits go to its home. No other region can recall their data.
    async fn flush_forwarding(&self, volume: VolumeId) {
        let mut files = self.all();
        files.retain(|file| {
            file.inode.volume() == Some(volume) && self.mount.service.is_forwarding(file.inode)
        });
        join_all(files.iter().map(|file| file.flush_delegated())).await;
    }

    /// Fences the queued changes of a volume's files. Data that wait for space stay queued after the last close.
    pub(crate) fn fence_queued(&self, volume: VolumeId) {
        for file in self.all().iter().filter(|file| file.inode.volume() == Some(volume)) {
            file.with(|state| state.fence_queued());
        }
    }

    pub(crate) fn is_next_change_fenced(&self, inode: InodeId) -> bool {
        self.find(inode).is_some_and(|file| file.with(|state| state.is_next_change_fenced()))
    }

    /// Forgets the losses that a truncation of a closed file has removed.
    pub fn on_truncated(&self, inode: InodeId, size: u64) {
        if let Some(entry) =
            self.open.lock().entries.get(&inode).filter(|entry| entry.file.strong_count() == 0)
        {
            entry.losses.on_truncated(size);
        }
    }

    /// Records the result of a change by this mount other than a write.
    pub fn on_local_change(&self, inode: InodeId, size: Size) {
        if let Some(file) = self.find(inode) {
            file.on_local_change(size);
        }
    }

    /// May writes to the file be buffered, or are some buffered already?
    pub fn buffers_writes(&self, inode: InodeId) -> bool {
        let file = self.find(inode);
        file.is_some_and(|file| file.is_delegated() || file.with(|state| state.unwritten_bytes() > 0))
    }

    /// The open files, and the closed ones that are remembered.
    pub fn entries(&self) -> usize {
        self.open.lock().entries.len()
    }

    /// Uncommitted bytes of all files.
    pub fn unwritten_bytes(&self) -> u64 {
        self.mount.unwritten.used() as u64
    }

    /// Waits as [`Self::flush`] does, for every open file.
    pub async fn flush_all(&self) {
        let _ = self.try_flush_all().await;
    }

    /// Like [`Self::flush_all`], but fails if data are dropped meanwhile, or wait for space.
    pub async fn try_flush_all(&self) -> Result<(), FileError> {
        let seen = self.mount.losses.count();
        let flushed = join_all(self.all().iter().map(|file| file.flush())).await;
        self.mount.losses.check_since(seen)?;
        flushed.into_iter().collect()
    }

    /// Fails if data of any file were dropped since the last call.
    pub fn report_loss(&self) -> Result<(), FileError> {
        self.mount.losses.report_to_fsync(&mut self.mount.losses.cursor())
    }

    /// The files that are open, or still have buffered data.
    pub fn inodes(&self) -> Vec<InodeId> {
        let table = self.open.lock();
        let open = table.entries.iter().filter(|(_, entry)| entry.file.strong_count() > 0);
        open.map(|(inode, _)| *inode).collect()
    }

    fn all(&self) -> Vec<Arc<SharedFile>> {
        self.open.lock().entries.values().filter_map(|entry| entry.file.upgrade()).collect()
    }

    pub fn downgrade(&self) -> WeakOpenFileSet {
        WeakOpenFileSet { mount: Arc::downgrade(&self.mount), open: Arc::downgrade(&self.open) }
    }

    fn find(&self, inode: InodeId) -> Option<Arc<SharedFile>> {
        self.open.lock().find(inode)
    }

    /// Starts write-back in a domain because a writer there needs memory. Fails if all memory belongs to
    /// files that wait for space.
    fn free_memory(&self, domain: FailureDomain) -> Result<(), FileError> {
        let (mut stuck, mut moving) = (Ok(()), false);
        for file in self.all() {
            if file.domain() == domain {
                file.start_write_back();
            }
            match file.with(|state| state.has_space().map(|()| state.unwritten_bytes())) {
                Ok(unwritten) => moving |= unwritten > 0,
                Err(error) => stuck = Err(error),
            }
        }
        if moving { Ok(()) } else { stuck }
    }

    /// Runs `flush`. Returns the files whose data it dropped or left uncommitted.
    pub async fn lost_during(&self, flush: impl Future) -> Vec<InodeId> {
        let before: Vec<_> =
            self.all().into_iter().map(|file| (file.with(|state| state.losses.count()), file)).collect();
        flush.await;
        let lost = before.iter().filter(|(errors, file)| {
            file.with(|state| state.losses.count() > *errors || state.unwritten_bytes() > 0)
        });
        lost.map(|(_, file)| file.inode).collect()
    }
}
