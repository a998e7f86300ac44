//! Which slices can be read now, and how many further losses they survive. A part on a silent server counts as
//! missing at once. [`crate::repair`] differs: it waits until the server is lost.
//!
//! Pure. Only operators use the results; no decision of the cluster depends on them.

#[cfg(test)]
mod tests;
mod walk;

pub use walk::{FoundFiles, TreePosition, find_files};

use crate::registry::{Registry, ServerLiveness};
use crate::state::State;
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;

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
}

impl HealthView {
    /// Returns `None` while a new leader waits for a first heartbeat. It cannot judge that server's parts yet.
    pub fn new(state: &State, registry: Registry, now: Instant) -> Option<Self> {
        let known = |(server, _)| Some((server, registry.known_liveness(server, now)?));
        let servers: BTreeMap<_, _> = state.chunk_servers().map(known).collect::<Option<_>>()?;
        let alive = servers.values().filter(|liveness| **liveness == ServerLiveness::Alive).count();
        Some(Self { registry, now, servers, alive })
    }

    /// The servers of the parts that are not known to be damaged.
    fn intact(&self, info: &SliceInfo) -> impl Iterator<Item = ServerId> {
        (0..).zip(&info.parts).filter_map(|(index, server)| {
            server.filter(|server| !self.registry.is_damaged(PartId { slice: info.slice, index }, *server))
        })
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

/// Slices by health. `SliceHealthCounts` in `admin.proto` defines the fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HealthCounts {
    pub live: u64,
    pub under_replicated: u64,
    pub at_risk: u64,
    pub repairing: u64,
    pub short_of_servers: u64,
    pub unavailable: u64,
    pub lost: u64,
}

impl HealthCounts {
    fn add(&mut self, view: &HealthView, info: &SliceInfo) {
        self.live += 1;
        match view.health(info) {
            SliceHealth::Complete => {}
            SliceHealth::Unavailable => self.unavailable += 1,
            SliceHealth::Lost => self.lost += 1,
            health @ (SliceHealth::UnderReplicated | SliceHealth::AtRisk) => {
                let (usable, silent) = view.parts(info);
                let is_repairing = usable + silent < info.parts.len();
                self.under_replicated += 1;
                self.at_risk += u64::from(health == SliceHealth::AtRisk);
                self.repairing += u64::from(is_repairing);
                self.short_of_servers += u64::from(is_repairing && info.parts.len() > view.alive);
            }
        }
    }
}

/// The counts of one pass over the slices.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HealthPass {
    pub counts: HealthCounts,
    /// The parts that were taken to be intact, by server. A server that stores fewer has lost some unnoticed.
    pub parts: BTreeMap<ServerId, u64>,
    pub begun: Instant,
}

/// Counts all slices in batches. It discards its counts when the term or a server's liveness changes, so it never
/// returns counts from before a failure.
#[derive(Default)]
pub struct HealthCounter {
    term: u64,
    servers: BTreeMap<ServerId, ServerLiveness>,
    /// The pass under way, and its next slice.
    current: Option<(HealthPass, SliceId)>,
    complete: Option<HealthPass>,
}

impl HealthCounter {
    /// Counts up to `slices_max` more slices. Returns the last complete pass, if it is still valid.
    pub fn advance(&mut self, state: &State, view: &HealthView, slices_max: usize) -> Option<HealthPass> {
        if self.term != view.registry.term() || self.servers != view.servers {
            *self = Self { term: view.registry.term(), servers: view.servers.clone(), ..Self::default() };
        }
        let (pass, from) = self.current.take().unzip();
        let mut pass = pass.unwrap_or(HealthPass { begun: view.now, ..HealthPass::default() });
        let mut slices = state.slices_from(from);
        for info in slices.by_ref().take(slices_max) {
            pass.counts.add(view, &info);
            view.intact(&info).for_each(|server| *pass.parts.entry(server).or_default() += 1);
        }
        match slices.next() {
            Some(next) => self.current = Some((pass, next.slice)),
            None => self.complete = Some(pass),
        }
        self.complete.clone()
    }
}
