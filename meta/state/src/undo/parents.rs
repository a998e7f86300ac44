//! The parents of a directory over time. With these, one climb of the sweep covers any number of snapshots.

use super::{UndoKey, Verdict};
use crate::State;
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::InodeId;
use mooseng_net::history::question::Span;

impl State {
    /// One span for each version of the directory that ends by `until`, from the newest to the oldest. The live one
    /// ends at the highest possible number. A root has itself as its parent.
    pub fn parent_spans(&self, directory: InodeId, until: SnapshotNumber) -> impl Iterator<Item = Span> {
        let live = (until.0 == u32::MAX).then(|| self.namespace.inodes().get(&directory)).flatten();
        let records = self.undo.chain_from(UndoKey { inode: directory, until });
        let kept = records.filter(|(_, record)| record.verdict != Verdict::Dropped);
        let past = kept.map(|(key, record)| (&record.inode.record, key.until));
        let versions = live.map(|inode| (inode, until)).into_iter().chain(past);
        versions.filter(|(inode, _)| inode.is_directory()).map(move |(inode, until)| {
            let is_in_scope = inode.parent().volume() == directory.volume();
            let parent = if is_in_scope { inode.parent() } else { directory };
            Span { directory: parent, after: inode.since, until }
        })
    }
}
