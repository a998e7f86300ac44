//! What the members have reported to the leader, and whether a rotation may take its next step. Pure, and not
//! replicated: a new leader collects the reports again.
//!
//! The state names all servers and hosts, and the exports that are mounted. Any other client counts while it reports.

use super::{RotationStage, Stage};
use crate::State;
use mooseng_core::capability::PrincipalId;
use mooseng_core::id::ServerId;
use mooseng_core::identity::{Principal, Role};
use mooseng_core::time::Instant;
use mooseng_meta_raft::Members;
use mooseng_net::proto::hosts::Authorities;
use std::collections::BTreeMap;
use std::time::Duration;

/// Max processes that report for one principal.
const PROCESSES_MAX: usize = 4_096;
const SILENT: &str = "does not report to the leader";
const UNTRUSTING: &str = "does not trust the new CA yet";
const BEHIND: &str = "has not stored its new credential";

#[derive(Default)]
pub struct RotationProgress {
    /// A report counts for this long. A running member reports several times within it.
    window: Duration,
    term: u64,
    observed: Instant,
    /// Since when this leader has received reports without a gap.
    listening: Instant,
    /// The version of the CAs, and when this leader first saw it.
    version: (u64, Instant),
    /// When the term or the version last changed.
    changed: Instant,
    /// The version and the time of each process's last report.
    reports: BTreeMap<Principal, BTreeMap<u64, (u64, Instant)>>,
    /// For the current version: whether each metadata server has stored the master key, or why not.
    master_keys: BTreeMap<ServerId, Result<(), String>>,
}

impl RotationProgress {
    pub fn new(window: Duration) -> Self {
        Self { window, ..Self::default() }
    }

    /// The leader calls this several times per window.
    pub fn observe(&mut self, term: u64, version: u64, now: Instant) {
        if (term, version) != (self.term, self.version.0) {
            self.changed = now;
        }
        if term != self.term || now.since(self.observed) > self.window / 2 {
            (self.term, self.listening) = (term, now);
        }
        if version != self.version.0 {
            self.version = (version, now);
            self.master_keys.clear();
        }
        self.observed = now;
        self.reports.retain(|_, processes| {
            processes.retain(|_, (_, at)| now.since(*at) < self.window);
            !processes.is_empty()
        });
    }

    pub fn report(&mut self, principal: Principal, process: u64, version: u64, now: Instant) {
        let processes = self.reports.entry(principal).or_default();
        if processes.len() < PROCESSES_MAX || processes.contains_key(&process) {
            processes.insert(process, (version, now));
        }
    }

    pub fn has_master_key(&self, server: ServerId) -> bool {
        self.master_keys.get(&server) == Some(&Ok(()))
    }

    pub fn report_master_key(&mut self, server: ServerId, result: Result<(), String>) {
        self.master_keys.insert(server, result);
    }

    /// The principals that have not completed the last step, each with the reason.
    pub fn awaited(&self, state: &State) -> BTreeMap<Principal, String> {
        let mut awaited = BTreeMap::new();
        if state.hosts.rotation_stage() == RotationStage::Idle {
            return awaited;
        }
        if state.hosts.rotation_stage() == RotationStage::Reissuing {
            for (number, _) in
                state.hosts.all().filter(|(_, host)| host.metadata && host.stage != Stage::Removed)
            {
                let why = match self.master_keys.get(&number) {
                    Some(Ok(())) => continue,
                    Some(Err(why)) => why.as_str(),
                    None => "not asked yet",
                };
                awaited.insert(Principal::meta(number), format!("has not stored the new master key: {why}"));
            }
        }
        let current = state.authorities().map_or(0, |authorities| authorities.version);
        for (principal, processes) in &self.reports {
            if processes.values().any(|(version, _)| *version != current) {
                awaited.insert(principal.clone(), BEHIND.to_owned());
            }
        }
        awaited.extend(untrusting_regions(state).into_iter().map(|region| (region, UNTRUSTING.to_owned())));
        let silent = required(state).filter(|principal| !self.reports.contains_key(principal));
        awaited.extend(silent.map(|principal| (principal, SILENT.to_owned())));
        awaited
    }

    /// Has this leader waited two windows for one step? A new leader, or a process that has ended, costs only one.
    pub fn is_stuck(&self, state: &State, term: u64, now: Instant) -> bool {
        let is_observed =
            |current: Authorities| current.rotating && (term, current.version) == (self.term, self.version.0);
        state.authorities().is_some_and(is_observed) && now.since(self.changed) >= 2 * self.window
    }

    /// A forced rotation skips silent members at once, and the others after one window. It never skips a majority of
    /// the voters: no leader could then admit them again.
    pub fn may_advance(&self, state: &State, members: &Members, now: Instant) -> bool {
        if state.hosts.rotation_stage() == RotationStage::Idle || now.since(self.listening) < self.window {
            return false;
        }
        let awaited = self.awaited(state);
        let is_late = now.since(self.version.1) >= self.window;
        let is_skipped = |why: &String| state.hosts.rotation().is_forced && (is_late || why == SILENT);
        let is_done = |server| !awaited.contains_key(&Principal::meta(server));
        awaited.values().all(is_skipped)
            && members.quorum(|replica| is_done(members.get(replica)?.server).then_some(())).is_some()
    }
}

/// The other regions that would refuse a gateway with one of the current CAs.
fn untrusting_regions(state: &State) -> Vec<Principal> {
    let Some((federation, current)) = state.volumes.federation().zip(state.authorities()) else {
        return Vec::new();
    };
    let mut regions = Vec::new();
    for (region, entry) in federation.table.iter().flat_map(|table| &table.regions) {
        let Some(known) = federation.known.get(region).filter(|known| !known.is_removed && !entry.is_removed)
        else {
            continue;
        };
        let trusts =
            |wanted: &[u8]| wanted.is_empty() || known.trusts.iter().any(|trusted| trusted.0 == wanted);
        if !trusts(&current.signing) || !trusts(&current.other) {
            regions.extend(Principal::new(Role::Region, &entry.name).ok());
        }
    }
    regions
}

/// The principals that must report. A host's own credential needs a server that renews it.
fn required(state: &State) -> impl Iterator<Item = Principal> + '_ {
    let hosts =
        state.hosts.all().filter(|(_, host)| host.stage != Stage::Removed).flat_map(|(number, host)| {
            let has_disks = host.chunk_servers().any(|disk| !state.disks.mode(disk).is_retired);
            let chunk = has_disks.then(|| Principal::chunk(super::chunk_process(number)));
            let meta = host.metadata.then(|| Principal::meta(number));
            let mut principals: Vec<_> = chunk.into_iter().chain(meta).collect();
            if !principals.is_empty() {
                principals.push(host.principal(number));
            }
            principals
        });
    // The certificates from a broker cannot follow a rotation. Their holders get new ones.
    let is_renewed = |id: PrincipalId| state.exports.get(id).is_some_and(|export| export.broker.is_none());
    let is_mounted =
        move |id: PrincipalId| is_renewed(id) && state.sessions.of_principal(id).next().is_some();
    let mounts = state.exports.records().iter().filter(move |(id, _)| is_mounted(**id));
    hosts.chain(mounts.map(|(_, record)| record.export.principal.clone()))
}
