//! Tracks the writes that mounts may still buffer. While a mount's leases are unbroken, its writes are protected whatever
//! else fails: other mounts see them at once, and no fence drops them.

use super::super::audit::Audit;
use super::{MountClient, SharedMounts};
use mooseng_client::cache::LeaseGeneration;
use mooseng_client::mount::FsError;
use mooseng_core::id::InodeId;
use mooseng_core::time::Instant;
use mooseng_sim_machine::{Simulated, lock};
use mooseng_sim_model::contents::{ChangeId, Tick};
use mooseng_sim_oracle::Promise;
use std::collections::BTreeMap;
use std::time::Duration;

/// A mount returns a recalled lease after 10 s, even if its write-back has not ended.
const PROTECTED_MAX: Duration = Duration::from_secs(9);

const NEEDLESS_FENCE: Audit = Audit("needless-fence", Promise(9));

/// By file and client number.
pub(super) type BufferedFiles = BTreeMap<(InodeId, usize), BufferedFile>;

#[derive(Clone, Default)]
pub(super) struct BufferedFile {
    writes: BTreeMap<ChangeId, BufferedWrite>,
    /// Earlier writes may have lost their protection. An open handle may still get their error.
    was_exposed: bool,
}

#[derive(Clone, Copy)]
struct BufferedWrite {
    handle: u64,
    /// As of `began`. `None` also once the file was closed after an error, which gives up its lease.
    lease_generation: Option<LeaseGeneration>,
    began: Instant,
    returned: Option<Tick>,
}

impl SharedMounts {
    fn is_protected(&self, inode: InodeId, client: usize, file: &BufferedFile) -> bool {
        let mount = lock(&self.clients).get(&(client, 0)).and_then(|mount| mount.upgrade());
        let current = mount
            .filter(|mount| mount.env.is_clock_valid())
            .and_then(|one| one.mount.lease_generation(inode));
        let now = self.monitor.record.now();
        let is_covered =
            |write: &BufferedWrite| write.lease_generation == current && now < write.began + PROTECTED_MAX;
        current.is_some() && !self.may_lack_space && file.writes.values().all(is_covered)
    }
}

impl MountClient {
    fn with_buffered(&self, inode: InodeId, work: impl FnOnce(&mut BufferedFile)) {
        work(lock(&self.mounts.buffered).entry((inode, self.number)).or_default());
    }

    pub(super) fn write_begins(&self, inode: InodeId, id: ChangeId, handle: u64) {
        let (lease_generation, began) = (self.mount.lease_generation(inode), self.record().now());
        let write = BufferedWrite { handle, lease_generation, began, returned: None };
        self.with_buffered(inode, |file| _ = file.writes.insert(id, write));
    }

    pub(super) fn write_returned(&self, inode: InodeId, id: ChangeId, at: Tick) {
        self.record().contents(|contents| contents.keep_order(inode, id));
        self.with_buffered(inode, |file| {
            _ = file.writes.entry(id).and_modify(|write| write.returned = Some(at))
        });
    }

    /// The writes that had returned by `begun` are committed or dropped.
    pub(super) fn writes_ended(&self, inode: InodeId, begun: Tick) {
        self.with_buffered(inode, |file| {
            file.was_exposed |=
                !file.writes.is_empty() && !self.mounts.is_protected(inode, self.number, file);
            file.writes.retain(|_, write| write.returned.is_none_or(|at| at > begun));
        });
    }

    /// Checks the error of a call on a file that is about to be closed.
    pub(super) fn writes_failed(&self, inode: InodeId, error: &FsError) {
        self.with_buffered(inode, |file| {
            if *error == FsError::Fenced
                && !file.was_exposed
                && self.mounts.is_protected(inode, self.number, file)
            {
                let what =
                    format!("client-{} dropped writes to {inode:?} under unbroken leases", self.number + 1);
                self.record().audits.report(NEEDLESS_FENCE, self.record().now(), Err(what));
            }
            file.writes.values_mut().for_each(|write| write.lease_generation = None);
        });
    }

    /// Records that a read, which began at `began` under `lease_generation` and has just returned, has made the other
    /// mounts commit their protected writes.
    pub(super) fn expect_buffered_writes(
        &self,
        inode: InodeId,
        began: Tick,
        lease_generation: Option<LeaseGeneration>,
    ) {
        let is_leased = lease_generation.is_some() && lease_generation == self.mount.lease_generation(inode);
        if !is_leased || self.record().has_lost_data(inode) {
            return;
        }
        let buffered = lock(&self.mounts.buffered);
        for (&(_, client), file) in buffered.range((inode, 0)..=(inode, usize::MAX)) {
            if client == self.number || !self.mounts.is_protected(inode, client, file) {
                continue;
            }
            for write in file.writes.values() {
                let Some(returned) = write.returned.filter(|at| *at <= began) else { continue };
                self.record().contents(|contents| contents.synced(inode, write.handle, returned, began));
            }
        }
    }
}
