//! What the maps of files may cost a group: the memory of their extents, and the time it takes to delete
//! them.

use super::Driver;
use crate::apply::waits_for_deletion;
use crate::command::CommandKind;
use crate::group::handle::Denied;
use crate::map_memory::{EXTENT_BYTES, added_max, has_room, used};
use mooseng_core::env::Env;
use mooseng_core::extent::COMMIT_EXTENTS_MAX;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Op;
use mooseng_core::probe;

/// The deletion of extents that were cut out of files.
#[derive(Default)]
pub(super) struct Deletion {
    /// A command that deletes some is proposed and not applied yet.
    pub(super) under_way: bool,
    /// The file to which a write was refused last because too many of its ranges are still to be deleted. It
    /// comes first: before it may be millions of extents of files that were removed.
    awaited: Option<InodeId>,
}

impl<E: Env> Driver<E> {
    /// Why the leader does not propose a change now. *Overloaded*: extents that it writes over are still being
    /// deleted, or changes under way may fill the memory of extents. *No space*: that memory is full, and
    /// neither deletion nor compaction frees any.
    pub(super) fn obstacle(&mut self, kind: &CommandKind) -> Option<Denied> {
        let CommandKind::Mutate { session, sequence, op, .. } = kind else { return None };
        if waits_for_deletion(&self.state, self.config.deleted_max, (*session, *sequence), op) {
            probe!("a write waits until extents are deleted");
            self.deletion.awaited = op.inodes()[0];
            return Some(Denied::Overloaded);
        }
        if self.has_map_memory(op) {
            return None;
        }
        let held = used(&self.state);
        let may_shrink = self.state.has_cuts() || self.back_pressure.is_compacting(self.now());
        if may_shrink || !self.replica.knows_all() || has_room(&self.state, op, held, self.extents_limit()) {
            probe!("a commit waits for memory of extents");
            return Some(Denied::Overloaded);
        }
        probe!("a commit refused for want of memory for extents");
        Some(Denied::NoSpace)
    }

    /// How many extents the files of the group may have.
    pub(super) fn extents_limit(&self) -> u64 {
        self.config.extent_bytes_max / EXTENT_BYTES
    }

    fn has_map_memory(&self, op: &Op) -> bool {
        if added_max(op) == 0 {
            return true;
        }
        let (held, limit) = (used(&self.state), self.extents_limit());
        // Mostly there is so much room that it need not be counted.
        let unapplied = self.replica.last().saturating_sub(self.replica.applied()) + self.under_way() as u64;
        if held + (unapplied + 1) * 2 * COMMIT_EXTENTS_MAX as u64 <= limit / 2 {
            return true;
        }
        // What a leader before this one has proposed is not known.
        self.replica.knows_all() && has_room(&self.state, op, held + self.extents_under_way(), limit)
    }

    /// The most extents that changes under way can add.
    fn extents_under_way(&self) -> u64 {
        self.changes_under_way().map(|change| change.extents).sum()
    }

    /// Deletes what was cut out of files: one entry at a time, the next as soon as that is applied, so that
    /// other changes get their turn between two of them. True if something is to be proposed.
    pub(super) fn go_on_deleting(&mut self) -> bool {
        let leads = self.replica.leads().is_some() && self.replica.knows_all();
        let due = leads && self.state.has_cuts() && !self.deletion.under_way && !self.is_full();
        if due {
            self.deletion.under_way = true;
            let first = self.deletion.awaited.take();
            self.propose_own(CommandKind::DeleteCut { first });
        }
        !self.proposals.is_empty()
    }

    /// A command that deletes extents was applied, which may have left some.
    pub(super) fn deleted(&mut self, kind: CommandKind) {
        match kind {
            CommandKind::DeleteCut { .. } => self.deletion.under_way = false,
            CommandKind::Collect { orphans } if self.replica.leads().is_some() => {
                let left = orphans.into_iter().filter(|orphan| self.state.is_orphan(*orphan));
                let orphans: Vec<InodeId> = left.collect();
                if !orphans.is_empty() {
                    self.propose_own(CommandKind::Collect { orphans });
                }
            }
            _ => {}
        }
    }
}
