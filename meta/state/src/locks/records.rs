//! File locks: one record per locked range, sorted by inode and owner. `apply` decides which locks are
//! granted; this module stores them and counts them per session.

use crate::{Locks, StateTable, fields};
use mooseng_core::id::{InodeId, SessionId, Slot};
use mooseng_core::namespace::{FileLock, HeldRange, LockKind, LockOwner, LockRange, set_range};
use mooseng_meta_store::by_slot::{BySlot, Partitioned};
use mooseng_meta_store::tree::Tree;
use mooseng_meta_store::{keyed_records, slot_keys};
use std::ops::Deref;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LockKey {
    pub(crate) inode: InodeId,
    pub(crate) session: SessionId,
    pub(crate) owner: LockOwner,
    first: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LockRecord {
    last: u64,
    exclusive: bool,
    pid: u32,
}

slot_keys! { LockKey: |key| key.inode.slot(); }
fields!(closed struct LockKey { inode, session, owner, first });
fields!(struct LockRecord { last, exclusive, pid });
keyed_records! { 18 => LockRecord: LockKey where |key, lock| LockRange::new(key.first, lock.last).is_some(), }

const FIRST_OWNER: LockOwner = LockOwner { kind: LockKind::Flock, number: 0 };

impl LockKey {
    /// Before every lock of the inode.
    pub(crate) fn first(inode: InodeId) -> Self {
        Self { inode, session: SessionId(0), owner: FIRST_OWNER, first: 0 }
    }
}

/// All locks of a state, and how many each session holds.
#[derive(Clone, Default)]
pub struct LockTable {
    table: BySlot<StateTable<LockRecord>>,
    /// Lock counts by session and inode. Derived, so neither hashed nor in an image.
    counts: Tree<(SessionId, InodeId), u32>,
    /// Lock counts by session.
    totals: Tree<SessionId, u32>,
}

impl Deref for LockTable {
    type Target = BySlot<StateTable<LockRecord>>;

    fn deref(&self) -> &Self::Target {
        &self.table
    }
}

impl LockTable {
    /// The locks of a file, each with its session.
    pub fn of_file(&self, inode: InodeId) -> impl Iterator<Item = (SessionId, FileLock)> + '_ {
        let walk = self.table.iter_from(&LockKey::first(inode));
        walk.take_while(move |(key, _)| key.inode == inode)
            .map(|(key, lock)| (key.session, file_lock(key, lock)))
    }

    /// The locks of a session, each with its file.
    pub fn of_session(&self, session: SessionId) -> impl Iterator<Item = (InodeId, FileLock)> + '_ {
        let files = self.counts.iter_from(&(session, InodeId::default()));
        files.take_while(move |((of, _), _)| *of == session).flat_map(move |(&(_, inode), _)| {
            let walk = self.table.iter_from(&LockKey { session, ..LockKey::first(inode) });
            walk.take_while(move |(key, _)| (key.inode, key.session) == (inode, session))
                .map(move |(key, lock)| (inode, file_lock(key, lock)))
        })
    }

    /// The ranges that an owner holds in a file, by offset.
    fn of_owner(
        &self,
        inode: InodeId,
        session: SessionId,
        owner: LockOwner,
    ) -> impl Iterator<Item = HeldRange> + '_ {
        let walk = self.table.iter_from(&LockKey { inode, session, owner, first: 0 });
        let is_own = move |key: &LockKey| (key.inode, key.session, key.owner) == (inode, session, owner);
        walk.take_while(move |(key, _)| is_own(key)).map(|(key, lock)| file_lock(key, lock).held)
    }

    /// How many locks a session holds.
    pub fn count(&self, session: SessionId) -> usize {
        self.totals.get(&session).map_or(0, |count| *count as usize)
    }

    pub(crate) fn insert(&mut self, key: LockKey, lock: LockRecord) -> Option<LockRecord> {
        let before = self.table.insert(key, lock);
        if before.is_none() {
            let count = self.counts.get(&(key.session, key.inode)).map_or(1, |count| count + 1);
            self.counts.insert((key.session, key.inode), count);
            let total = self.totals.get(&key.session).map_or(1, |count| count + 1);
            self.totals.insert(key.session, total);
        }
        before
    }

    pub(crate) fn remove(&mut self, key: &LockKey) {
        if self.table.remove(key).is_none() {
            return;
        }
        let of_file = (key.session, key.inode);
        match self.counts.get(&of_file).copied() {
            Some(count) if count > 1 => drop(self.counts.insert(of_file, count - 1)),
            _ => drop(self.counts.remove(&of_file)),
        }
        match self.totals.get(&key.session).copied() {
            Some(count) if count > 1 => drop(self.totals.insert(key.session, count - 1)),
            _ => drop(self.totals.remove(&key.session)),
        }
    }

    /// The first inode on which a session holds locks.
    fn first_file(&self, session: SessionId) -> Option<InodeId> {
        let lowest = InodeId::from_raw(1)?;
        let ((of, inode), _) = self.counts.first_from(&(session, lowest))?;
        (*of == session).then_some(*inode)
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        self.table.check()?;
        self.counts.check()?;
        self.totals.check()?;
        let mut rebuilt = Self::default();
        for (key, lock) in self.table.iter() {
            rebuilt.insert(*key, lock.clone());
        }
        let equal =
            rebuilt.counts.iter().eq(self.counts.iter()) && rebuilt.totals.iter().eq(self.totals.iter());
        if equal { Ok(()) } else { Err("a session's lock count is wrong".into()) }
    }

    pub(crate) fn footprint(&self) -> usize {
        self.table.footprint() + self.counts.footprint() + self.totals.footprint()
    }
}

