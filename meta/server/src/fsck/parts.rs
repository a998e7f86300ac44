//! Compares the chunk servers' inventories with the slices of an image. Pure.

use mooseng_core::erasure::Layout;
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::namespace::SliceInfo;
use mooseng_meta_maintenance::inventory::is_assigned;
use mooseng_meta_state::{SlotSet, State};
use mooseng_net::proto::chunk::{PartEntry, PartName, PartOutcome, ReportBadReply};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PartFault {
    /// The part was never stored.
    Unassigned,
    Missing(ServerId),
    /// It fails its checksums, or is not what its writer has committed.
    Damaged(ServerId),
    Unreachable(ServerId),
}

impl PartFault {
    /// The fault of a part that its server has just read. Intact checksums may still be those of other contents.
    pub(super) fn of(reply: &ReportBadReply, info: &SliceInfo, server: ServerId) -> Option<Self> {
        match reply.outcome() {
            PartOutcome::Done if info.content_id().matches(&reply.content_id) => None,
            PartOutcome::Absent => Some(Self::Missing(server)),
            _ => Some(Self::Damaged(server)),
        }
    }
}

impl fmt::Display for PartFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unassigned => write!(f, "is not stored yet"),
            Self::Missing(server) if server.is_bucket() => write!(f, "is missing in its bucket"),
            Self::Damaged(server) if server.is_bucket() => write!(f, "is damaged in its bucket"),
            Self::Unreachable(server) if server.is_bucket() => {
                write!(f, "is in a bucket, which does not answer")
            }
            Self::Missing(server) => write!(f, "is missing on server {}", server.0),
            Self::Damaged(server) => write!(f, "is damaged on server {}", server.0),
            Self::Unreachable(server) => write!(f, "is on server {}, which does not answer", server.0),
        }
    }
}

/// A slice with the faults of its parts, by index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DamagedSlice {
    pub info: SliceInfo,
    /// The ID that extents have for it.
    pub first_id: SliceId,
    /// Only a backup refers to it.
    pub is_held: bool,
    pub faults: Vec<(u8, PartFault)>,
}

impl DamagedSlice {
    pub fn is_readable(&self) -> bool {
        self.faults.len() <= usize::from(self.info.class.parity())
    }
}

/// Which parts of an image were found at their locations. It takes 16 bytes per slice.
pub(super) struct PartTable {
    /// Sorted. Each slice has one bit per intact part.
    slices: Vec<(SliceId, u64)>,
    /// These have another length or content ID than their slice.
    forged: BTreeSet<PartId>,
    /// The parts that their servers have reported as damaged at some time.
    damaged: BTreeSet<(PartId, ServerId)>,
}

fn bit(index: u8) -> u64 {
    1_u64.checked_shl(index.into()).unwrap_or(0)
}

impl PartTable {
    pub(super) fn new(state: &State, slots: &SlotSet) -> Self {
        let mut slices = Vec::from_iter(state.data.slices_from(None).map(|info| (info.slice, 0)));
        slices.retain(|(slice, _)| slots.contains(&slice.slot()) && !state.is_remote(*slice));
        slices.sort_unstable();
        Self { slices, forged: BTreeSet::new(), damaged: BTreeSet::new() }
    }

    /// Advances the position in an inventory to just before the table's next slice. `None` if there is none.
    pub(super) fn skip_to_next(&self, after: Option<PartName>) -> Option<Option<PartName>> {
        let reached = after.map_or(0, |after| after.slice);
        let (next, _) = self.slices.get(self.slices.partition_point(|(slice, _)| slice.raw() < reached))?;
        // No slice has the counter 0.
        let before = (reached.saturating_add(1)..next.raw()).rev().take(2).find_map(SliceId::from_raw);
        Some(before.map(|before| PartName { slice: before.raw(), index: 0, incarnation: 0 }).or(after))
    }

    fn position(&self, slice: SliceId) -> Option<usize> {
        self.slices.binary_search_by_key(&slice, |(slice, _)| *slice).ok()
    }

    /// Takes a page of a server's inventory. Returns its assigned parts that look intact.
    pub(super) fn enter(&mut self, state: &State, server: ServerId, page: &[PartEntry]) -> Vec<PartId> {
        let mut listed = Vec::new();
        for entry in page {
            let info = SliceId::from_raw(entry.slice).and_then(|slice| state.data.slice(slice));
            let (Some(info), Ok(index)) = (info, u8::try_from(entry.index)) else { continue };
            let part = PartId { slice: info.slice, index };
            if self.position(part.slice).is_none() || !is_assigned(state, part, server) {
                continue;
            }
            if entry.damaged {
                self.mark_damaged(part, server);
            } else if entry.length == Layout::new(info.class, info.length).part_bytes(index)
                && (server.is_bucket() || info.content_id().matches(&entry.content_id))
            {
                listed.push(part);
            } else {
                self.forged.insert(part);
            }
        }
        listed
    }

    pub(super) fn mark_damaged(&mut self, part: PartId, server: ServerId) {
        self.damaged.insert((part, server));
    }

    /// The damage that was seen, and is not among the `remaining` faults.
    pub(super) fn repaired(&self, remaining: &[DamagedSlice]) -> Vec<(PartId, ServerId)> {
        let faults: BTreeMap<_, _> =
            remaining.iter().map(|slice| (slice.info.slice, &slice.faults)).collect();
        let remains = |part: &PartId| {
            faults.get(&part.slice).is_some_and(|faults| faults.iter().any(|(index, _)| *index == part.index))
        };
        self.damaged.iter().filter(|(part, _)| !remains(part)).copied().collect()
    }

    pub(super) fn mark_intact(&mut self, part: PartId) {
        if let Some(at) = self.position(part.slice) {
            self.slices[at].1 |= bit(part.index);
        }
    }

    /// The fault of a part on this server, or that it has none. `None` if the server must be asked.
    pub(super) fn known(&self, state: &State, part: PartId, server: ServerId) -> Option<Option<PartFault>> {
        let at = self.position(part.slice).filter(|_| is_assigned(state, part, server))?;
        if self.forged.contains(&part) {
            return Some(Some(PartFault::Damaged(server)));
        }
        (self.slices[at].1 & bit(part.index) != 0).then_some(None)
    }

    /// The slices of which a part was not found intact.
    pub(super) fn suspects(&self, state: &State) -> Vec<SliceId> {
        let short = self
            .intact()
            .filter(|(slice, parts)| state.data.slice(*slice).is_some_and(|info| *parts < info.parts.len()));
        short.map(|(slice, _)| slice).collect()
    }

    /// Each slice, with the number of its intact parts.
    pub(super) fn intact(&self) -> impl Iterator<Item = (SliceId, usize)> {
        self.slices.iter().map(|(slice, intact)| (*slice, intact.count_ones() as usize))
    }
}
