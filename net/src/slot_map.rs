//! Which group owns each slot, and where each group runs. Servers send this map to clients, whole or as the one line
//! that a misdirected request needs. It does not know which replica leads.

use crate::convert::{self, Malformed};
use crate::proto::slots as wire;
use crate::rpc::{Code, Status};
use mooseng_core::env::Address;
use mooseng_core::id::{GroupId, SLOTS, Slot};
use mooseng_core::slot_table::{Ownership, SlotTable};
use std::collections::{BTreeMap, BTreeSet};

/// Max addresses kept per group.
const SERVERS_MAX: usize = 32;

/// The default is the map of a cluster with one group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SlotMap {
    /// Grows with every change. At least 1 if there are several groups.
    pub version: u64,
    pub slots: SlotTable,
    /// The addresses of each group's replicas.
    pub servers: BTreeMap<GroupId, Vec<Address>>,
    /// The groups that will never own a slot again. They are being removed, or are gone.
    pub closed: BTreeSet<GroupId>,
}

impl SlotMap {
    /// The message for a client that has `version`, if it needs one.
    pub fn newer_than(&self, version: u64) -> Option<wire::SlotMap> {
        if (self.slots.is_single() && self.closed.is_empty()) || self.version <= version {
            return None;
        }
        let lines = listed_slots(&self.slots).map(|slot| self.slots.line(slot));
        let (owners, epochs) = lines.map(|line| (line.group.0, line.epoch)).unzip();
        let groups = self.servers.keys().map(|group| self.put_servers(*group)).collect();
        let closed_groups = self.closed.iter().map(|group| group.0).collect();
        Some(wire::SlotMap { version: self.version, owners, epochs, groups, closed_groups })
    }

    /// Adopts the newer lines of a map, and its addresses if the whole map is newer.
    pub fn merge(&mut self, map: wire::SlotMap) -> Result<(), Malformed> {
        let lines = map.owners.into_iter().zip(map.epochs);
        let lines = lines.map(|(group, epoch)| Ownership { group: convert::group(group), epoch });
        let mut slots = SlotTable::from_lines(lines.collect())
            .ok_or_else(|| Malformed::new("slot_map.owners", "it needs one owner and one epoch per slot"))?;
        for slot in listed_slots(&self.slots) {
            slots.update(slot, self.slots.line(slot));
        }
        self.slots = slots;
        if map.version > self.version {
            self.version = map.version;
            map.groups.into_iter().for_each(|group| self.take_servers(group));
        }
        self.closed.extend(map.closed_groups.into_iter().map(GroupId));
        self.servers.retain(|group, _| !self.closed.contains(group));
        Ok(())
    }

    /// Adopts the hint of a `WrongGroup` status if its ownership epoch is greater.
    pub fn follow(&mut self, hint: wire::SlotOwner) -> Result<(), Malformed> {
        let (slot, owner) =
            (convert::slot("owner.slot", hint.slot)?, convert::required("owner", hint.owner)?);
        self.slots.update(slot, Ownership { group: convert::group(owner.group), epoch: hint.epoch });
        Ok(())
    }

    /// The groups that have gained a slot since `before`. A group may appear repeatedly.
    pub fn new_owners(&self, before: &Self) -> impl Iterator<Item = GroupId> {
        let moved =
            listed_slots(&self.slots).filter(|slot| self.slots.line(*slot) != before.slots.line(*slot));
        moved.map(|slot| self.slots.owner(slot))
    }

    fn put_servers(&self, group: GroupId) -> wire::GroupServers {
        let servers = self.servers.get(&group).into_iter().flatten();
        wire::GroupServers {
            group: group.0,
            servers: servers.map(|server| server.as_str().to_owned()).collect(),
        }
    }

    fn take_servers(&mut self, listed: wire::GroupServers) {
        let servers = listed.servers.into_iter().take(SERVERS_MAX).map(Address::new).collect();
        self.servers.insert(convert::group(listed.group), servers);
    }
}

/// The hashed slots, and those of volumes up to the last one that has moved. The root group owns the rest.
pub fn listed_slots(table: &SlotTable) -> impl Iterator<Item = Slot> + use<> {
    let end = table.moved().map(|(slot, _)| slot.get() + 1).fold(SLOTS, u16::max);
    (0..end).filter_map(Slot::new)
}

/// One line of the map, without the addresses of its group.
pub fn put_line(slot: Slot, line: Ownership) -> wire::SlotOwner {
    let owner = Some(wire::GroupServers { group: line.group.0, servers: Vec::new() });
    wire::SlotOwner { slot: slot.get().into(), epoch: line.epoch, owner }
}

/// Refuses a request that names another owner of its slot than `line`.
pub fn wrong_group(slot: Slot, line: Ownership) -> Status {
    let message = format!("slot {} belongs to {} in epoch {}", slot.get(), line.group, line.epoch);
    Status { owner: Some(Box::new(put_line(slot, line))), ..Status::new(Code::WrongGroup, message) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_has_lines_for_volumes_only_once_they_move() {
        let slot = Slot::new(SLOTS + 7).unwrap();
        let mut sent = SlotMap { version: 1, slots: SlotTable::initial(2), ..SlotMap::default() };
        assert_eq!(sent.newer_than(0).unwrap().owners.len(), usize::from(SLOTS));
        sent.slots.update(slot, Ownership { group: GroupId(2), epoch: 2 });
        let mut received = SlotMap::default();
        received.merge(sent.newer_than(0).unwrap()).unwrap();
        assert_eq!(received.slots.owner(slot), GroupId(2));
    }

    #[test]
    fn a_map_does_not_undo_a_newer_hint() {
        let servers = [1, 2, 3].map(|group| (GroupId(group), vec![Address::new(format!("s{group}:1"))]));
        let old = SlotMap {
            version: 1,
            slots: SlotTable::initial(2),
            servers: servers.into(),
            closed: [GroupId(4)].into(),
        };
        let (mut moved, slot) = (old.clone(), Slot::default());
        moved.slots.update(slot, Ownership { group: GroupId(3), epoch: 2 });
        let hint = wrong_group(slot, moved.slots.line(slot)).owner.unwrap();
        let mut known = SlotMap::default();
        known.follow(*hint).unwrap();
        known.merge(old.newer_than(0).unwrap()).unwrap();
        assert_eq!(known, moved);
        assert_eq!(known.new_owners(&old).collect::<Vec<_>>(), [GroupId(3)]);
        assert_eq!((old.newer_than(1), SlotMap::default().newer_than(0)), (None, None));
        assert!(known.merge(wire::SlotMap { version: 2, ..Default::default() }).is_err());
    }
}
