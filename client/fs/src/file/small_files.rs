//! Prefetches the next files of a listed directory: one call opens and maps them, and small ones share their reads.
//!
//! A map serves only its version of the file, and ranges of slices never change. So neither needs a lease.

use super::OpenFileSet;
use super::listed::ListedFiles;
use super::map::CachedMap;
use super::reading::{GAP_BYTES_MAX, range_of};
use super::service::RangeMap;
use super::shared::{MountContext, SharedFile};
use super::spans::spans;
use crate::data::SliceRange;
use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;
use mooseng_core::cross_checksum::SliceDigest;
use mooseng_core::env::timeout;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{Answer, DirPage};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_net::convert::FailureDomain;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const FILE_BYTES_MAX: u64 = 256 << 10;
/// Max prefetched files in memory. The oldest is dropped.
const FILES_MAX: usize = 128;
/// Each of the two steps of a prefetch gives up after this time.
const PREFETCH_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct SmallFiles {
    listed: ListedFiles,
    /// The files whose opens are in flight. A receiver resolves at the end of that call.
    opening: BTreeMap<InodeId, Shared<oneshot::Receiver<()>>>,
    maps: VecDeque<PrefetchedMap>,
    prefetched: VecDeque<PrefetchedRange>,
    hits: u64,
}

#[derive(Clone)]
struct PrefetchedMap {
    inode: InodeId,
    version: u64,
    size: u64,
    requested: Instant,
    map: Arc<CachedMap>,
}

impl PrefetchedMap {
    fn new(answer: Answer, requested: Instant) -> Option<Self> {
        let Answer::Map { attr, extents, slices, end } = answer else { return None };
        let reply = RangeMap { size: (&attr).into(), extents, slices, end };
        let map = Arc::new(CachedMap::new(reply, 0, FILE_BYTES_MAX));
        Some(Self { inode: attr.inode, version: attr.version, size: attr.size, requested, map })
    }

    /// The bytes of the file, if it is small and lies in one stored slice.
    fn range(&self) -> Option<SliceRange<'_>> {
        let spans = spans(&self.map.extents, GAP_BYTES_MAX);
        let [span] = &spans[..] else { return None };
        let range = range_of(&self.map, span).ok()?;
        (self.size.max(u64::from(range.length)) <= FILE_BYTES_MAX && !range.info.is_inline()).then_some(range)
    }
}

#[derive(Clone)]
struct PrefetchedRange {
    slice: SliceId,
    digest: Option<SliceDigest>,
    from: u32,
    to: u32,
    bytes: Shared<oneshot::Receiver<Bytes>>,
}

impl SmallFiles {
    fn expect_range(&mut self, range: &SliceRange<'_>) -> oneshot::Sender<Bytes> {
        let (sender, bytes) = oneshot::channel();
        self.prefetched.push_front(PrefetchedRange {
            slice: range.info.slice,
            digest: range.info.digest,
            from: range.offset,
            to: range.offset + range.length,
            bytes: bytes.shared(),
        });
        self.prefetched.truncate(FILES_MAX);
        sender
    }

    /// The prefetch that covers a read. A read of its last byte ends it.
    fn use_range(&mut self, range: &SliceRange<'_>) -> Option<PrefetchedRange> {
        let end = range.offset + range.length;
        let at = self.prefetched.iter().position(|entry| {
            entry.slice == range.info.slice
                && entry.digest == range.info.digest
                && entry.from <= range.offset
                && end <= entry.to
        })?;
        if end == self.prefetched[at].to {
            self.prefetched.remove(at)
        } else {
            self.prefetched.get(at).cloned()
        }
    }

    fn take_map(&mut self, inode: InodeId) -> Option<PrefetchedMap> {
        let at = self.maps.iter().position(|map| map.inode == inode)?;
        self.maps.remove(at)
    }
}

impl OpenFileSet {
    /// Records the regular files of a listing after `cookie`.
    pub(crate) fn on_listed(&self, directory: InodeId, cookie: u64, entries: &DirPage, is_end: bool) {
        let now = self.mount.env.clock().now();
        if self.mount.env.buggify("a listing counts as part of a walk") {
            self.mount.small_files.lock().listed.continue_walk(now);
        }
        let next = self.mount.small_files.lock().listed.list(directory, cookie, entries, is_end, now);
        self.mount.start_prefetch(&next);
    }

