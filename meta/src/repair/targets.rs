//! Chooses the target servers of repairs, and the parts that should move to another rack. Pure.

use super::Failures;
use mooseng_core::id::ServerId;
use mooseng_core::namespace::SliceInfo;
use mooseng_core::placement::{Candidate, place};
use mooseng_core::plant;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) struct Targets<'a> {
    /// All registered servers, sorted by id.
    servers: Vec<Candidate>,
    /// The racks in which a server is usable.
    racks: BTreeSet<Arc<str>>,
    failures: &'a Failures,
}

impl<'a> Targets<'a> {
    pub(super) fn new(servers: Vec<Candidate>, failures: &'a Failures) -> Self {
        assert!(servers.is_sorted_by_key(|candidate| candidate.server), "servers are sorted by id");
        let usable = servers.iter().filter(|candidate| candidate.usable);
        let racks = usable.map(|candidate| candidate.rack.clone()).collect();
        Self { servers, racks, failures }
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
        // A server that failed recently is better than none.
        [true, false].into_iter().find_map(|avoid| {
            let usable = |candidate: &Candidate| {
                let avoid = avoid || plant!("failed-target-is-no-last-resort", false, true);
                candidate.usable && !(avoid && self.failures.avoid(info.slice, candidate.server))
            };
            let placed =
                self.place(info, taken, |candidate| usable(candidate) && !former.contains(&candidate.server));
            // Fall back to the part's old server: its disk may have been replaced.
            let same = || {
                self.servers.iter().find(|candidate| Some(candidate.server) == source && usable(candidate))
            };
            placed.or_else(|| {
                plant!("part-never-rebuilt-in-place", same(), None).map(|candidate| candidate.server)
            })
        })
    }

    /// Chooses a part of a healthy slice that should move, and its target: from the rack with the most parts to
    /// one with at least two fewer. Each move makes racks more even, so no part moves back and forth.
    pub(super) fn spread(
        &self,
        info: &SliceInfo,
        parts: &[(u8, ServerId)],
    ) -> Option<(u8, ServerId, ServerId)> {
        let mut per_rack: BTreeMap<&str, usize> = BTreeMap::new();
        for (_, server) in parts {
            *per_rack.entry(self.rack(*server)?).or_default() += 1;
        }
        let most = per_rack.values().copied().max()?;
        let held = |rack: &str| {
            per_rack.get(rack).copied().unwrap_or_else(|| plant!("spread-overlooks-empty-racks", 0, most))
        };
        let has_fewer = |rack: &str| held(rack) + plant!("parts-move-between-even-racks", 2, 1) <= most;
        if !self.racks.iter().any(|rack| has_fewer(rack)) {
            return None;
        }
        let is_crowded = |server| self.rack(server).and_then(|rack| per_rack.get(rack)) == Some(&most);
        let may_move = |server| is_crowded(server) || plant!("spread-moves-part-of-any-rack", false, true);
        let (index, source) = parts.iter().copied().rfind(|(_, server)| may_move(*server))?;
        Some((index, source, self.pick_other(info, source, has_fewer)?))
    }

    /// Picks a new server for the part on `source`: in an allowed rack, without a part of the slice, and
    /// without a recent failure.
    pub(super) fn pick_other(
        &self,
        info: &SliceInfo,
        source: ServerId,
        allows_rack: impl Fn(&str) -> bool,
    ) -> Option<ServerId> {
        let assigned = info.parts.iter().copied().flatten();
        let taken: Vec<ServerId> = assigned.filter(|server| *server != source).collect();
        let usable = |candidate: &Candidate| {
            let is_other = candidate.usable && candidate.server != source && allows_rack(&candidate.rack);
            is_other && !self.failures.avoid(info.slice, candidate.server)
        };
        self.place(info, &taken, usable)
    }

    fn rack(&self, server: ServerId) -> Option<&str> {
        let at = self.servers.binary_search_by_key(&server, |candidate| candidate.server).ok()?;
        Some(&self.servers[at].rack)
    }

    /// The best usable server for one more part beside those at `taken`.
    fn place(
        &self,
        info: &SliceInfo,
        taken: &[ServerId],
        usable: impl Fn(&Candidate) -> bool,
    ) -> Option<ServerId> {
        let servers =
            self.servers.iter().map(|candidate| Candidate { usable: usable(candidate), ..candidate.clone() });
        let placed = place(info.slice, info.class, &servers.collect::<Vec<_>>(), taken).servers;
        placed.first().copied().flatten()
    }
}
