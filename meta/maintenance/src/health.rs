//! Which slices can be read now, and how many further losses they survive. A part on a silent server counts as
//! missing at once. [`crate::repair`] differs: it waits until the server is lost.
//!
//! Pure. Only operators use the results; no decision of the cluster depends on them.

mod kinds;
mod stop;
mod sum;
#[cfg(test)]
mod tests;
mod tolerance;
mod trash_scan;
mod walk;

pub use kinds::KindCounts;
pub use stop::StopCheck;
pub use sum::{clear_parts, share_of, sum};
pub use tolerance::ToleranceTracker;
pub use trash_scan::TrashScan;
pub use walk::{FoundFiles, TreePosition, find_files};

use crate::batch::{Batch, suspects};
use crate::registry::{Registry, ServerLiveness};
use crate::repair::{DrainCounter, assigned_parts};
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::plant;
use mooseng_core::setting::Drain;
use mooseng_core::time::Instant;
use mooseng_meta_state::{FailureDomains, ServerPlace, State, Tolerance};
use mooseng_net::proto::admin::{DataTolerance, DrainProgress, SliceHealthCounts, SliceKind};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SliceHealth {
    Complete,
    /// Parts are missing, and the slice survives another loss.
    UnderReplicated,
    /// Parts are missing, and the slice survives no further loss.
    AtRisk,
    /// Unreadable until a silent server returns.
    Unavailable,
    /// Unreadable even then.
    Lost,
}

impl SliceHealth {
    pub fn is_unreadable(self) -> bool {
        matches!(self, Self::Unavailable | Self::Lost)
    }
}

/// The leader's knowledge of the chunk servers at one time.
pub struct HealthView {
    registry: Registry,
    now: Instant,
    servers: BTreeMap<ServerId, ServerLiveness>,
    alive: usize,
    /// The servers that count as silent only because they are in maintenance.
    away: BTreeSet<ServerId>,
    drains: DrainCounter,
    domains: FailureDomains,
}

impl HealthView {
    /// Returns `None` while a new leader waits for a first heartbeat. It cannot judge that server's parts yet.
    pub fn new(state: &State, registry: Registry, now: Instant) -> Option<Self> {
        if !state.data.servers_with_parts().all(|server| registry.knows(server)) {
            return None;
        }
        let known = |(server, _)| Some((server, registry.known_liveness(server, now)?));
        let mut servers: BTreeMap<_, _> = state.disks.all().map(known).collect::<Option<_>>()?;
        let mut away = BTreeSet::new();
        for (server, liveness) in &mut servers {
            let shown = liveness.during(state.disks.mode(*server));
            away.extend((std::mem::replace(liveness, shown) != shown).then_some(*server));
        }
        let alive = servers.values().filter(|liveness| **liveness == ServerLiveness::Alive).count();
        let buckets = state.data.servers_with_parts().filter(|server| server.is_bucket());
        servers.extend(buckets.map(|bucket| (bucket, ServerLiveness::Alive)));
        let drains = DrainCounter::new(state, &registry, now);
        let domains = FailureDomains::new(state.disks.all().map(|(server, record)| ServerPlace {
            server,
            disk: registry.space(server).disk,
            address: &record.address,
            rack: &record.rack,
        }));
        Some(Self { registry, now, servers, alive, away, drains, domains })
    }

    fn is_alive(&self, server: ServerId) -> bool {
        self.servers.get(&server) == Some(&ServerLiveness::Alive)
    }

    /// The servers of the parts that are not known to be damaged.
    fn intact(&self, info: &SliceInfo) -> impl Iterator<Item = ServerId> {
        (0..).zip(&info.parts).filter_map(|(index, server)| {
            server.filter(|server| !self.registry.is_damaged(PartId { slice: info.slice, index }, *server))
        })
    }

    fn usable(&self, info: &SliceInfo) -> impl Iterator<Item = ServerId> {
        self.intact(info).filter(|server| self.is_alive(*server))
    }

