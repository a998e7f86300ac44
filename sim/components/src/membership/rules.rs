//! The changes that a leader may propose for a group that is not joint. If a rule allows any, the leader must propose
//! one of them.

use super::{Replica, Role};
use mooseng_core::id::{ReplicaId, ServerId};
use mooseng_meta_raft::members::ReplicaLiveness::{Alive, Dead, Silent};
use mooseng_meta_raft::members::{MemberChange, Roster};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// A group as its leader sees it. Replicas are sorted by their ids.
pub(super) struct View<'a> {
    pub(super) replicas: &'a [Replica],
    pub(super) leader: ReplicaId,
}

fn ids<'a>(replicas: impl IntoIterator<Item = &'a Replica>) -> Vec<ReplicaId> {
    replicas.into_iter().map(|one| one.id).collect()
}

impl<'a> View<'a> {
    fn with_role(&self, role: Role) -> impl Iterator<Item = &'a Replica> {
        self.replicas.iter().filter(move |one| one.role == role)
    }

    fn on(&self, server: ServerId) -> impl Iterator<Item = &'a Replica> {
        self.replicas.iter().filter(move |one| one.server == server)
    }

    fn voter_on(&self, server: ServerId) -> Option<&'a Replica> {
        self.on(server).find(|one| one.role == Role::Voter)
    }

    fn is_alive(&self, one: &Replica) -> bool {
        one.id == self.leader || one.liveness == Alive
    }

    fn ready(&self) -> impl Iterator<Item = &'a Replica> {
        self.with_role(Role::Learner).filter(|one| one.liveness == Alive && one.is_caught_up)
    }

    /// The rules for a group with neither a roster nor a template.
    pub(super) fn unmanaged(&self) -> Vec<MemberChange> {
        let voters = || self.with_role(Role::Voter);
        let is_down =
            |server, least| self.on(server).all(|one| one.id != self.leader && one.liveness >= least);
        let dead = || voters().filter(|voter| is_down(voter.server, Dead));
        let mut allowed = Vec::new();
        for learner in self.ready().filter(|one| one.auto_promote) {
            let promote = |replaced| MemberChange::Promote { learner: learner.id, replaced };
            let others =
                ids(self.on(learner.server).filter(|one| ![learner.id, self.leader].contains(&one.id)));
            if others.is_empty() && voters().any(|voter| is_down(voter.server, Silent)) {
                allowed.extend(dead().map(|voter| promote(ids(self.on(voter.server)))));
            } else {
                allowed.push(promote(others));
            }
        }
        let has_surplus = voters().count() >= 4 && voters().count().is_multiple_of(2);
        if has_surplus && self.with_role(Role::Learner).all(|one| one.liveness == Dead) {
            allowed.extend(dead().map(|voter| MemberChange::Remove(voter.id)));
        }
        allowed
    }

    /// Before voters move between servers, needless learners leave, and then each server's new replica takes its vote.
    fn cleanup(&self, is_unwanted: impl Fn(ServerId) -> bool) -> Option<Vec<MemberChange>> {
        let needless = self.with_role(Role::Learner).filter(|one| {
            let is_newest = self.on(one.server).all(|other| other.id <= one.id);
            !is_newest || (is_unwanted(one.server) && self.voter_on(one.server).is_none())
        });
        let swaps = self.ready().filter_map(|one| {
            Some(MemberChange::Promote { learner: one.id, replaced: vec![self.voter_on(one.server)?.id] })
        });
        let removals: Vec<_> = needless.map(|one| MemberChange::Remove(one.id)).collect();
        [removals, swaps.collect()].into_iter().find(|changes| !changes.is_empty())
    }

    /// The change that makes `chosen` the voters, if they differ and a majority of them is alive.
    fn switch_to(&self, chosen: &[&Replica], is_unwanted: impl Fn(ServerId) -> bool) -> Option<MemberChange> {
        let promoted = ids(self.with_role(Role::Learner).filter(|one| chosen.contains(one)));
        let dropped = || self.with_role(Role::Voter).filter(|one| !chosen.contains(one));
        let alive = chosen.iter().filter(|one| self.is_alive(one)).count();
        (alive > chosen.len() / 2 && promoted.len() + dropped().count() > 0).then(|| {
            MemberChange::Reconfigure {
                promoted,
                demoted: ids(dropped().filter(|one| !is_unwanted(one.server))),
                removed: ids(dropped().filter(|one| is_unwanted(one.server))),
            }
        })
    }

    /// The rules for a group that is to vote on the `wanted` servers, if it knows them.
    pub(super) fn by_template(&self, wanted: Option<&BTreeSet<ServerId>>) -> Vec<MemberChange> {
        self.cleanup(|server| wanted.is_some_and(|wanted| !wanted.contains(&server))).unwrap_or_else(|| {
            let on = |server: &ServerId| {
                self.with_role(Role::Voter).chain(self.ready()).find(|one| one.server == *server)
            };
            let chosen: Option<Vec<_>> = wanted.and_then(|wanted| wanted.iter().map(on).collect());
            Vec::from_iter(chosen.and_then(|chosen| self.switch_to(&chosen, |_| true)))
        })
    }

    pub(super) fn by_roster(&self, roster: &Roster) -> Vec<MemberChange> {
        let is_unwanted = |server: ServerId| is_leaving(roster, server) && !roster.servers[&server].is_needed;
        self.cleanup(is_unwanted).unwrap_or_else(|| {
            let changes = |sets: Vec<Vec<&Replica>>| {
                Vec::from_iter(sets.iter().filter_map(|chosen| self.switch_to(chosen, is_unwanted)))
            };
            let planned = changes(self.best_voters(roster));
            if planned.is_empty() { changes(self.with_standby(roster)) } else { planned }
        })
    }

    /// The sets in which one of the best standbys has the place of a dead voter that is not in maintenance.
    fn with_standby(&self, roster: &Roster) -> Vec<Vec<&'a Replica>> {
        let entry = |one: &Replica| roster.servers.get(&one.server).cloned().unwrap_or_default();
        let voters = || self.with_role(Role::Voter);
        let standbys = || self.ready().filter(|one| !entry(one).is_leaving);
        let cost = |one: &Replica| {
            let is_rack_mate =
                |voter: &&Replica| self.is_alive(voter) && entry(voter).rack == entry(one).rack;
            (entry(one).is_in_maintenance, voters().filter(is_rack_mate).count())
        };
        let least = standbys().map(cost).min();
        let is_lost =
            |one: &&Replica| one.id != self.leader && one.liveness == Dead && !entry(one).is_in_maintenance;
        let mut sets = Vec::new();
        for dead in voters().filter(is_lost) {
            for standby in standbys().filter(|one| Some(cost(one)) == least) {
                sets.push(voters().filter(|one| *one != dead).chain([standby]).collect());
            }
        }
        sets
    }

    /// How many voters to choose. `None` if a lack of candidates would cost redundancy.
    fn size(&self, roster: &Roster, candidates: usize) -> Option<usize> {
        let mut staying: BTreeSet<_> = self.replicas.iter().map(|one| one.server).collect();
        staying.extend(roster.servers.keys().copied());
        staying.retain(|server| !is_leaving(roster, *server));
        let voters = self.with_role(Role::Voter).count();
        let usual = if roster.is_large || voters >= 5 { 5 } else { 3 };
        let limit = staying.len().clamp(1, roster.voters_max.unwrap_or(usual));
        let size_with = |count: usize| [5, 3, 1].into_iter().find(|size| *size <= count.min(limit));
        // Two voters wait for a third.
        let least = size_with(if voters == 2 { limit } else { voters });
        size_with(candidates).filter(|size| Some(*size) >= least)
    }

    /// Tries every set of voters, and returns all of the best.
    fn best_voters(&self, roster: &Roster) -> Vec<Vec<&'a Replica>> {
        let voters = || self.with_role(Role::Voter);
        let stays = |one: &Replica| !is_leaving(roster, one.server);
        let successor = |one: &Replica| {
            let next = roster.servers.get(&one.server)?.successor?;
            (!roster.servers.get(&next)?.is_leaving).then_some(next)
        };
        let is_missing = |server| voters().chain(self.ready()).all(|one| one.server != server);
        let kept = voters().filter(|one| stays(one) || successor(one).is_some_and(is_missing));
        let candidates: Vec<_> = kept.chain(self.ready().filter(|one| stays(one))).collect();
        let Some(size) = self.size(roster, candidates.len()) else { return Vec::new() };
        // Only a healthy group swaps a voter for the sake of racks, and one at a time.
        let free_swaps =
            usize::from(voters().count() == size && voters().all(|one| stays(one) && self.is_alive(one)));
        let successors: Vec<_> = voters().filter_map(successor).collect();
        let rack = |one: &Replica| roster.servers.get(&one.server).map_or("", |entry| &*entry.rack);
        let cost = |chosen: &[&Replica]| {
            let count = |holds: &dyn Fn(&Replica) -> bool| chosen.iter().filter(|one| holds(one)).count();
            let promoted = count(&|one| one.role == Role::Learner);
            let rack_mates: usize = chosen.iter().map(|one| count(&|other| rack(one) == rack(other))).sum();
            (
                promoted.saturating_sub(free_swaps),
                count(&|one| !stays(one)),
                count(&|one| !self.is_alive(one)),
                Reverse(count(&|one| one.role == Role::Learner && successors.contains(&one.server))),
                rack_mates,
                promoted,
                Reverse(count(&|one| one.id == self.leader)),
            )
        };
        let ranked: Vec<_> = subsets(&candidates, size).map(|chosen| (cost(&chosen), chosen)).collect();
        let least = ranked.iter().map(|(cost, _)| *cost).min();
        ranked.into_iter().filter(|(cost, _)| Some(*cost) == least).map(|(_, chosen)| chosen).collect()
    }
}

fn is_leaving(roster: &Roster, server: ServerId) -> bool {
    roster.servers.get(&server).is_some_and(|entry| entry.is_leaving)
}

fn subsets<T: Copy>(items: &[T], size: usize) -> impl Iterator<Item = Vec<T>> {
    let masks = (0..1_u32 << items.len()).filter(move |mask| mask.count_ones() as usize == size);
    masks.map(move |mask| (0..items.len()).filter(|at| (mask >> at) & 1 == 1).map(|at| items[at]).collect())
}
