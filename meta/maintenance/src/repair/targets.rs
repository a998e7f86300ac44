//! Chooses the target servers of repairs and drains, and the parts that should move to another rack, host or pool. Pure.

use super::{Failures, Reason};
use mooseng_core::class::Classes;
use mooseng_core::id::ServerId;
use mooseng_core::label::{DiskKind, Label, Labels};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::placement::{Candidate, Placer, host_of};
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_meta_state::ChunkServerRecord;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The index of a part, its server and its target.
pub(super) type PartMove = (u8, ServerId, ServerId);

/// The registered servers as targets, sorted by id.
#[derive(Default)]
pub(super) struct Candidates {
    pub(super) servers: Vec<Candidate>,
    /// Those that are not alive, are full or are draining.
    pub(super) unusable: BTreeSet<ServerId>,
    /// The draining servers that would be usable otherwise.
    pub(super) last_resort: BTreeSet<ServerId>,
    /// Those that get no misplaced parts for lack of space.
    pub(super) nearly_full: BTreeSet<ServerId>,
    pub(super) draining: BTreeSet<ServerId>,
    pub(super) labels: BTreeMap<ServerId, (DiskKind, Labels)>,
    pub(super) classes: Arc<Classes>,
}

impl Candidates {
    pub(super) fn add(&mut self, server: ServerId, record: &ChunkServerRecord, weight: u64) {
        let host = host_of(&record.address).into();
        self.servers.push(Candidate { server, rack: (*record.rack).into(), host, weight });
        self.labels.insert(server, (record.kind, record.labels));
    }

    /// Is this a registered disk outside the pool?
    pub(super) fn is_outside(&self, server: ServerId, pool: Option<Label>) -> bool {
        pool.is_some() && self.labels.get(&server).is_some_and(|(kind, labels)| !kind.is_in(*labels, pool))
    }

    pub(super) fn is_usable(&self, candidate: &Candidate) -> bool {
        !self.unusable.contains(&candidate.server)
    }

    fn get(&self, server: ServerId) -> Option<&Candidate> {
        let at = self.servers.binary_search_by_key(&server, |candidate| candidate.server).ok()?;
        Some(&self.servers[at])
    }

    /// How many other parts of the slice the part on `source` would share its rack and its host with on `target`.
    fn crowding(&self, info: &SliceInfo, source: ServerId, target: &Candidate) -> (usize, usize) {
        let others = info.parts.iter().flatten().filter(|server| **server != source);
        others.filter_map(|server| self.get(*server)).fold((0, 0), |(racks, hosts), other| {
            (racks + usize::from(other.rack == target.rack), hosts + usize::from(other.host == target.host))
        })
    }

    /// Is the slice spread at least as widely once its part has moved from `source` to `target`?
    pub(super) fn keeps_spread(&self, info: &SliceInfo, source: ServerId, target: &Candidate) -> bool {
        self.get(source)
            .is_none_or(|own| self.crowding(info, source, target) <= self.crowding(info, source, own))
    }
}

pub(super) struct Targets<'a> {
    pub(super) candidates: Candidates,
    /// Most batches place nothing.
    placer: OnceCell<Placer>,
    /// The racks and the hosts in which a server is usable.
    racks: BTreeSet<Arc<str>>,
    hosts: BTreeSet<Arc<str>>,
    failures: &'a Failures,
    now: Instant,
}

impl<'a> Targets<'a> {
    pub(super) fn new(candidates: Candidates, failures: &'a Failures, now: Instant) -> Self {
        assert!(
            candidates.servers.is_sorted_by_key(|candidate| candidate.server),
            "servers are sorted by id"
        );
        let usable = candidates.servers.iter().filter(|candidate| candidates.is_usable(candidate));
        let (racks, hosts) = usable.map(|candidate| (candidate.rack.clone(), candidate.host.clone())).unzip();
        Self { candidates, placer: OnceCell::new(), racks, hosts, failures, now }
    }

