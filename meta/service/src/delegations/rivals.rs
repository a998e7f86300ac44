//! Holds the requests that meet a directory delegation, and keeps other sessions' leases out of it.
//!
//! A held request counts toward no limit of the group, and has no turn at a name. Otherwise it could keep out the
//! batches, opens and commits that precede the return. Afterwards it passes all checks again, like a new request.

use super::table::{Cause, Scope};
use crate::data::maps::Turn;
use crate::leases::touched::touched;
use crate::request::{PendingChange, PendingRead, ReadReply, ReadRequest};
use crate::{FileStateMachine, Proposal};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::lease::Poll;
use mooseng_core::namespace::{Answer, Op, Outcome, Query};
use mooseng_core::telemetry::Stage;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_state::command::{CommandKind, Prepare};
use mooseng_meta_state::volumes::VolumeStep;

/// Max held changes, and max held reads.
const HELD_MAX: usize = 1_024;

pub(super) struct Held<T> {
    pub(super) call: T,
    awaited: Awaited,
    until: Instant,
}

/// One of the delegations that a request waits for.
#[derive(Clone, Copy)]
pub(crate) struct Awaited {
    holder: SessionId,
    directory: InodeId,
    /// A query has only asked its holder for a flush.
    is_flush: bool,
}

impl super::Delegations {
    /// The sessions whose requests are held, with the directories.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = (SessionId, InodeId)> {
        let changes = self
            .changes
            .iter()
            .filter_map(|held| Some((held.call.kind.request()?.0, held.awaited.directory)));
        changes.chain(self.reads.iter().map(|held| (held.call.session, held.awaited.directory)))
    }
}

/// The inodes whose local changes could alter this outcome. Totals show only committed changes.
fn described(request: &ReadRequest, outcome: &Outcome) -> [Option<InodeId>; 2] {
    let found = if let Ok(Answer::Attr(attr)) = outcome { Some(attr.inode) } else { None };
    match request {
        ReadRequest::Query { query: Query::Usage { .. } | Query::Space { .. }, .. } => [None, None],
        ReadRequest::Query { query, .. } => {
            plant!("query-does-not-recall", [Some(query.inode()), found], [None, None])
        }
        ReadRequest::Open { inode, .. } => [Some(*inode), None],
        ReadRequest::LockWait(wait) => [Some(wait.inode), None],
        ReadRequest::KeepAlive
        | ReadRequest::Recalls(_)
        | ReadRequest::Release { .. }
        | ReadRequest::Attach { .. }
        | ReadRequest::Admit
        | ReadRequest::Capability { .. } => [None, None],
    }
}

/// Does the read need no more than the holder's earlier changes? The others concern open files, which no delegation covers.
fn needs_only_flush(request: &ReadRequest) -> bool {
    matches!(request, ReadRequest::Query { query, .. } if !matches!(query, Query::Map { .. } | Query::GetLock { .. }))
}

impl FileStateMachine {
    /// The directory whose delegation keeps a session from the inode. Without a session, any delegation does.
    pub(crate) fn closed_directory(&self, session: Option<SessionId>, inode: InodeId) -> Option<InodeId> {
        let state = &self.group.state;
        let reserving = || plant!("reserved-id-is-stale", state.delegations.reserving_directory(inode), None);
        let directory = state.covering_directory(inode).or_else(reserving)?;
        (Some(self.holder_or_grantee(directory)?) != session).then_some(directory)
    }

    /// If so, no other session has a lease on the inode, not even from an earlier leader.
    pub(crate) fn is_delegated_to(&self, session: SessionId, inode: InodeId) -> bool {
        let state = &self.group.state;
        state.delegations.has_any()
            && state
                .covering_directory(inode)
                .is_some_and(|directory| state.delegations.holder(directory) == Some(session))
    }

    fn recall_for(&mut self, session: Option<SessionId>, directories: Vec<InodeId>) -> Option<Awaited> {
        let mut awaited = None;
        for directory in directories {
            if let Some(holder) = self.holder_or_grantee(directory) {
                self.recall_directory(
                    directory,
                    if session == Some(holder) { Cause::Holder } else { Cause::Rival },
                );
                awaited = Some(Awaited { holder, directory, is_flush: false });
            }
        }
        awaited
    }

