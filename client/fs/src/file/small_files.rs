//! Prefetches the next small files of a listed directory.
//!
//! It keeps ranges of slices, which never change. A read finds them through its own map, so they need no lease.

use super::OpenFileSet;
use super::listed::ListedFiles;
use super::map::CachedMap;
use super::reading::{GAP_BYTES_MAX, range_of};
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
use mooseng_core::namespace::Name;
use std::collections::VecDeque;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

const FILE_BYTES_MAX: u64 = 256 << 10;
/// Max prefetched files in memory. The oldest is dropped.
const FILES_MAX: usize = 64;
/// A prefetch gives up after this time.
const PREFETCH_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct SmallFiles {
    listed: ListedFiles,
    prefetched: VecDeque<PrefetchedRange>,
    hits: u64,
}

#[derive(Clone)]
struct PrefetchedRange {
    slice: SliceId,
    digest: Option<SliceDigest>,
    from: u32,
    to: u32,
    bytes: Shared<oneshot::Receiver<Bytes>>,
}

impl OpenFileSet {
    /// Records the regular files of a listing after `cookie`.
    pub(crate) fn on_listed(
        &self,
        directory: InodeId,
        cookie: u64,
        files: impl Iterator<Item = (InodeId, Name)>,
        is_end: bool,
    ) {
        // In a volume, the query of a map may fetch the file from another region.
        let local = files.filter(|(file, _)| file.volume().is_none());
        self.mount.small_files().listed.list(directory, cookie, local, is_end);
    }

    /// How many reads have found their small file prefetched.
    pub(crate) fn small_file_hits(&self) -> u64 {
        self.mount.small_files().hits
    }
}

impl SharedFile {
    pub(super) fn prefetch_next_files(&self) {
        let files = self.mount.small_files().listed.read(self.inode);
        for inode in files {
            let Some(permit) = self.mount.ahead.try_acquire(self.domain(), FILE_BYTES_MAX as usize) else {
                return;
            };
            let mount = self.mount.clone();
            self.mount.env.spawn("read-ahead", async move {
                let result = timeout(&mount.env, PREFETCH_MAX, mount.prefetch(inode)).await;
                mount.small_files().listed.on_prefetched(matches!(result, Ok(Some(()))));
                drop(permit);
            });
        }
    }
}

impl MountContext {
    /// Prefetches a file if it is small and lies in one slice.
    async fn prefetch(&self, inode: InodeId) -> Option<()> {
        let reply = self.service.map(inode, 0, FILE_BYTES_MAX).await.ok()?;
        let size = reply.size.bytes;
        let map = CachedMap::new(reply, 0, FILE_BYTES_MAX);
        let spans = spans(&map.extents, GAP_BYTES_MAX);
        let [span] = &spans[..] else { return None };
        let range = range_of(&map, span).ok()?;
        if size.max(u64::from(range.length)) > FILE_BYTES_MAX || range.info.is_inline() {
            return None;
        }
        let (sender, bytes) = oneshot::channel();
        let entry = PrefetchedRange {
            slice: span.slice,
            digest: range.info.digest,
            from: span.from,
            to: span.to,
            bytes: bytes.shared(),
        };
        self.small_files().prefetched.push_front(entry);
        self.small_files().prefetched.truncate(FILES_MAX);
        let bytes = self.read_slices(&[range]).await.ok()?.pop()?;
        sender.send(bytes).ok()
    }

    /// The bytes of a read, if a prefetch has them or gets them.
    pub(super) async fn prefetched(&self, ranges: &[SliceRange<'_>]) -> Option<Bytes> {
        let [range] = ranges else { return None };
        let entry = self.find_prefetched(range)?;
        let start = (range.offset - entry.from) as usize;
        let bytes = entry.bytes.await.ok()?;
        self.small_files().hits += 1;
        Some(bytes.slice(start..start + range.length as usize))
    }

    fn find_prefetched(&self, range: &SliceRange<'_>) -> Option<PrefetchedRange> {
        let end = range.offset + range.length;
        let covers = |entry: &&PrefetchedRange| {
            entry.slice == range.info.slice
                && entry.digest == range.info.digest
                && entry.from <= range.offset
                && end <= entry.to
        };
        self.small_files().prefetched.iter().find(covers).cloned()
    }

    fn small_files(&self) -> MutexGuard<'_, SmallFiles> {
        self.small_files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
