//! Chooses the voters from a roster of servers. The other replicas stay learners.
//!
//! Every change leads from an odd number of voters to another in one joint configuration. A dead voter changes
//! places with a standby. One that is only silent, or in maintenance, keeps its place.

use super::{MemberChange, Members, ReplicaLiveness};
use mooseng_core::id::{ReplicaId, ServerId};
use mooseng_core::plant;
use std::collections::{BTreeMap, BTreeSet};

/// The servers that may host replicas. A member on another server counts as staying, in an unnamed rack.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Roster {
    pub servers: BTreeMap<ServerId, RosterEntry>,
    /// Three voters are to become five.
    pub is_large: bool,
    /// The number of voters that the operator has chosen. It overrides `is_large`.
    pub voters_max: Option<usize>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RosterEntry {
    pub rack: Box<str>,
    pub is_leaving: bool,
    /// Although it is leaving, it stays a learner. Its replicas of other groups need this one.
    pub is_needed: bool,
    /// The operator expects it to be down for a while.
    pub is_in_maintenance: bool,
    /// The server that is to take its place.
    pub successor: Option<ServerId>,
}

/// A replica, with all that the choice depends on.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Candidate<'a> {
    replica: ReplicaId,
    server: ServerId,
    pub rack: &'a str,
    pub is_leaving: bool,
    is_alive: bool,
    is_dead: bool,
    is_in_maintenance: bool,
}

fn odd_at_most(count: usize) -> usize {
    count.saturating_sub(1) | 1
}

fn in_rack(chosen: &[Candidate<'_>], rack: &str) -> usize {
    chosen.iter().filter(|one| one.rack == rack).count()
}

/// Removes the voter that is needed least.
fn take_worst<'a>(chosen: &mut Vec<Candidate<'a>>, leader: ReplicaId) -> Option<Candidate<'a>> {
    let rank = |one: &Candidate<'_>| {
        (one.is_leaving, !one.is_alive, in_rack(chosen, one.rack), one.replica != leader, one.server)
    };
    let worst = (0..chosen.len()).max_by_key(|at| rank(&chosen[*at]))?;
    Some(chosen.remove(worst))
}

fn has_live_majority(chosen: &[Candidate<'_>]) -> bool {
    2 * chosen.iter().filter(|one| one.is_alive).count() > chosen.len()
}

/// The voters after one that is dead has changed places with a standby.
///
/// A standby in a crowded rack still does better than a dead voter. The votes spread again when the rack returns.
fn replace_dead<'a>(voters: &[Candidate<'a>], ready: &[Candidate<'a>]) -> Option<Vec<Candidate<'a>>> {
    let dead = voters.iter().find(|one| one.is_dead && !one.is_in_maintenance)?;
    let mut chosen: Vec<_> = voters.iter().filter(|one| *one != dead).copied().collect();
    let rank = |one: &&Candidate<'_>| {
        let rack_mates = chosen.iter().filter(|other| other.is_alive && other.rack == one.rack).count();
        (one.is_in_maintenance, rack_mates, one.server)
    };
    let standby = *ready.iter().min_by_key(rank)?;
    chosen.push(standby);
    plant!("dead-voter-keeps-its-place", has_live_majority(&chosen), false).then_some(chosen)
}

impl Roster {
    fn is_leaving(&self, server: ServerId) -> bool {
        self.servers.get(&server).is_some_and(|entry| entry.is_leaving)
    }

    fn may_drop(&self, server: ServerId) -> bool {
        self.servers.get(&server).is_some_and(|entry| entry.is_leaving && !entry.is_needed)
    }

    /// The successor of a server, if that is on the roster and stays.
    fn successor(&self, server: ServerId) -> Option<ServerId> {
        let successor = self.servers.get(&server)?.successor?;
        let stays = self.servers.get(&successor).is_some_and(|entry| !entry.is_leaving);
        stays.then_some(successor)
    }

    /// Unless the operator chooses, five voters stay five as long as five servers are left.
    fn voters_wanted(&self, members: &Members) -> usize {
        let all = self.servers.keys().copied().chain(members.iter().map(|(_, member)| member.server));
        let staying = all.filter(|server| !self.is_leaving(*server)).collect::<BTreeSet<_>>().len();
        let usual = if self.is_large || members.voters().len() >= 5 { 5 } else { 3 };
        odd_at_most(staying.min(self.voters_max.unwrap_or(usual)))
    }

