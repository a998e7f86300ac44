//! The root group's table of groups. The groups that the cluster began with need no record. No number is reused.

use crate::{Layout, Removal, Result, Scalars, State, StateConfig, fields};
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_core::level::Level;
use mooseng_core::namespace::Refusal;
use mooseng_core::time::WallTime;
use mooseng_meta_raft::Members;
use mooseng_meta_store::keyed_records;
use std::collections::BTreeSet;

/// The highest number of a group. With that many, each has four slots on average.
pub const GROUPS_MAX: u64 = 1_024;
/// For how long the balancer leaves a leader where the operator has put it.
const PLACEMENT_NANOS: u64 = 3_600 * 1_000_000_000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LayoutCommand {
    /// Adds the next group. Its first voters are the `founders`, with the replica IDs that they have in the root group.
    CreateGroup { group: GroupId, founders: Members, nonce: u64 },
    /// Records that the group has had a leader, and has copied the chunk servers.
    StartGroup { group: GroupId },
    /// Records that the operator wants this server to lead the group.
    PlaceLeader { group: GroupId, server: u64, time: WallTime },
    /// Sets or removes the [`Placement`] of a group.
    PlaceReplicas { group: GroupId, placement: Option<Placement> },
    /// Takes a group to the next stage of its removal.
    AdvanceRemoval { group: GroupId, from: Option<Removal> },
}

fields!(enum LayoutCommand {
    1 => CreateGroup { group, founders, nonce },
    2 => StartGroup { group },
    3 => PlaceLeader { group, server, time },
    4 => PlaceReplicas { group, placement },
    5 => AdvanceRemoval { group, from },
});

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct AddedGroup {
    founders: Members,
    /// The log index of `CreateGroup`.
    created: u64,
    /// The level at that index. All founders must compute the same first state, however late they do so.
    level: Level,
    is_ready: bool,
    nonce: u64,
}

fields!(struct AddedGroup { founders, created, level, is_ready, nonce });

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PlacedLeader {
    server: u64,
    time: WallTime,
}

fields!(struct PlacedLeader { server, time });

/// The servers on which a group is to vote. A group without this record votes where the root group does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    pub servers: BTreeSet<ServerId>,
    /// The servers that the operator has chosen, if any. Others stand in for those that are dead or have left.
    pub pinned: BTreeSet<ServerId>,
}

fields!(struct Placement { servers, pinned });

keyed_records! {
    140 => AddedGroup: GroupId where |group, _| may_be_added(*group),
    141 => PlacedLeader: GroupId where |group, _| may_be_added(*group),
    142 => Placement: GroupId where |group, _| may_be_added(*group),
    188 => Removal: GroupId where |group, _| may_be_added(*group),
}

fn may_be_added(group: GroupId) -> bool {
    (2..=GROUPS_MAX).contains(&group.0)
}

impl Layout {
    pub fn placement(&self, group: GroupId) -> Option<&Placement> {
        self.placements.get(&group)
    }

    /// The servers on which a group is to vote, given the members of this root group.
    pub fn servers_of(&self, group: GroupId, root: &Members) -> BTreeSet<ServerId> {
        if self.is_removed(group) {
            return BTreeSet::new();
        }
        self.placement(group).map_or_else(|| root.voting_servers(), |placement| placement.servers.clone())
    }

    /// Has the caller with this nonce added the group?
    pub fn is_added_by(&self, group: GroupId, nonce: u64) -> bool {
        self.added_groups.get(&group).is_some_and(|added| added.nonce == nonce)
    }

    /// The highest number that a group has had. Only the root group knows the added ones.
    pub fn last_group(&self) -> GroupId {
        let first = GroupId(self.groups_count().into());
        self.added_groups.iter().map(|(group, _)| *group).fold(first, GroupId::max)
    }

    /// The groups that exist, according to the root group.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        (1..=self.last_group().0).map(GroupId).filter(|group| !self.is_removed(*group))
    }

    /// Those of them that have started, and so may have slots.
    pub fn ready_groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.groups().filter(|group| self.added_groups.get(group).is_none_or(|added| added.is_ready))
    }

    /// Has the operator recently moved the group's leadership to this server?
    pub fn is_placed(&self, group: GroupId, server: ServerId, now: WallTime) -> bool {
        let placed = self.placed_leaders.get(&group);
        placed.is_some_and(|placed| {
            placed.server == server.0 && now.0.abs_diff(placed.time.0) < PLACEMENT_NANOS
        })
    }

    pub(crate) fn apply_layout(
        &mut self,
        config: &StateConfig,
        scalars: &Scalars,
        command: &LayoutCommand,
    ) -> Result<()> {
        let last = self.last_group();
        match *command {
            _ if self.group() != GroupId::ROOT => return Err(Refusal::Invalid),
            LayoutCommand::CreateGroup { group, ref founders, nonce } => {
                if group.0 != last.0 + 1 || group.0 > GROUPS_MAX || founders.voters().is_empty() {
                    return Err(Refusal::Conflict);
                }
                let added = AddedGroup {
                    founders: founders.clone(),
                    created: scalars.applied,
                    level: config.level,
                    is_ready: false,
                    nonce,
                };
                self.added_groups.insert(group, added);
            }
            LayoutCommand::StartGroup { group } => {
                self.added_groups.change(&group, |added| added.is_ready = true).ok_or(Refusal::NotFound)?;
            }
            LayoutCommand::PlaceLeader { group, .. }
            | LayoutCommand::AdvanceRemoval { group, .. }
            | LayoutCommand::PlaceReplicas { group, .. }
                if !(2..=last.0.min(GROUPS_MAX)).contains(&group.0) || self.is_removed(group) =>
            {
                return Err(Refusal::NotFound);
            }
            LayoutCommand::PlaceReplicas { group, placement: Some(ref placement) } => {
                self.placements.insert(group, placement.clone());
            }
            LayoutCommand::PlaceReplicas { group, placement: None } => {
                self.placements.remove(&group);
            }
            LayoutCommand::AdvanceRemoval { group, from } => self.advance_removal(scalars, group, from)?,
            LayoutCommand::PlaceLeader { group, server, time } => {
                self.placed_leaders.insert(group, PlacedLeader { server, time });
            }
        }
        Ok(())
    }
}

impl State {
    /// The first replica of a group on a server, if that server's replica of the root group is a founder.
    ///
    /// Both share a journal. So a server that has lost the group's records has another ID in the root group.
    pub fn first_replica(
        &self,
        group: GroupId,
        (server, root_replica): (ServerId, ReplicaId),
    ) -> Option<(ReplicaId, Members, State)> {
        if self.layout.is_removed(group) {
            return None;
        }
        let founders = &self.layout.added_groups.get(&group)?.founders;
        let (replica, _) =
            founders.iter().find(|(replica, member)| member.server == server && *replica == root_replica)?;
        Some((replica, founders.clone(), self.first_state(group)?))
    }

    /// The state in which an added group began, even if it is removed by now.
    pub fn first_state(&self, group: GroupId) -> Option<State> {
        let AddedGroup { founders, created, level, .. } = self.layout.added_groups.get(&group)?;
        let mut state = self.of_added_group(group, *created);
        state.config.level = *level;
        let unused = founders.iter().map(|(replica, _)| replica.0.saturating_add(1));
        state.scalars.next_replica = unused.fold(state.scalars.next_replica, u64::max);
        state.backups.inherit_generation(&self.backups);
        Some(state)
    }
}
