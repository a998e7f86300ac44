//! Plans the moves of a drain, explains why parts cannot move, and decides whether a server may be retired. Pure.
//!
//! A drain copies a part before the log assigns it to its new server, so the slice is complete throughout.

use super::targets::{Candidates, Targets};
use super::{Order, Reason, View, assigned_parts, part_bytes};
use crate::registry::{Registry, ServerLiveness};
use mooseng_core::id::ServerId;
use mooseng_core::namespace::SliceInfo;
use mooseng_core::placement::Candidate;
use mooseng_core::probe;
use mooseng_core::setting::Drain;
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_net::proto::admin::DrainProgress;
use std::collections::{BTreeMap, BTreeSet};

/// Orders one part of a slice off a draining server. `from` are the parts that can be read.
pub(super) fn order(
    info: &SliceInfo,
    from: &[(u8, ServerId)],
    state: &State,
    targets: &Targets<'_>,
) -> Option<Order> {
    assigned_parts(info).find_map(|(index, source)| {
        let drain = state.disks.mode(source).drain;
        if drain == Drain::Off || from.len() < usize::from(info.class.data()) {
            return None;
        }
        let target = targets
            .pick_other(info, source, |target| allows(drain, &targets.candidates, info, source, target))?;
        probe!("a part leaves a draining server");
        let (reason, spare, slice) = (Reason::Draining, info.class.parity(), info.clone());
        Some(Order { reason, spare, slice, index, source: Some(source), target, from: from.to_vec() })
    })
}

fn allows(drain: Drain, all: &Candidates, info: &SliceInfo, source: ServerId, target: &Candidate) -> bool {
    drain == Drain::IgnoreRacks || all.keeps_spread(info, source, target)
}

/// The parts that cannot leave a draining server now.
pub fn blocked_parts(left: &DrainProgress) -> u64 {
    left.without_server + left.without_space + left.without_rack + left.unreadable
}

/// Counts the parts on draining servers, by the rules that the planner follows.
pub struct DrainCounter {
    candidates: Candidates,
    pub(crate) drains: BTreeMap<ServerId, Drain>,
    /// The live servers that are not draining, with or without free space.
    staying: BTreeSet<ServerId>,
}

impl DrainCounter {
    pub fn new(state: &State, registry: &Registry, now: Instant) -> Self {
        let view = View { state, registry, now };
        let draining = state.disks.modes().filter(|(_, mode)| mode.is_draining());
        // Repair rebuilds the parts of a lost server in any rack.
        let drain_of = |server, ordered| if view.may_return(server) { ordered } else { Drain::IgnoreRacks };
        let drains =
            BTreeMap::from_iter(draining.map(|(server, mode)| (server, drain_of(server, mode.drain))));
        let stays = |server: &ServerId| {
            view.liveness(*server) == ServerLiveness::Alive && !drains.contains_key(server)
        };
        let staying = state.disks.all().map(|(server, _)| server).filter(stays).collect();
        Self { candidates: view.candidates(), drains, staying }
    }

    pub fn add(&self, all: &mut BTreeMap<ServerId, DrainProgress>, info: &SliceInfo, is_readable: bool) {
        for (_, source) in assigned_parts(info) {
            let Some(drain) = self.drains.get(&source) else { continue };
            let counts = all.entry(source).or_default();
            counts.parts += 1;
            counts.bytes += part_bytes(info);
            let is_free = |target: &&Candidate| {
                self.staying.contains(&target.server) && !info.parts.contains(&Some(target.server))
            };
            let free = || self.candidates.servers.iter().filter(is_free);
            let allowed = || free().filter(|target| allows(*drain, &self.candidates, info, source, target));
            if !is_readable {
                counts.unreadable += 1;
            } else if free().next().is_none() {
                counts.without_server += 1;
            } else if allowed().next().is_none() {
                counts.without_rack += 1;
            } else if !allowed().any(|target| self.candidates.is_usable(target)) {
                counts.without_space += 1;
            }
        }
    }
}

/// Why a server is not retired without force.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StillNeeded {
    /// It is not lost, and holds this many parts.
    Parts(u64),
    /// It is lost, and this many slices cannot be read without it.
    Slices(u64),
}

/// Checks that retiring a server loses no data, and no redundancy that the cluster still has. `slices` is a batch of
/// the server's slices.
pub fn check_retirement(view: View<'_>, server: ServerId, slices: &[SliceInfo]) -> Result<(), StillNeeded> {
    let parts = view.state.data.parts_digest(server).parts;
    if parts > 0 && view.liveness(server) != ServerLiveness::Lost {
        return Err(StillNeeded::Parts(parts));
    }
    let needed = slices
        .iter()
        .filter(|info| view.readable(&view.healthy(info)).len() < usize::from(info.class.data()));
    match needed.count() {
        0 => Ok(()),
        count => Err(StillNeeded::Slices(count as u64)),
    }
}