    /// The next voters, or `None` if a leaving voter must wait for a learner.
    fn choose<'a>(
        &self,
        voters: &[Candidate<'a>],
        mut ready: Vec<Candidate<'a>>,
        wanted: usize,
        leader: ReplicaId,
    ) -> Option<Vec<Candidate<'a>>> {
        let is_present = |server| voters.iter().chain(&ready).any(|one| one.server == server);
        let waits =
            |voter: &Candidate<'_>| self.successor(voter.server).is_some_and(|next| !is_present(next));
        let mut chosen: Vec<_> =
            voters.iter().filter(|voter| !voter.is_leaving || waits(voter)).copied().collect();
        let possible = wanted.min(chosen.len() + ready.len());
        let size = odd_at_most(possible);
        // Two voters keep two copies of the log until a third arrives.
        let size_min = if voters.len() == 2 { wanted } else { odd_at_most(wanted.min(voters.len())) };
        if possible < size_min {
            return None;
        }
        let is_calm = chosen.len() == size
            && chosen == voters
            && chosen.iter().all(|one| one.is_alive && !one.is_leaving);
        let crowded = chosen.iter().map(|one| in_rack(&chosen, one.rack)).max().unwrap_or(0);
        let can_spread = is_calm && ready.iter().any(|one| in_rack(&chosen, one.rack) + 2 <= crowded);
        while chosen.len() > size - usize::from(can_spread) {
            take_worst(&mut chosen, leader);
        }
        while chosen.len() < size {
            let succeeds =
                |one: &Candidate<'_>| voters.iter().any(|old| self.successor(old.server) == Some(one.server));
            let rank = |one: &Candidate<'_>| (!succeeds(one), in_rack(&chosen, one.rack), one.server);
            let best = (0..ready.len()).min_by_key(|at| rank(&ready[*at]))?;
            chosen.push(ready.remove(best));
        }
        has_live_majority(&chosen).then_some(chosen)
    }
}