    /// Recalls the delegations in the way of a client's change. `None` if there is none.
    pub(crate) fn recall_against_change(&mut self, kind: &CommandKind, given_up: u64) -> Option<Awaited> {
        let CommandKind::Mutate { session, op, plan, .. } = kind else { return None };
        if !self.delegates() {
            return None;
        }
        let state = &self.group.state;
        // A late change is not ordered with the session's other queues.
        let asker = plan.as_ref().is_none_or(|plan| plan.late.is_none()).then_some(*session);
        // A holder makes local changes again once it has abandoned a change.
        let own = if given_up >= self.leasing.table.given_up(*session) { asker } else { None };
        let mut directories = state.delegations_against(own, op);
        if let Some(plan) = plan {
            directories.extend(state.delegations_against_plan(op, plan));
        }
        if self.delegations.table.has_proposed() {
            directories
                .extend(touched(state, op).into_iter().filter_map(|inode| self.closed_directory(own, inode)));
        }
        let awaited = self.recall_for(asker, directories)?;
        if matches!(op, Op::SetQuota { .. }) {
            // Busy mounts would always have credit in some new directory.
            self.delegations.table.back_off(Scope::Group, Cause::Upkeep, self.group.now());
        }
        Some(awaited)
    }

    pub(crate) fn recall_against_prepare(&mut self, prepare: &Prepare) -> Option<Awaited> {
        let directories = self.group.state.delegations_against_prepare(prepare);
        self.recall_for(Some(prepare.session), directories)
    }

    pub(crate) fn recall_against_step(&mut self, step: &VolumeStep) -> Option<Awaited> {
        let directories = self.group.state.delegations_against_step(step);
        let awaited = self.recall_for(None, directories)?;
        self.delegations.table.back_off(Scope::Volume(step.volume), Cause::Rival, self.group.now());
        Some(awaited)
    }

    /// For a file that a session reports as open. It can do nothing with it without a request.
    pub(crate) fn recall_against_attach(&mut self, session: SessionId, inode: InodeId) {
        if self.delegates()
            && let Some(directory) = self.closed_directory(Some(session), inode)
        {
            self.recall_directory(directory, Cause::Upkeep);
        }
    }

    pub(crate) fn hold_rival(&mut self, proposal: Proposal, awaited: Awaited) {
        let Proposal { kind, mut client, change, reply, arrived } = proposal;
        self.leasing.table.finish(change.number);
        client.trace.enter(Stage::Recall, &self.group.env);
        // A change that has come back from the log has no state of its client.
        client.slot_moves = change.slot_moves;
        let call = PendingChange { kind, client, open: change.open, reply };
        let held = &self.delegations.changes;
        if !call.has_share(&self.group.state, held.len(), HELD_MAX, held.iter().map(|held| &held.call)) {
            return drop(call.reply.send(Err(Denied::Overloaded)));
        }
        self.delegations.changes.push(Held {
            call,
            awaited,
            until: arrived + self.leasing.table.config().hold(),
        });
    }

    /// Returns the read unless its result may miss the local changes of another session.
    pub(crate) fn pass_delegations(
        &mut self,
        mut read: PendingRead,
        result: &ReadReply,
    ) -> Option<PendingRead> {
        let ReadReply::Outcome(outcome, ..) = result else { return Some(read) };
        if !self.delegates() {
            return Some(read);
        }
        let session = Some(read.session);
        let inodes = described(&read.request, outcome).into_iter().flatten();
        let mut directories =
            Vec::from_iter(inodes.filter_map(|inode| self.closed_directory(session, inode)));
        directories.retain(|directory| {
            self.holder_or_grantee(*directory)
                .is_none_or(|holder| !self.delegations.flushes.is_done(holder, read.flush))
        });
        // A mount must not disturb, or detect, a delegation outside its export.
        if !directories.is_empty() && outcome.is_err() && self.confine_read(&mut read).is_some() {
            return Some(read);
        }
        let flush = directories.first().and_then(|directory| self.request_flush(&mut read, *directory));
        let Some(awaited) = flush.or_else(|| self.recall_for(session, directories)) else {
            return Some(read);
        };
        let held = &self.delegations.reads;
        let holders = held.iter().map(|held| held.call.session);
        if self.group.state.has_share(read.session, held.len(), HELD_MAX, holders) {
            read.trace.enter(Stage::Recall, &self.group.env);
            let until = self.group.now() + self.leasing.table.config().hold();
            self.delegations.reads.push(Held { call: read, awaited, until });
        } else {
            let _ = read.reply.send(Err(Denied::Overloaded));
        }
        None
    }

