//! Scans the image of a segment that has no table, to find its intact records and any damage. No I/O.
//!
//! Only one batch is in flight at a time. Invalid bytes followed by a valid batch were therefore
//! acknowledged, and are lost on this server. Invalid bytes at the tail may be a batch that was never
//! acknowledged; if it was, its parts will show up as missing.

use super::layout::{Put, SegmentRecord, StoreBatch, StoreSegmentHeader, area_bytes, leaf_count};
use crate::field::is_zero;
use mooseng_core::checksum::{decode_checksums, first_bad_leaf, root};

/// The result of scanning a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SegmentScan {
    /// The records of all intact parts, and all tombstones.
    pub(super) records: Vec<SegmentRecord>,
    /// Where the last batch ends; the segment's first data sector if there is none.
    pub(super) used: u64,
    /// Start and end of the last batch, including padding.
    pub(super) last: Option<(u64, u64)>,
    /// The damage found, in offset order, with the part if it concerns only one.
    pub(super) damage: Vec<(Damage, Option<Put>)>,
    /// The last batch is intact and only zeros follow it, so appending can resume.
    pub(super) clean: bool,
}

/// Damage found in a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    pub file: String,
    pub what: String,
}

/// Whether the part's area in `image` matches its record.
pub(super) fn is_intact(put: &Put, image: &[u8]) -> bool {
    let area = &image[put.offset as usize..][..area_bytes(put.length)];
    let (sums, data) = area.split_at(leaf_count(put.length) * 4);
    let sums = decode_checksums(sums);
    root(put.part, u64::from(put.length), &sums) == put.root
        && first_bad_leaf(put.part, 0, data, &sums).is_none()
}

/// Scans the image of a whole segment. `file` names it in damage reports.
pub(super) fn scan(header: &StoreSegmentHeader, image: &[u8], file: &str) -> SegmentScan {
    assert_eq!(image.len() as u64, header.segment_bytes, "a whole segment");
    let start = header.data_start();
    let mut found =
        SegmentScan { records: Vec::new(), used: start, last: None, damage: Vec::new(), clean: true };
    let mut at = start;
    while at < header.segment_bytes {
        if let Some(batch) = StoreBatch::decode(header, image, at) {
            found.add_batch(header, image, at, batch, file);
            at = header.align_up(found.used);
            continue;
        }
        if is_zero(&image[at as usize..]) {
            break;
        }
        let sectors = (at..header.segment_bytes).step_by(header.sector_bytes as usize).skip(1);
        let next = sectors.into_iter().find(|sector| StoreBatch::decode(header, image, *sector).is_some());
        let what = match next {
            Some(next) => format!("bytes {at} to {next} are corrupt; their parts are lost"),
            None => format!("invalid data after byte {at}: a torn write or lost parts"),
        };
        found.damage.push((Damage { file: file.to_owned(), what }, None));
        found.clean = false;
        let Some(next) = next else { break };
        at = next;
    }
    found
}

impl SegmentScan {
    fn add_batch(
        &mut self,
        header: &StoreSegmentHeader,
        image: &[u8],
        at: u64,
        batch: StoreBatch,
        file: &str,
    ) {
        // A valid batch follows any earlier damage, so that damage does not prevent appending.
        self.clean = true;
        self.used = batch.end;
        self.last = Some((at, header.align_up(batch.end).min(header.segment_bytes)));
        for record in batch.records {
            if let SegmentRecord::Put(put) = record
                && !is_intact(&put, image)
            {
                let what = format!("part {} at byte {at} is torn or damaged", put.part);
                self.damage.push((Damage { file: file.to_owned(), what }, Some(put)));
                self.clean = false;
            } else {
                self.records.push(record);
            }
        }
    }

    /// Whether the segment has never been written to.
    pub(super) fn is_unused(&self) -> bool {
        self.clean && self.last.is_none()
    }
}
