//! Whether a commit may bring its bytes along: their budget, what is under way included.

use super::Driver;
use crate::command::CommandKind;
use crate::group::handle::{Denied, Dropped};
use crate::inline_budget::{COMMIT_MEMORY_MAX, drop_bytes, has_memory_in_doubt, inline_memory, is_safe};
use mooseng_core::env::Env;
use mooseng_core::probe;

impl<E: Env> Driver<E> {
    /// Why the leader does not accept the inline bytes of a commit. A retry may exceed the budget, because an earlier
    /// attempt may be applied. But no commit may be less durable than its storage class requires.
    pub(super) fn inline_refusal(&self, kind: &CommandKind, dropped: &Dropped) -> Option<Denied> {
        let CommandKind::Mutate { op, session, sequence, .. } = kind else { return None };
        let wanted = inline_memory(op);
        if wanted == 0 {
            return None;
        }
        let allowed = self.config.inline_bytes_max > 0 && is_safe(self.replica.members().voters().len(), op);
        if allowed && (dropped.in_doubt || !self.rooms.is_short() && self.has_inline_budget(wanted)) {
            return None;
        }
        // An earlier attempt may have been accepted under other settings or voters. The refusal must be true of it.
        if dropped.in_doubt {
            // If the session has ended, the log refuses the commit and says so.
            self.state.sessions.get(session)?;
            let request = Some((*session, *sequence));
            if !self.replica.knows_all() || self.changes_under_way().any(|change| change.request == request) {
                return Some(Denied::Overloaded);
            }
        }
        probe!("a small write is stored on chunk servers first");
        Some(Denied::StoreFirst)
    }

    /// A slow leader is asked again about each commit before it has answered. If it took all of those beyond the budget,
    /// its memory would have no limit, nor would that of the others.
    pub(super) fn limit_in_doubt(&self, kind: &mut CommandKind, dropped: &Dropped) {
        let CommandKind::Mutate { op, .. } = kind else { return };
        let wanted = inline_memory(op);
        if wanted == 0 || !dropped.in_doubt {
            return;
        }
        let held = self.state.inline_memory() + self.inline_under_way();
        if !has_memory_in_doubt(held + wanted, self.config.inline_bytes_max) {
            drop_bytes(op);
        }
    }

    fn has_inline_budget(&self, wanted: u64) -> bool {
        let (held, limit) = (self.state.inline_memory(), self.config.inline_bytes_max);
        // Mostly there is so much left that what is under way need not be counted.
        let unapplied = self.replica.last().saturating_sub(self.replica.applied()) + self.under_way() as u64;
        if held + wanted + unapplied * COMMIT_MEMORY_MAX <= limit {
            return true;
        }
        // What a leader before this one has proposed is not known.
        self.replica.knows_all() && held + wanted + self.inline_under_way() <= limit
    }

    fn inline_under_way(&self) -> u64 {
        self.changes_under_way().map(|change| change.inline).sum()
    }
}
