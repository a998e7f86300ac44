//! Compares a chunk server's inventory with the state, to find garbage, stray and missing parts. Pure.
//!
//! A stray is a part of a live slice on a server that it is not assigned to. It is left over from a write or
//! from a server that returned, or it was just rebuilt and its location is not committed yet. It may be
//! deleted if the *current* state of a confirmed leader still does not assign it to the server, the server
//! listed it before that confirmation, and the server has not replied to a rebuild with it since. This is
//! safe because only the leader that ordered a rebuild commits the location, in that term and after the reply:
//! - This or an earlier leader got the reply before the listing: its proposal is in the state or
//!   never will be, because this leader orders no rebuilds during the check.
//! - A later leader ordered the rebuild: it was elected after this one was confirmed, so the reply
//!   comes after the listing, and the server refuses the deletion.
//! - The reply comes after the deletion: the server has rebuilt the part again.

use crate::collect::is_deletable;
use crate::registry::{Registry, ServerLiveness};
use crate::repair::note_damaged;
use mooseng_core::erasure::Layout;
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{PartId, ServerId, SliceId, Slot};
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_meta_state::{COUNTER_MAX, SliceState, State};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Max stray parts tracked. A later scan finds the rest.
const STRAYS_MAX: usize = 65_536;

/// A part as a chunk server lists it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListedPart {
    pub part: PartId,
    pub incarnation: u64,
    /// The part is damaged: unusable, but still on disk.
    pub damaged: bool,
}

/// One page of a server's inventory: the parts that follow `after`, in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InventoryPage {
    pub server: ServerId,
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
    /// Assigned to this server, but missing or damaged. A server reports damage only once, possibly before
    /// the receiver knows the slice, so the inventory reports it again.
    pub absent: Vec<PartId>,
    /// Assigned to this server, and intact.
    pub present: Vec<PartId>,
    /// Where to resume; `None` at the end.
    pub next: Option<PartId>,
}

/// Compares a page with up to `slices_max` slices of a state that was copied before the page was requested. A
/// slice that the state does not know may have been granted since.
pub fn compare(state: &State, page: &InventoryPage, slices_max: usize) -> Findings {
    if page.parts.is_empty() && plant!("empty-inventory-not-compared", !page.complete, true) {
        return Findings::default();
    }
    let mut slices = state.slices_from(page.after.map(|after| after.slice));
    let scanned: Vec<SliceInfo> = slices.by_ref().take(slices_max.max(2)).collect();
    let last_slice = scanned.last().filter(|_| slices.next().is_some());
    let ends = [
        last_slice.map(|info| PartId { slice: info.slice, index: u8::MAX }),
        page.parts.last().map(|listed| listed.part).filter(|_| !page.complete),
    ];
    let next = ends.into_iter().flatten().min();
    let follows = |part| plant!("inventory-cursor-taken-for-missing", part > page.after, part >= page.after);
    let is_covered = |part: PartId| follows(Some(part)) && next.is_none_or(|next| part <= next);
    let mut findings =
        Findings { next: next.map(|next| skip_foreign_slots(state, next)), ..Findings::default() };
    let covered = page.parts.iter().filter(|listed| is_covered(listed.part));
    for listed in covered.clone() {
        if is_deletable(state, listed.part.slice) {
            findings.garbage.push(*listed);
        } else if is_stray(state, listed.part, page.server) {
            findings.strays.push(*listed);
        }
    }
    let intact = covered.filter(|listed| plant!("damage-heard-only-once", !listed.damaged, true));
    let intact_ids: BTreeSet<PartId> = intact.map(|listed| listed.part).collect();
    for info in &scanned {
        let assigned = (0..).zip(&info.parts).filter(|(_, server)| **server == Some(page.server));
        let parts = assigned.map(|(index, _)| PartId { slice: info.slice, index });
        let covered = parts.filter(|part| is_covered(*part));
        let (present, absent): (Vec<_>, Vec<_>) = covered.partition(|part| intact_ids.contains(part));
        findings.present.extend(present);
        findings.absent.extend(absent);
    }
    findings
}

