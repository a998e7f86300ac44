//! Membership changes that a leader may propose, and their encoding as configuration entries. An entry's
//! context lists the new members:
//!
//! ```text
//!  any number of: u64 replica | u64 server | u8 auto_promote | u32 length | address
//! ```

use super::{AUTO_PROMOTE, MEMBERS_MAX, Members, decode_address};
use crate::wire::{WireError, WireReader, malformed, put_string};
use bytes::Bytes;
use mooseng_core::env::Address;
use mooseng_core::id::{ReplicaId, ServerId};
use mooseng_core::plant;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};

/// A replica that is to be added as a learner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Newcomer {
    pub replica: ReplicaId,
    pub server: ServerId,
    pub address: Address,
    /// Promote it once it has caught up, replacing any older replica on its server.
    pub auto_promote: bool,
}

/// The liveness of another replica as the leader sees it, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ReplicaLiveness {
    Alive,
    /// No recent message.
    Silent,
    /// Silent for so long that it may be replaced.
    Dead,
}

/// A change of the configuration that a leader may propose.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MemberChange {
    /// Add a learner and remove older learners on the same server.
    Admit {
        newcomer: Newcomer,
        stale_learners: Vec<ReplicaId>,
    },
    /// Promote a learner to voter, replacing the older replicas on its server or on a dead one.
    Promote {
        learner: ReplicaId,
        replaced: Vec<ReplicaId>,
    },
    /// Change several voters at once. The demoted ones stay as learners.
    Reconfigure {
        promoted: Vec<ReplicaId>,
        demoted: Vec<ReplicaId>,
        removed: Vec<ReplicaId>,
    },
    /// Record a member's new address.
    Move {
        member: Newcomer,
        votes: bool,
    },
    Remove(ReplicaId),
    /// Leave a joint configuration that has no auto-leave, or whose leader was lost before leaving it.
    LeaveJoint,
}

impl MemberChange {
    /// Builds the configuration entry. `leave`: whether a joint configuration is left automatically
    /// ([`ConfChangeTransition::Auto`]) or by a [`MemberChange::LeaveJoint`] (`Explicit`).
    pub fn conf_change(&self, leave: ConfChangeTransition) -> ConfChangeV2 {
        let single = |change_type, replica: ReplicaId| ConfChangeSingle {
            change_type,
            node_id: replica.0,
            ..Default::default()
        };
        let removal = |replica: &ReplicaId| single(ConfChangeType::RemoveNode, *replica);
        let mut changes = Vec::new();
        let mut context = Vec::new();
        match self {
            MemberChange::Admit { newcomer, stale_learners } => {
                changes.push(single(ConfChangeType::AddLearnerNode, newcomer.replica));
                changes.extend(stale_learners.iter().map(removal));
                context = encode_newcomer(newcomer);
            }
            MemberChange::Promote { learner, replaced } => {
                changes.push(single(ConfChangeType::AddNode, *learner));
                changes.extend(replaced.iter().map(removal));
            }
            MemberChange::Reconfigure { promoted, demoted, removed } => {
                changes.extend(promoted.iter().map(|replica| single(ConfChangeType::AddNode, *replica)));
                changes
                    .extend(demoted.iter().map(|replica| single(ConfChangeType::AddLearnerNode, *replica)));
                changes.extend(removed.iter().map(removal));
            }
            MemberChange::Move { member, votes } => {
                let same_role = if *votes { ConfChangeType::AddNode } else { ConfChangeType::AddLearnerNode };
                changes.push(single(same_role, member.replica));
                context = encode_newcomer(member);
            }
            MemberChange::Remove(replica) => changes.push(removal(replica)),
            MemberChange::LeaveJoint => {}
        }
        ConfChangeV2 {
            transition: leave,
            changes: changes.into(),
            context: context.into(),
            ..Default::default()
        }
    }
}

