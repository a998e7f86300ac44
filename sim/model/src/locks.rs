//! Model of file locks. Each lock or unlock adds a claim, and an owner's newest claim on a byte decides how
//! it holds that byte. Ranges are never split or merged.

use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{FileLock, LockOwner, LockRange};
use std::collections::BTreeSet;

/// A lock of a byte range, or an unlock if `exclusive` is `None`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Claim {
    inode: InodeId,
    session: SessionId,
    owner: LockOwner,
    range: LockRange,
    exclusive: Option<bool>,
}

/// The locks on all files.
#[derive(Clone, Debug, Default)]
pub struct LockModel {
    claims: Vec<Claim>,
}

impl LockModel {
    pub fn lock(&mut self, inode: InodeId, session: SessionId, lock: &FileLock) {
        let (range, exclusive) = (lock.held.range, Some(lock.held.exclusive));
        self.claims.push(Claim { inode, session, owner: lock.owner, range, exclusive });
    }

    pub fn unlock(&mut self, inode: InodeId, session: SessionId, owner: LockOwner, range: LockRange) {
        let own = |claim: &Claim| (claim.inode, claim.session, claim.owner) == (inode, session, owner);
        if range == LockRange::ALL {
            return self.claims.retain(|claim| !own(claim));
        }
        self.claims.push(Claim { inode, session, owner, range, exclusive: None });
    }

    /// Releases all locks of a session.
    pub fn end(&mut self, session: SessionId) {
        self.claims.retain(|claim| claim.session != session);
    }

    /// Drops all locks of some files.
    pub fn forget(&mut self, is_gone: impl Fn(InodeId) -> bool) {
        self.claims.retain(|claim| !is_gone(claim.inode));
    }

    /// Returns the session of another owner that holds a conflicting lock, if any.
    pub fn conflicting_holder(
        &self,
        inode: InodeId,
        session: SessionId,
        lock: &FileLock,
    ) -> Option<SessionId> {
        let others = |claim: &&Claim| {
            claim.inode == inode
                && claim.owner.kind == lock.owner.kind
                && (claim.session, claim.owner) != (session, lock.owner)
        };
        let mut owners = Vec::new();
        for owner in self.claims.iter().filter(others).map(|claim| (claim.session, claim.owner)) {
            if !owners.contains(&owner) {
                owners.push(owner);
            }
        }
        for byte in self.boundaries(inode, lock.held.range) {
            for &(holder, owner) in &owners {
                let held = self.held(inode, (holder, owner), byte);
                if held.is_some_and(|exclusive| exclusive || lock.held.exclusive) {
                    return Some(holder);
                }
            }
        }
        None
    }

    /// Returns whether the owner's lock on a byte is exclusive, or `None` if it has none.
    fn held(&self, inode: InodeId, owner: (SessionId, LockOwner), byte: u64) -> Option<bool> {
        let of = |claim: &&Claim| (claim.inode, (claim.session, claim.owner)) == (inode, owner);
        let over = |claim: &&Claim| (claim.range.first()..=claim.range.last()).contains(&byte);
        self.claims.iter().rev().filter(of).find(over)?.exclusive
    }

    /// The offsets in `range` at which the lock state can change.
    fn boundaries(&self, inode: InodeId, range: LockRange) -> BTreeSet<u64> {
        let claims = self.claims.iter().filter(|claim| claim.inode == inode);
        let ends = claims.flat_map(|claim| [claim.range.first(), claim.range.last().saturating_add(1)]);
        let inside = ends.filter(|byte| (range.first()..=range.last()).contains(byte));
        inside.chain([range.first()]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::namespace::{HeldRange, LockKind};

    const ONE: SessionId = SessionId(1);
    const TWO: SessionId = SessionId(2);

    fn lock(first: u64, last: u64, exclusive: bool) -> FileLock {
        let range = LockRange::new(first, last).unwrap();
        FileLock {
            owner: LockOwner { kind: LockKind::Fcntl, number: 1 },
            held: HeldRange { range, exclusive, pid: 0 },
        }
    }

    #[test]
    fn the_newest_claim_counts() {
        let (mut locks, file) = (LockModel::default(), InodeId::ROOT);
        locks.lock(file, ONE, &lock(0, 9, true));
        locks.lock(file, ONE, &lock(4, 5, false));
        locks.unlock(file, ONE, lock(0, 0, true).owner, LockRange::new(7, 7).unwrap());
        let free = |locks: &LockModel, lock| locks.conflicting_holder(file, TWO, &lock).is_none();
        assert!(free(&locks, lock(4, 5, false)) && !free(&locks, lock(4, 5, true)));
        assert!(free(&locks, lock(7, 7, true)) && !free(&locks, lock(6, 7, false)));
        assert!(free(&locks, lock(10, 20, true)));
        assert_eq!(locks.conflicting_holder(file, ONE, &lock(0, 9, true)), None);
        locks.end(ONE);
        assert!(free(&locks, lock(0, 9, true)) && locks.claims.is_empty());
    }
}