    /// Picks the target for a missing part: never a server that holds another part (`taken`), and one that
    /// lost a part (`former`) only as a last resort.
    pub(super) fn pick(
        &self,
        info: &SliceInfo,
        source: Option<ServerId>,
        taken: &[ServerId],
        former: &[ServerId],
    ) -> Option<ServerId> {
        // A server that failed recently is better than none, and so is one that is draining.
        [(true, false), (false, false), (false, true)].into_iter().find_map(|(avoid, may_drain)| {
            let usable = |candidate: &Candidate| {
                let avoid = avoid || plant!("failed-target-is-no-last-resort", false, true);
                let is_last_resort = self.candidates.last_resort.contains(&candidate.server) && may_drain;
                (self.candidates.is_usable(candidate) || is_last_resort)
                    && !(avoid && self.failures.avoid(info.slice, candidate.server))
            };
            let placed =
                self.place(info, taken, |candidate| usable(candidate) && !former.contains(&candidate.server));
            // Fall back to the part's old server: its disk may have been replaced.
            let same = || self.candidates.get(source?).filter(|candidate| usable(candidate));
            placed.or_else(|| same().map(|candidate| candidate.server))
        })
    }

    /// Chooses a part of a healthy slice that should move, as [`Self::spread`] does, and says why.
    pub(super) fn improve(&self, info: &SliceInfo, parts: &[(u8, ServerId)]) -> Option<(Reason, PartMove)> {
        let spread = self.spread(info, parts).map(|chosen| (Reason::Crowded, chosen));
        spread.or_else(|| Some((Reason::Misplaced, self.return_to_pool(info, parts)?)))
    }

    /// A part crowds a rack or host in its pool only if the pool has no better disk, not even a lost or full one.
    fn return_to_pool(&self, info: &SliceInfo, parts: &[(u8, ServerId)]) -> Option<PartMove> {
        let all = &self.candidates;
        let pool = plant!("misplaced-parts-stay", all.classes.pool_of(info.format), None);
        let is_vacant = |target: &Candidate| {
            !all.is_outside(target.server, pool)
                && !all.draining.contains(&target.server)
                && !info.parts.contains(&Some(target.server))
        };
        parts.iter().filter(|(_, server)| all.is_outside(*server, pool)).find_map(|&(index, source)| {
            let crowding = |target: &Candidate| all.crowding(info, source, target);
            let best = all.servers.iter().filter(|target| is_vacant(target)).map(crowding).min()?;
            let bearable = best.max(crowding(all.get(source)?));
            let target = self.pick_other(info, source, |target| {
                is_vacant(target) && !all.nearly_full.contains(&target.server) && crowding(target) <= bearable
            })?;
            Some((index, source, target))
        })
    }

    /// Like [`Self::pick_other`], but a part in its pool stays there.
    fn pick_to_spread(
        &self,
        info: &SliceInfo,
        source: ServerId,
        is_better: impl Fn(&Candidate) -> bool,
    ) -> Option<ServerId> {
        let pool = self.candidates.classes.pool_of(info.format);
        // A new leader may lack the definition, and so not know the pool.
        self.candidates.classes.target(info.format.class, 0, false)?;
        let is_outside = |server| self.candidates.is_outside(server, pool);
        self.pick_other(info, source, |target| {
            (!is_outside(target.server) || is_outside(source)) && is_better(target)
        })
    }

    /// Chooses a part that crowds a rack or host. Each move makes racks more even, or else hosts, so no
    /// part moves back and forth.
    pub(super) fn spread(&self, info: &SliceInfo, parts: &[(u8, ServerId)]) -> Option<PartMove> {
        self.spread_racks(info, parts).or_else(|| self.spread_hosts(info, parts))
    }