/// Marks absent parts as damaged, and clears the mark of parts that are back, as after a server's return.
/// Returns parts that the server must verify first: they were damaged or missing in another incarnation.
pub fn record_findings(
    state: &State,
    registry: &mut Registry,
    now: Instant,
    (server, incarnation): (ServerId, u64),
    findings: &Findings,
) -> Vec<PartId> {
    findings.absent.iter().for_each(|part| note_damaged(state, registry, now, *part, server));
    findings
        .present
        .iter()
        .copied()
        .filter(|part| !registry.listed_intact(*part, server, incarnation))
        .collect()
}

/// Is this a part of a live slice, with another length than its commit has claimed? It can be neither read nor moved.
pub fn has_wrong_length(state: &State, part: PartId, length: u32) -> bool {
    let live = state.live.get(&part.slice).filter(|live| live.servers.get(part.index).is_some());
    live.is_some_and(|live| Layout::new(live.class, live.length).part_bytes(part.index) != length)
}

/// Is this a part of a live slice, with another content ID than its commit has claimed?
pub fn has_wrong_content(state: &State, part: PartId, content_id: &[u8]) -> bool {
    state.live.get(&part.slice).is_some_and(|live| !live.content_id().matches(content_id))
}

/// Does the state assign this part to this server?
pub fn is_assigned(state: &State, part: PartId, server: ServerId) -> bool {
    let info = state.slice(part.slice);
    info.is_some_and(|info| info.parts.get(usize::from(part.index)) == Some(&Some(server)))
}

/// Is this a part of a live slice that is not assigned to this server?
fn is_stray(state: &State, part: PartId, server: ServerId) -> bool {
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
    let Some(info) = state.slice(part.slice) else { return false };
    let healthy = |(index, server): (u8, &Option<ServerId>)| {
        server.is_some_and(|server| {
            let part = PartId { slice: info.slice, index };
            let alive = state.chunk_server(server).is_some()
                && registry.liveness(server, now) == ServerLiveness::Alive;
            alive && !registry.is_damaged(part, server)
        })
    };
    is_stray(state, part, server) && (0..).zip(&info.parts).all(healthy)
}

/// Tracks stray parts and when they were first observed.
#[derive(Debug, Default)]
pub struct StrayTracker {
    parts: BTreeMap<(ServerId, PartId), PartObservation>,
}

#[derive(Debug)]
struct PartObservation {
    incarnation: u64,
    first: Instant,
    last: Instant,
}

impl StrayTracker {
    /// Records an observation of a stray part. Returns true if it has been there for `grace`.
    pub fn observe(&mut self, server: ServerId, listed: ListedPart, now: Instant, grace: Duration) -> bool {
        let key = (server, listed.part);
        if self.parts.len() >= STRAYS_MAX && !self.parts.contains_key(&key) {
            return false;
        }
        let fresh = || PartObservation { incarnation: listed.incarnation, first: now, last: now };
        let observation = self.parts.entry(key).or_insert_with(fresh);
        if observation.incarnation != listed.incarnation {
            *observation = fresh();
        }
        observation.last = now;
        now >= observation.first + grace
    }

    /// The part was deleted.
    pub fn deleted(&mut self, server: ServerId, part: PartId) {
        self.parts.remove(&(server, part));
    }

    /// Forgets parts on servers that are not alive: those may never be scanned again.
    pub fn retain_servers(&mut self, alive: &BTreeSet<ServerId>) {
        self.parts.retain(|(server, _), _| alive.contains(server));
    }

    /// Ends a full scan of a server: forgets the parts that were not observed since `started`.
    pub fn finish_scan(&mut self, server: ServerId, started: Instant) {
        self.parts.retain(|(other, _), observation| *other != server || observation.last >= started);
    }
}

/// Moves a scan's position past the slots of other groups. Parts are listed in the order of their slots.
fn skip_foreign_slots(state: &State, after: PartId) -> PartId {
    let slots = (after.slice.slot().get()..).map_while(Slot::new);
    let last = plant!(
        "scan-skips-own-slots-between-foreign-ones",
        slots.take_while(|slot| !state.owns_slot(*slot)).last(),
        slots.filter(|slot| !state.owns_slot(*slot)).last()
    );
    let slice = last.and_then(|slot| SliceId::new(after.slice.region(), slot, COUNTER_MAX));
    slice.map_or(after, |slice| after.max(PartId { slice, index: 0 }))
}

#[cfg(test)]
mod tests;
