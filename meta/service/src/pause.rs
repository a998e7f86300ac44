//! Holds back the proposals of a group for the [barrier](mooseng_meta_server::backup::barrier) of a backup.

use crate::{FileStateMachine, Proposal};
use mooseng_core::limit;
use mooseng_meta_state::command::{CommandKind, GroupCommand};
use std::time::Duration;

/// The pause ends by itself, because the operator's program may die.
const BARRIER_PAUSE_MAX: Duration = Duration::from_secs(1);

impl FileStateMachine {
    pub(super) fn is_paused(&self) -> bool {
        self.barrier_until.is_some()
    }

    /// Takes the next batch of proposals. A barrier is its last one, and begins the pause.
    pub(super) fn take_proposals(&mut self) -> Vec<Proposal> {
        let is_barrier =
            |proposal: &Proposal| matches!(proposal.kind, CommandKind::Groups(GroupCommand::Barrier { .. }));
        self.hold_back_for_move();
        let mut batch = std::mem::take(&mut self.proposals);
        if let Some(position) = batch.iter().position(is_barrier) {
            self.proposals = batch.split_off(position + 1);
            self.barrier_until = Some(self.group.now() + limit!(BARRIER_PAUSE_MAX, Duration::ZERO));
        }
        batch
    }

    pub(super) fn end_overdue_barrier(&mut self) {
        self.barrier_until.take_if(|until| self.group.now() >= *until);
    }
}
