//! Compares a chunk server's inventory with the state, to find garbage, stray and missing parts. Pure.
//!
//! Both sides keep a digest of the server's parts in each slot. The leader lists only the slots whose digests differ.

mod schedule;
mod strays;
mod uncommitted;

pub use schedule::{Effort, Schedule};
pub use strays::StrayQueue;
pub use uncommitted::Uncommitted;

use crate::batch::Batch;
use crate::collect::is_deletable;
use crate::registry::{Registry, ServerLiveness};
use crate::repair::note_damaged;
use mooseng_core::erasure::Layout;
use mooseng_core::id::{PartId, ServerId, SliceId, Slot};
use mooseng_core::parts_digest::PartsDigest;
use mooseng_core::plant;
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_state::{SliceState, State};
use std::collections::{BTreeMap, BTreeSet};

/// A part as a chunk server lists it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListedPart {
    pub part: PartId,
    /// The part is damaged: unusable, but still on disk.
    pub damaged: bool,
}

/// One page of a server's inventory: the parts of a slot that follow `after`, in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InventoryPage {
    pub server: ServerId,
    pub slot: Slot,
    pub after: Option<PartId>,
    pub parts: Vec<ListedPart>,
    /// This is the last page.
    pub complete: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    /// Parts of forgotten slices.
    pub garbage: Vec<ListedPart>,
    /// Parts of live slices that are not assigned to this server.
    pub strays: Vec<ListedPart>,
    /// Assigned to this server, but damaged. A server reports damage only once, possibly before
    /// the receiver knows the slice, so the inventory reports it again.
    pub damaged: Vec<PartId>,
    /// Assigned to this server, but not listed.
    pub absent: Vec<PartId>,
    /// Assigned to this server, and intact.
    pub present: Vec<PartId>,
    /// Where to resume; `None` at the end.
    pub next: Option<PartId>,
}

/// The group's slots in which a server does not store exactly its assigned parts.
pub fn differing_slots(
    state: &State,
    server: ServerId,
    stored: &BTreeMap<Slot, PartsDigest>,
) -> BTreeSet<Slot> {
    let mut slots = BTreeSet::from_iter(stored.keys().copied().filter(|slot| state.layout.owns_slot(*slot)));
    plant!("emptied-slot-not-compared", slots.extend(state.data.slots_with_parts()), ());
    slots.retain(|slot| {
        stored.get(slot).copied().unwrap_or_default() != state.data.parts_digest_in(*slot, server)
    });
    slots
}

/// The slots in the order of their listing, which begins at a random one.
///
/// Some slots always differ, and a comparison may end early. With a fixed start it might never reach the last slots.
/// A cursor would be lost with each leader.
pub fn listing_order(slots: BTreeSet<Slot>, rng: &mut impl Rng) -> Vec<Slot> {
    let mut order = Vec::from_iter(slots);
    let first = rng.below(order.len().max(1) as u64) as usize;
    order.rotate_left(first);
    order
}

