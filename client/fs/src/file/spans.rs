//! Merges nearby extents of a slice into spans to read. Pure. Reading a small gap costs less than another
//! request.

use mooseng_core::extent::FileExtent;
use mooseng_core::id::SliceId;
use std::ops::Range;

/// Bytes of a slice from `from` up to `to`, and the extents in them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SliceSpan {
    pub(super) slice: SliceId,
    pub(super) from: u32,
    pub(super) to: u32,
    pub(super) extents: Vec<FileExtent>,
}

impl SliceSpan {
    /// The position of one of the span's extents within its bytes.
    pub(super) fn range_of(&self, extent: &FileExtent) -> Range<usize> {
        let start = (extent.slice_offset - self.from) as usize;
        start..start + extent.length as usize
    }
}

/// The spans that hold these extents. None has a gap of more than `gap_max` between two extents.
pub(super) fn spans(extents: &[FileExtent], gap_max: u32) -> Vec<SliceSpan> {
    let mut sorted = extents.to_vec();
    sorted.sort_unstable_by_key(|extent| (extent.slice, extent.slice_offset));
    let mut spans: Vec<SliceSpan> = Vec::new();
    for extent in sorted {
        let (from, to) = (extent.slice_offset, extent.slice_offset.saturating_add(extent.length));
        match spans.last_mut() {
            Some(span) if span.slice == extent.slice && from <= span.to.saturating_add(gap_max) => {
                span.to = span.to.max(to);
                span.extents.push(extent);
            }
            _ => spans.push(SliceSpan { slice: extent.slice, from, to, extents: vec![extent] }),
        }
    }
    spans
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearby_extents_of_a_slice_share_a_span() {
        let slice = |number| SliceId::from_raw(number).unwrap();
        let extent = |offset, length, number, slice_offset| FileExtent {
            offset,
            length,
            slice: slice(number),
            slice_offset,
        };
        let extents = [
            extent(0, 10, 1, 500),
            extent(10, 10, 2, 0),
            extent(20, 10, 1, 0),
            extent(30, 10, 1, 20),
            extent(40, 5, 1, 22),
        ];
        let span = |number, from, to, extents: &[FileExtent]| SliceSpan {
            slice: slice(number),
            from,
            to,
            extents: extents.to_vec(),
        };
        assert_eq!(
            spans(&extents, 10),
            [
                span(1, 0, 30, &extents[2..5]),
                span(1, 500, 510, &extents[..1]),
                span(2, 0, 10, &extents[1..2]),
            ]
        );
        assert_eq!(spans(&extents, u32::MAX).len(), 2);
        assert_eq!(spans(&[], 10), []);
    }
}
