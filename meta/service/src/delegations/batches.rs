//! Adds the leader's terms to a batch: the directories that it may obtain, and its next budget.
//!
//! A batch never waits for a client. If leases are in the way of a grant, the leader recalls them and declines.

use super::table::Cause;
use crate::{ChangeInfo, FileStateMachine, Proposal};
use mooseng_core::delegation::{
    BATCH_BYTES_MAX, BUDGET_MAX, Budget, DELEGATED_ENTRIES_MAX, LocalBatch, RECORD_BYTES,
};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::Op;
use mooseng_core::plant;
use mooseng_core::share::left;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::data::map_memory::used;
use mooseng_meta_state::delegations::BatchTerms;
use mooseng_net::memory::MemoryLevel;
use std::collections::BTreeSet;

/// The most that all tenures of a group may add to the metadata once disks run short.
const METADATA_BYTES_MAX: u64 = 64 << 20;
/// Each of the four lists in the terms has at most one id for this many bytes of a log entry. So the terms fit beside
/// a batch, which takes up to half of it.
const ENTRY_BYTES_PER_ID: usize = 128;

/// A tenure gets a sixteenth of what the others leave to its export. `own` is the export's part of `promised`.
fn share(free: Budget, promised: Budget, own: Budget) -> Budget {
    let part = |of: fn(Budget) -> u64| left(of(own), of(promised), of(free)) / 16;
    Budget {
        metadata_bytes: part(|budget| budget.metadata_bytes).min(BUDGET_MAX.metadata_bytes),
        inline_bytes: part(|budget| budget.inline_bytes).min(BUDGET_MAX.inline_bytes),
    }
}

impl FileStateMachine {
    /// Queues a batch for the log. The lease table must track it already.
    pub(crate) fn propose_batch(&mut self, mut proposal: Proposal) {
        if let CommandKind::Mutate { session, op: Op::Batch(batch), plan, .. } = &mut proposal.kind {
            self.delegations.flushes.on_batch(*session);
            let terms = self.batch_terms(*session, batch, proposal.change.number);
            // The old budget pays for the changes, so only the new one adds to what is promised.
            proposal.change.inline = terms.budget.inline_bytes;
            proposal.change.metadata = terms.budget.metadata_bytes;
            plan.get_or_insert_default().batch = Some(terms);
            for directory in
                proposal.client.requester.iter().flat_map(|requester| requester.take_out_of_reach())
            {
                if self.group.state.delegations.holder(directory) == Some(*session) {
                    self.recall_directory(directory, Cause::Rival);
                }
            }
        }
        self.proposals.push(proposal);
    }

    fn batch_terms(&mut self, session: SessionId, batch: &LocalBatch, change: u64) -> BatchTerms {
        let entry_bytes = self.group.config().group.entry_bytes_max();
        let ids_max = entry_bytes / ENTRY_BYTES_PER_ID;
        let may_grow = !self.group.is_short_of_space() && self.memory_level() < MemoryLevel::NearlyFull;
        let restrictions = self.known_groups.restrictions.lock().current(self.group.now(), ids_max);
        let listed = batch.used.iter().chain(&batch.wanted).copied();
        let open = listed
            .filter(|directory| self.delegations.table.may_grant(session, *directory, self.group.now()));
        let may_mkdir = self.keeping_new_directories(open.take(ids_max));
        // Otherwise a mount could go from spare to spare, ever deeper, although its directories have left its export.
        let may_get_spares = may_grow && !self.delegations.table.has_recalls(session);
        let mut grantable = BTreeSet::new();
        let mut entries_left = DELEGATED_ENTRIES_MAX;
        for directory in batch.wanted.iter().copied().take(ids_max) {
            if self.delegations.table.may_grant(session, directory, self.group.now())
                && let Some(inodes) =
                    self.group.state.delegable(session, directory, batch.is_forced, &mut entries_left)
                && self.clear_for_grant(session, directory, &inodes)
            {
                self.delegations.table.propose(session, directory, change);
                grantable.insert(directory);
            }
        }
        BatchTerms {
            grantable,
            may_mkdir,
            spares: if may_get_spares { batch.spares } else { 0 },
            budget: if may_grow { self.next_budget(session) } else { Budget::default() },
            bytes_max: (entry_bytes / 2).min(BATCH_BYTES_MAX as usize) as u32,
            inline_copies: self.inline_copies(),
            restrictions,
        }
    }

