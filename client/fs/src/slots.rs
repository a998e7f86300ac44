//! The client's copy of the slot map. A session, its successors, their cache and their mount share one.

use mooseng_core::id::{GroupId, InodeId, Slot};
use mooseng_core::slot_table::Ownership;
use mooseng_core::sync::Mutex;
use mooseng_net::convert::Malformed;
use mooseng_net::slot_map::SlotMap;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A handle; clones share the map. No other lock is taken under its lock.
#[derive(Clone, Default)]
pub(crate) struct KnownSlots(Arc<Mutex<Arc<SlotMap>>>);

impl KnownSlots {
    pub(crate) fn map(&self) -> Arc<SlotMap> {
        self.0.lock().clone()
    }

    pub(crate) fn owner(&self, slot: Slot) -> GroupId {
        self.0.lock().slots.owner(slot)
    }

    pub(crate) fn owner_of(&self, inode: InodeId) -> GroupId {
        self.0.lock().slots.owner_of(inode)
    }

    pub(crate) fn is_closed(&self, group: GroupId) -> bool {
        self.0.lock().closed.contains(&group)
    }

    pub(crate) fn line_of(&self, inode: InodeId) -> Ownership {
        self.0.lock().slots.line_of(inode)
    }

    /// A test for the inodes that `group` owns now.
    pub(crate) fn owned_by(&self, group: GroupId) -> impl Fn(InodeId) -> bool + use<> {
        let map = self.map();
        move |inode| map.slots.owner_of(inode) == group
    }

    /// Changes the map. Returns the groups that have gained a slot.
    pub(crate) fn update(
        &self,
        change: impl FnOnce(&mut SlotMap) -> Result<(), Malformed>,
    ) -> Result<BTreeSet<GroupId>, Malformed> {
        let mut map = self.0.lock();
        let before = map.clone();
        change(Arc::make_mut(&mut map))?;
        Ok(map.new_owners(&before).collect())
    }
}