/// Compares a page with up to `slices_max` slices of a state that was copied before the page was requested. A
/// slice that the state does not know may have been granted since.
pub fn compare(state: &State, page: &InventoryPage, slices_max: usize) -> Findings {
    if page.parts.is_empty() && plant!("empty-inventory-not-compared", !page.complete, true) {
        return Findings::default();
    }
    let from = page.after.map_or(SliceId::first_in(page.slot), |after| after.slice);
    let page_end = if page.complete { None } else { page.parts.last().map(|listed| listed.part) };
    let assigned = state.data.slices_in(page.slot, page.server, Some(from));
    let assigned = assigned.take_while(|slice| page_end.is_none_or(|end| *slice <= end.slice));
    let batch = Batch::new(state, assigned, slices_max.max(2));
    let batch_end =
        batch.next.and(batch.slices.last()).map(|info| PartId { slice: info.slice, index: u8::MAX });
    let ends = [batch_end, page_end];
    let next = ends.into_iter().flatten().min();
    let follows = |part| plant!("inventory-cursor-taken-for-missing", part > page.after, part >= page.after);
    let is_covered = |part: PartId| follows(Some(part)) && next.is_none_or(|next| part <= next);
    let mut findings = Findings { next, ..Findings::default() };
    let covered = page.parts.iter().filter(|listed| is_covered(listed.part));
    for listed in covered.clone() {
        if is_deletable(state, listed.part.slice) {
            findings.garbage.push(*listed);
        } else if is_stray(state, listed.part, page.server) {
            findings.strays.push(*listed);
        }
    }
    let damage = BTreeMap::from_iter(covered.map(|listed| (listed.part, listed.damaged)));
    for info in &batch.slices {
        let assigned = (0..).zip(&info.parts).filter(|(_, server)| **server == Some(page.server));
        let parts = assigned.map(|(index, _)| PartId { slice: info.slice, index });
        for part in parts.filter(|part| is_covered(*part)) {
            match damage.get(&part) {
                None => findings.absent.push(part),
                Some(true) if plant!("damage-heard-only-once", true, false) => findings.damaged.push(part),
                Some(_) => findings.present.push(part),
            }
        }
    }
    findings
}

/// Marks absent and damaged parts, and clears the mark of parts that are back, as after a server's return.
/// Returns parts that the server must verify first: they were damaged in another incarnation.
pub fn record_findings(
    state: &State,
    registry: &mut Registry,
    now: Instant,
    server: ServerId,
    incarnation: u64,
    findings: &Findings,
) -> Vec<PartId> {
    findings.absent.iter().for_each(|part| registry.mark_missing(part.slice, server));
    findings.damaged.iter().for_each(|part| note_damaged(state, registry, now, *part, server));
    let present = findings.present.iter().copied();
    present.filter(|part| !registry.listed_intact(*part, server, incarnation)).collect()
}

/// Is this a part of a live slice, with another length than its commit has claimed? It can be neither read nor moved.
pub fn has_wrong_length(state: &State, part: PartId, length: u32) -> bool {
    let live = state.data.live().get(&part.slice).filter(|live| live.servers.get(part.index).is_some());
    live.is_some_and(|live| Layout::new(live.class, live.length).part_bytes(part.index) != length)
}

/// Is this a part of a live slice, with another content ID than its commit has claimed?
pub fn has_wrong_content(state: &State, part: PartId, content_id: &[u8]) -> bool {
    state.data.live().get(&part.slice).is_some_and(|live| !live.content_id().matches(content_id))
}

/// Does the state assign this part to this server?
pub fn is_assigned(state: &State, part: PartId, server: ServerId) -> bool {
    let info = state.data.slice(part.slice);
    info.is_some_and(|info| info.parts.get(usize::from(part.index)) == Some(&Some(server)))
}

/// Is this a part of a live slice that is not assigned to this server?
pub fn is_stray(state: &State, part: PartId, server: ServerId) -> bool {
    state.slice_state(part.slice) == SliceState::Live && !is_assigned(state, part, server)
}

/// May a stray part be deleted? Only if all assigned parts of its slice are healthy: otherwise a repair may
/// need it.
pub fn can_delete_stray(
    state: &State,
    registry: &Registry,
    now: Instant,
    part: PartId,
    server: ServerId,
) -> bool {
    let Some(info) = state.data.slice(part.slice) else { return false };
    let healthy = |(index, server): (u8, &Option<ServerId>)| {
        server.is_some_and(|server| {
            let part = PartId { slice: info.slice, index };
            let alive =
                state.disks.get(server).is_some() && registry.liveness(server, now) == ServerLiveness::Alive;
            alive && !registry.is_damaged(part, server)
        })
    };
    is_stray(state, part, server) && (0..).zip(&info.parts).all(healthy)
}

#[cfg(test)]
mod tests;
