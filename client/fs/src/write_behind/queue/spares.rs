//! The spares of a queue: delegations of directories that do not exist yet. Each local mkdir takes one.
//!
//! A mount asks for spares only in a batch that follows a mkdir, and for more each time that it has run out. A spare fits
//! the directories of its range of slots, so that a tree stays together, and the directory for which the leader chose it.

use super::{Held, Queue, Queued};
use crate::write_behind::Obstacle;
use mooseng_core::delegation::{BATCH_SPARES_MAX, BatchAnswer, LocalAction};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Op;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;

const SPARES_MIN: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct SpareDemand {
    /// The parent of the last mkdir, unless a batch has asked for spares since.
    parent: Option<InodeId>,
    /// How many spares to keep for the parents in each range of slots.
    goals: BTreeMap<u16, u32>,
}

impl SpareDemand {
    fn goal(&mut self, parent: InodeId) -> &mut u32 {
        self.goals.entry(parent.slot().range()).or_insert(SPARES_MIN)
    }
}

impl Queue {
    /// Lets the next batch ask for spares.
    pub(crate) fn expect_mkdir(&mut self, parent: InodeId) {
        self.spares.parent = Some(parent);
    }

    /// The id for a new directory in a held one.
    pub(crate) fn next_spare(&mut self, parent: InodeId) -> Result<InodeId, Obstacle> {
        if !self.held.get(&parent).is_some_and(|held| held.may_mkdir) {
            return Err(Obstacle::Synchronous);
        }
        let spare = self.spares_for(parent).next();
        if spare.is_none() {
            let goal = self.spares.goal(parent);
            *goal = BATCH_SPARES_MAX.min(2 * *goal);
        }
        spare.ok_or(Obstacle::Shortage(parent))
    }

    fn spares_for(&self, parent: InodeId) -> impl Iterator<Item = InodeId> {
        let unused = self.held.iter().filter(|(_, held)| held.is_spare && !held.is_returning);
        // If the leader puts the parent's subdirectories into other ranges, each begins a tree of its own.
        let spreads =
            self.held.iter().any(|(id, held)| held.chosen_for == Some(parent) && !is_near(*id, parent));
        let fitting = unused.filter(move |(spare, held)| {
            held.chosen_for == Some(parent) || !spreads && is_near(**spare, parent)
        });
        fitting.map(|(spare, _)| *spare)
    }

    /// Holds the spares of an answer. `parent` is the directory for which the batch has asked.
    pub(super) fn add_spares(&mut self, answer: &BatchAnswer, parent: Option<InodeId>, now: Instant) {
        let is_granted = |parent: &InodeId| {
            answer.grants.iter().any(|grant| grant.may_mkdir && grant.directory == *parent)
        };
        let chosen_for = parent.filter(is_granted);
        for spare in &answer.spares {
            let held = Held { used_at: now, is_spare: true, chosen_for, ..Held::default() };
            self.held.insert(spare.directory, held);
        }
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

    /// How many spares to ask for in a batch for the volume of `first`, and for which directory.
    pub(super) fn missing_spares(&mut self, first: InodeId) -> (u32, Option<InodeId>) {
        let Some(parent) = self.spares.parent.take_if(|parent| parent.volume() == first.volume()) else {
            return (0, None);
        };
        let goal = *self.spares.goal(parent);
        (goal.saturating_sub(self.spares_for(parent).count() as u32), Some(parent))
    }

    /// Is this a directory that the leader may not know yet?
    pub(super) fn makes(&self, inode: InodeId) -> bool {
        self.dirty.is_made_after(inode, self.answered)
    }
}

fn is_near(spare: InodeId, parent: InodeId) -> bool {
    spare.volume() == parent.volume() && spare.slot().range() == parent.slot().range()
}
