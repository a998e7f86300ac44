//! State shared by a store's handles and tasks: the index, open files and prepared segments. The state lock
//! is held briefly, never across an await.

use super::holes::PendingHoles;
use super::index::{Index, IndexEntry, Location};
use super::layout::StoreSegmentHeader;
use super::table::LargeFile;
use super::table_cache::TableCache;
use super::{Result, StoreConfig, StoreError, SyncCounts, WriteOutcome};
use crate::error::StorageError;
use crate::field::join;
use crate::segment::segment_name;
use bytes::Bytes;
use futures::channel::mpsc::UnboundedSender;
use futures::channel::oneshot;
use mooseng_core::checksum::Root;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{Env, File, open_if_exists};
use mooseng_core::event::Event;
use mooseng_core::id::PartId;
use mooseng_core::random::{Rng, mix};
use mooseng_core::sync::{Mutex, MutexGuard};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The store's subdirectory for large parts.
pub(super) const LARGE_DIRECTORY: &str = "parts";

/// An operation for the writer.
pub(super) enum WriteOp {
    Put {
        part: PartId,
        content: ContentId,
        incarnation: u64,
        root: Root,
        sums: Vec<u32>,
        data: Bytes,
    },
    /// Copies a part to the active segment during compaction.
    Move {
        part: PartId,
        entry: IndexEntry,
        root: Root,
        sums: Vec<u32>,
        data: Bytes,
    },
    Delete {
        part: PartId,
        incarnation: u64,
    },
    /// Rewrites a tombstone that is still needed after its segment is compacted.
    MoveTombstone(super::layout::Tombstone),
}

pub(super) struct QueuedOp {
    pub(super) op: WriteOp,
    pub(super) bytes: usize,
    pub(super) done: oneshot::Sender<Result<WriteOutcome>>,
}

/// A segment that is ready to be written.
pub(super) struct StoreSegment {
    pub(super) file: Arc<dyn File>,
    pub(super) header: StoreSegmentHeader,
}

pub(super) struct StoreShared {
    pub(super) env: Env,
    pub(super) directory: String,
    pub(super) config: StoreConfig,
    /// The store's ID, chosen at random when it was formatted.
    pub(super) store: [u8; 16],
    /// Held while a segment is prepared.
    pub(super) preparing: futures::lock::Mutex<()>,
    /// Held while tables are written, holes are punched and segments are removed.
    pub(super) housekeeping: futures::lock::Mutex<Option<TableCache>>,
    pub(super) state: Mutex<StoreState>,
}

/// A file that parts are read from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum FileKey {
    Segment(u32),
    Large(PartId, u64),
}

#[derive(Default)]
pub(super) struct StoreState {
    pub(super) index: Index,
    /// The number of parts in each directory of large parts. All of these directories are durable.
    pub(super) large_counts: Vec<u32>,
    pub(super) holes: PendingHoles,
    /// Prepared segments, in order.
    pub(super) prepared: VecDeque<StoreSegment>,
    /// No segment is prepared, and the disk had no space for one. The active segment is then the reserve.
    pub(super) is_reserve_missing: bool,
    pub(super) next_sequence: u32,
    /// The segment being written, or else the newest one. It is never compacted.
    pub(super) active: u32,
    pub(super) syncs: SyncCounts,
    queued_bytes: usize,
    /// Parts that are being written or deleted. Dropping a sender wakes a task that waits for the end of that.
    reserved: BTreeMap<PartId, Vec<oneshot::Sender<()>>>,
    /// Why the store has stopped, if it has.
    stopped: Option<String>,
    /// LRU cache of open files, each with the tick of its last use.
    files: BTreeMap<FileKey, (Arc<dyn File>, u64)>,
    ticks: u64,
}

impl StoreState {
    pub(super) fn new(
        index: Index,
        prepared: VecDeque<StoreSegment>,
        next_sequence: u32,
        active: u32,
    ) -> Self {
        Self { index, prepared, next_sequence, active, ..Self::default() }
    }

    pub(super) fn next_tick(&mut self) -> u64 {
        self.ticks += 1;
        self.ticks
    }

    /// Forgets a durably removed segment.
    pub(super) fn remove_segment(&mut self, sequence: u32) {
        self.index.remove_segment(sequence);
        self.holes.remove_segment(sequence);
        self.close_file(FileKey::Segment(sequence));
    }

    pub(super) fn close_file(&mut self, key: FileKey) {
        self.files.remove(&key);
    }
}

/// A guard that keeps other requests from writing or deleting a part.
pub(super) struct Reservation {
    shared: Arc<StoreShared>,
    part: PartId,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        // The tasks wake after the lock is released.
        let _waiting = self.shared.lock().reserved.remove(&self.part);
    }
}

