//! Whether a commit may bring its bytes along: their budget, what is under way included.

use super::{Driver, Waiter};
use crate::command::CommandKind;
use crate::group::handle::Dropped;
use crate::inline_budget::{COMMIT_MEMORY_MAX, drop_bytes, has_memory_in_doubt, inline_memory, is_safe};
use mooseng_core::env::Env;
use mooseng_core::probe;

impl<E: Env> Driver<E> {
    /// Has the client to store the bytes of this commit on chunk servers first? Not if an earlier attempt may be
    /// carried out: only the log can tell. Those were within the budget of their leader.
    pub(super) fn has_to_store_first(&self, kind: &CommandKind, dropped: &Dropped) -> bool {
        let CommandKind::Mutate { op, .. } = kind else { return false };
        let wanted = inline_memory(op);
        if wanted == 0 || dropped.in_doubt {
            return false;
        }
        let safe = is_safe(self.replica.members().voters().len(), op);
        if safe && !self.rooms.is_short() && self.has_inline_budget(wanted) {
            return false;
        }
        probe!("a small write is stored on chunk servers first");
        true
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
        let waiting = self.waiting.iter().map(|(.., waiter)| match waiter {
            Waiter::Command(_, change) => change.inline,
            Waiter::Wish(_) => 0,
        });
        let proposed = self.proposals.iter().map(|proposal| proposal.change.inline);
        waiting.chain(proposed).sum::<u64>() + self.leasing.parked_inline()
    }
}
