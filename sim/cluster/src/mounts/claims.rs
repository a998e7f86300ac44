//! Audits what the mounts believe that they hold: delegations, open files and locks. No two beliefs may conflict.

use super::super::audit::Audit;
use super::super::client::StepError;
use super::MountClient;
use mooseng_core::env::timeout;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{FileLock, HeldRange, LockKind, LockOwner, LockRange};
use mooseng_sim_machine::lock;
use mooseng_sim_oracle::Promise;
use std::time::Duration;

const DELEGATIONS: Audit = Audit("delegations", Promise(5));
const HELD_FILES: Audit = Audit("held-files", Promise(8));
const HELD_LOCKS: Audit = Audit("held-locks", Promise(13));

const LOCK_TIMEOUT: Duration = Duration::from_millis(300);

impl MountClient {
    fn report(&self, audit: Audit, what: String) {
        self.record().audits.report(
            audit,
            self.record().now(),
            Err(format!("client-{} {what}", self.number + 1)),
        );
    }

    /// A file that one mount may buffer writes to is cached by no other. An open file exists while the leases last.
    pub(super) fn audit_open_files(&self) {
        let open = lock(&self.open).clone();
        for (inode, open) in open {
            let Some(lease_generation) = self.mount.lease_generation(inode) else { continue };
            if self.mount.is_delegated(open.handle)
                && self.mounts.any_other(self.number, |other| other.mount.may_cache(inode))
            {
                self.report(
                    DELEGATIONS,
                    format!("may buffer writes to {inode:?}, which another mount may cache"),
                );
            }
            if open.lease_generation == Some(lease_generation)
                && self.record().audits.caches().is_removed(inode)
            {
                self.report(HELD_FILES, format!("has {inode:?} open, which was deleted"));
            }
        }
    }

    fn lock_owner(&self) -> LockOwner {
        LockOwner { kind: LockKind::Fcntl, number: self.thread.into() }
    }

    /// Locks a range. The audit assumes that no session expires while its mount runs.
    pub(super) async fn lock_file(
        &self,
        inode: InodeId,
        held: HeldRange,
        waits: bool,
    ) -> Result<(), StepError> {
        let open = self.ensure_open(inode).await?;
        // A downgrade may take effect even if the call is interrupted.
        lock(&self.locks).entry(inode).and_modify(|before| before.exclusive &= held.exclusive);
        let call = self.mount.lock(open.handle, FileLock { owner: self.lock_owner(), held }, waits);
        let Ok(Ok(keeps_pages)) = timeout(&self.env, LOCK_TIMEOUT, call).await else {
            return Err(StepError::Absent);
        };
        if !keeps_pages {
            self.pages().invalidate(inode);
        }
        self.record().count_checked();
        let conflicts =
            |other: &HeldRange| other.range.overlaps(held.range) && (other.exclusive || held.exclusive);
        for other in self.mounts.threads().iter().filter(|other| !std::ptr::eq(&***other, self)) {
            if lock(&other.locks).get(&inode).is_some_and(conflicts) {
                let what =
                    format!("got a lock on {inode:?} that conflicts with one of client-{}", other.number + 1);
                self.report(HELD_LOCKS, what);
            }
        }
        lock(&self.locks).insert(inode, held);
        Ok(())
    }

    pub(super) async fn unlock_file(&self, inode: InodeId, range: LockRange) -> Result<(), StepError> {
        let open = self.open_of(inode).ok_or(StepError::Absent)?;
        self.forget_lock(inode);
        self.mount.unlock(open.handle, self.lock_owner(), range).await.map_err(|_| StepError::Absent)
    }

    pub(super) fn forget_lock(&self, inode: InodeId) {
        lock(&self.locks).remove(&inode);
    }
}
