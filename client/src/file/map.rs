//! What is known of what a file is made of: the maps of its ranges, as the metadata service said
//! last. Pure. Whatever this mount changes itself makes them void.

use super::service::RangeMap;
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::extent::{FileExtent, SliceInfo};
use mooseng_core::id::SliceId;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Max cached maps of a file, and max extents in them.
const MAPS_MAX: usize = 512;
const EXTENTS_MAX: usize = 65_536;
/// A query asks for about so many extents, or for more if the read needs them.
const QUERY_EXTENTS: u64 = 32;

/// What a range within one chunk is made of.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct KnownMap {
    from: u64,
    to: u64,
    pub(super) extents: Vec<FileExtent>,
    pub(super) slices: BTreeMap<SliceId, SliceInfo>,
}

impl KnownMap {
    /// What an answer says of the range from `from` on, up to `border` at most.
    pub(super) fn new(told: RangeMap, from: u64, border: u64) -> Self {
        let to = told.end.min(border);
        let extents = told.extents.iter().filter_map(|extent| extent.clipped(from, to)).collect();
        let slices = told.slices.into_iter().map(|info| (info.slice, info)).collect();
        Self { from, to, extents, slices }
    }

    /// The extents in a range, cut to it.
    pub(super) fn in_range(&self, from: u64, to: u64) -> Vec<FileExtent> {
        let first = self.extents.partition_point(|extent| extent.end() <= from);
        self.extents[first..].iter().map_while(|extent| extent.clipped(from, to)).collect()
    }

    /// Do both say the same of a range, the places of its slices included?
    pub(super) fn agrees(&self, other: &Self, from: u64, to: u64) -> bool {
        let (mine, others) = (self.in_range(from, to), other.in_range(from, to));
        let place = |map: &Self, extent: &FileExtent| map.slices.get(&extent.slice).cloned();
        mine == others && mine.iter().all(|extent| place(self, extent) == place(other, extent))
    }
}

/// By where the ranges begin.
#[derive(Debug, Default)]
pub(super) struct Maps {
    known: BTreeMap<u64, (Instant, Arc<KnownMap>)>,
    /// How many extents they have together.
    extents: usize,
    /// Bytes per extent in the newest map.
    extent_bytes: Option<u64>,
}

impl Maps {
    /// A map of all of this range that is not older than `age`.
    pub(super) fn get(&self, from: u64, to: u64, now: Instant, age: Duration) -> Option<Arc<KnownMap>> {
        let (_, (learned, map)) = self.known.range(..=from).next_back()?;
        (to <= map.to && now.since(*learned) <= age).then(|| map.clone())
    }

    /// The range to query for a read of `from..to`: the whole chunk, or less in a fragmented file. A random read
    /// would otherwise fetch hundreds of extents and use one.
    pub(super) fn query_range(&self, from: u64, to: u64) -> (u64, u64) {
        let Some(extent_bytes) = self.extent_bytes else {
            return (from, (from + 1).next_multiple_of(CHUNK_BYTES));
        };
        // Aligned, so that the maps of random reads do not overlap.
        let window = (extent_bytes * QUERY_EXTENTS).next_power_of_two().min(CHUNK_BYTES);
        (from / window * window, to.max(from + 1).next_multiple_of(window))
    }

    /// Notes how fragmented the file is, by the answer to a query that began at `start`.
    pub(super) fn measure(&mut self, start: u64, answer: &RangeMap) {
        let bytes = answer.end.min(answer.size.bytes).saturating_sub(start);
        if bytes > 0 {
            self.extent_bytes = Some(bytes / answer.extents.len().max(1) as u64);
        }
    }

