//! Keeps stored bytes of slices on a local disk. It knows no files: a read finds its slices in a map from the leader.
//!
//! Slices never change, and an entry is bound to its slice's digest, so nothing is invalidated. Any failure of the disk is a
//! miss. Only the cache's own tasks touch the disk, and a caller waits for them for a limited time.

mod entry;
mod index;
mod writer;

use crate::data::{DataError, SliceRange, SliceStore};
use bytes::Bytes;
use entry::{Key, LeafCodec, encoded_bytes};
use futures::channel::{mpsc, oneshot};
use index::Index;
use mooseng_core::class::LEAF_BYTES;
use mooseng_core::env::{DiskError, Env, OpenMode, sleep, timeout, timeout_at};
use mooseng_core::event::Event;
use mooseng_core::id::ClusterId;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Duration;
use writer::Job;

/// If a read takes longer, reads bypass the disk for [`BYPASS`], and until it has answered.
const READ_MAX: Duration = Duration::from_secs(1);
const BYPASS: Duration = Duration::from_secs(10);
/// A flush gives up once the writer has spent this long on one job.
const JOB_MAX: Duration = Duration::from_secs(10);
/// While this many bytes wait for the disk, further ones are not cached.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// How long each step of warming waits if programs are fetching data.
const WARM_PAUSE: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskCacheStats {
    pub bytes: u64,
    pub bytes_max: u64,
    pub hit_bytes: u64,
    pub miss_bytes: u64,
    /// Failed or late operations of the disk, and damaged entries.
    pub errors: u64,
}

/// A handle on the cache. Its writer ends with the last clone.
#[derive(Clone)]
pub struct DiskCache {
    shared: Arc<CacheShared>,
    jobs: mpsc::UnboundedSender<Job>,
}

struct CacheShared {
    env: Env,
    io: Env,
    cluster: ClusterId,
    bytes_max: u64,
    state: Mutex<CacheState>,
}

#[derive(Default)]
struct CacheState {
    index: Index,
    stats: DiskCacheStats,
    queued_bytes: usize,
    /// When the writer's current job became the first of the queue.
    progress_at: Instant,
    /// Reads that wait for the disk, even if their callers no longer do.
    reads: usize,
    bypass_until: Option<Instant>,
    /// Until then, programs count as fetching data.
    busy_until: Instant,
    next_log_at: Instant,
}

/// Decides which jobs a long queue drops.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Priority {
    /// Data that a program has fetched.
    Low,
    High,
}

/// A read whose bytes are all in the index.
struct Lookup {
    /// Its position among the caller's ranges.
    at: usize,
    range: Key,
    entries: Vec<Key>,
    codec: LeafCodec,
}

impl fmt::Debug for DiskCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.stats())
    }
}

impl DiskCache {
    /// Opens the cache on the disk of `io`, which also runs all tasks that touch it.
    pub async fn open(env: &Env, io: Env, cluster: ClusterId, bytes_max: u64) -> Self {
        let shared =
            Arc::new(CacheShared { env: env.clone(), io, cluster, bytes_max, state: Mutex::default() });
        let (jobs, queue) = mpsc::unbounded();
        shared.io.spawn("disk cache writer", writer::run(shared.clone(), queue));
        let cache = Self { shared, jobs };
        cache.flush().await;
        cache
    }

    pub fn stats(&self) -> DiskCacheStats {
        let bytes_max = self.shared.bytes_max;
        self.shared.with(|state| DiskCacheStats { bytes: state.index.bytes(), bytes_max, ..state.stats })
    }

