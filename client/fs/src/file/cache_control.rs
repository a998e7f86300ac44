//! Warms, counts or drops the bytes of a file in the disk cache, in steps.

use super::OpenFileSet;
use super::error::FileError;
use super::map::CachedMap;
use super::reading::{GAP_BYTES_MAX, range_of};
use super::spans::spans;
use crate::data::{DataError, SliceRange};
use crate::disk_cache::DiskCache;
use mooseng_core::extent::SIZE_MAX;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Refusal;

/// Max bytes of a file that one step warms.
const WARM_BYTES: u64 = 4 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CacheAction {
    Warm,
    Status,
    Drop,
}

/// The state of a range of a file after a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CacheStep {
    /// Its plain bytes on chunk servers, which excludes holes and inline data.
    pub bytes: u64,
    pub cached_bytes: u64,
    /// The offset of the next step. `None` at the end of the file.
    pub next: Option<u64>,
}

impl OpenFileSet {
    pub(crate) fn disk_cache(&self) -> Option<&DiskCache> {
        self.mount.config.disk_cache.as_ref()
    }

    pub(crate) async fn cache_step(
        &self,
        inode: InodeId,
        action: CacheAction,
        offset: u64,
    ) -> Result<CacheStep, FileError> {
        let cache = self.disk_cache().ok_or(Refusal::Unsupported)?;
        let length = SIZE_MAX.checked_sub(offset).ok_or(Refusal::Invalid)?;
        let reply = self.mount.service.map(inode, offset, length).await?;
        let end = match reply.extents.first() {
            Some(first) if action == CacheAction::Warm => {
                reply.end.min(first.offset.max(offset).saturating_add(WARM_BYTES))
            }
            _ => reply.end,
        };
        let next = (offset < end && end < reply.size.bytes).then_some(end);
        let map = CachedMap::new(reply, offset, end);
        let store = &self.mount.store;
        let ranges = plain_ranges(&map, 0)?;
        let stored = store.stored_ranges(&ranges).await?;
        match action {
            CacheAction::Warm => {
                // A read also asks for the short gaps between extents.
                let with_gaps = store.stored_ranges(&plain_ranges(&map, GAP_BYTES_MAX)?).await?;
                cache.warm(store, &with_gaps.concat()).await?;
                cache.flush().await;
            }
            CacheAction::Drop => {
                stored.iter().flatten().for_each(|range| cache.discard(range));
                cache.flush().await;
            }
            CacheAction::Status => {}
        }
        let bytes: u64 = ranges.iter().map(|range| u64::from(range.length)).sum();
        let missing: u64 =
            ranges.iter().zip(&stored).map(|(plain, stored)| missing_bytes(cache, plain, stored)).sum();
        Ok(CacheStep { bytes, cached_bytes: bytes - missing, next })
    }
}

/// The share of a range's plain bytes whose stored bytes the cache lacks, rounded up.
fn missing_bytes(cache: &DiskCache, plain: &SliceRange<'_>, stored: &[SliceRange<'_>]) -> u64 {
    let needed: u64 = stored.iter().map(|range| u64::from(range.length)).sum();
    let missing: u64 = stored.iter().map(|range| cache.missing_bytes(range)).sum();
    (missing * u64::from(plain.length)).div_ceil(needed.max(1))
}

/// The ranges of a map that are on chunk servers.
fn plain_ranges(map: &CachedMap, gap_max: u32) -> Result<Vec<SliceRange<'_>>, DataError> {
    let spans = spans(&map.extents, gap_max);
    let mut ranges = spans.iter().map(|span| range_of(map, span)).collect::<Result<Vec<_>, _>>()?;
    ranges.retain(|range| !range.info.is_inline());
    Ok(ranges)
}
