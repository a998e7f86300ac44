//! Chooses the servers of each group other than the root. Pure: it knows no clock, and no load: groups weigh about the same.
//!
//! A group has as many voters as the root group, so all tolerate the same number of failures. A voter that is down
//! keeps its place until it counts as dead, because it may be restarting.

use mooseng_core::id::{GroupId, ServerId};
use mooseng_meta_state::Placement;
use mooseng_net::memory::MemoryLevel;
use mooseng_net::proto::cluster::MetadataMemory;
use std::collections::{BTreeMap, BTreeSet};

/// With fewer voters, spreading the groups would only add servers whose failure stops one.
const VOTERS_MIN: usize = 3;

type Servers = BTreeSet<ServerId>;

/// A member of the root group.
#[derive(Clone, Default)]
pub struct Candidate {
    pub rack: Box<str>,
    pub is_down: bool,
    /// It has been down for so long that another server takes its place.
    pub is_dead: bool,
    pub is_leaving: bool,
    pub memory: MetadataMemory,
}

#[derive(Clone, Default)]
pub struct PlacedGroup {
    pub placement: Option<Placement>,
    /// The servers on which it votes, if its leader has reported them.
    pub voters: Option<Servers>,
    pub memory_bytes: u64,
}

pub struct ReplicaBalancer {
    servers: BTreeMap<ServerId, Candidate>,
    root_voters: Servers,
    groups: BTreeMap<GroupId, PlacedGroup>,
    /// The number of groups that are to vote on each server.
    counts: BTreeMap<ServerId, usize>,
}

impl ReplicaBalancer {
    pub fn new(
        servers: BTreeMap<ServerId, Candidate>,
        root_voters: Servers,
        groups: BTreeMap<GroupId, PlacedGroup>,
    ) -> Self {
        let mut balancer = Self { servers, root_voters, groups, counts: BTreeMap::new() };
        for group in Vec::from_iter(balancer.groups.keys().copied()) {
            balancer.add_replicas(group);
        }
        balancer
    }

    /// Returns the placements that must change, and further ones until `moving_max` groups are moving.
    pub fn decide(mut self, moving_max: usize) -> Vec<(GroupId, Option<Placement>)> {
        let mut changes = Vec::new();
        for group in Vec::from_iter(self.groups.keys().copied()) {
            let repaired = self.repaired(&self.groups[&group]);
            if repaired != self.groups[&group].placement {
                changes.push(self.set(group, repaired));
            }
        }
        for _ in self.groups.values().filter(|group| self.is_moving(group)).count()..moving_max {
            let Some((group, servers)) = self.best_move() else { break };
            changes.push(self.set(group, Some(Placement { servers, pinned: Servers::new() })));
        }
        changes
    }

    fn wanted<'a>(&'a self, group: &'a PlacedGroup) -> &'a Servers {
        group.placement.as_ref().map_or(&self.root_voters, |placement| &placement.servers)
    }

    fn is_moving(&self, group: &PlacedGroup) -> bool {
        group.voters.as_ref() != Some(self.wanted(group))
    }

    fn set(&mut self, group: GroupId, placement: Option<Placement>) -> (GroupId, Option<Placement>) {
        for server in self.wanted(&self.groups[&group]).clone() {
            *self.counts.entry(server).or_default() -= 1;
        }
        self.groups.entry(group).or_default().placement.clone_from(&placement);
        self.add_replicas(group);
        (group, placement)
    }

    /// Counts a group on its servers. A replica that is still on its way will need memory, too.
    fn add_replicas(&mut self, group: GroupId) {
        let group = &self.groups[&group];
        for server in self.wanted(group).clone() {
            *self.counts.entry(server).or_default() += 1;
            if group.voters.as_ref().is_some_and(|voters| !voters.contains(&server))
                && let Some(Candidate { memory, .. }) = self.servers.get_mut(&server)
            {
                memory.used = memory.used.saturating_add(group.memory_bytes);
            }
        }
    }

