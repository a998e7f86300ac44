//! Holds back the proposals of a group, for a slot move or for the [cut](mooseng_meta_server::backup::barrier) of a backup.

use crate::{FileStateMachine, Proposal};
use mooseng_core::limit;
use mooseng_meta_state::command::{CommandKind, GroupCommand};
use std::time::Duration;

/// The pause ends by itself, because the operator's program may die.
const CUT_PAUSE_MAX: Duration = Duration::from_secs(1);

impl FileStateMachine {
    pub(super) fn is_paused(&self) -> bool {
        self.cut_until.is_some() || self.is_paused_for_move()
    }

    /// Takes the next batch of proposals. A cut is its last one, and begins the pause.
    pub(super) fn take_proposals(&mut self) -> Vec<Proposal> {
        let is_cut =
            |proposal: &Proposal| matches!(proposal.kind, CommandKind::Groups(GroupCommand::Cut { .. }));
        let mut batch = std::mem::take(&mut self.proposals);
        if self.group.state.is_partial()
            && let Some(position) = batch.iter().position(is_cut)
        {
            self.proposals = batch.split_off(position + 1);
            self.cut_until = Some(self.group.now() + limit!(CUT_PAUSE_MAX, Duration::ZERO));
        }
        batch
    }

    pub(super) fn end_overdue_cut(&mut self) {
        self.cut_until.take_if(|until| self.group.now() >= *until);
    }
}
