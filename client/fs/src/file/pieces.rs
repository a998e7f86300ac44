//! An extent map that spans several replies, between which the file may change. Pure.

use super::service::{RangeMap, Size};

/// Replies for adjacent ranges, sorted by offset.
pub(super) struct Pieces(pub(super) Vec<RangeMap>);

impl Pieces {
    pub(super) fn have_same_version(&self) -> bool {
        self.0.windows(2).all(|pair| pair[0].size == pair[1].size)
    }

    /// The part of `from..to` that each piece covers.
    pub(super) fn ranges(&self, mut from: u64, to: u64) -> Vec<(u64, u64)> {
        let ends = self.0.iter().map(|piece| piece.end.min(to));
        ends.map(|end| (std::mem::replace(&mut from, end), end)).collect()
    }

    /// Do later replies for `ranges` confirm that all pieces are valid for the newest version among them?
    ///
    /// Every write creates a new slice. So a piece that is the same before and after that version was not
    /// overwritten.
    pub(super) fn are_confirmed_by(&self, ranges: &[(u64, u64)], later: &[Vec<RangeMap>]) -> bool {
        assert!(ranges.len() == self.0.len() && later.len() == self.0.len(), "one of each per piece");
        let newest = self.newest();
        self.0.iter().zip(ranges).zip(later).all(|((piece, &(from, to)), later)| {
            let before = piece.extents.iter().filter_map(|extent| extent.clipped(from, to));
            let after = later.iter().flat_map(|reply| &reply.extents).copied();
            piece.size == newest || (piece.size.bytes.min(to) == newest.bytes.min(to) && before.eq(after))
        })
    }

    pub(super) fn join(self) -> RangeMap {
        let mut map = RangeMap { size: self.newest(), extents: Vec::new(), slices: Vec::new(), end: 0 };
        for piece in self.0 {
            map.extents.extend(piece.extents);
            map.slices.extend(piece.slices);
            map.end = piece.end;
        }
        map
    }

    fn newest(&self) -> Size {
        self.0.iter().map(|piece| piece.size).max_by_key(|size| size.version).unwrap_or_default()
    }
}
