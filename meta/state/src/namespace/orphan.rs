//! Orphans: unlinked inodes that a client may still have open. Only the leader tracks open files, so it
//! decides when to collect an orphan.

use crate::{State, fields};
use mooseng_core::id::InodeId;
use mooseng_meta_store::keyed_records;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Orphan;

fields!(
    struct Orphan {}
);
keyed_records! { 9 => Orphan: InodeId, }

impl State {
    /// Keeps a file that has got its first name from being collected.
    pub(crate) fn forget_orphan(&mut self, inode: InodeId) {
        self.namespace.orphans.remove(&inode);
        self.quotas.forget_orphan(inode);
    }
}
