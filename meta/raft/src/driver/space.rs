//! Decides whether the state may grow. That needs free space on the local disk and on a majority of the
//! voters.

use super::RaftGroup;
use crate::disk_space::{DiskReserve, DiskUsage, SpaceLevel, majority_has_space};
use crate::machine::StateMachine;
use mooseng_core::event::Event;
use mooseng_core::{plant, probe};
use std::sync::Arc;

/// Twice what the checkpoints of 1,024 groups take in the journal, so that they do not keep triggering each other.
const SHORTAGE_PINNED_BYTES_MAX: u64 = 16 << 20;

pub(super) struct GroupSpace {
    pub(super) disk: Arc<DiskUsage>,
    segment_bytes: u64,
    pub(super) level: SpaceLevel,
    /// No majority of the voters has free space.
    is_majority_short: bool,
    /// The local disk has space for a long journal between snapshots.
    pub(super) spacious: bool,
}

impl GroupSpace {
    pub(super) fn new(disk: Arc<DiskUsage>, segment_bytes: u64) -> Self {
        Self { disk, segment_bytes, level: SpaceLevel::default(), is_majority_short: false, spacious: false }
    }

    /// Is the local disk full or nearly full?
    pub(super) fn is_full(&self) -> bool {
        self.level != SpaceLevel::Enough
    }

    /// Max journal bytes that the group may pin while idle. The reserve counts them, so they can keep it from growing.
    pub(super) fn idle_pinned_bytes_max(&self) -> u64 {
        match self.level {
            SpaceLevel::Enough => u64::MAX,
            SpaceLevel::NearlyFull => SHORTAGE_PINNED_BYTES_MAX,
            // Only freeing a segment helps now, and deletions need the rest of the journal.
            SpaceLevel::Full => SHORTAGE_PINNED_BYTES_MAX.max(self.segment_bytes),
        }
    }

    /// Would another leader let the state grow?
    pub(super) fn is_full_in_minority(&self) -> bool {
        self.is_full() && !self.is_majority_short
    }
}

impl<M: StateMachine> RaftGroup<M> {
    /// Must the state stop growing, because of the local disk or those of other voters?
    pub fn is_short_of_space(&self) -> bool {
        self.space.is_full() || self.space.is_majority_short
    }

    /// Does the local disk still take a segment, and a snapshot like the last one?
    pub fn has_reserve_left(&self) -> bool {
        self.space.disk.free() >= self.space.segment_bytes.max(self.snapshots.newest_bytes())
    }

    pub(super) fn update_space(&mut self) {
        let before = self.space.is_full();
        let reserve = DiskReserve {
            segment: self.space.segment_bytes,
            snapshot: self.snapshots.newest_bytes(),
            journal: self.journal.pinned_bytes(self.stream()),
        };
        let free_bytes = self.space.disk.free();
        self.space.spacious = reserve.allow_long_journal(free_bytes);
        let writing = self.snapshots.is_writing();
        let full = self.space.level.update(free_bytes, &reserve, writing) != SpaceLevel::Enough;
        if full != before {
            let (group, replica) = (self.replica.group(), self.replica.id());
            self.env.note(Event::DiskSpace {
                group,
                replica,
                short: full,
                free_bytes,
                reserved_bytes: reserve.bytes(),
            });
        }
        let (own, voters) = (self.replica.id(), self.replica.members().voters());
        let short =
            voters.iter().filter(|voter| **voter == own && full || self.peers.is_full(**voter)).count();
        self.space.is_majority_short = !majority_has_space(voters.len(), short);
        if self.space.is_majority_short && !full {
            probe!("no majority of the voters has disk space");
        }
        self.peers.full = plant!("peers-get-the-group-shortage", full, self.is_short_of_space());
    }
}