    /// `asked`: when the question was sent.
    pub(super) fn learn(&mut self, asked: Instant, map: Arc<KnownMap>) {
        for (_, (_, replaced)) in self.known.extract_if(map.from..map.to.max(map.from + 1), |_, _| true) {
            self.extents -= replaced.extents.len();
        }
        self.extents += map.extents.len();
        while self.known.len() >= MAPS_MAX || self.extents > EXTENTS_MAX {
            let oldest = self.known.iter().min_by_key(|(_, (learned, _))| *learned).map(|(from, _)| *from);
            let Some((_, oldest)) = oldest.and_then(|from| self.known.remove(&from)) else { break };
            self.extents -= oldest.extents.len();
        }
        self.known.insert(map.from, (asked, map));
    }

    pub(super) fn forget(&mut self) {
        self.known.clear();
        self.extents = 0;
    }
}

/// The parts of a range that lie in one chunk each.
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

    fn map(number: u64, places: usize) -> KnownMap {
        let slice = SliceId::new(0, Slot::default(), number).unwrap();
        let extent = FileExtent { offset: 100, length: 50, slice, slice_offset: 0 };
        let class = "copies=2".parse().unwrap();
        let info = SliceInfo::stored(slice, class, 50, vec![None; places]);
        KnownMap { from: 0, to: 200, extents: vec![extent], slices: [(slice, info)].into() }
    }

    fn of(from: u64, to: u64) -> Arc<KnownMap> {
        Arc::new(KnownMap { from, to, ..KnownMap::default() })
    }

    #[test]
    fn queries_are_short_where_a_file_is_fragmented() {
        let (mut maps, at) = (Maps::default(), CHUNK_BYTES + (1 << 20));
        assert_eq!(maps.query_range(at, at + 1), (at, 2 * CHUNK_BYTES));
        let one_extent = |bytes| {
            let size = crate::file::Size { bytes, version: 1 };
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
    fn a_map_grows_old() {
        let mut maps = Maps::default();
        let age = Duration::from_secs(1);
        maps.learn(Instant::from_nanos(5), of(0, 10));
        assert!(maps.get(0, 10, Instant::from_nanos(5) + age, age).is_some());
        assert!(maps.get(0, 10, Instant::from_nanos(6) + age, age).is_none());
    }

    #[test]
    fn a_range_is_known_by_a_map_that_has_all_of_it() {
        let mut maps = Maps::default();
        maps.learn(Instant::ZERO, of(100, 200));
        maps.learn(Instant::ZERO, of(200, 300));
        let known = |maps: &Maps, from, to| maps.get(from, to, Instant::ZERO, Duration::ZERO).is_some();
        assert!(known(&maps, 100, 200) && known(&maps, 120, 150) && known(&maps, 200, 300));
        assert!(!known(&maps, 99, 120) && !known(&maps, 150, 201) && !known(&maps, 250, 301));
        maps.learn(Instant::ZERO, of(50, 250));
        assert!(
            known(&maps, 50, 250) && !known(&maps, 200, 300),
            "newer maps replace those that begin in them"
        );
    }

    #[test]
    fn maps_are_bounded_and_the_oldest_goes() {
        let mut maps = Maps::default();
        let all = 0..MAPS_MAX as u64 + 9;
        all.clone().for_each(|from| maps.learn(Instant::from_nanos(from), of(from, from + 1)));
        let known = |from: &u64| maps.get(*from, from + 1, Instant::ZERO, Duration::MAX).is_some();
        assert_eq!(all.filter(known).collect::<Vec<_>>(), (9..MAPS_MAX as u64 + 9).collect::<Vec<_>>());
    }

    #[test]
    fn another_place_of_a_slice_is_another_map_where_it_is_seen() {
        assert!(map(1, 2).agrees(&map(1, 2), 0, 200));
        assert!(!map(1, 2).agrees(&map(1, 3), 0, 200));
        assert!(!map(1, 2).agrees(&map(2, 2), 0, 200));
        assert!(map(1, 2).agrees(&map(2, 2), 0, 100));
    }

    #[test]
    fn ranges_are_cut_at_chunks() {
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
