//! How the layers above change the namespace. These methods apply no rule, and count nothing in totals.

use crate::{
    Counter, EntryKey, EntryRecord, Fact, Inode, Keyed, Namespace, Orphan, StateRecord, StateTable,
    SymlinkTarget, Xattr, XattrKey,
};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Acl, AclKind, FileKind};
use mooseng_core::owner::{Owner, OwnerUse};
use mooseng_meta_store::by_slot::{BySlot, SlotKey};
use mooseng_meta_store::tracked::OldValues;

/// What one command has replaced.
pub(crate) struct Replaced {
    pub(crate) inodes: OldValues<Inode>,
    pub(crate) entries: OldValues<EntryRecord>,
    pub(crate) xattrs: OldValues<Xattr>,
    pub(crate) acls: OldValues<Acl>,
    pub(crate) targets: OldValues<SymlinkTarget>,
}

impl Namespace {
    pub fn insert_inode(&mut self, id: InodeId, inode: Inode) -> Option<Inode> {
        self.inodes.insert(id, inode)
    }

    /// Returns the new record, if the inode exists.
    pub fn change_inode(&mut self, id: &InodeId, change: impl FnOnce(&mut Inode)) -> Option<Inode> {
        self.inodes.change(id, change)
    }

    /// Also removes its symlink target, ACLs and extended attributes.
    pub fn remove_inode(&mut self, id: InodeId) {
        let record = self.inodes.remove(&id);
        for kind in record.iter().flat_map(|record| record.acls.kinds()) {
            self.acls.remove(&(id, kind));
        }
        if record.is_some_and(|record| record.kind == FileKind::Symlink) {
            self.targets.remove(&id);
        }
        for key in Vec::from_iter(self.xattrs_of(id).map(|(key, _)| key.clone())) {
            self.xattrs.remove(&key);
        }
    }

    pub fn insert_entry(&mut self, key: EntryKey, entry: EntryRecord) -> Option<EntryRecord> {
        self.entries.insert(key, entry)
    }

    pub fn remove_entry(&mut self, key: &EntryKey) -> Option<EntryRecord> {
        self.entries.remove(key)
    }

    pub(crate) fn add_orphan(&mut self, id: InodeId) {
        self.orphans.insert(id, Orphan);
    }

    pub(crate) fn insert_target(&mut self, id: InodeId, target: SymlinkTarget) {
        self.targets.insert(id, target);
    }

    pub(crate) fn insert_xattr(&mut self, key: XattrKey, xattr: Xattr) {
        self.xattrs.insert(key, xattr);
    }

    pub(crate) fn remove_xattr(&mut self, key: &XattrKey) {
        self.xattrs.remove(key);
    }

    pub(crate) fn insert_acl(&mut self, key: (InodeId, AclKind), acl: Acl) {
        self.acls.insert(key, acl);
    }

    /// Adds an inode with records that belong to it. Returns whether it is new.
    pub(crate) fn adopt(
        &mut self,
        inode: &Keyed<Inode>,
        acls: &[Keyed<Acl>],
        xattrs: &[Keyed<Xattr>],
    ) -> bool {
        acls.iter().for_each(|acl| self.acls.insert_keyed(acl));
        xattrs.iter().for_each(|xattr| self.xattrs.insert_keyed(xattr));
        self.inodes.insert(inode.key, inode.record.clone()).is_none()
    }

    /// From this use on, the owner counts as near its limit.
    pub(crate) fn set_threshold(&mut self, owner: Owner, threshold: Option<OwnerUse>) {
        self.inodes.set_threshold(owner, threshold);
    }

    /// Lets the next inode of a slot have this counter.
    pub fn set_counter(&mut self, slot: u16, next: u64) {
        self.counters.insert(slot, Counter(next));
    }

    pub(crate) fn begin_tracking(&mut self) {
        self.inodes.begin_tracking();
        self.entries.begin_tracking();
        self.xattrs.begin_tracking();
        self.acls.begin_tracking();
        self.targets.begin_tracking();
    }

    pub(crate) fn end_tracking(&mut self) -> Replaced {
        Replaced {
            inodes: self.inodes.end_tracking(),
            entries: self.entries.end_tracking(),
            xattrs: self.xattrs.end_tracking(),
            acls: self.acls.end_tracking(),
            targets: self.targets.end_tracking(),
        }
    }

    /// Adds the records of another group, except its extended attributes. Fails if both have the same key.
    pub(crate) fn join(&mut self, other: &Self) -> Result<(), String> {
        for (id, inode) in other.inodes.iter() {
            if self.inodes.insert(*id, inode.clone()).is_some() {
                return Err(format!("two groups have {id:?} in table {}", Inode::TABLE));
            }
        }
        join(self.entries.untracked(), &other.entries)?;
        join(&mut self.counters, &other.counters)?;
        join(&mut self.orphans, &other.orphans)?;
        join(self.targets.untracked(), &other.targets)?;
        join(self.acls.untracked(), &other.acls)
    }

    /// Adds the records of another group. The state must be a copy, which rules then only read.
    pub(crate) fn assume(&mut self, fact: &Fact) {
        fact.inode.iter().for_each(|inode| self.inodes.insert_keyed(inode));
        fact.access_acl.iter().for_each(|acl| self.acls.insert_keyed(acl));
        fact.entry.iter().for_each(|entry| self.entries.insert_keyed(entry));
    }
}

fn join<R: StateRecord<Key: SlotKey + std::fmt::Debug>>(
    all: &mut BySlot<StateTable<R>>,
    part: &BySlot<StateTable<R>>,
) -> Result<(), String> {
    match part.iter().find(|(key, record)| all.insert(R::Key::clone(key), R::clone(record)).is_some()) {
        Some((key, _)) => Err(format!("two groups have {key:?} in table {}", R::TABLE)),
        None => Ok(()),
    }
}