/// The counts need a visit to each lock. The number of locks follows the sessions, not the stored data.
impl Partitioned for LockTable {
    type Partition = StateTable<LockRecord>;

    fn by_slot(&self) -> &BySlot<Self::Partition> {
        &self.table
    }

    fn replace(&mut self, slot: Slot, locks: Self::Partition) -> Self::Partition {
        let old = self.table.clone_of(slot);
        old.iter().for_each(|(key, _)| self.remove(key));
        locks.iter().for_each(|(key, lock)| _ = self.insert(*key, lock.clone()));
        old
    }
}

fn file_lock(key: &LockKey, lock: &LockRecord) -> FileLock {
    // The range was validated on creation and on restore from an image.
    let range = LockRange::new(key.first, lock.last).unwrap_or(LockRange::ALL);
    FileLock { owner: key.owner, held: HeldRange { range, exclusive: lock.exclusive, pid: lock.pid } }
}

/// An owner's locks in and next to a range, before and after a change.
pub(crate) struct HeldRangeChange {
    inode: InodeId,
    session: SessionId,
    owner: LockOwner,
    before: Vec<HeldRange>,
    after: Vec<HeldRange>,
}

impl HeldRangeChange {
    /// How many locks the change adds.
    pub(crate) fn growth(&self) -> usize {
        self.after.len().saturating_sub(self.before.len())
    }
}

impl Locks {
    /// The conflicting lock with the lowest range.
    pub fn conflicting_lock(
        &self,
        inode: InodeId,
        session: SessionId,
        lock: &FileLock,
    ) -> Option<(SessionId, FileLock)> {
        let others = self.conflicting_locks(inode, session, *lock);
        others.min_by_key(|(session, lock)| (lock.held.range, *session, lock.owner))
    }

    /// Every lock that keeps `session` from taking this one.
    pub fn conflicting_locks(
        &self,
        inode: InodeId,
        session: SessionId,
        lock: FileLock,
    ) -> impl Iterator<Item = (SessionId, FileLock)> + '_ {
        let is_own = move |of: SessionId, other: &FileLock| other.owner == lock.owner && of == session;
        self.table.of_file(inode).filter(move |(of, other)| !is_own(*of, other) && lock.conflicts(other))
    }

    /// Computes the effect of locking or unlocking a range, without applying it.
    pub(crate) fn lock_change(
        &self,
        inode: InodeId,
        session: SessionId,
        owner: LockOwner,
        (range, to): (LockRange, Option<HeldRange>),
    ) -> HeldRangeChange {
        let held = self.table.of_owner(inode, session, owner);
        let before: Vec<HeldRange> = held.filter(|held| held.range.touches(range)).collect();
        let after = set_range(&before, range, to);
        HeldRangeChange { inode, session, owner, before, after }
    }

    /// Replaces an owner's ranges as `change` describes.
    pub(crate) fn change(&mut self, change: &HeldRangeChange) {
        let HeldRangeChange { inode, session, owner, .. } = *change;
        let key = |held: &HeldRange| LockKey { inode, session, owner, first: held.range.first() };
        for held in &change.before {
            self.table.remove(&key(held));
        }
        for held in &change.after {
            let lock = LockRecord { last: held.range.last(), exclusive: held.exclusive, pid: held.pid };
            let before = self.table.insert(key(held), lock);
            assert!(before.is_none(), "ranges of one owner do not overlap");
        }
    }

    /// Releases everything that a session has locked.
    pub(crate) fn release(&mut self, session: SessionId) {
        // `first_file` starts at the lowest inode id, so it misses no file.
        while let Some(inode) = self.table.first_file(session) {
            let walk = self.table.iter_from(&LockKey { inode, session, owner: FIRST_OWNER, first: 0 });
            let of_both = |key: &LockKey| (key.inode, key.session) == (inode, session);
            let keys: Vec<LockKey> = walk.map(|(key, _)| *key).take_while(of_both).collect();
            assert!(!keys.is_empty(), "a counted file has locks");
            keys.iter().for_each(|key| self.table.remove(key));
        }
    }

    /// Releases every lock of a file.
    pub(crate) fn forget(&mut self, inode: InodeId) {
        let walk = self.table.iter_from(&LockKey::first(inode));
        let keys: Vec<LockKey> = walk.map(|(key, _)| *key).take_while(|key| key.inode == inode).collect();
        keys.iter().for_each(|key| self.table.remove(key));
    }

    /// Every lock: the inode, the session, the lock.
    pub fn all(&self) -> impl Iterator<Item = (InodeId, SessionId, FileLock)> + '_ {
        self.table.iter().map(|(key, lock)| (key.inode, key.session, file_lock(key, lock)))
    }

    pub(crate) fn remove(&mut self, key: &LockKey) {
        self.table.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Reader, StateRecord};
    use mooseng_core::id::{IdKind, Slot};

    #[test]
    fn the_bytes_of_a_lock_are_pinned() {
        let inode = InodeId::new(1, IdKind::File, Slot::new(1317).unwrap(), 2).unwrap();
        let owner = LockOwner { kind: LockKind::Fcntl, number: 7 };
        let key = LockKey { inode, session: SessionId(1), owner, first: 0 };
        let lock = LockRecord { last: 9, exclusive: true, pid: 5 };
        let mut bytes = vec![LockRecord::TABLE];
        lock.put(&key, &mut bytes);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let pinned = "12020000000050520401000000000000000207000000000000000000000000000000\
                      0900000000000000010500000000";
        assert_eq!(hex, pinned);
        assert_eq!(LockRecord::take(&mut Reader::new(&bytes[1..])), Ok((key, lock)));
        // A range that ends before it begins.
        bytes[26] = 10;
        assert_eq!(LockRecord::take(&mut Reader::new(&bytes[1..])), Err("LockRecord"));
    }
}
