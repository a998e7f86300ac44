//! Orphans: unlinked inodes that a client may still have open. Only the leader tracks open files, so it
//! decides when to collect an orphan.

use super::inode::take_id;
use crate::State;
use crate::store::record::{Reader, Sink, StateRecord};
use mooseng_core::id::InodeId;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Orphan;

impl State {
    /// Keeps a file that has got its first name from being collected.
    pub(crate) fn forget_orphan(&mut self, inode: InodeId) {
        self.orphans.remove(&inode);
        self.orphan_limits.remove(&inode);
    }
}

impl StateRecord for Orphan {
    type Key = InodeId;
    const TABLE: u8 = 9;

    fn put<S: Sink>(&self, key: &InodeId, sink: &mut S) {
        sink.u64(key.raw());
    }

    fn take(reader: &mut Reader<'_>) -> Result<(InodeId, Self), &'static str> {
        Ok((take_id(reader, "inode of an orphan")?, Self))
    }
}
