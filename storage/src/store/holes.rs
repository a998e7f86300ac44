//! Frees the space of deleted parts without compaction, by punching holes into their segments.
//!
//! Only a durable tombstone causes a hole, and the hole covers only sectors that belong to that part alone. Holes are
//! not synced: opening repeats those of the latest tombstones, and compaction frees any other space.

use super::StoreConfig;
use super::index::{Index, IndexEntry, Location};
use super::layout::area_bytes;
use super::shared::StoreShared;
use mooseng_core::env::{DiskError, open_if_exists};
use mooseng_core::{plant, probe};
use std::collections::BTreeMap;
use std::ops::Range;

/// The ranges to punch, by segment.
#[derive(Default)]
pub(super) struct PendingHoles {
    ranges: BTreeMap<u32, Vec<Range<u64>>>,
    has_failed: bool,
}

impl PendingHoles {
    /// Plans the hole for a part that has left the index. Returns whether it gets one.
    pub(super) fn add(&mut self, config: &StoreConfig, deleted: &IndexEntry) -> bool {
        let Location::Segment { sequence, offset } = deleted.location() else { return false };
        let sector = u64::from(config.sector_bytes);
        let start = u64::from(offset).next_multiple_of(sector);
        let start = plant!("hole-covers-a-shared-sector", start, start - sector);
        let end = (u64::from(offset) + area_bytes(deleted.length) as u64) / sector * sector;
        let is_due = config.punches(deleted.length) && start < end;
        if is_due {
            self.ranges.entry(sequence).or_default().push(start..end);
        }
        is_due
    }

    pub(super) fn remove_segment(&mut self, sequence: u32) {
        self.ranges.remove(&sequence);
    }

    /// Takes the holes of one segment that has a table. The scan of any other would take a hole for a torn write.
    fn take(&mut self, index: &Index) -> Option<(u32, Vec<Range<u64>>)> {
        self.ranges.extract_if(.., |sequence, _| index.has_table(*sequence)).next()
    }
}

/// Punches the holes of one segment. Returns false if none are due.
pub(super) async fn punch_next(shared: &StoreShared) -> bool {
    let due = {
        let state = &mut *shared.lock();
        state.holes.take(&state.index)
    };
    let Some((sequence, ranges)) = due else { return false };
    if let Err(error) = punch(shared, sequence, ranges).await {
        let is_known = std::mem::replace(&mut shared.lock().holes.has_failed, true);
        if !is_known {
            shared.note(format!("cannot punch a hole ({error}); compaction frees such space later"));
        }
    }
    true
}

async fn punch(shared: &StoreShared, sequence: u32, ranges: Vec<Range<u64>>) -> Result<(), DiskError> {
    // Compaction must not remove an open segment, or it would find no space for the reserve.
    let _guard = shared.housekeeping.lock().await;
    let Some(file) = open_if_exists(&shared.env, &shared.segment_path(sequence)).await? else {
        return Ok(());
    };
    for range in ranges {
        file.punch(range.start, range.end - range.start).await?;
        probe!("store punched a hole");
    }
    Ok(())
}
