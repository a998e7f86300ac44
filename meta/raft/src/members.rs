//! Group membership: the Raft configuration plus each replica's server and address. It changes only through
//! configuration entries, whose context carries the addresses of new members, so all replicas agree on it at
//! each index. Snapshots include it.
//!
//! ```text
//!  u8 auto_leave | u32 count | count of: u64 replica | u64 server | u8 roles | u32 length | address
//!  roles: 1 voter, 2 voter of the outgoing configuration, 4 learner, 8 learner after the joint configuration,
//!         16 promote to voter once caught up
//! ```
//!
//! Liveness and replication progress are tracked elsewhere.

mod change;
mod roster;
mod template;

pub use change::{MemberChange, Newcomer, ReplicaLiveness, decode_newcomers};
pub use roster::{Roster, RosterEntry};
pub use template::Template;

use super::wire::{WireError, WireReader, malformed, put_string};
use bytes::Bytes;
use mooseng_core::codec::{Field, Reader, Sink};
use mooseng_core::env::Address;
use mooseng_core::id::{ReplicaId, ServerId};
use mooseng_core::plant;
use raft::eraftpb::ConfState;
use std::collections::{BTreeMap, BTreeSet};

/// Max replicas in a configuration. Raft groups have three or five voters. The root group has up to 32 servers, and
/// needs further replicas while some are replaced.
pub const MEMBERS_MAX: usize = 40;
pub const ADDRESS_BYTES_MAX: usize = 1024;

const VOTER: u8 = 1;
const OUTGOING: u8 = 2;
const LEARNER: u8 = 4;
const LEARNER_NEXT: u8 = 8;
const AUTO_PROMOTE: u8 = 16;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupMember {
    pub server: ServerId,
    pub address: Address,
    roles: u8,
}

impl GroupMember {
    /// Whether it is a voter in the incoming or the outgoing configuration.
    pub fn votes(&self) -> bool {
        self.roles & (VOTER | OUTGOING) != 0
    }

