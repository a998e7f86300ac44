//! Which group a state belongs to, and which slots it owns.

use crate::{AllocatedReplica, Layout, Nonce, SlotSet, SmallTable, State, StateConfig, fields};
use mooseng_core::id::{GroupId, IdKind, InodeId, ReplicaId, SLOTS, ServerId, Slot};
use mooseng_core::slot_table::{Ownership, SlotTable};
use mooseng_meta_store::keyed_records;
use std::sync::Arc;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Membership {
    group: GroupId,
    /// The number of groups that the cluster began with. It determines the slot table.
    groups: u16,
    /// The root group's log index in the newest cluster map by which this group has ended sessions.
    map_index: u64,
}

fields!(struct Membership { group, groups, map_index } where Membership::is_valid);
keyed_records! { 117 => Membership: (), }

impl Membership {
    fn is_valid(&self) -> bool {
        (1..=SLOTS).contains(&self.groups) && (1..=u64::from(SLOTS)).contains(&self.group.0)
    }
}

/// The slot table that follows from the [`Membership`].
#[derive(Clone, Default)]
pub(crate) struct Owners(Arc<SlotTable>);

impl Owners {
    pub(crate) fn footprint(&self) -> usize {
        usize::from(SLOTS) * size_of::<Ownership>()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        let is_valid = |line: Ownership| {
            (1..=u64::from(SLOTS)).contains(&line.group.0) && line.epoch <= Ownership::EPOCH_MAX
        };
        let invalid = self.0.moved().find(|(_, line)| !is_valid(*line));
        invalid
            .map_or(Ok(()), |(slot, line)| Err(format!("slot {} has the invalid owner {line:?}", slot.get())))
    }
}

impl Layout {
    /// Makes this the root group of a cluster that begins anew with this many groups.
    pub(crate) fn become_root_group(&mut self, groups: u16) {
        let membership = Membership { group: GroupId::ROOT, groups, map_index: 0 };
        assert!(membership.is_valid(), "{groups} groups");
        // All other tables refer to the number or the log of an old group.
        *self = Self { replicas: std::mem::take(&mut self.replicas), ..Self::default() };
        self.membership.insert((), membership);
        self.rebuild_owners();
    }

    pub(crate) fn rebuild_owners(&mut self) {
        self.owners = Owners(Arc::new(SlotTable::initial(self.groups_count())));
        self.moved_slots.clone().iter().for_each(|(slot, line)| self.set_owner(*slot, *line));
    }

    /// Records a slot's owner, unless a later one is known.
    pub fn set_owner(&mut self, slot: Slot, line: Ownership) {
        if Arc::make_mut(&mut self.owners.0).update(slot, line) {
            self.moved_slots.insert(slot, line);
        }
    }

    /// Is this news of a move between other groups? Only its own log entries change what a group owns.
    pub fn may_learn(&self, slot: Slot, line: Ownership) -> bool {
        let is_foreign = line.group != self.group() && !self.owns_slot(slot);
        is_foreign && line.epoch > self.ownership(slot).epoch
    }

    pub fn ownership(&self, slot: Slot) -> Ownership {
        self.slot_table().line(slot)
    }

    pub fn group(&self) -> GroupId {
        self.membership.get(&()).map_or(GroupId::ROOT, |record| record.group)
    }

    /// The root group's log index below which this group registers no session.
    pub fn map_index(&self) -> u64 {
        self.membership.get(&()).map_or(0, |record| record.map_index)
    }

    pub(crate) fn raise_map_index(&mut self, index: u64) {
        self.membership.change(&(), |record| record.map_index = record.map_index.max(index));
    }

    pub fn groups_count(&self) -> u16 {
        self.membership.get(&()).map_or(1, |record| record.groups)
    }

    /// Is this the state of a joining replica before its first snapshot? It says nothing about any group.
    pub fn is_vacant(&self) -> bool {
        self.membership.is_empty()
    }

    /// The owner and the ownership epoch of each slot.
    pub fn slot_table(&self) -> &SlotTable {
        &self.owners.0
    }

    pub fn owner_of(&self, inode: InodeId) -> GroupId {
        self.slot_table().owner_of(inode)
    }

    pub fn owns_slot(&self, slot: Slot) -> bool {
        self.slot_table().owner(slot) == self.group()
    }

    /// Identifies the slots that have moved to this group.
    pub fn slot_gains(&self) -> u64 {
        self.slot_table().gains_hash(self.group())
    }

    /// Would this group have the inode, if it existed? Every group knows that [`InodeId::UNUSED`] does not.
    pub fn owns(&self, inode: InodeId) -> bool {
        inode == InodeId::UNUSED || self.owner_of(inode) == self.group()
    }

    pub(crate) fn allocated_replica(&self, server: ServerId) -> Option<(Nonce, ReplicaId)> {
        self.replicas.get(&server).map(|record| (record.nonce, record.replica))
    }

    pub(crate) fn record_replica(&mut self, server: ServerId, replica: AllocatedReplica) {
        self.replicas.insert(server, replica);
    }

    pub(crate) fn forget_replicas(&mut self) {
        self.replicas = SmallTable::default();
    }
}

impl State {
    /// The first state of one of the groups 1 to `groups`. Only the root group has the root directory.
    pub fn of_group(config: StateConfig, group: GroupId, groups: u16) -> Self {
        let membership = Membership { group, groups, map_index: 0 };
        assert!(membership.is_valid() && group.0 <= groups.into(), "{group} is not one of {groups} groups");
        Self::of_member(config, membership)
    }

    /// The first state of a group that this root group has added at a log index. It owns no slot.
    pub(crate) fn of_added_group(&self, group: GroupId, map_index: u64) -> Self {
        Self::of_member(self.config, Membership { group, groups: self.layout.groups_count(), map_index })
    }

    fn of_member(config: StateConfig, membership: Membership) -> Self {
        let mut state = Self::vacant(config);
        if membership.group != GroupId::ROOT {
            state.namespace.remove_inode(InodeId::ROOT);
        }
        state.layout.membership.insert((), membership);
        state.layout.rebuild_owners();
        state
    }

    pub fn owned_slots(&self) -> impl Iterator<Item = Slot> {
        // A volume's slot has a member or a counter once it is in use.
        let members = self.volumes.volume_parts().partitions().map(|(slot, _)| slot);
        let first = Slot::new(SLOTS).unwrap_or_default();
        let counters = self.namespace.counters().iter_from(&SLOTS).map(|(slot, _)| *slot);
        let counters = counters.chain(self.data.slice_counters().iter_from(&SLOTS).map(|(slot, _)| *slot));
        let mut volumes = SlotSet::from_iter(members.chain(counters.filter_map(Slot::new)));
        let group = self.layout.group();
        let moved =
            self.layout.moved_slots.iter_starting(Some(&first)).filter(|(_, line)| line.group == group);
        volumes.extend(moved.map(|(slot, _)| *slot));
        self.layout.slot_table().slots_of(group).take_while(move |slot| *slot < first).chain(volumes)
    }

    /// May a new directory of this group get this id?
    pub(crate) fn may_allocate(&self, id: InodeId) -> bool {
        let slot = id.birth_slot();
        let is_unused =
            self.next_id(0, IdKind::Directory, slot).is_some_and(|next| next.counter() <= id.counter());
        id.kind() == IdKind::Directory && is_unused && self.layout.owns_slot(slot) && self.layout.owns(id)
    }
}