    /// How many of the `others` are in a server's rack, and how many groups it has. Fewer are better.
    fn crowding(&self, server: ServerId, others: &Servers) -> (usize, usize) {
        let rack = |server: &ServerId| self.servers.get(server).map(|candidate| &candidate.rack);
        let in_rack = others.iter().filter(|other| rack(other) == rack(&server)).count();
        (in_rack, self.counts.get(&server).copied().unwrap_or(0))
    }

    /// A group's placement with the right size, and without the servers that leave, are dead or cannot join.
    /// It returns to a pinned server as soon as that answers again.
    fn repaired(&self, group: &PlacedGroup) -> Option<Placement> {
        let Placement { servers: wanted, pinned } = group.placement.as_ref()?;
        let size = if pinned.is_empty() { self.root_voters.len() } else { pinned.len() };
        let staying = self.servers.values().filter(|candidate| !candidate.is_leaving).count();
        if self.root_voters.len() < VOTERS_MIN || staying < size {
            let servers = self.root_voters.clone();
            return (!pinned.is_empty()).then(|| Placement { servers, pinned: pinned.clone() });
        }
        let (voters, mut servers) = (group.voters.as_ref().unwrap_or(wanted), Servers::new());
        while servers.len() < size {
            let rank = |(server, candidate): &(&ServerId, &Candidate)| {
                let cannot_join = candidate.is_down && !voters.contains(server);
                (
                    cannot_join,
                    candidate.is_leaving,
                    candidate.is_dead,
                    !pinned.contains(server),
                    !wanted.contains(server),
                    !voters.contains(server),
                    candidate.is_down,
                    !candidate.memory.fits(group.memory_bytes),
                    self.crowding(**server, &servers),
                )
            };
            let others = self.servers.iter().filter(|(server, _)| !servers.contains(server));
            servers.insert(*others.min_by_key(rank)?.0);
        }
        Some(Placement { servers, pinned: pinned.clone() })
    }

