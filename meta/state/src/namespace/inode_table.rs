//! The table of inodes. It sums them by owner at each change, so no rule has to know of that.

use crate::{Inode, Keyed, StateTable};
use mooseng_core::id::{InodeId, Slot};
use mooseng_core::owner::{Owner, OwnerUse};
use mooseng_core::plant;
use mooseng_meta_store::by_slot::{BySlot, Partitioned, SlotSums, Summand};
use mooseng_meta_store::tracked::{OldValues, Tracked};
use mooseng_meta_store::tree::Tree;
use std::ops::Deref;

pub(crate) type OwnerSums = SlotSums<Owner, OwnerUse>;

#[derive(Clone, Default)]
pub struct InodeTable {
    table: Tracked<Inode>,
    pub(crate) owner_sums: OwnerSums,
    /// From this many bytes or inodes in this group on, an owner is near a limit.
    thresholds: Tree<Owner, OwnerUse>,
    near_limit: Tree<Owner, ()>,
}

/// What one inode adds to the use of its user, and to that of its group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Charge {
    pub(crate) owners: [Owner; 2],
    pub(crate) bytes: u64,
}

impl Charge {
    /// Volumes and the trash do not count.
    pub(crate) fn of(id: InodeId, inode: &Inode) -> Option<Self> {
        let is_trash = inode.is_hidden() && plant!("trash-counts-for-its-owner", true, false);
        let charge = Self { owners: Owner::both(inode.uid, inode.gid), bytes: inode.charged_bytes() };
        (id.volume().is_none() && !is_trash).then_some(charge)
    }

    pub(crate) fn used(self) -> OwnerUse {
        OwnerUse { bytes: self.bytes.into(), inodes: 1 }
    }
}

impl InodeTable {
    pub fn insert(&mut self, id: InodeId, inode: Inode) -> Option<Inode> {
        let after = Charge::of(id, &inode);
        let old = self.table.insert(id, inode);
        self.count(id, old.as_ref().and_then(|old| Charge::of(id, old)), after);
        old
    }

    pub(crate) fn insert_keyed(&mut self, keyed: &Keyed<Inode>) {
        self.insert(keyed.key, keyed.record.clone());
    }

    pub fn remove(&mut self, id: &InodeId) -> Option<Inode> {
        let old = self.table.remove(id)?;
        self.count(*id, Charge::of(*id, &old), None);
        Some(old)
    }

    /// Updates an inode and returns its new value; `None` if it does not exist.
    pub fn change(&mut self, id: &InodeId, change: impl FnOnce(&mut Inode)) -> Option<Inode> {
        let mut before = None;
        let changed = self.table.change(id, |inode| {
            before = Charge::of(*id, inode);
            change(inode);
        });
        let inode = changed?.clone();
        self.count(*id, before, Charge::of(*id, &inode));
        Some(inode)
    }

    pub(crate) fn begin_tracking(&mut self) {
        self.table.begin_tracking();
    }

    pub(crate) fn end_tracking(&mut self) -> OldValues<Inode> {
        self.table.end_tracking()
    }

    fn count(&mut self, id: InodeId, before: Option<Charge>, after: Option<Charge>) {
        match (before, after) {
            _ if before == after => {}
            (Some(before), Some(after)) if before.owners == after.owners => {
                self.add(id.slot(), after.owners, after.used().minus(before.used()));
            }
            _ => {
                if let Some(after) = after {
                    self.add(id.slot(), after.owners, after.used());
                }
                if let Some(before) = before {
                    self.add(id.slot(), before.owners, OwnerUse::default().minus(before.used()));
                }
            }
        }
    }

    fn add(&mut self, slot: Slot, owners: [Owner; 2], difference: OwnerUse) {
        for owner in owners {
            self.owner_sums.add(slot, owner, difference);
            if !self.thresholds.is_empty() {
                self.compare_with_threshold(owner);
            }
        }
    }

    /// Call this again when a slot with inodes of the owner has come or gone.
    pub(crate) fn set_threshold(&mut self, owner: Owner, threshold: Option<OwnerUse>) {
        match threshold {
            Some(threshold) => self.thresholds.insert(owner, threshold),
            None => self.thresholds.remove(&owner),
        };
        self.compare_with_threshold(owner);
    }

    fn compare_with_threshold(&mut self, owner: Owner) {
        let is_near = self.thresholds.get(&owner).is_some_and(|threshold| {
            let used = self.owner_sums.total(&owner);
            used.bytes >= threshold.bytes || used.inodes >= threshold.inodes
        });
        match (self.near_limit.contains(&owner), is_near) {
            (false, true) => _ = self.near_limit.insert(owner, ()),
            (true, false) => _ = self.near_limit.remove(&owner),
            _ => {}
        }
    }

    pub(crate) fn near_limit(&self) -> &Tree<Owner, ()> {
        &self.near_limit
    }

    pub(crate) fn footprint(&self) -> usize {
        self.table.footprint()
            + self.owner_sums.footprint()
            + self.thresholds.footprint()
            + self.near_limit.footprint()
    }
}

impl Deref for InodeTable {
    type Target = Tracked<Inode>;

    fn deref(&self) -> &Self::Target {
        &self.table
    }
}

/// The sums move as an index of their own.
impl Partitioned for InodeTable {
    type Partition = StateTable<Inode>;

    fn by_slot(&self) -> &BySlot<StateTable<Inode>> {
        self.table.by_slot()
    }

    fn replace(&mut self, slot: Slot, partition: StateTable<Inode>) -> StateTable<Inode> {
        self.table.replace(slot, partition)
    }
}