    pub fn is_learner(&self) -> bool {
        self.roles & LEARNER != 0
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Members {
    members: BTreeMap<ReplicaId, GroupMember>,
    auto_leave: bool,
}

impl Members {
    /// A group's initial configuration.
    pub fn genesis(voters: &[(ReplicaId, ServerId, Address)]) -> Self {
        let voter = |(replica, server, address): &(ReplicaId, ServerId, Address)| {
            (*replica, GroupMember { server: *server, address: address.clone(), roles: VOTER })
        };
        Self { members: voters.iter().map(voter).collect(), auto_leave: false }
    }

    /// The same replicas and addresses without roles, for a new replica that has no configuration yet.
    pub fn without_roles(&self) -> Self {
        let members = self.iter().map(|(id, member)| (id, GroupMember { roles: 0, ..member.clone() }));
        Self { members: members.collect(), auto_leave: false }
    }

    pub fn get(&self, replica: ReplicaId) -> Option<&GroupMember> {
        self.members.get(&replica)
    }

    pub fn iter(&self) -> impl Iterator<Item = (ReplicaId, &GroupMember)> {
        self.members.iter().map(|(replica, member)| (*replica, member))
    }

    /// The addresses of all replicas, sorted. Learners count, because they may lead soon.
    pub fn addresses(&self) -> Vec<String> {
        let addresses: BTreeSet<_> = self.members.values().map(|member| member.address.to_string()).collect();
        addresses.into_iter().collect()
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    fn with_role(&self, role: u8) -> impl Iterator<Item = ReplicaId> {
        self.iter().filter(move |(_, member)| member.roles & role != 0).map(|(replica, _)| replica)
    }

    /// The voters of the incoming configuration, sorted.
    pub fn voters(&self) -> Vec<ReplicaId> {
        self.with_role(VOTER).collect()
    }

    pub fn learners(&self) -> Vec<ReplicaId> {
        self.with_role(LEARNER | LEARNER_NEXT).collect()
    }

    /// The voters of the incoming and outgoing configurations, sorted.
    pub fn all_voters(&self) -> Vec<ReplicaId> {
        self.with_role(VOTER | OUTGOING).collect()
    }

    pub fn is_joint(&self) -> bool {
        self.with_role(OUTGOING).next().is_some()
    }

    pub fn votes(&self, replica: ReplicaId) -> bool {
        self.get(replica).is_some_and(GroupMember::votes)
    }

    /// Whether `replica` is the sole voter, which can elect itself and commit alone.
    pub fn is_sole_voter(&self, replica: ReplicaId) -> bool {
        self.all_voters() == [replica]
    }

    /// The highest value that a majority of each active configuration has reached. `reached` gives each
    /// voter's value.
    pub fn quorum<T: Copy + Ord>(&self, reached: impl Fn(ReplicaId) -> Option<T>) -> Option<T> {
        let majority = |role| {
            let mut all: Vec<Option<T>> = self.with_role(role).map(&reached).collect();
            all.sort_unstable_by(|one, other| other.cmp(one));
            all.get(all.len() / 2).copied().flatten()
        };
        let incoming = majority(VOTER)?;
        if self.is_joint() { Some(incoming.min(majority(OUTGOING)?)) } else { Some(incoming) }
    }

    /// Converts to raft-rs's representation.
    pub fn conf_state(&self) -> ConfState {
        let raw = |role| self.with_role(role).map(|replica| replica.0).collect::<Vec<u64>>();
        ConfState {
            voters: raw(VOTER),
            voters_outgoing: raw(OUTGOING),
            learners: raw(LEARNER),
            learners_next: raw(LEARNER_NEXT),
            auto_leave: self.auto_leave,
            ..ConfState::default()
        }
    }

    /// The membership after raft-rs switches to `conf`; `None` if a replica's address is unknown or there are
    /// too many members.
    pub fn after(&self, conf: &ConfState, newcomers: &[Newcomer]) -> Option<Members> {
        let mut next = Members { members: BTreeMap::new(), auto_leave: conf.auto_leave };
        let roles = [
            (conf.get_voters(), VOTER),
            (conf.get_voters_outgoing(), OUTGOING),
            (conf.get_learners(), LEARNER),
            (conf.get_learners_next(), LEARNER_NEXT),
        ];
        for (replicas, role) in roles {
            for replica in replicas.iter().map(|raw| ReplicaId(*raw)) {
                if let Some(member) = next.members.get_mut(&replica) {
                    member.roles |= role;
                    continue;
                }
                let mut member = self.lookup(replica, newcomers)?;
                if member.roles & LEARNER != 0 && role == LEARNER {
                    plant!("later-change-cancels-promotion", (), member.roles = 0);
                }
                member.roles = (member.roles & AUTO_PROMOTE) | role;
                next.members.insert(replica, member);
            }
        }
        (next.members.len() <= MEMBERS_MAX).then_some(next)
    }

    /// Makes the voters of `other` voters here, too.
    pub fn add_voters_of(&mut self, other: &Members) {
        for (replica, member) in other.iter().filter(|(_, member)| member.votes()) {
            if !self.votes(replica) {
                self.members.insert(replica, GroupMember { roles: VOTER, ..member.clone() });
            }
        }
    }

    fn lookup(&self, replica: ReplicaId, newcomers: &[Newcomer]) -> Option<GroupMember> {
        if let Some(newcomer) = newcomers.iter().find(|newcomer| newcomer.replica == replica) {
            let roles = if newcomer.auto_promote { AUTO_PROMOTE } else { 0 };
            return Some(GroupMember { server: newcomer.server, address: newcomer.address.clone(), roles });
        }
        self.get(replica).cloned()
    }

    pub fn encode(&self) -> Bytes {
        let mut out = vec![u8::from(self.auto_leave)];
        out.extend_from_slice(&(self.members.len() as u32).to_le_bytes());
        for (replica, member) in &self.members {
            out.extend_from_slice(&replica.0.to_le_bytes());
            out.extend_from_slice(&member.server.0.to_le_bytes());
            out.push(member.roles);
            put_string(&mut out, member.address.as_str().as_bytes());
        }
        out.into()
    }

    pub fn decode(bytes: Bytes) -> Result<Self, WireError> {
        let mut reader = WireReader { rest: bytes };
        let auto_leave = match reader.read_u8("members.auto_leave")? {
            0 => false,
            1 => true,
            other => return malformed("members.auto_leave", format!("expected 0 or 1, got {other}")),
        };
        let count = reader.read_u32("members.count")? as usize;
        if count > MEMBERS_MAX {
            return malformed("members.count", format!("{count} is more than {MEMBERS_MAX}"));
        }
        let mut members = BTreeMap::new();
        for _ in 0..count {
            let replica = ReplicaId(reader.read_u64("members.replica")?);
            let server = ServerId(reader.read_u64("members.server")?);
            let roles = reader.read_u8("members.roles")?;
            let address = decode_address(&mut reader)?;
            if members.insert(replica, GroupMember { server, address, roles }).is_some() {
                return malformed("members.replica", format!("{replica} is listed twice"));
            }
        }
        reader.end("members")?;
        let members = Members { members, auto_leave };
        validate(&members.conf_state())?;
        Ok(members)
    }
}

fn decode_address(reader: &mut WireReader) -> Result<Address, WireError> {
    let raw = reader.string("members.address")?;
    if raw.len() > ADDRESS_BYTES_MAX {
        return malformed("members.address", format!("{} bytes is too long", raw.len()));
    }
    match std::str::from_utf8(&raw) {
        Ok(address) => Ok(Address::new(address)),
        Err(error) => malformed("members.address", error.to_string()),
    }
}

/// Rejects invalid configurations, on which raft-rs would panic. The empty configuration is valid: a new
/// replica starts with it.
pub fn validate(conf: &ConfState) -> Result<(), WireError> {
    let refuse = |why: &str| malformed("configuration", why);
    let lists =
        [conf.get_voters(), conf.get_voters_outgoing(), conf.get_learners(), conf.get_learners_next()];
    if lists.iter().map(|list| list.len()).sum::<usize>() > 2 * MEMBERS_MAX {
        return refuse("too many replicas");
    }
    for list in lists {
        if list.contains(&0) {
            return refuse("0 is not a valid replica ID");
        }
        if (1..list.len()).any(|at| list[..at].contains(&list[at])) {
            return refuse("a replica is listed twice");
        }
    }
    let [voters, outgoing, learners, learners_next] = lists;
    let overlap = |one: &[u64], other: &[u64]| one.iter().any(|replica| other.contains(replica));
    if voters.is_empty() && !(outgoing.is_empty() && learners.is_empty()) {
        return refuse("no voters");
    }
    if overlap(learners, voters) || overlap(learners, outgoing) || overlap(learners_next, voters) {
        return refuse("a learner is also a voter");
    }
    if learners_next.iter().any(|replica| !outgoing.contains(replica)) {
        return refuse("a replica in learners_next is not an outgoing voter");
    }
    if outgoing.is_empty() && (conf.auto_leave || !learners_next.is_empty()) {
        return refuse("auto_leave or learners_next is set outside a joint configuration");
    }
    Ok(())
}

impl Field for Members {
    fn write<S: Sink>(&self, sink: &mut S) {
        sink.long(&self.encode());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        Self::decode(Bytes::copy_from_slice(reader.long("members")?)).map_err(|_| "members")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{members, newcomer};
    use raft::eraftpb::ConfChangeTransition;

    fn three() -> Members {
        members(&[1, 2, 3])
    }

    #[test]
    fn encoding_round_trips() {
        let conf = ConfState::from(([1, 2, 3], [4]));
        let members = three().after(&conf, &[newcomer(4, 3)]).unwrap();
        assert_eq!(Members::decode(members.encode()), Ok(members.clone()));
        assert_eq!(members.conf_state(), conf);
        for cut in 0..members.encode().len() {
            assert!(Members::decode(members.encode().slice(..cut)).is_err(), "truncated at {cut}");
        }
    }

    #[test]
    fn a_joint_configuration_that_demotes_a_voter_survives_a_snapshot() {
        let conf = ConfState {
            voters: vec![1, 2],
            voters_outgoing: vec![1, 2, 3],
            learners: vec![4],
            learners_next: vec![3],
            auto_leave: true,
            ..ConfState::default()
        };
        let encoded = three().after(&conf, &[newcomer(4, 4)]).unwrap().encode();
        assert_eq!(Members::decode(encoded).unwrap().conf_state(), conf);
    }

    #[test]
    fn members_without_roles_have_no_voters_and_round_trip() {
        let addresses = three().without_roles();
        assert_eq!((addresses.all_voters(), addresses.iter().count()), (vec![], 3));
        assert_eq!(addresses.conf_state(), ConfState::default());
        assert_eq!(Members::decode(addresses.encode()), Ok(addresses));
    }

    #[test]
    fn a_configuration_that_raft_would_panic_on_is_refused() {
        let conf = |voters: &[u64], outgoing: &[u64], learners: &[u64], next: &[u64], auto_leave| {
            let [voters, voters_outgoing, learners, learners_next] =
                [voters, outgoing, learners, next].map(<[u64]>::to_vec);
            ConfState { voters, voters_outgoing, learners, learners_next, auto_leave, ..ConfState::default() }
        };
        assert_eq!(validate(&conf(&[1, 2], &[1, 3], &[4], &[3], true)), Ok(()));
        assert_eq!(validate(&conf(&[], &[], &[], &[], false)), Ok(()));
        for bad in [
            conf(&[0], &[], &[], &[], false),
            conf(&[1, 1], &[], &[], &[], false),
            conf(&[], &[1], &[], &[], false),
            conf(&[1], &[], &[1], &[], false),
            conf(&[1], &[2], &[2], &[], false),
            conf(&[1], &[2], &[], &[3], false),
            conf(&[1], &[], &[], &[], true),
        ] {
            assert!(validate(&bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_quorum_counts_both_configurations_while_they_are_joint() {
        let reached = |replica: ReplicaId| (replica.0 != 9).then_some(replica.0 * 10);
        assert_eq!(three().quorum(reached), Some(20));
        let mut conf = three().conf_state();
        conf.set_voters(vec![1, 2, 9]);
        conf.set_voters_outgoing(vec![1, 2, 3]);
        let joint = three().after(&conf, &[newcomer(9, 3)]).unwrap();
        assert_eq!(joint.quorum(reached), Some(10));
    }

    #[test]
    fn a_dead_voter_leaves_only_if_another_takes_its_place() {
        let next = |voters: &[u64], learners: &[u64], third| {
            let conf = ConfState::from((voters.to_vec(), learners.to_vec()));
            let members = three().after(&conf, &[newcomer(4, 4), newcomer(5, 3)]).unwrap();
            let liveness = |id: ReplicaId| if id.0 == 3 { third } else { ReplicaLiveness::Alive };
            members.next_change(ReplicaId(1), |id| id.0 == 4, liveness)
        };
        let promote = |replaced| Some(MemberChange::Promote { learner: ReplicaId(4), replaced });
        assert_eq!(next(&[1, 2, 3], &[], ReplicaLiveness::Dead), None);
        assert_eq!(next(&[1, 2, 3], &[4], ReplicaLiveness::Alive), promote(vec![]));
        assert_eq!(next(&[1, 2, 3], &[4], ReplicaLiveness::Silent), None);
        assert_eq!(next(&[1, 2, 3], &[4], ReplicaLiveness::Dead), promote(vec![ReplicaId(3)]));
        assert_eq!(next(&[1, 2, 3], &[4, 5], ReplicaLiveness::Dead), promote(vec![]), "5 will replace 3");
        assert_eq!(next(&[1, 2, 3, 4], &[], ReplicaLiveness::Silent), None);
        assert_eq!(next(&[1, 2, 3, 4], &[], ReplicaLiveness::Dead), Some(MemberChange::Remove(ReplicaId(3))));
    }

    #[test]
    fn a_dead_learner_is_not_promoted_and_does_not_keep_a_dead_voter() {
        let next = |voters: &[u64], dead: &[u64]| {
            let conf = ConfState::from((voters.to_vec(), [5]));
            let members = three().after(&conf, &[newcomer(4, 4), newcomer(5, 5)]).unwrap();
            let liveness = |id: ReplicaId| {
                if dead.contains(&id.0) { ReplicaLiveness::Dead } else { ReplicaLiveness::Alive }
            };
            members.next_change(ReplicaId(1), |_| true, liveness)
        };
        assert_eq!([next(&[1, 2, 3], &[5]), next(&[1, 2, 3], &[3, 5])], [None, None]);
        assert_eq!(next(&[1, 2, 3, 4], &[3, 5]), Some(MemberChange::Remove(ReplicaId(3))));
    }

    #[test]
    fn a_learner_that_caught_up_replaces_its_servers_older_replica() {
        let conf = ConfState::from(([1, 2, 3], [4]));
        let members = three().after(&conf, &[newcomer(4, 3)]).unwrap();
        assert_eq!(members.next_change(ReplicaId(1), |_| false, |_| ReplicaLiveness::Alive), None);
        let change = members.next_change(ReplicaId(1), |_| true, |_| ReplicaLiveness::Alive).unwrap();
        assert_eq!(change, MemberChange::Promote { learner: ReplicaId(4), replaced: vec![ReplicaId(3)] });
        let is_joint = change.conf_change(ConfChangeTransition::Auto).enter_joint().is_some();
        assert!(is_joint, "swapping voters must be atomic");
        let second = members.admit(newcomer(5, 3)).unwrap();
        let stale_learners = vec![ReplicaId(4)];
        assert_eq!(second, MemberChange::Admit { newcomer: newcomer(5, 3), stale_learners });
        let context = second.conf_change(ConfChangeTransition::Auto).take_context();
        assert_eq!(decode_newcomers(context), Ok(vec![newcomer(5, 3)]));
    }
}
