//! Decides which appends go into the next batch. Pure arithmetic on lengths.

use super::layout::{BATCH_HEADER_BYTES, RECORD_HEADER_BYTES, STATE_BYTES_MAX, SegmentHeader};
use super::stamp;
use bytes::Bytes;

/// Bytes reserved in each batch for its header and the largest state record.
const OVERHEAD_BYTES: usize = BATCH_HEADER_BYTES + STATE_BYTES_MAX;

/// Encoded size of an append.
pub(super) fn append_bytes(records: &[Bytes]) -> usize {
    records
        .iter()
        .fold(0, |sum: usize, record| sum.saturating_add(RECORD_HEADER_BYTES).saturating_add(record.len()))
}

/// The longest append that fits into an empty segment.
pub(super) fn append_bytes_max(segment_bytes: u64, sector_bytes: u32) -> usize {
    stamp::capacity(segment_bytes - u64::from(sector_bytes)) as usize - OVERHEAD_BYTES
}

/// Picks how many queued appends form the next batch. They must fit into the `left` bytes of the segment.
/// Only a batch of one append may exceed `batch_bytes_max`. `None` if the writer must switch to the next segment.
pub(super) fn next(lengths: impl Iterator<Item = usize>, batch_bytes_max: usize, left: u64) -> Option<usize> {
    let left = usize::try_from(left).unwrap_or(usize::MAX);
    if left < OVERHEAD_BYTES {
        return None;
    }
    let mut sum = OVERHEAD_BYTES;
    let mut count = 0;
    for length in lengths {
        sum = sum.saturating_add(length);
        let fits = sum <= left;
        if count == 0 && !fits {
            return None;
        }
        if !fits || (count > 0 && sum > batch_bytes_max) {
            break;
        }
        count += 1;
    }
    Some(count)
}

/// The max length of a batch at `offset` of a segment, without its stamps.
pub(super) fn left(header: &SegmentHeader, offset: u64) -> u64 {
    assert!(
        offset <= header.segment_bytes,
        "a segment of {} bytes ends before {offset}",
        header.segment_bytes
    );
    stamp::capacity(header.segment_bytes - offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_respects_batch_and_segment_limits() {
        let lengths = [100, 200, 300];
        let next = |bytes_max: usize, left: usize| next(lengths.into_iter(), bytes_max, left as u64);
        assert_eq!(next(OVERHEAD_BYTES + 600, OVERHEAD_BYTES + 600), Some(3));
        assert_eq!(next(OVERHEAD_BYTES + 599, OVERHEAD_BYTES + 600), Some(2));
        assert_eq!(next(OVERHEAD_BYTES + 600, OVERHEAD_BYTES + 599), Some(2));
        assert_eq!(next(1, OVERHEAD_BYTES + 600), Some(1), "one append is never too long for a batch");
        assert_eq!(next(1, OVERHEAD_BYTES + 99), None);
        assert_eq!(next(1, OVERHEAD_BYTES - 1), None);
    }

    #[test]
    fn an_empty_batch_needs_space_for_the_state_record() {
        assert_eq!(next([].into_iter(), 1, OVERHEAD_BYTES as u64), Some(0));
        assert_eq!(next([].into_iter(), 1, OVERHEAD_BYTES as u64 - 1), None);
    }

    #[test]
    fn the_longest_append_fits_an_empty_segment() {
        let longest = append_bytes_max(8_192, 4_096);
        assert_eq!(next([longest].into_iter(), 1, stamp::capacity(4_096)), Some(1));
        assert_eq!(next([longest + 1].into_iter(), 1, stamp::capacity(4_096)), None);
    }
}