    /// Reads ranges that lie within their slices. Those that the disk lacks come from `store`, and are cached.
    pub(crate) async fn read(
        &self,
        store: &SliceStore,
        ranges: &[SliceRange<'_>],
    ) -> Result<Vec<Bytes>, DataError> {
        self.read_through(store, ranges, Priority::Low).await
    }

    /// Verifies or fetches ranges, after a pause if programs are fetching.
    pub(crate) async fn warm(&self, store: &SliceStore, ranges: &[SliceRange<'_>]) -> Result<(), DataError> {
        let env = &self.shared.env;
        if env.clock().now() < self.shared.with(|state| state.busy_until) {
            sleep(env, WARM_PAUSE).await;
        }
        self.read_through(store, ranges, Priority::High).await.map(drop)
    }

    pub(crate) fn discard(&self, range: &SliceRange<'_>) {
        self.submit(Job::Discard(Key::of(range)), Priority::High);
    }

    /// How many bytes of a range a read would have to fetch from chunk servers.
    pub(crate) fn missing_bytes(&self, range: &SliceRange<'_>) -> u64 {
        let gaps = self.shared.with(|state| state.index.gaps(Key::of(range)));
        gaps.iter().map(|gap| u64::from(gap.length())).sum()
    }

    /// Waits until the writer has done its earlier jobs, or is stuck.
    pub(crate) async fn flush(&self) {
        let env = &self.shared.env;
        let (done, mut flushed) = oneshot::channel();
        self.submit(Job::Notify(done), Priority::High);
        let deadline = || self.shared.with(|state| state.progress_at) + JOB_MAX;
        while env.clock().now() < deadline() && timeout_at(env, deadline(), &mut flushed).await.is_err() {}
    }

    async fn read_through(
        &self,
        store: &SliceStore,
        ranges: &[SliceRange<'_>],
        priority: Priority,
    ) -> Result<Vec<Bytes>, DataError> {
        let widened = Vec::from_iter(ranges.iter().copied().map(whole_leaves));
        let mut found: Vec<Option<Bytes>> = vec![None; ranges.len()];
        for (at, bytes) in self.read_disk(&widened).await {
            self.shared.with(|state| state.stats.hit_bytes += bytes.len() as u64);
            found[at] = Some(bytes);
        }
        let missing = Vec::from_iter((0..ranges.len()).filter(|at| found[*at].is_none()));
        let wanted = Vec::from_iter(missing.iter().map(|at| widened[*at]));
        let fetched = store.read_many_stored(&wanted).await?;
        let busy_until = self.shared.env.clock().now() + WARM_PAUSE;
        for (at, bytes) in missing.into_iter().zip(fetched) {
            let range = &widened[at];
            if !range.info.is_inline() {
                self.shared.with(|state| {
                    state.stats.miss_bytes += bytes.len() as u64;
                    if priority == Priority::Low {
                        state.busy_until = busy_until;
                    }
                });
                let codec = LeafCodec::new(self.shared.cluster, range.info);
                self.submit(Job::Store { range: Key::of(range), codec, bytes: bytes.clone() }, priority);
            }
            found[at] = Some(bytes);
        }
        let narrowed = found.into_iter().zip(ranges).map(|(bytes, range)| {
            let start = (range.offset % LEAF_BYTES) as usize;
            bytes.expect("the store returns every range").slice(start..start + range.length as usize)
        });
        Ok(narrowed.collect())
    }

    /// The ranges that the disk delivers intact and in time, with their positions.
    async fn read_disk(&self, ranges: &[SliceRange<'_>]) -> Vec<(usize, Bytes)> {
        let lookups = self.look_up(ranges);
        if lookups.is_empty() {
            return Vec::new();
        }
        let (sender, result) = oneshot::channel();
        let cache = self.clone();
        self.shared.with(|state| state.reads += 1);
        self.shared.io.spawn("disk cache read", async move {
            let mut found = Vec::new();
            for lookup in lookups {
                match cache.shared.read_entries(&lookup).await {
                    Ok(bytes) => found.push((lookup.at, bytes)),
                    Err(error) => cache.on_unreadable(lookup.range, &error),
                }
            }
            cache.shared.with(|state| state.reads -= 1);
            let _ = sender.send(found);
        });
        if let Ok(Ok(found)) = timeout(&self.shared.env, READ_MAX, result).await {
            return found;
        }
        let until = self.shared.env.clock().now() + BYPASS;
        self.shared.with(|state| state.bypass_until = Some(until));
        self.shared.on_error("the disk is too slow");
        Vec::new()
    }

    fn look_up(&self, ranges: &[SliceRange<'_>]) -> Vec<Lookup> {
        let now = self.shared.env.clock().now();
        self.shared.with(|state| {
            if state.bypass_until.is_some_and(|until| now < until || state.reads > 0) {
                return Vec::new();
            }
            state.bypass_until = None;
            let lookups = ranges.iter().enumerate().filter_map(|(at, wanted)| {
                let range = Key::of(wanted);
                let entries = state.index.find(range)?;
                Some(Lookup { at, range, entries, codec: LeafCodec::new(self.shared.cluster, wanted.info) })
            });
            lookups.collect()
        })
    }

    fn on_unreadable(&self, range: Key, error: &DiskError) {
        // An eviction during the read is no fault of the disk.
        if self.shared.with(|state| state.index.gaps(range).is_empty()) {
            self.shared.on_error(error);
            self.submit(Job::Discard(range), Priority::High);
        }
    }

    /// Drops the job if the queue is full.
    fn submit(&self, job: Job, priority: Priority) {
        let bytes_max = if priority == Priority::Low { QUEUE_BYTES_MAX } else { 2 * QUEUE_BYTES_MAX };
        let now = self.shared.env.clock().now();
        self.shared.with(|state| {
            if state.queued_bytes == 0 {
                state.progress_at = now;
            }
            if state.queued_bytes < bytes_max {
                state.queued_bytes += job.bytes();
                let _ = self.jobs.unbounded_send(job);
            }
        });
    }
}

impl CacheShared {
    fn with<T>(&self, work: impl FnOnce(&mut CacheState) -> T) -> T {
        work(&mut self.state.lock())
    }

    async fn read_entries(&self, lookup: &Lookup) -> Result<Bytes, DiskError> {
        let range = lookup.range;
        let mut bytes = Vec::with_capacity(range.length() as usize);
        for entry in &lookup.entries {
            let piece = Key { from: entry.from.max(range.from), to: entry.to.min(range.to), ..range };
            let path = entry.path();
            let file = self.io.disk().open(&path, OpenMode::Existing).await?;
            let offset = encoded_bytes(piece.from - entry.from) as u64;
            let encoded = file.read_at(offset, encoded_bytes(piece.length())).await?;
            if lookup.codec.decode(piece, &encoded, &mut bytes).is_none() {
                return Err(DiskError::Io { path, what: "is damaged".to_owned() });
            }
        }
        Ok(bytes.into())
    }

    fn on_error(&self, error: impl Display) {
        let now = self.env.clock().now();
        self.with(|state| state.stats.errors += 1);
        if now >= self.with(|state| state.next_log_at) {
            self.with(|state| state.next_log_at = now + LOG_INTERVAL);
            self.env.note(Event::Note(format!("disk cache: {error}; reading from chunk servers instead")));
        }
    }
}

fn whole_leaves(range: SliceRange<'_>) -> SliceRange<'_> {
    let offset = range.offset - range.offset % LEAF_BYTES;
    let end = (range.offset + range.length).checked_next_multiple_of(LEAF_BYTES).unwrap_or(u32::MAX);
    SliceRange { offset, length: end.min(range.info.length) - offset, ..range }
}
