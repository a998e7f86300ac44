//! Caches a file's extent maps from the metadata service. Pure. Every change by this mount invalidates them.

use super::service::RangeMap;
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::extent::{FileExtent, SliceInfo};
use mooseng_core::id::SliceId;
use mooseng_core::limit;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Max cached maps of a file, and max extents in them.
const MAPS_MAX: usize = 512;
const EXTENTS_MAX: usize = 65_536;
/// Target number of extents per query; more if the read needs them.
const QUERY_EXTENTS: u64 = 32;

/// The extents and slices of a range within one chunk.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct CachedMap {
    from: u64,
    to: u64,
    pub(super) extents: Vec<FileExtent>,
    pub(super) slices: BTreeMap<SliceId, SliceInfo>,
}

impl CachedMap {
    /// Builds a map from a reply, clipped to `from..boundary`.
    pub(super) fn new(reply: RangeMap, from: u64, boundary: u64) -> Self {
        let to = reply.end.min(boundary);
        let extents = reply.extents.iter().filter_map(|extent| extent.clipped(from, to)).collect();
        let slices = reply.slices.into_iter().map(|info| (info.slice, info)).collect();
        Self { from, to, extents, slices }
    }

    /// The extents in a range, clipped to it.
    pub(super) fn in_range(&self, from: u64, to: u64) -> Vec<FileExtent> {
        let first = self.extents.partition_point(|extent| extent.end() <= from);
        self.extents[first..].iter().map_while(|extent| extent.clipped(from, to)).collect()
    }

    /// Do both maps have the same extents and slice locations in this range?
    pub(super) fn agrees(&self, other: &Self, from: u64, to: u64) -> bool {
        let (mine, others) = (self.in_range(from, to), other.in_range(from, to));
        let location = |map: &Self, extent: &FileExtent| map.slices.get(&extent.slice).cloned();
        mine == others && mine.iter().all(|extent| location(self, extent) == location(other, extent))
    }
}

/// Cached maps, keyed by start offset.
#[derive(Debug, Default)]
pub(super) struct MapCache {
    entries: BTreeMap<u64, (Instant, Arc<CachedMap>)>,
    /// Total extents in all entries.
    extents: usize,
    /// Bytes per extent in the newest map.
    extent_bytes: Option<u64>,
}

impl MapCache {
    /// A map that covers the whole range and is not older than `age`.
    pub(super) fn get(&self, from: u64, to: u64, now: Instant, age: Duration) -> Option<Arc<CachedMap>> {
        let (_, (fetched, map)) = self.entries.range(..=from).next_back()?;
        (to <= map.to && now.since(*fetched) <= age).then(|| map.clone())
    }

    /// The range to query for a read of `from..to`: the whole chunk, or less in a fragmented file. A random read
    /// would otherwise fetch hundreds of extents and use one.
    pub(super) fn query_range(&self, from: u64, to: u64) -> (u64, u64) {
        let Some(extent_bytes) = self.extent_bytes else {
            return (from, (from + 1).next_multiple_of(CHUNK_BYTES));
        };
        // Aligned, so that the maps of random reads do not overlap.
        let window = (extent_bytes * limit!(QUERY_EXTENTS, 2)).next_power_of_two().min(CHUNK_BYTES);
        (from / window * window, to.max(from + 1).next_multiple_of(window))
    }

    /// Estimates the file's fragmentation from the reply to a query that began at `start`.
    pub(super) fn measure(&mut self, start: u64, reply: &RangeMap) {
        let bytes = reply.end.min(reply.size.bytes).saturating_sub(start);
        if bytes > 0 {
            self.extent_bytes = Some(bytes / reply.extents.len().max(1) as u64);
        }
    }

    /// `requested`: when the query was sent.
    pub(super) fn insert(&mut self, requested: Instant, map: Arc<CachedMap>) {
        for (_, (_, replaced)) in self.entries.extract_if(map.from..map.to.max(map.from + 1), |_, _| true) {
            self.extents -= replaced.extents.len();
        }
        self.extents += map.extents.len();
        while self.entries.len() >= limit!(MAPS_MAX, 2) || self.extents > EXTENTS_MAX {
            let oldest = self.entries.iter().min_by_key(|(_, (fetched, _))| *fetched).map(|(from, _)| *from);
            let Some((_, oldest)) = oldest.and_then(|from| self.entries.remove(&from)) else { break };
            self.extents -= oldest.extents.len();
        }
        self.entries.insert(map.from, (requested, map));
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.extents = 0;
    }
}

