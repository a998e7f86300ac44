//! Tracks which byte ranges of an upload have arrived, and their checksums. Holds no data and does no I/O.

use mooseng_core::class::{LEAF_BYTES, SLICE_BYTES_MAX};
use std::collections::BTreeMap;

/// How a received run of bytes relates to the earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RunKind {
    New,
    /// The same run was already received.
    Duplicate,
    /// It overlaps a different run.
    Conflict,
}

#[derive(Default, Debug)]
pub(crate) struct ReceivedRuns {
    /// Length and checksums of each run, by offset.
    runs: BTreeMap<u32, (u32, Vec<u32>)>,
}

/// Whether a run is leaf-aligned, fits in a slice and has one checksum per leaf.
pub(crate) fn is_valid_run(offset: u32, length: usize, sums: usize) -> bool {
    let end = u64::from(offset) + length as u64;
    offset.is_multiple_of(LEAF_BYTES)
        && end <= u64::from(SLICE_BYTES_MAX)
        && sums == length.div_ceil(LEAF_BYTES as usize)
}

impl ReceivedRuns {
    pub(crate) fn classify(&self, offset: u32, length: u32, sums: &[u32]) -> RunKind {
        match self.runs.get(&offset) {
            Some((known, known_sums)) if *known == length && known_sums == sums => return RunKind::Duplicate,
            Some(_) => return RunKind::Conflict,
            None => {}
        }
        let end = offset + length;
        let before = self.runs.range(..offset).next_back().map(|(start, (length, _))| start + length);
        let after = self.runs.range(offset..).next().map(|(start, _)| *start);
        let overlaps = before.is_some_and(|before| before > offset) || after.is_some_and(|after| after < end);
        if overlaps { RunKind::Conflict } else { RunKind::New }
    }

    pub(crate) fn add(&mut self, offset: u32, length: u32, sums: Vec<u32>) {
        assert_eq!(self.classify(offset, length, &sums), RunKind::New, "a run is added once");
        if length > 0 {
            self.runs.insert(offset, (length, sums));
        }
    }

    /// Returns the part's checksums if the received runs cover exactly `0..length`.
    pub(crate) fn complete(&self, length: u32) -> Option<Vec<u32>> {
        let mut end = 0;
        let mut all = Vec::new();
        for (offset, (length, sums)) in &self.runs {
            if *offset != end {
                return None;
            }
            end += length;
            all.extend_from_slice(sums);
        }
        (end == length).then_some(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_complete_when_its_runs_cover_it_exactly() {
        let mut incoming = ReceivedRuns::default();
        incoming.add(4_096, 5_000, vec![2, 3]);
        assert_eq!(incoming.complete(9_096), None);
        assert_eq!(incoming.classify(4_096, 5_000, &[2, 3]), RunKind::Duplicate);
        assert_eq!(incoming.classify(4_096, 5_000, &[2, 4]), RunKind::Conflict);
        assert_eq!(incoming.classify(0, 8_192, &[1, 2]), RunKind::Conflict, "overlaps the start");
        assert_eq!(incoming.classify(8_192, 4_096, &[9]), RunKind::Conflict, "overlaps the end");
        incoming.add(0, 4_096, vec![1]);
        assert_eq!(incoming.complete(9_096), Some(vec![1, 2, 3]));
        assert_eq!(incoming.complete(9_095), None, "one byte too many");
        assert_eq!(ReceivedRuns::default().complete(0), Some(Vec::new()), "an empty part is complete");
    }

    #[test]
    fn invalid_runs_are_rejected() {
        assert!(is_valid_run(4_096, 5_000, 2) && is_valid_run(0, 0, 0));
        assert!(!is_valid_run(1, 4_096, 1) && !is_valid_run(0, 4_096, 2));
        assert!(!is_valid_run(SLICE_BYTES_MAX, 1, 1));
    }
}