impl StoreShared {
    /// Locks the state. Ignores poisoning, because no change under the lock is left half done.
    pub(super) fn lock(&self) -> MutexGuard<'_, StoreState> {
        self.state.lock()
    }

    pub(super) fn entry(&self, part: PartId) -> Result<Option<IndexEntry>> {
        let state = self.lock();
        match &state.stopped {
            Some(why) => Err(stopped(why)),
            None => Ok(state.index.get(part)),
        }
    }

    pub(super) fn reserve(self: &Arc<Self>, part: PartId) -> Result<Reservation> {
        let mut state = self.lock();
        if state.reserved.contains_key(&part) {
            return Err(StoreError::Busy("the part is being written or deleted"));
        }
        state.reserved.insert(part, Vec::new());
        Ok(Reservation { shared: self.clone(), part })
    }

    /// The receiver is cancelled when the part's reservation ends. `None` if it has none.
    pub(super) fn watch_reservation(&self, part: PartId) -> Option<oneshot::Receiver<()>> {
        let mut state = self.lock();
        let waiting = state.reserved.get_mut(&part)?;
        let (sender, ended) = oneshot::channel();
        waiting.retain(|sender| !sender.is_canceled());
        waiting.push(sender);
        Some(ended)
    }

    /// Is the file of this large part being removed?
    pub(super) fn is_removing(&self, part: PartId, entry: &IndexEntry) -> bool {
        entry.location() == Location::Large && self.lock().reserved.contains_key(&part)
    }

    /// Returns a random nonzero incarnation, unique on this server with high probability.
    pub(super) fn incarnation(&self) -> u64 {
        let tick = self.lock().next_tick();
        let now = self.env.clock().now().as_nanos();
        self.env.rng("part incarnation", mix(now) ^ tick).word().max(1)
    }

    pub(super) fn push(
        &self,
        queue: &UnboundedSender<QueuedOp>,
        op: WriteOp,
    ) -> Result<oneshot::Receiver<Result<WriteOutcome>>> {
        let bytes = super::writer::bytes_of(&op);
        {
            let mut state = self.lock();
            if let Some(why) = &state.stopped {
                return Err(stopped(why));
            }
            if state.queued_bytes > 0 && state.queued_bytes + bytes > self.config.queue_bytes_max {
                return Err(StoreError::Busy("the write queue is full"));
            }
            state.queued_bytes += bytes;
        }
        let (done, receiver) = oneshot::channel();
        queue.unbounded_send(QueuedOp { op, bytes, done }).map_err(|_| self.stopped_error())?;
        Ok(receiver)
    }

    pub(super) fn dequeued(&self, bytes: usize) {
        self.lock().queued_bytes -= bytes;
    }

    /// Runs and counts a sync. The caller must not be cancelled, or the sync seems to hang.
    pub(super) async fn count_sync<T>(&self, sync: impl Future<Output = T>) -> T {
        self.lock().syncs.begun += 1;
        let result = sync.await;
        self.lock().syncs.ended += 1;
        result
    }

    /// Counts a sync of a new segment, so that a long wait for it on a slow disk does not look like a hang.
    pub(super) fn count_ended_sync(&self) {
        let mut state = self.lock();
        state.syncs.begun += 1;
        state.syncs.ended += 1;
    }

    /// Runs the writer's wait for a segment. Its end is no progress: even a hung disk may report that it is full.
    pub(super) async fn await_segment<T>(&self, wait: impl Future<Output = T>) -> T {
        self.lock().syncs.awaits_segment = true;
        let result = wait.await;
        self.lock().syncs.awaits_segment = false;
        result
    }

    /// Stops the store and the server, because the on-disk state is unknown.
    pub(super) fn halt(&self, error: &StorageError) {
        let why = format!("chunk store {}: {error}", self.directory);
        self.lock().stopped.get_or_insert_with(|| why.clone());
        self.env.halt(format!("{why}; the on-disk state is unknown, so this server stops"));
    }

    /// The error that waiting callers get when the store stops.
    pub(super) fn stopped_error(&self) -> StoreError {
        let why = self.lock().stopped.clone();
        stopped(why.as_deref().unwrap_or("the chunk store closed before the write was durable"))
    }

    pub(super) fn note(&self, message: String) {
        self.env.note(Event::Note(message));
    }

    pub(super) fn path(&self, name: &str) -> String {
        join(&self.directory, name)
    }

    pub(super) fn segment_path(&self, sequence: u32) -> String {
        self.path(&segment_name(u64::from(sequence)))
    }

    pub(super) fn large_directory(&self, number: u32) -> String {
        self.path(&large_directory(number))
    }

    pub(super) fn large_path(&self, part: PartId, entry: &IndexEntry) -> String {
        join(&self.large_directory(entry.directory()), &large_file(part, entry).name())
    }

    /// Opens the file that holds a part. Fails with `Absent` if the file no longer exists.
    pub(super) async fn file(&self, part: PartId, entry: &IndexEntry) -> Result<Arc<dyn File>> {
        let (key, path) = match entry.location() {
            Location::Segment { sequence, .. } => (FileKey::Segment(sequence), self.segment_path(sequence)),
            Location::Large => (FileKey::Large(part, entry.incarnation), self.large_path(part, entry)),
        };
        {
            let mut state = self.lock();
            let tick = state.next_tick();
            if let Some((file, used)) = state.files.get_mut(&key) {
                *used = tick;
                return Ok(file.clone());
            }
        }
        let file = open_if_exists(&self.env, &path).await?.ok_or(StoreError::Absent)?;
        let mut state = self.lock();
        // The file may have been removed meanwhile. A cached handle would keep its space in use.
        let is_current = state.index.get(part).is_some_and(|current| current.is_same(entry));
        if !is_current {
            return Ok(file);
        }
        let tick = state.next_tick();
        if state.files.len() >= self.config.files_open_max
            && let Some(oldest) = state.files.iter().min_by_key(|(_, (_, used))| *used).map(|(key, _)| *key)
        {
            state.files.remove(&oldest);
        }
        state.files.insert(key, (file.clone(), tick));
        Ok(file)
    }
}

/// The further directories lie in the first.
pub(super) fn large_directory(number: u32) -> String {
    if number == 0 { LARGE_DIRECTORY.to_owned() } else { format!("{LARGE_DIRECTORY}/{number}") }
}

pub(super) fn large_file(part: PartId, entry: &IndexEntry) -> LargeFile {
    LargeFile { part, content: entry.content, incarnation: entry.incarnation, length: entry.length }
}

pub(super) fn stopped(why: &str) -> StoreError {
    StorageError::Stopped { why: why.to_owned() }.into()
}