impl Members {
    /// Like [`Self::next_change`], for a group whose servers are on a roster.
    pub fn next_change_for(
        &self,
        roster: &Roster,
        leader: ReplicaId,
        caught_up: impl Fn(ReplicaId) -> bool,
        liveness: impl Fn(ReplicaId) -> ReplicaLiveness,
    ) -> Option<MemberChange> {
        if self.is_joint() {
            return Some(MemberChange::LeaveJoint);
        }
        let all = self.iter().map(|(replica, member)| Candidate {
            replica,
            server: member.server,
            rack: roster.servers.get(&member.server).map_or("", |entry| &entry.rack),
            is_leaving: roster.is_leaving(member.server),
            is_alive: replica == leader || liveness(replica) == ReplicaLiveness::Alive,
            is_dead: replica != leader && liveness(replica) == ReplicaLiveness::Dead,
            is_in_maintenance: roster
                .servers
                .get(&member.server)
                .is_some_and(|entry| entry.is_in_maintenance),
        });
        let (voters, learners): (Vec<_>, Vec<_>) = all.partition(|one| self.votes(one.replica));
        let older_voter =
            |learner: &Candidate<'_>| voters.iter().find(|voter| voter.server == learner.server);
        let is_superseded =
            |one: &Candidate<'_>| self.iter().any(|(id, new)| new.server == one.server && id > one.replica);
        let is_needless = |one: &&Candidate<'_>| {
            is_superseded(one) || (roster.may_drop(one.server) && older_voter(one).is_none())
        };
        if let Some(needless) = learners.iter().find(is_needless) {
            return Some(MemberChange::Remove(needless.replica));
        }
        let ready: Vec<_> =
            learners.into_iter().filter(|one| one.is_alive && caught_up(one.replica)).collect();
        if let Some((learner, older)) =
            ready.iter().find_map(|one| Some((one.replica, older_voter(one)?.replica)))
        {
            return Some(MemberChange::Promote { learner, replaced: vec![older] });
        }
        let ready: Vec<_> = ready.into_iter().filter(|one| !one.is_leaving).collect();
        let planned = roster.choose(&voters, ready.clone(), roster.voters_wanted(self), leader);
        let chosen = planned.filter(|chosen| *chosen != voters).or_else(|| replace_dead(&voters, &ready))?;
        let promoted: Vec<_> =
            chosen.iter().filter(|one| !voters.contains(one)).map(|one| one.replica).collect();
        let dropped = |is_removed| {
            let dropped = voters
                .iter()
                .filter(|one| !chosen.contains(one) && roster.may_drop(one.server) == is_removed);
            dropped.map(|one| one.replica).collect::<Vec<_>>()
        };
        Some(MemberChange::Reconfigure { promoted, demoted: dropped(false), removed: dropped(true) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{members, newcomer};
    use raft::eraftpb::ConfState;

    /// Each word describes one server, from 1: its rack, then `v` voter or `l` learner, `x` silent, `X` dead, `m` in
    /// maintenance, `-` leaving, and the number of its successor. Returns the promoted, demoted and removed servers.
    fn next(servers: &str, voters_max: Option<usize>) -> String {
        let words: Vec<(u64, &str)> = (1..).zip(servers.split(' ')).collect();
        let with = |letter| {
            words.iter().filter(|(_, word)| word.contains(letter)).map(|(id, _)| *id).collect::<Vec<_>>()
        };
        let newcomers: Vec<_> = words.iter().map(|(id, _)| newcomer(*id, *id)).collect();
        let group = members(&[]).after(&ConfState::from((with('v'), with('l'))), &newcomers).unwrap();
        let entry = |word: &str| RosterEntry {
            rack: word[..1].into(),
            is_leaving: word.contains('-'),
            is_needed: false,
            is_in_maintenance: word.contains('m'),
            successor: word.split_once('-').and_then(|(_, next)| next.parse().ok()).map(ServerId),
        };
        let servers = words.iter().map(|(id, word)| (ServerId(*id), entry(word))).collect();
        let roster = Roster { servers, is_large: words.len() - with('-').len() >= 7, voters_max };
        let liveness = |id: ReplicaId| {
            if with('X').contains(&id.0) {
                ReplicaLiveness::Dead
            } else if with('x').contains(&id.0) {
                ReplicaLiveness::Silent
            } else {
                ReplicaLiveness::Alive
            }
        };
        let list = |ids: Vec<ReplicaId>| ids.iter().map(|id| id.0.to_string()).collect::<String>();
        match group.next_change_for(&roster, ReplicaId(1), |_| true, liveness) {
            None => String::new(),
            Some(MemberChange::Reconfigure { promoted, demoted, removed }) => {
                [promoted, demoted, removed].map(list).join("/")
            }
            Some(other) => format!("{other:?}"),
        }
    }

    #[test]
    fn voters_follow_the_roster() {
        for (servers, expected) in [
            ("av bl", ""),
            ("av bl cl", "23//"),
            ("av bl clx", ""),
            ("av bv cv al bl cl", ""),
            ("av bv cv al al bl cl", "46//"),
            ("av bvx cv av bv cl al", ""),
            ("av av av bl", "4/3/"),
            ("av av avx bl", ""),
            ("av bv cv dv", "/4/"),
            ("av bvx cv dv", "/2/"),
            ("av bv c", ""),
            // A replacement waits for the successor, and a removal takes a learner.
            ("av bvx-8 cv av bv cl al b", ""),
            ("av bvx-8 cv av bv cl al bl", "8//2"),
            ("av-2 bl", "2//1"),
            ("av bv- cv av bv cl al", "6//2"),
            ("av bv-8 cv av bv cl al b-", "6//2"),
            ("av bv- cv av bv", "/4/2"),
            ("av bv- cv a", ""),
            ("av bv- cvx", "/3/2"),
            ("av bv- cvx dvx ev fl", "6//2"),
            ("av- bvx cv- dl", ""),
            ("av bv cv al-", "Remove(r4)"),
        ] {
            assert_eq!(next(servers, None), expected, "{servers}");
        }
    }

    #[test]
    fn a_standby_replaces_a_dead_voter() {
        for (servers, expected) in [
            ("av bvX cv al bl", "5/2/"),
            ("av bvX cv al blm", "4/2/"),
            ("av bvX cv al blx", "4/2/"),
            ("av bvX cv alX", ""),
            ("av bvXm cv al bl", ""),
            ("av bvX-5 cv al b", "4//2"),
            // Rack b has returned.
            ("av bl cv av", "2/4/"),
        ] {
            assert_eq!(next(servers, None), expected, "{servers}");
        }
    }

    #[test]
    fn the_operator_chooses_the_number_of_voters() {
        assert_eq!(next("av bv cv al bl", Some(5)), "45//");
        assert_eq!(next("av bv cv al", Some(5)), "");
        assert_eq!(next("av bv cv av bv cl al", Some(3)), "/45/");
    }
}
