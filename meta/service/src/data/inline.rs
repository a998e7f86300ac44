//! Decides whether a commit may carry inline data. Commits in flight count toward the budget.

use super::recent_use::User;
use crate::FileStateMachine;
use crate::request::{ClientState, STORE_FIRST};
use mooseng_core::{probe, share};
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::data::inline_budget::{
    COMMIT_MEMORY_MAX, drop_bytes, fits_uncertain_commit, inline_memory, is_safe,
};
use std::time::Duration;

/// Workers store inline data after this time.
pub(crate) const INLINE_LIFETIME: Duration = Duration::from_secs(5);

impl FileStateMachine {
    /// Decides whether the leader refuses a commit's inline data. A retry may exceed the budget, because an
    /// earlier attempt may have been applied. But no commit may be less durable than its storage class requires.
    pub(crate) fn inline_refusal(&self, kind: &CommandKind, client: &ClientState) -> Option<Denied> {
        let CommandKind::Mutate { op, session, sequence, caller, .. } = kind else { return None };
        let wanted = inline_memory(op);
        if wanted == 0 {
            return None;
        }
        let allowed =
            self.config.inline_bytes_max > 0 && is_safe(self.group.replica().members().voters().len(), op);
        let user = (self.group.state.export_of(*session), caller.uid);
        if allowed
            && (client.uncertain || !self.group.is_short_of_space() && self.has_inline_budget(user, wanted))
        {
            return None;
        }
        // An earlier attempt may have been accepted under other settings or voters. Refuse only if it cannot
        // apply.
        if client.uncertain {
            // If the session has ended, `apply` refuses the commit with that reason.
            self.group.state.sessions.records().get(session)?;
            let request = Some((*session, *sequence));
            if !self.group.is_ready_leader()
                || self.changes_in_flight().any(|change| change.request == request)
            {
                return Some(Denied::Overloaded);
            }
        }
        probe!("a small write is stored on chunk servers first");
        Some(STORE_FIRST)
    }

    /// Drops the inline data of a retry that exceeds the budget by too much. Clients retry every commit to a
    /// slow leader, so exempting all retries would leave the replicas' memory unbounded.
    pub(crate) fn limit_inline_retry(&self, kind: &mut CommandKind, client: &ClientState) {
        let CommandKind::Mutate { op, .. } = kind else { return };
        let wanted = inline_memory(op);
        if wanted == 0 || !client.uncertain {
            return;
        }
        let held = self.inline_taken() + self.inline_in_flight();
        if !fits_uncertain_commit(held + wanted, self.config.inline_bytes_max) {
            drop_bytes(op);
        }
    }

    fn has_inline_budget(&self, user: User, wanted: u64) -> bool {
        let held = self.inline_taken();
        let limit = self.config.inline_bytes_max;
        if share::left(self.inline_use.of(user).min(held), held, limit) == 0 {
            return false;
        }
        // Fast path: the budget suffices even if every change in flight has the maximum size. A batch may be larger.
        if !self.delegates() && held + wanted + self.unapplied_max() * COMMIT_MEMORY_MAX <= limit {
            return true;
        }
        // The size of an earlier leader's unapplied proposals is unknown.
        self.group.is_ready_leader() && held + wanted + self.inline_in_flight() <= limit
    }

    /// The inline data in the state, and those that mounts may still add without asking.
    pub(crate) fn inline_taken(&self) -> u64 {
        self.group.state.data.inline_memory() + self.group.state.delegations.budgets().inline_bytes
    }

    pub(crate) fn inline_in_flight(&self) -> u64 {
        self.changes_in_flight().map(|change| change.inline).sum()
    }
}