    /// Can one failure make the slice unreadable, although its class is redundant?
    pub fn is_at_risk(&self, info: &SliceInfo) -> bool {
        match self.health(info) {
            SliceHealth::Complete | SliceHealth::UnderReplicated => {
                let placed = self.domains.of_complete(info.class, &info.parts);
                placed.is_some_and(|placed| tolerance::unwanted(&self.domains, placed).is_some())
            }
            health => health == SliceHealth::AtRisk,
        }
    }

    /// Counts the intact parts on live servers, and those on silent servers.
    fn parts(&self, info: &SliceInfo) -> (usize, usize) {
        let (mut usable, mut silent) = (0, 0);
        for server in self.intact(info) {
            match self.servers.get(&server) {
                Some(ServerLiveness::Alive) => usable += 1,
                Some(ServerLiveness::Silent) => silent += 1,
                Some(ServerLiveness::Lost) | None => {}
            }
        }
        (usable, silent)
    }

    /// How many parts of a readable slice repair rebuilds.
    fn parts_to_rebuild(&self, info: &SliceInfo) -> usize {
        let ((usable, silent), needed) = (self.parts(info), usize::from(info.class.data()));
        let away = self.intact(info).filter(|server| self.away.contains(server)).count();
        let cannot_wait = away > 0 && usable + silent - away == needed;
        (info.parts.len() - usable - silent).max(usize::from(cannot_wait))
    }

    /// Is the slice lost, or are there too few servers to complete it?
    pub fn is_beyond_repair(&self, info: &SliceInfo) -> bool {
        match self.health(info) {
            SliceHealth::UnderReplicated | SliceHealth::AtRisk => {
                self.parts_to_rebuild(info) + self.usable(info).count() > self.alive
            }
            health => health == SliceHealth::Lost,
        }
    }

    /// `None` for an inline slice, and for one in a bucket.
    pub fn kind(&self, info: &SliceInfo) -> Option<SliceKind> {
        let (usable, _) = self.parts(info);
        let bearable_losses = (usable as i32 - i32::from(info.class.data())).max(-1);
        (!info.parts.is_empty() && !info.format.in_bucket)
            .then_some(SliceKind { class: info.class.to_raw(), bearable_losses })
    }

    /// An inline slice has no parts, and is complete.
    pub fn health(&self, info: &SliceInfo) -> SliceHealth {
        let ((usable, silent), needed) = (self.parts(info), usize::from(info.class.data()));
        if usable == info.parts.len() {
            SliceHealth::Complete
        } else if usable > needed {
            SliceHealth::UnderReplicated
        } else if usable == needed {
            SliceHealth::AtRisk
        } else if usable + silent >= needed {
            SliceHealth::Unavailable
        } else {
            SliceHealth::Lost
        }
    }
}

/// The slices that lack a part.
pub fn incomplete(counts: &SliceHealthCounts) -> u64 {
    counts.under_replicated.saturating_add(counts.unavailable).saturating_add(counts.lost)
}

/// The counts of one pass over the slices.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HealthPass {
    /// Without `age_ms`.
    pub counts: SliceHealthCounts,
    pub kinds: KindCounts,
    /// The parts that were taken to be intact, by server. A server that stores fewer has lost some unnoticed.
    pub parts: BTreeMap<ServerId, u64>,
    /// The parts that are known to be damaged or missing, by server.
    pub damaged: BTreeMap<ServerId, u64>,
    /// The parts that repair can rebuild.
    pub rebuilds: u64,
    /// The draining servers that have parts.
    pub drains: BTreeMap<ServerId, DrainProgress>,
    pub begun: Instant,
    /// Unreadable slices that only a backup refers to. They affect no file, so they are not in `counts`.
    pub held_unreadable: u64,
    /// The further failures that all visited slices survive.
    least: Option<Tolerance>,
}

impl HealthPass {
    /// The tolerance of all slices. `complete` comes from the [`ToleranceTracker`].
    pub fn tolerance(&self, complete: &DataTolerance) -> DataTolerance {
        let least = plant!("tolerance-ignores-failed-servers", self.least.map(Into::into), None);
        tolerance::combine(complete, &DataTolerance { least, ..DataTolerance::default() })
    }