    /// From the rack with the most parts to one with at least two fewer.
    fn spread_racks(&self, info: &SliceInfo, parts: &[(u8, ServerId)]) -> Option<PartMove> {
        let mut per_rack: BTreeMap<&str, usize> = BTreeMap::new();
        for (_, server) in parts {
            *per_rack.entry(self.rack(*server)?).or_default() += 1;
        }
        let most = per_rack.values().copied().max()?;
        let held = |rack: &str| per_rack.get(rack).copied().unwrap_or(0);
        let has_fewer = |rack: &str| held(rack) + plant!("spread-moves-between-equal-racks", 2, 1) <= most;
        if !self.racks.iter().any(|rack| has_fewer(rack)) {
            return None;
        }
        let is_crowded = |server| self.rack(server).and_then(|rack| per_rack.get(rack)) == Some(&most);
        let may_move = |server| is_crowded(server) || plant!("spread-moves-part-of-any-rack", false, true);
        let (index, source) = parts.iter().copied().rfind(|(_, server)| may_move(*server))?;
        Some((index, source, self.pick_to_spread(info, source, |target| has_fewer(&target.rack))?))
    }

    fn spread_hosts(&self, info: &SliceInfo, parts: &[(u8, ServerId)]) -> Option<PartMove> {
        let mut per_host: BTreeMap<&str, usize> = BTreeMap::new();
        for (_, server) in parts {
            *per_host.entry(&self.candidates.get(*server)?.host).or_default() += 1;
        }
        let most = per_host.values().copied().max().filter(|most| *most > 1)?;
        self.hosts.iter().find(|host| per_host.get(&***host).copied().unwrap_or(0) + 2 <= most)?;
        parts.iter().rev().find_map(|&(index, source)| {
            let crowding = |target: &Candidate| self.candidates.crowding(info, source, target);
            let before = crowding(self.candidates.get(source)?);
            Some((index, source, self.pick_to_spread(info, source, |target| crowding(target) < before)?))
        })
    }

    /// Picks a new server for the part on `source`: an allowed one without a part of the slice. It prefers servers
    /// without a recent failure, and skips those that have only just failed.
    pub(super) fn pick_other(
        &self,
        info: &SliceInfo,
        source: ServerId,
        is_allowed: impl Fn(&Candidate) -> bool,
    ) -> Option<ServerId> {
        let assigned = info.parts.iter().copied().flatten();
        let taken: Vec<ServerId> = assigned.filter(|server| *server != source).collect();
        let is_other = |target: &Candidate| {
            self.candidates.is_usable(target) && target.server != source && is_allowed(target)
        };
        let is_fresh = |target: &Candidate| !self.failures.avoid(info.slice, target.server);
        let is_due = |target: &Candidate| !self.failures.is_backing_off(info.slice, target.server, self.now);
        self.place(info, &taken, |target| is_other(target) && is_fresh(target))
            .or_else(|| self.place(info, &taken, |target| is_other(target) && is_due(target)))
    }

    fn rack(&self, server: ServerId) -> Option<&str> {
        Some(&self.candidates.get(server)?.rack)
    }

    /// The best usable server for one more part beside those at `taken`. The pool of the slice comes first.
    fn place(
        &self,
        info: &SliceInfo,
        taken: &[ServerId],
        usable: impl Fn(&Candidate) -> bool,
    ) -> Option<ServerId> {
        let placer = self.placer.get_or_init(|| Placer::new(self.candidates.servers.iter().cloned()));
        let within = |pool| {
            let suits = |disk: &Candidate| !self.candidates.is_outside(disk.server, pool) && usable(disk);
            placer.place(info.slice, taken, suits).next()
        };
        let all = &self.candidates;
        let Some(label) = all.classes.pool_of(info.format) else { return within(None) };
        let is_absent = |disk| {
            all.unusable.contains(&disk)
                && !all.draining.contains(&disk)
                && !all.is_outside(disk, Some(label))
        };
        within(Some(label))
            .filter(|best| !placer.crowds_for_lack_of(*best, taken, is_absent))
            .or_else(|| within(None))
    }
}
