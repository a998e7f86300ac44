//! The order in which a scrub pass visits the parts: segment by segment, then the files of large parts. It knows
//! nothing about rates or time.
//!
//! A pass begins with the newest segment, so that it ends however fast new ones are written. It misses a part that
//! compaction moves meanwhile, but compaction verifies that part.

use super::allocator::table_name;
use super::compaction::read_table;
use super::index::{IndexEntry, Location};
use super::layout::SegmentRecord;
use super::{PartInfo, Store};
use crate::field::Fields;
use mooseng_core::env::sleep;
use mooseng_core::id::{PartId, SliceId};
use mooseng_core::limit;
use std::time::Duration;

/// The parts that one step of a search through the index visits, and the pause after it.
const SEARCH_PARTS: usize = 16_384;
const SEARCH_PAUSE: Duration = Duration::from_millis(1);
/// The parts among which one step of a pass looks for large ones.
const PAGE_PARTS: usize = 1_024;

/// How far a pass has come. It stays valid across restarts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubPosition {
    /// The segments from this one on are done.
    sequence: u32,
    /// The large parts up to this one are done.
    large: Option<PartId>,
}

impl ScrubPosition {
    pub const START: Self = Self { sequence: u32::MAX, large: None };

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.sequence.to_le_bytes().to_vec();
        if let Some(part) = self.large {
            bytes.extend(part.slice.raw().to_le_bytes());
            bytes.push(part.index);
        }
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = Fields::new(bytes);
        let sequence = fields.u32()?;
        let large = match (fields.u64(), fields.rest()) {
            (None, []) => None,
            (Some(slice), &[index]) => Some(PartId { slice: SliceId::from_raw(slice)?, index }),
            _ => return None,
        };
        Some(Self { sequence, large })
    }
}

impl Store {
    /// Returns the next parts to verify, of about the size of a segment, and the position after them. That is `START`
    /// at the end of a pass.
    pub async fn scrub_step(&self, position: ScrubPosition) -> (Vec<PartInfo>, ScrubPosition) {
        let sequence = self.shared.lock().index.used_segment_before(position.sequence);
        let Some(sequence) = sequence else { return self.large_parts_after(position.large).await };
        let parts = match self.parts_in_table(sequence).await {
            Some(parts) => parts,
            None => self.search_segment(sequence).await,
        };
        let parts = parts.into_iter().map(|(part, entry)| entry.info(part)).collect();
        (parts, ScrubPosition { sequence, large: None })
    }

    async fn large_parts_after(&self, after: Option<PartId>) -> (Vec<PartInfo>, ScrubPosition) {
        let (page, is_last) = self.shared.lock().index.page(after, limit!(PAGE_PARTS, 2));
        let mut position = ScrubPosition { sequence: 0, large: after };
        let mut parts = Vec::new();
        let mut bytes = 0;
        for (part, entry) in page {
            if bytes >= self.shared.config.segment_bytes {
                return (parts, position);
            }
            if entry.location() == Location::Large {
                bytes += u64::from(entry.length);
                parts.push(entry.info(part));
            }
            position.large = Some(part);
        }
        if is_last {
            return (parts, ScrubPosition::START);
        }
        if parts.is_empty() {
            sleep(&self.shared.env, SEARCH_PAUSE).await;
        }
        (parts, position)
    }

    /// The live parts of a segment, if its table lists them all.
    async fn parts_in_table(&self, sequence: u32) -> Option<Vec<(PartId, IndexEntry)>> {
        let shared = &self.shared;
        let table = read_table(&shared.env, &shared.path(&table_name(sequence))).await.ok()??;
        let live = |record: &SegmentRecord| {
            let SegmentRecord::Put(put) = record else { return None };
            let entry = shared.lock().index.get(put.part)?;
            entry.is_same(&IndexEntry::of_put(sequence, put)).then_some((put.part, entry))
        };
        let parts = Vec::from_iter(table.records.iter().filter_map(live));
        (parts.len() >= shared.lock().index.live_parts(sequence)).then_some(parts)
    }

    /// Searches the whole index for the live parts of a segment. Returns them by offset.
    pub(super) async fn search_segment(&self, wanted: u32) -> Vec<(PartId, IndexEntry)> {
        let mut parts = Vec::new();
        let mut after = None;
        loop {
            let (page, is_last) = self.shared.lock().index.page(after, SEARCH_PARTS);
            for (part, entry) in page {
                if matches!(entry.location(), Location::Segment { sequence, .. } if sequence == wanted) {
                    parts.push((part, entry));
                }
                after = Some(part);
            }
            if is_last {
                parts.sort_by_key(|(_, entry)| entry.location());
                return parts;
            }
            sleep(&self.shared.env, SEARCH_PAUSE).await;
        }
    }
}