/// Splits a range at chunk boundaries.
pub(super) fn by_chunk(from: u64, to: u64) -> impl Iterator<Item = (u64, u64)> {
    let next = move |at: &(u64, u64)| {
        let start = at.1;
        (start < to).then(|| (start, to.min((start / CHUNK_BYTES + 1).saturating_mul(CHUNK_BYTES))))
    };
    std::iter::successors(next(&(from, from)), next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::Slot;

    fn map(number: u64, parts: usize) -> CachedMap {
        let slice = SliceId::new(0, Slot::default(), number).unwrap();
        let extent = FileExtent { offset: 100, length: 50, slice, slice_offset: 0 };
        let class = "copies=2".parse().unwrap();
        let info = SliceInfo::stored(slice, class, 50, vec![None; parts]);
        CachedMap { from: 0, to: 200, extents: vec![extent], slices: [(slice, info)].into() }
    }

    fn empty_map(from: u64, to: u64) -> Arc<CachedMap> {
        Arc::new(CachedMap { from, to, ..CachedMap::default() })
    }

    #[test]
    fn queries_are_short_where_a_file_is_fragmented() {
        let (mut maps, at) = (MapCache::default(), CHUNK_BYTES + (1 << 20));
        assert_eq!(maps.query_range(at, at + 1), (at, 2 * CHUNK_BYTES));
        let one_extent = |bytes| {
            let size = crate::file::Size { bytes, version: 1, replacements: 0 };
            RangeMap { size, extents: map(1, 2).extents, slices: Vec::new(), end: CHUNK_BYTES }
        };
        maps.measure(0, &one_extent(4_096));
        maps.measure(at, &one_extent(4_096));
        assert_eq!(maps.query_range(at + 5, at + 6), (at, at + (128 << 10)));
        assert_eq!(maps.query_range(at, at + (1 << 20)), (at, at + (1 << 20)));
        maps.measure(0, &one_extent(4 << 20));
        assert_eq!(maps.query_range(at, at), (CHUNK_BYTES, 2 * CHUNK_BYTES));
    }

    #[test]
    fn a_cached_map_expires() {
        let mut maps = MapCache::default();
        let age = Duration::from_secs(1);
        maps.insert(Instant::from_nanos(5), empty_map(0, 10));
        assert!(maps.get(0, 10, Instant::from_nanos(5) + age, age).is_some());
        assert!(maps.get(0, 10, Instant::from_nanos(6) + age, age).is_none());
    }

    #[test]
    fn a_hit_needs_one_map_that_covers_the_range() {
        let mut maps = MapCache::default();
        maps.insert(Instant::ZERO, empty_map(100, 200));
        maps.insert(Instant::ZERO, empty_map(200, 300));
        let is_cached =
            |maps: &MapCache, from, to| maps.get(from, to, Instant::ZERO, Duration::ZERO).is_some();
        assert!(is_cached(&maps, 100, 200) && is_cached(&maps, 120, 150) && is_cached(&maps, 200, 300));
        assert!(!is_cached(&maps, 99, 120) && !is_cached(&maps, 150, 201) && !is_cached(&maps, 250, 301));
        maps.insert(Instant::ZERO, empty_map(50, 250));
        assert!(
            is_cached(&maps, 50, 250) && !is_cached(&maps, 200, 300),
            "newer maps replace those that begin in them"
        );
    }

    #[test]
    fn a_full_cache_evicts_the_oldest_map() {
        let mut maps = MapCache::default();
        let all = 0..MAPS_MAX as u64 + 9;
        all.clone().for_each(|from| maps.insert(Instant::from_nanos(from), empty_map(from, from + 1)));
        let is_cached = |from: &u64| maps.get(*from, from + 1, Instant::ZERO, Duration::MAX).is_some();
        assert_eq!(all.filter(is_cached).collect::<Vec<_>>(), (9..MAPS_MAX as u64 + 9).collect::<Vec<_>>());
    }

    #[test]
    fn maps_disagree_if_slices_or_locations_differ_in_the_range() {
        assert!(map(1, 2).agrees(&map(1, 2), 0, 200));
        assert!(!map(1, 2).agrees(&map(1, 3), 0, 200));
        assert!(!map(1, 2).agrees(&map(2, 2), 0, 200));
        assert!(map(1, 2).agrees(&map(2, 2), 0, 100));
    }

    #[test]
    fn ranges_are_split_at_chunk_boundaries() {
        let parts = |from, to| by_chunk(from, to).collect::<Vec<_>>();
        let chunk = CHUNK_BYTES;
        assert_eq!(parts(5, 5), []);
        assert_eq!(parts(5, chunk), [(5, chunk)]);
        assert_eq!(
            parts(chunk - 1, 2 * chunk + 1),
            [(chunk - 1, chunk), (chunk, 2 * chunk), (2 * chunk, 2 * chunk + 1)]
        );
    }
}