    fn add(&mut self, view: &HealthView, info: &SliceInfo, is_held: bool) {
        let (counts, health) = (&mut self.counts, view.health(info));
        if !is_held && let Some(kind) = view.kind(info) {
            self.kinds.add(kind, 1, info.length.into());
            let own = view.domains.tolerance(view.usable(info), info.class.data().into());
            self.least = Tolerance::least(self.least.into_iter().chain([own]));
        }
        match health {
            SliceHealth::Unavailable | SliceHealth::Lost if is_held => self.held_unreadable += 1,
            SliceHealth::Complete => {}
            SliceHealth::Unavailable => counts.unavailable += 1,
            SliceHealth::Lost => counts.lost += 1,
            SliceHealth::UnderReplicated | SliceHealth::AtRisk => {
                let (rebuilds, (usable, _)) = (view.parts_to_rebuild(info), view.parts(info));
                let possible = rebuilds.min(view.alive.saturating_sub(usable));
                counts.under_replicated += 1;
                counts.at_risk += u64::from(health == SliceHealth::AtRisk);
                counts.repairing += u64::from(rebuilds > 0);
                counts.short_of_servers += u64::from(possible < rebuilds);
                self.rebuilds += possible as u64;
            }
        }
        for (index, server) in assigned_parts(info) {
            if view.registry.is_damaged(PartId { slice: info.slice, index }, server) {
                *self.damaged.entry(server).or_default() += 1;
            }
        }
        view.drains.add(&mut self.drains, info, !health.is_unreadable());
    }

    /// Adds the slices that the pass has not visited, from the state's totals.
    fn finish(mut self, state: &State) -> Self {
        self.counts.live += state.data.objects_total().slices;
        for (class, total) in state.data.class_totals() {
            self.counts.live += total.slices;
            self.kinds.add_rest_as_complete(class, total);
        }
        for server in state.data.servers_with_parts() {
            let damaged = self.damaged.get(&server).copied().unwrap_or(0);
            self.parts.insert(server, state.data.parts_digest(server).parts.saturating_sub(damaged));
        }
        self
    }
}

/// Counts the suspects in batches. It discards its counts when the term, a server's liveness, a drain or its slots
/// change, so it never returns counts from before a failure.
#[derive(Default)]
pub struct HealthCounter {
    term: u64,
    servers: BTreeMap<ServerId, ServerLiveness>,
    drains: BTreeMap<ServerId, Drain>,
    /// The number of the group's slots, and the hash of those that it has gained.
    slots: (usize, u64),
    /// The pass under way, and its next slice.
    current: Option<(HealthPass, SliceId)>,
    complete: Option<HealthPass>,
}

impl HealthCounter {
    /// Counts up to `slices_max` more slices. Returns the last complete pass, if it is still valid.
    pub fn advance(&mut self, state: &State, view: &HealthView, slices_max: usize) -> Option<HealthPass> {
        let slots = (state.owned_slots().count(), state.layout.slot_gains());
        let has_other_servers = self.servers != view.servers || self.drains != view.drains.drains;
        if self.term != view.registry.term() || has_other_servers || self.slots != slots {
            let (servers, drains) = (view.servers.clone(), view.drains.drains.clone());
            *self = Self { term: view.registry.term(), servers, drains, slots, ..Self::default() };
        }
        let (pass, from) = self.current.take().unzip();
        let mut pass = pass.unwrap_or(HealthPass { begun: view.now, ..HealthPass::default() });
        let is_suspect = |server| !view.is_alive(server) || view.drains.drains.contains_key(&server);
        let suspects = suspects(state, &view.registry, from, is_suspect);
        let batch = Batch::new(state, suspects, slices_max);
        batch.slices.iter().for_each(|info| pass.add(view, info, state.data.is_held(info.slice)));
        match batch.next {
            Some(next) => self.current = Some((pass, next)),
            None => self.complete = Some(pass.finish(state)),
        }
        let mut pass = self.complete.clone()?;
        // A part may have arrived behind the pass, or after it. Its server is not drained then.
        for &server in self.drains.keys() {
            let parts = state.data.parts_digest(server).parts;
            if parts > 0 {
                let late =
                    DrainProgress { parts, bytes: state.data.part_bytes(server), ..DrainProgress::default() };
                pass.drains.entry(server).or_insert(late);
            }
        }
        Some(pass)
    }
}