    /// A replica moves to a rack with fewer of its group, or to an equal one with at least two groups fewer. It also
    /// leaves a server that is short of memory, and never makes another one short. So no placement repeats.
    fn best_move(&self) -> Option<(GroupId, Servers)> {
        let is_fit =
            |server: &ServerId| self.servers.get(server).is_some_and(|one| !one.is_down && !one.is_leaving);
        let mut best = None;
        let mut gain_max = (0, 0, 1);
        for (id, group) in &self.groups {
            let wanted = self.wanted(group);
            let is_pinned = group.placement.as_ref().is_some_and(|one| !one.pinned.is_empty());
            if is_pinned || wanted.len() < VOTERS_MIN || self.is_moving(group) || !wanted.iter().all(is_fit) {
                continue;
            }
            for source in wanted {
                let others = wanted - &[*source].into();
                let is_short = self.servers[source].memory.level() >= MemoryLevel::Short;
                let relief = if is_short { group.memory_bytes } else { 0 };
                for target in self.servers.keys().filter(|server| is_fit(server) && !wanted.contains(server))
                {
                    let [old, new] = [source, target].map(|server| self.crowding(*server, &others));
                    let gain = (old.0 as i64 - new.0 as i64, relief, old.1 as i64 - new.1 as i64);
                    if gain > gain_max && self.servers[target].memory.fits(group.memory_bytes) {
                        (best, gain_max) = (Some((*id, &others | &[*target].into())), gain);
                    }
                }
            }
        }
        best
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a server: its rack, `x` if it is down, `X` if it is dead, and `-` if it leaves. With `s`, it has
    /// the memory for only five groups.
    fn balancer(servers: &str, groups: &[PlacedGroup]) -> ReplicaBalancer {
        let used = |server| {
            groups.iter().flat_map(|group| &group.voters).filter(|voters| voters.contains(&server)).count()
                as u64
        };
        let candidate = |server, word: &str| Candidate {
            memory: MetadataMemory {
                used: used(server),
                budget: if word.contains('s') { 5 } else { 0 },
                trash_max: None,
            },
            rack: word[..1].into(),
            is_down: word.contains(['x', 'X']),
            is_dead: word.contains('X'),
            is_leaving: word.contains('-'),
        };
        let words = (1..).map(ServerId).zip(servers.split(' '));
        let servers = words.map(|(server, word)| (server, candidate(server, word))).collect();
        let groups = (2..).map(GroupId).zip(groups.to_vec()).collect();
        ReplicaBalancer::new(servers, [1, 2, 3].map(ServerId).into(), groups)
    }

    fn group(voters: [u64; 3], wanted: [u64; 3], is_pinned: bool) -> PlacedGroup {
        let servers = Servers::from(wanted.map(ServerId));
        let pinned = if is_pinned { servers.clone() } else { Servers::new() };
        let placement = Some(Placement { servers, pinned });
        PlacedGroup { placement, voters: Some(voters.map(ServerId).into()), memory_bytes: 1 }
    }

    /// Executes the decisions until there are none. Returns the number of groups on each server.
    fn balance(servers: &str, mut groups: Vec<PlacedGroup>) -> Vec<usize> {
        for _ in 0..100 {
            let changes = balancer(servers, &groups).decide(2);
            if changes.is_empty() {
                let last = balancer(servers, &groups);
                return last.servers.keys().map(|server| last.crowding(*server, &Servers::new()).1).collect();
            }
            for (group, placement) in changes {
                let voters = placement.as_ref().map(|placement| placement.servers.clone());
                groups[group.0 as usize - 2] = PlacedGroup { placement, voters, memory_bytes: 1 };
            }
        }
        panic!("the moves never end");
    }

    #[test]
    fn replicas_spread_over_racks_and_then_over_servers() {
        let groups = || vec![group([1, 2, 3], [1, 2, 3], false); 8];
        assert_eq!(balance("a a a a a a a a", groups()), [3; 8]);
        assert_eq!(balance("a a b b b c", groups())[5], 8);
        assert_eq!(balance("a a ax a", groups()), [8, 8, 8, 0]);
    }

    #[test]
    fn replicas_spread_onto_32_servers() {
        let groups = vec![group([1, 2, 3], [1, 2, 3], false); 32];
        assert_eq!(balance(&["a"; 32].join(" "), groups), [3; 32]);
    }

    #[test]
    fn a_pinned_group_leaves_a_leaving_server() {
        let groups = || vec![group([1, 2, 4], [1, 2, 4], true); 4];
        assert_eq!(balance("a a a a a", groups()), [4, 4, 0, 4, 0]);
        assert_eq!(balance("a a a a- a", groups()), [4, 4, 2, 0, 2]);
        assert_eq!(balance("a a ax a-", groups()), [4, 4, 0, 4]);
    }

    #[test]
    fn even_a_pinned_group_leaves_a_dead_server_if_another_runs() {
        let groups = || vec![group([1, 2, 4], [1, 2, 4], true); 4];
        assert_eq!(balance("a b a cX c", groups()), [4, 4, 0, 0, 4]);
        assert_eq!(balance("a b ax cX", groups()), [4, 4, 0, 4]);
    }

    #[test]
    fn a_pinned_group_returns_after_an_outage() {
        let mut moved = group([1, 2, 4], [1, 2, 4], true);
        moved.placement = balancer("a a a aX", std::slice::from_ref(&moved)).decide(1).remove(0).1;
        moved.voters = moved.placement.as_ref().map(|placement| placement.servers.clone());
        assert_eq!(balance("a a a aX", vec![moved.clone()]), [1, 1, 1, 0]);
        assert_eq!(balance("a a a a", vec![moved]), [1, 1, 0, 1]);
    }

    #[test]
    fn a_server_with_less_memory_gets_fewer_replicas() {
        let groups = || vec![group([1, 2, 3], [1, 2, 3], false); 8];
        assert_eq!(balance("as a a a", groups()), [3, 7, 7, 7]);
        assert_eq!(balance("a a a as", groups()), [7, 7, 7, 3]);
    }

    #[test]
    fn a_move_to_a_dead_server_is_undone() {
        assert_eq!(balance("a a a ax", vec![group([1, 2, 3], [1, 2, 4], false)]), [1, 1, 1, 0]);
    }
}