    /// Waits for the call that opens this file ahead, if one is in flight.
    pub(crate) async fn wait_for_open_ahead(&self, inode: InodeId) {
        let opening = self.mount.small_files.lock().opening.get(&inode).cloned();
        if let Some(opening) = opening {
            let _ = opening.await;
        }
    }

    /// How many reads have found their small file prefetched.
    pub(crate) fn small_file_hits(&self) -> u64 {
        self.mount.small_files.lock().hits
    }
}

impl SharedFile {
    pub(super) fn prefetch_next_files(&self) {
        let now = self.mount.env.clock().now();
        let next = self.mount.small_files.lock().listed.read(self.inode, now);
        self.mount.start_prefetch(&next);
    }

    /// Caches the prefetched map of this file, if the file still has its version.
    pub(super) fn adopt_prefetched_map(&self) {
        if self.past.is_some() {
            return;
        }
        let prefetched = self.mount.small_files.lock().take_map(self.inode);
        let Some(PrefetchedMap { version, requested, map, .. }) = prefetched else { return };
        // Without a delegation, only a query shows the current version.
        if !self.is_delegated() {
            return;
        }
        self.with(|state| {
            if plant!(
                "prefetched-map-outlives-its-version",
                state.committed().size().version == version,
                true
            ) {
                probe!("a read uses a prefetched map");
                state.maps.insert(requested, map);
            }
        });
    }
}

impl MountContext {
    /// Starts one prefetch for the files of each slot, as far as the budget of read-ahead allows.
    fn start_prefetch(self: &Arc<Self>, files: &[InodeId]) {
        let mut batches: BTreeMap<_, (Vec<_>, Vec<_>)> = BTreeMap::new();
        for file in files {
            let domain = FailureDomain::new(self.service.group_of(file.slot()), None);
            let Some(permit) = self.ahead.try_acquire(domain, FILE_BYTES_MAX as usize) else { break };
            let (files, permits) = batches.entry(file.slot()).or_default();
            files.push(*file);
            permits.push(permit);
        }
        for (files, permits) in batches.into_values() {
            let (opened, opening) = oneshot::channel();
            let opening = opening.shared();
            self.small_files.lock().opening.extend(files.iter().map(|file| (*file, opening.clone())));
            let mount = self.clone();
            self.env.spawn("read-ahead", async move {
                mount.prefetch(&files, opened).await;
                drop(permits);
            });
        }
    }

    /// Drops `opened` once the opens and reads of the files can find what they need.
    async fn prefetch(&self, files: &[InodeId], opened: oneshot::Sender<()>) {
        let requested = self.env.clock().now();
        let call = self.service.open_ahead(files.to_vec(), FILE_BYTES_MAX);
        let answers = timeout(&self.env, PREFETCH_MAX, call).await.unwrap_or_default();
        let maps = Vec::from_iter(answers.into_iter().filter_map(|map| PrefetchedMap::new(map, requested)));
        let ranges = Vec::from_iter(maps.iter().filter_map(PrefetchedMap::range));
        let senders = {
            let mut small_files = self.small_files.lock();
            small_files.listed.on_prefetched(!maps.is_empty());
            small_files.opening.retain(|file, _| !files.contains(file));
            maps.iter().for_each(|map| small_files.maps.push_front(map.clone()));
            small_files.maps.truncate(FILES_MAX);
            Vec::from_iter(ranges.iter().map(|range| small_files.expect_range(range)))
        };
        drop(opened);
        if !ranges.is_empty()
            && let Ok(Ok(read)) = self.store.unless_stalled(PREFETCH_MAX, self.read_slices(&ranges)).await
        {
            senders.into_iter().zip(read).for_each(|(sender, bytes)| drop(sender.send(bytes)));
        }
    }

    /// The bytes of a read, if a prefetch has them or gets them.
    pub(super) async fn prefetched(&self, ranges: &[SliceRange<'_>]) -> Option<Bytes> {
        let [range] = ranges else { return None };
        let entry = self.small_files.lock().use_range(range)?;
        let start = (range.offset - entry.from) as usize;
        let bytes = entry.bytes.await.ok()?;
        self.small_files.lock().hits += 1;
        Some(bytes.slice(start..start + range.length as usize))
    }
}
