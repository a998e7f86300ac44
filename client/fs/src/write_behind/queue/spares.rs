//! The spares of a queue: delegations of directories that do not exist yet. Each local mkdir takes one.
//!
//! A mount asks for spares only in a batch that follows a mkdir, and for more each time that it has run out.

use super::{Queue, Queued};
use crate::write_behind::Obstacle;
use mooseng_core::delegation::{BATCH_SPARES_MAX, LocalAction};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Op;

const SPARES_MIN: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct SpareDemand {
    /// The parent of the last mkdir, unless a batch has asked for spares since.
    parent: Option<InodeId>,
    goal: u32,
}

impl Queue {
    /// Lets the next batch ask for spares.
    pub(crate) fn expect_mkdir(&mut self, parent: InodeId) {
        self.spares.parent = Some(parent);
        self.spares.goal = self.spares.goal.max(SPARES_MIN);
    }

    /// The id for a new directory in a held one.
    pub(crate) fn next_spare(&mut self, parent: InodeId) -> Result<InodeId, Obstacle> {
        if !self.held.get(&parent).is_some_and(|held| held.may_mkdir) {
            return Err(Obstacle::Synchronous);
        }
        let spare = self.spares_for(parent).next();
        if spare.is_none() {
            self.spares.goal = BATCH_SPARES_MAX.min(2 * self.spares.goal);
        }
        spare.ok_or(Obstacle::Shortage(parent))
    }

    fn spares_for(&self, parent: InodeId) -> impl Iterator<Item = InodeId> {
        let unused = self.held.iter().filter(|(_, held)| held.is_spare && !held.is_returning);
        unused.map(|(spare, _)| *spare).filter(move |spare| spare.volume() == parent.volume())
    }

    pub(super) fn take_spare(&mut self, number: u64, queued: &Queued) {
        let LocalAction::Op { op: Op::Mkdir { .. }, created: Some(made) } = queued.change.action else {
            return;
        };
        self.dirty.insert_mkdir(number, made);
        // The new directory is in the export for as long as its parent is.
        let granted_at = self.held.get(&queued.payer).map(|parent| parent.granted_at).unwrap_or_default();
        self.held.entry(made).and_modify(|held| {
            held.is_spare = false;
            held.granted_at = granted_at;
        });
    }

    /// How many spares to ask for in a batch for the volume of `first`.
    pub(super) fn missing_spares(&mut self, first: InodeId) -> u32 {
        let Some(parent) = self.spares.parent.take_if(|parent| parent.volume() == first.volume()) else {
            return 0;
        };
        self.spares.goal.saturating_sub(self.spares_for(parent).count() as u32)
    }

    /// Is this a directory that the leader may not know yet?
    pub(super) fn makes(&self, inode: InodeId) -> bool {
        self.dirty.is_made_after(inode, self.answered)
    }
}