    /// Asks the directory's holder to commit its queue. `None`: the read needs a recall.
    fn request_flush(&mut self, read: &mut PendingRead, directory: InodeId) -> Option<Awaited> {
        let holder = self.holder_or_grantee(directory)?;
        let now = self.group.now();
        if !needs_only_flush(&read.request)
            || self.delegations.table.is_recalled(holder, directory)
            || !self.leasing.table.is_alive(holder, now)
        {
            return None;
        }
        if read.flush == 0 {
            read.flush = self.delegations.flushes.next_number(self.group.replica().term());
        }
        if !self.delegations.flushes.request(holder, read.flush, now) {
            return None;
        }
        self.leasing.table.notify(holder);
        Some(Awaited { holder, directory, is_flush: true })
    }

    /// Takes the number of the last flush from a session's poll.
    pub(crate) fn finish_flush(&mut self, session: SessionId, number: u64) {
        if self.delegations.flushes.finish(session, number, self.group.now()) {
            probe!("a holder flushes for a reader");
            self.delegations.needs_review = true;
        }
    }

    fn is_in_the_way(&self, awaited: Awaited, flush: u64) -> bool {
        let Awaited { holder, directory, is_flush } = awaited;
        if !is_flush {
            return self.delegations.table.is_recalled(holder, directory);
        }
        self.holder_or_grantee(directory) == Some(holder) && !self.delegations.flushes.is_done(holder, flush)
    }

    fn resume_reads(&mut self) {
        for held in std::mem::take(&mut self.delegations.reads) {
            if self.is_in_the_way(held.awaited, held.call.flush) {
                self.delegations.reads.push(held);
            } else if !held.call.reply.is_canceled() {
                self.reads.push(held.call, self.group.config().requests_max, &self.group.state);
            }
        }
    }

    pub(super) fn resume_rivals(&mut self) {
        self.resume_reads();
        let table = &self.delegations.table;
        let has_ended =
            |held: &mut Held<PendingChange>| !table.is_recalled(held.awaited.holder, held.awaited.directory);
        let ready = Vec::from_iter(self.delegations.changes.extract_if(.., has_ended));
        for held in ready.into_iter().filter(|held| !held.call.reply.is_canceled()) {
            self.on_proposal(held.call, Turn::Arrived);
        }
    }

    /// Their clients repeat them, and the recalls stay. A flush becomes a recall, which can end a silent holder's tenure.
    pub(super) fn time_out_rivals(&mut self) {
        let now = self.group.now();
        for held in Vec::from_iter(self.delegations.reads.extract_if(.., |held| now >= held.until)) {
            if held.awaited.is_flush && self.is_in_the_way(held.awaited, held.call.flush) {
                self.recall_directory(held.awaited.directory, Cause::Rival);
            }
            let _ = held.call.reply.send(Err(Denied::Overloaded));
        }
        for held in self.delegations.changes.extract_if(.., |held| now >= held.until) {
            let _ = held.call.reply.send(Err(Denied::Overloaded));
        }
    }

    /// Removes the inodes that another session may change without a recall, or is about to ask for again.
    pub(crate) fn limit_delegated_leases(&self, session: SessionId, inodes: &mut Vec<InodeId>) {
        let table = &self.delegations.table;
        if !self.delegates() && !table.has_kept() {
            return;
        }
        inodes.retain(|inode| {
            let Some(directory) = self.group.state.covering_directory(*inode) else { return true };
            // An open file prevents that grant anyway, and a page cache cannot read without a lease.
            let is_kept = table.is_kept_from(session, directory) && !self.opens.has_open(session, *inode);
            !is_kept && self.holder_or_grantee(directory).is_none_or(|holder| holder == session)
        });
    }

    /// No earlier leader has left a lease in another session's directory. Claims are granted all or none.
    pub(crate) fn limit_delegated_claims(&self, session: SessionId, poll: &mut Poll) {
        if self.delegates() {
            poll.claims.take_if(|claims| {
                claims.keys().any(|inode| self.closed_directory(Some(session), *inode).is_some())
            });
        }
    }
}