    /// Returns whether no other session uses the directory's inodes. If only leases are in the way, it recalls them.
    fn clear_for_grant(&mut self, session: SessionId, directory: InodeId, inodes: &[InodeId]) -> bool {
        let now = self.group.now();
        let leases = &mut self.leasing.table;
        let is_unknown = leases.has_inherited_leases(now)
            || self.opens.unattached().any(|other| other != session && leases.may_hold(other));
        let is_used = |inode: &InodeId| {
            leases.is_touched(*inode)
                || self.opens.has_other(session, *inode)
                || self.lock_waits.has_other(session, *inode)
        };
        let is_volume_touched = directory.volume().is_some_and(|volume| leases.is_volume_touched(volume));
        if is_unknown || is_volume_touched || inodes.iter().any(is_used) {
            return false;
        }
        let is_free = plant!("grant-ignores-leases", leases.recall_for_grant(session, inodes, now), true);
        if !is_free {
            self.delegations.table.keep(session, directory, now);
        }
        is_free
    }

    fn next_budget(&self, session: SessionId) -> Budget {
        let state = &self.group.state;
        let mut promised =
            state.delegations.budgets().checked_sub(state.delegations.budget_of(session)).unwrap_or_default();
        let mut extents = used(state);
        for ChangeInfo { metadata, inline, extents: added, .. } in self.changes_in_flight() {
            promised.metadata_bytes += metadata;
            promised.inline_bytes += inline;
            extents += added;
        }
        // An append adds one extent. All budgets together fit into the memory that commits leave free.
        let limit = self.extents_limit();
        let appends_max = if extents < limit - limit / 8 { limit / 32 } else { 0 };
        // The batch may spend the session's old budget first.
        let held = state.data.inline_memory() + state.delegations.budget_of(session).inline_bytes;
        let inline_bytes =
            self.config.inline_bytes_max.saturating_sub(held).min(appends_max.saturating_mul(RECORD_BYTES));
        let mut own = Budget::default();
        for other in state.holder_of(session).into_iter().filter(|other| *other != session) {
            let budget = state.delegations.budget_of(other);
            own.metadata_bytes += budget.metadata_bytes;
            own.inline_bytes += budget.inline_bytes;
        }
        // No level of memory refuses a change that a budget pays for, so the budgets must leave the reserve alone.
        let servers = self.group.replica().members().iter().map(|(_, member)| member.server);
        let metadata_bytes =
            self.known_groups.memory.lock().bytes_left(servers, self.group.now()).min(METADATA_BYTES_MAX);
        share(Budget { metadata_bytes, inline_bytes }, promised, own)
    }

    /// How many servers have a committed log entry.
    pub(crate) fn inline_copies(&self) -> u32 {
        (self.group.replica().members().voters().len() / 2 + 1) as u32
    }

    /// The inodes that the batch at this index has changed, if the state still shows them as it has left them.
    pub(crate) fn changed_by_batch(&self, index: u64) -> BTreeSet<InodeId> {
        let state = &self.group.state;
        if state.applied() != index {
            return BTreeSet::new();
        }
        state.last_batch().iter().flat_map(|applied| &applied.inodes).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_budgets_fits_into_what_is_free() {
        let free = Budget { metadata_bytes: METADATA_BYTES_MAX, inline_bytes: 100 << 20 };
        let mut promised = Budget::default();
        assert_eq!(share(free, promised, promised), BUDGET_MAX);
        for _ in 0..1_000 {
            let next = share(free, promised, promised);
            promised.metadata_bytes += next.metadata_bytes;
            promised.inline_bytes += next.inline_bytes;
        }
        assert!(free.checked_sub(promised).is_some());
        assert_eq!(share(Budget::default(), promised, promised), Budget::default());
        let of_another_export = share(free, promised, Budget::default());
        assert!(of_another_export.metadata_bytes >= METADATA_BYTES_MAX / 13 / 16, "{of_another_export:?}");
    }
}