fn encode_newcomer(newcomer: &Newcomer) -> Vec<u8> {
    let mut out = [newcomer.replica.0.to_le_bytes(), newcomer.server.0.to_le_bytes()].concat();
    out.push(u8::from(newcomer.auto_promote));
    put_string(&mut out, newcomer.address.as_str().as_bytes());
    out
}

/// Decodes the new members from a configuration entry's context.
pub fn decode_newcomers(bytes: Bytes) -> Result<Vec<Newcomer>, WireError> {
    let mut reader = WireReader { rest: bytes };
    let mut newcomers = Vec::new();
    while !reader.rest.is_empty() {
        let replica = ReplicaId(reader.read_u64("newcomer.replica")?);
        let server = ServerId(reader.read_u64("newcomer.server")?);
        let auto_promote = reader.read_u8("newcomer.auto_promote")? == 1;
        newcomers.push(Newcomer { replica, server, address: decode_address(&mut reader)?, auto_promote });
        if newcomers.len() > MEMBERS_MAX {
            return malformed("newcomers", "too many");
        }
    }
    Ok(newcomers)
}

impl Members {
    /// The next change that the leader should propose on its own: leave a joint configuration, promote an
    /// `auto_promote` learner that has caught up, or remove a dead voter that is not needed.
    ///
    /// A learner takes the place of its server's older replica, or else of a dead voter. While a voter is
    /// silent, the learner waits: a fourth voter beside a dead one would tolerate no more failures.
    pub fn next_change(
        &self,
        leader: ReplicaId,
        caught_up: impl Fn(ReplicaId) -> bool,
        liveness: impl Fn(ReplicaId) -> ReplicaLiveness,
    ) -> Option<MemberChange> {
        if self.is_joint() {
            return Some(MemberChange::LeaveJoint);
        }
        let on = |server| self.iter().filter(move |(_, other)| other.server == server).map(|(id, _)| id);
        let of_replica = |id| if id == leader { ReplicaLiveness::Alive } else { liveness(id) };
        // A voter is not dead while its server runs a learner that will replace it.
        let voters = self.iter().filter(|(_, member)| member.votes());
        let worst = voters
            .filter_map(|(id, voter)| Some((on(voter.server).map(of_replica).min()?, id, voter.server)))
            .max();
        let (worst, voter, server) = worst?;
        let mut ready = self
            .iter()
            .filter(|(id, member)| member.is_learner() && member.roles & AUTO_PROMOTE != 0 && caught_up(*id))
            // An idle log does not move, so a learner that has died still looks caught up.
            .filter(|(id, _)| liveness(*id) == ReplicaLiveness::Alive);
        let promotion = ready.find_map(|(learner, member)| {
            let older: Vec<ReplicaId> =
                on(member.server).filter(|id| *id != learner && *id != leader).collect();
            let replaced = match worst {
                ReplicaLiveness::Silent if older.is_empty() => return None,
                ReplicaLiveness::Dead if older.is_empty() => on(server).collect(),
                _ => older,
            };
            Some(MemberChange::Promote { learner, replaced })
        });
        // Four voters tolerate no more failures than three.
        let is_surplus = worst == ReplicaLiveness::Dead
            && plant!("third-voter-removed-when-dead", self.voters().len().is_multiple_of(2), true)
            && self.voters().len() > 2;
        let has_candidate = self.learners().into_iter().any(|id| liveness(id) != ReplicaLiveness::Dead);
        promotion.or((is_surplus && !has_candidate).then_some(MemberChange::Remove(voter)))
    }

    /// The change that admits a newcomer, or `None` if it is a member already.
    pub fn admit(&self, newcomer: Newcomer) -> Option<MemberChange> {
        if self.get(newcomer.replica).is_some() {
            plant!("repeated-join-admitted-again", return None, ());
        }
        let is_own =
            |server| plant!("admission-evicts-learners-of-other-servers", server == newcomer.server, true);
        let stale = self.iter().filter(|(_, member)| is_own(member.server) && member.is_learner());
        let stale_learners = stale.map(|(replica, _)| replica).collect();
        Some(MemberChange::Admit { newcomer, stale_learners })
    }
}
