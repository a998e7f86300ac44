//! The leader's part in directory delegations: it recalls them, and revokes those of silent holders.
//!
//! ```text
//!   a rival's request is held ──> each reply to a poll lists the directory ──> a batch returns it ──> the request runs
//!                                   └── the holder's leases expire ──> SetCaching ──> Revoke ───────────┘
//! ```
//!
//! Most queries only make the holder commit its queue: see `flushes.rs`.
//!
//! The delegations themselves are replicated. All that this module keeps ends with the term.

mod batches;
mod flushes;
mod rivals;
mod table;

use crate::FileStateMachine;
use crate::request::{PendingChange, PendingRead};
use flushes::FlushTable;
use mooseng_core::delegation::TenureStatus;
use mooseng_core::event::Event;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::Op;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_state::MoveOutcome;
use mooseng_meta_state::command::CommandKind;
use rivals::Held;
use std::collections::BTreeSet;
use std::time::Duration;
use table::{Cause, DelegationTable};

/// A `Revoke` may be refused, and is proposed again after this time.
const REVOKE_PAUSE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Delegations {
    pub(crate) table: DelegationTable,
    flushes: FlushTable,
    changes: Vec<Held<PendingChange>>,
    reads: Vec<Held<PendingRead>>,
    /// A delegation may have ended, or become revocable.
    pub(crate) needs_review: bool,
    next_revoke: Instant,
}

impl Delegations {
    /// Ends the term. None of the held changes was proposed.
    pub(crate) fn refuse(&mut self, denied: &Denied) {
        let Self { changes, reads, .. } = std::mem::take(self);
        changes.into_iter().for_each(|held| drop(held.call.reply.send(Err(denied.clone()))));
        reads.into_iter().for_each(|held| drop(held.call.reply.send(Err(denied.clone()))));
    }

    /// Must the session's poll be answered at once?
    pub(crate) fn has_news(&self, session: SessionId) -> bool {
        self.table.has_unsent(session) || self.flushes.is_awaited(session)
    }
}

impl FileStateMachine {
    /// Is any directory delegated, or about to be?
    pub(crate) fn delegates(&self) -> bool {
        self.group.state.delegations.has_any() || self.delegations.table.has_proposed()
    }

    /// A grant counts from its proposal on.
    fn holder_or_grantee(&self, directory: InodeId) -> Option<SessionId> {
        self.group.state.delegations.holder(directory).or_else(|| self.delegations.table.grantee(directory))
    }

    fn recall_directory(&mut self, directory: InodeId, cause: Cause) {
        if let Some(holder) = self.holder_or_grantee(directory)
            && self.delegations.table.recall(holder, directory, cause, self.group.now())
        {
            self.leasing.table.notify(holder);
        }
    }

    /// For a slot move.
    pub(crate) fn recall_all_directories(&mut self) {
        for (directory, _) in Vec::from_iter(self.group.state.delegations.all()) {
            self.recall_directory(directory, Cause::Rival);
        }
    }

    /// The status for a reply to a poll. It must be read when that reply renews the leases.
    pub(crate) fn report_tenure(&mut self, session: SessionId, now: Instant) -> TenureStatus {
        let recalled = self.delegations.table.send(session, now);
        let flush = self.delegations.flushes.send(session);
        let state = &self.group.state;
        TenureStatus { index: state.applied(), tenure: state.delegations.tenure(session), recalled, flush }
    }

    /// Called before a command is applied.
    pub(crate) fn follow_delegations(&mut self, kind: &CommandKind) {
        if !self.delegates() || !self.group.leads() {
            return;
        }
        // No other change of a client begins or ends a delegation.
        self.delegations.needs_review |= match kind {
            CommandKind::Mutate { op, .. } => matches!(op, Op::Batch(_)),
            _ => true,
        };
        let CommandKind::Revoke { sessions } = kind else { return };
        self.delegations.next_revoke = Instant::ZERO;
        for session in sessions.iter().filter(|session| self.is_silent_holder(**session)) {
            self.group.env.note(Event::Note(format!(
                "session {} has not returned a directory, and loses its delegations in group {}",
                session.0,
                self.group.state.layout.group().0
            )));
        }
    }

    /// Continues the requests whose delegations have ended.
    pub(crate) fn resume_delegations(&mut self) {
        if !self.delegations.needs_review || !self.group.is_ready_leader() {
            return;
        }
        self.delegations.needs_review = false;
        self.delegations.table.end_proposals(|change| self.leasing.table.is_tracked(change));
        self.delegations.table.end_recalls(|directory| self.group.state.delegations.holder(directory));
        self.revoke_silent_holders();
        self.resume_rivals();
    }

    pub(crate) fn tick_delegations(&mut self) {
        if self.delegates() {
            self.delegations.needs_review = true;
            self.time_out_rivals();
        }
    }

    /// The log proves that such a session has no lease of any leader, so it answers no change itself.
    fn is_silent_holder(&self, session: SessionId) -> bool {
        self.group.state.delegations.tenure(session) != 0 && !self.group.state.sessions.caches(session)
    }

    fn revoke_silent_holders(&mut self) {
        let now = self.group.now();
        if now < self.delegations.next_revoke || self.is_full() {
            return;
        }
        let mut due: BTreeSet<SessionId> = plant!(
            "revoke-without-rival",
            self.delegations.table.revocable(now).collect(),
            self.group.state.delegations.all().map(|(_, holder)| holder).collect()
        );
        due.retain(|session| self.is_silent_holder(*session));
        if !due.is_empty() {
            self.delegations.next_revoke = now + REVOKE_PAUSE;
            let sessions = due.into_iter().take(self.ids_per_command()).collect();
            self.propose_own(CommandKind::Revoke { sessions });
        }
    }

    /// Recalls the delegations that hold up a slot move or a quota, or whose terms are outdated.
    pub(crate) fn maintain_delegations(&mut self) {
        let now = self.group.now();
        self.delegations.table.expire(now);
        self.delegations.flushes.expire(now);
        let state = &self.group.state;
        if !state.delegations.has_any() {
            return;
        }
        let departure = state.moves.departure(&state.layout);
        let is_moving = departure.is_some_and(|departure| departure.outcome == MoveOutcome::Pending);
        let copies = self.inline_copies();
        let mut outdated = state.outdated_delegations();
        for (directory, holder) in state.delegations.all() {
            if is_moving || state.delegations.limits_of(holder).inline_copies != copies {
                outdated.push(directory);
            }
        }
        let restrictions = self.known_groups.restrictions.lock().current(now, usize::MAX);
        let awaited = state.delegations_against_quotas(&restrictions);
        outdated.into_iter().for_each(|directory| self.recall_directory(directory, Cause::Upkeep));
        awaited.into_iter().for_each(|directory| self.recall_directory(directory, Cause::Rival));
    }
}
