//! Serves the requests that need no log entry: queries, opens, keep-alives and polls.

use super::leases::Grant;
use super::leases::touched::covering;
use super::request::{PendingRead, ReadReply, ReadRequest};
use crate::FileStateMachine;
use crate::sessions::clients::being_evicted;
use crate::sessions::opens::Opens;
use crate::slots::handover::Handover;
use crate::slots::redirect::redirect_read;
use mooseng_core::id::{IdKind, InodeId, SessionId};
use mooseng_core::namespace::{Answer, Outcome, Query, Refusal};
use mooseng_core::telemetry::Stage;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_raft::read_queue::ReadQueue;
use mooseng_meta_state::State;
use mooseng_meta_state::query::query;

/// Whether the reply to a read may carry leases.
#[derive(Clone, Copy)]
pub(super) enum Leases {
    Allowed,
    /// The result may be older than the state.
    Withheld,
}

#[derive(Default)]
pub(super) struct PendingReads {
    pub(super) queue: ReadQueue<PendingRead>,
    /// Opens that wait for other sessions to return leases. They are retried when a session polls.
    parked: Vec<PendingRead>,
    /// The number of keep-alives and recall polls in the queue.
    pub(super) keep_alives: usize,
}

impl PendingReads {
    pub(super) fn queries(&self) -> usize {
        self.queue.count() + self.parked.len() - self.keep_alives
    }

    /// Requeues the parked opens, ahead of newer reads.
    pub(super) fn unpark(&mut self) {
        self.parked.retain(|read| !read.reply.is_canceled());
        self.queue.waiting.splice(..0, self.parked.drain(..));
    }

    /// The sessions whose opens wait, with the inodes.
    pub(super) fn waiting(&self) -> impl Iterator<Item = (SessionId, InodeId)> {
        self.parked.iter().filter_map(|read| match read.request {
            ReadRequest::Open { inode, .. } => Some((read.session, inode)),
            _ => None,
        })
    }

    /// Does another session wait to open this file?
    fn has_other_open(&self, session: SessionId, file: InodeId) -> bool {
        self.parked.iter().chain(self.queue.iter()).any(|read| {
            read.session != session
                && matches!(read.request, ReadRequest::Open { inode, .. } if inode == file)
        })
    }

    /// Queues a read, or refuses it at the limit. Keep-alives and queries count separately.
    pub(super) fn push(&mut self, read: PendingRead, count_max: usize, state: &State) {
        let is_keep_alive = read.request.is_high_priority();
        let count = if is_keep_alive { self.keep_alives } else { self.queries() };
        let alike = self.parked.iter().chain(self.queue.iter());
        let alike = alike.filter(|other| other.request.is_high_priority() == is_keep_alive);
        if !state.has_share(read.session, count, count_max, alike.map(|other| other.session)) {
            probe!("too many queries in flight");
            return drop(read.reply.send(Err(Denied::Overloaded)));
        }
        self.keep_alives += usize::from(is_keep_alive);
        self.queue.waiting.push(read);
    }

    pub(super) fn refuse(&mut self, denied: &Denied) {
        self.keep_alives = 0;
        self.queue.waiting.append(&mut self.parked);
        for read in self.queue.take_all() {
            let _ = read.reply.send(Err(denied.clone()));
        }
    }
}

/// Adds an attach request to the reply if this leader does not know the session's open files.
pub(super) fn with_attach_request(opens: &Opens, session: SessionId, result: ReadReply) -> ReadReply {
    let wanted = !opens.is_attached(session) && result != ReadReply::UnknownSession;
    if wanted { ReadReply::Unattached(Box::new(result), opens.term()) } else { result }
}

impl FileStateMachine {
    /// True only under planted bugs, which serve reads without confirming leadership.
    pub(super) fn skips_leader_check(&self) -> bool {
        let keep_alives = self.reads.queue.waiting.iter().all(|read| read.request == ReadRequest::KeepAlive);
        let deposed = plant!("stale-read-from-deposed-leader", false, true);
        deposed || (keep_alives && plant!("keepalive-by-deposed-leader", false, true))
    }

    /// Serves all reads that the current state may answer.
    pub(super) fn finish_reads(&mut self) {
        if !self.group.leads() {
            if self.reads.queries() + self.reads.keep_alives > 0 {
                self.reads.refuse(&self.group.not_leader());
            }
            return;
        }
        while let Some(reads) = self.reads.queue.take_confirmed(self.group.replica().applied()) {
            for mut read in reads {
                let result = self.evaluate(&mut read);
                let now = self.group.now();
                self.answer_read(read, result, now);
            }
        }
        if !self.reads.queue.waiting.is_empty() {
            self.answer_under_the_lease();
        }
        // A poll among those reads has requeued the parked opens. They must not wait for the next tick.
        if !self.reads.queue.waiting.is_empty() && self.group.holds_lease() {
            self.answer_under_the_lease();
        }
    }

    /// Checks the lease after reading the state, so that a pause in between cannot cause a stale reply.
    fn answer_under_the_lease(&mut self) {
        let mut reads = std::mem::take(&mut self.reads.queue.waiting);
        let result: Vec<ReadReply> = reads.iter_mut().map(|read| self.evaluate(read)).collect();
        let now = self.group.now();
        self.reads.queue.waiting = reads;
        if !self.group.holds_lease() && !self.skips_leader_check() {
            return;
        }
        self.group.note_lease_read();
        for (read, result) in std::mem::take(&mut self.reads.queue.waiting).into_iter().zip(result) {
            self.answer_read(read, result, now);
        }
    }

    fn answer_read(&mut self, read: PendingRead, result: ReadReply, now: Instant) {
        if let Some(refusal) = self.refuse_ahead(&read, &result, now) {
            return self.complete_read(read, refusal, Leases::Withheld, now);
        }
        let Some(read) = self.pass_volume(read, &result, now) else { return };
        let Some(mut read) = self.pass_delegations(read, &result) else { return };
        match self.query_under_intent(&mut read) {
            Some((caller, query)) => self.wait_for_outcome(read, caller, query),
            None => self.answer_valid_read(read, result, Leases::Allowed, now),
        }
    }

    /// Replies to a read. An open is parked until other sessions have written back and dropped their cache of
    /// the file.
    pub(super) fn answer_valid_read(
        &mut self,
        read: PendingRead,
        result: ReadReply,
        leases: Leases,
        now: Instant,
    ) {
        if let Some(redirect) = redirect_read(&self.group.state, &read.request) {
            return drop(read.reply.send(Ok(redirect)));
        }
        // The target of the move already has the list of sessions with open files.
        if self.is_paused_for_move()
            && read.request.opened().iter().any(|inode| Handover::covers(self.handover.as_ref(), *inode))
        {
            return self.reads.parked.push(read);
        }
        // A client opens a file again to get a lease. Without one, a kernel's page cache may miss changes.
        if let ReadRequest::Open { inode, .. } = read.request
            && Handover::covers(self.handover.as_ref(), inode)
            && self.opens.has_open(read.session, inode)
            && self.leasing.table.is_caching(read.session)
        {
            return self.reads.parked.push(read);
        }
        if matches!(result, ReadReply::Outcome(Ok(_), ..)) && self.awaits_own_delegation(&read, now) {
            return self.reads.parked.push(read);
        }
        if let (ReadRequest::Open { update, inode, writes, .. }, ReadReply::Outcome(Ok(_), ..)) =
            (&read.request, &result)
            && self.opens.open(*update, *inode, *writes).is_ok()
        {
            let free = self.is_delegated_to(read.session, *inode)
                || self.leasing.table.recall_for_open(&self.opens, read.session, *inode, now);
            if free {
                self.leasing.table.waiters.end(read.session, *inode);
            } else if *writes {
                self.leasing.table.waiters.wait(read.session, *inode, now);
            }
            if !free {
                probe!("open waits for other sessions");
                read.trace.enter(Stage::Recall, &self.group.env);
                return self.reads.parked.push(read);
            }
        }
        self.complete_read(read, result, leases, now);
    }

    fn evaluate(&self, read: &mut PendingRead) -> ReadReply {
        if let Some(reply) = self.confine_read(read) {
            return reply;
        }
        if !self.group.state.sessions.contains(read.session) {
            return ReadReply::UnknownSession;
        }
        self.limit_to_local_data(&mut read.request);
        let applied = self.group.replica().applied();
        let reply = |outcome| ReadReply::Outcome(outcome, applied, Grant::default());
        match &read.request {
            ReadRequest::KeepAlive | ReadRequest::Recalls(_) if self.contacts.is_ending(read.session) => {
                probe!("session kept alive too late");
                ReadReply::UnknownSession
            }
            ReadRequest::KeepAlive | ReadRequest::Recalls(_) => ReadReply::Alive {
                lifetime: self.contacts.lifetime(),
                is_client_known: self.clients.contains_key(&read.session),
            },
            ReadRequest::Query { caller, query: inner, .. } => reply(query(&self.group.state, caller, inner)),
            ReadRequest::Open { caller, inode, access, .. } => {
                let check = Query::Access { inode: *inode, access: *access };
                reply(query(&self.group.state, caller, &check))
            }
            ReadRequest::Release { .. }
            | ReadRequest::Attach { .. }
            | ReadRequest::LockWait(_)
            | ReadRequest::Admit
            | ReadRequest::Capability { .. } => reply(Ok(Answer::Done)),
        }
    }

    fn complete_read(&mut self, read: PendingRead, result: ReadReply, leases: Leases, now: Instant) {
        self.reads.keep_alives -= usize::from(read.request.is_high_priority());
        if matches!(result, ReadReply::Alive { .. }) {
            if self.contacts.is_evicted(read.session) && plant!("evicted-session-renews-leases", true, false)
            {
                return drop(read.reply.send(Err(being_evicted())));
            }
            self.contacts.heard(read.session, now);
            if let ReadRequest::Recalls(poll) = read.request {
                return self.on_poll(read.session, poll, read.reply);
            }
        }
        if let (ReadRequest::LockWait(wait), ReadReply::Outcome(Ok(_), ..)) = (&read.request, &result) {
            return self.wait_for_lock(*wait, read.reply);
        }
        let result = match result {
            ReadReply::Outcome(outcome, applied, _) => {
                let outcome = outcome.and_then(|answer| self.update_opens(&read.request, answer, now));
                let granted = match leases {
                    Leases::Allowed => self.grant_for_read(read.session, &read.request, &outcome),
                    Leases::Withheld => Grant::default(),
                };
                ReadReply::Outcome(outcome, applied, granted)
            }
            other => other,
        };
        let _ = read.reply.send(Ok(with_attach_request(&self.opens, read.session, result)));
    }

    fn grant_for_read(&mut self, session: SessionId, request: &ReadRequest, outcome: &Outcome) -> Grant {
        match request {
            ReadRequest::Query { query, lease_wanted: true, attrs_wanted, siblings, .. } => {
                match (query, outcome) {
                    (Query::ReadDir { directory, .. }, Ok(Answer::Entries { entries, .. }))
                        if *attrs_wanted =>
                    {
                        self.grant_for_listing(session, *directory, entries.iter().map(|entry| entry.inode))
                    }
                    (Query::GetAttr { inode }, Ok(_)) if !siblings.is_empty() => {
                        probe!("attributes come for the listing of another group");
                        self.grant_for_listing(session, *inode, siblings.iter().copied())
                    }
                    _ => self.grant_for_query(session, covering(query, outcome), outcome),
                }
            }
            ReadRequest::Open { inode, .. } if outcome.is_ok() => {
                // A writer and its readers take turns at the lease. None of them may starve another one.
                let contended = inode.kind() != IdKind::Directory && self.leasing.table.is_contended(*inode);
                let now = self.group.now();
                let has_turn = self.leasing.table.turns.current(*inode, now) == Some(session);
                if contended && (has_turn || !self.reads.has_other_open(session, *inode)) {
                    self.leasing.table.end_contention(*inode);
                }
                let granted = self.grant_for_query(session, [Some(*inode), None], outcome);
                if inode.kind() != IdKind::Directory {
                    self.leasing.table.record_open(session, *inode, !granted.inodes.is_empty(), now);
                }
                // Ignore sessions that cannot hold leases. They belong to dead clients, to programs without a
                // mount, or to partitioned clients, which attach before they continue.
                let unknown = self.opens.unattached().any(|session| self.leasing.table.may_hold(session));
                let alone = !unknown && !self.opens.has_other_writer(session, *inode);
                Grant { delegated: alone, is_forwarding: self.forwards_writes(session, *inode), ..granted }
            }
            _ => Grant::default(),
        }
    }

    /// Applies an open, release or attach request to the table of open files.
    fn update_opens(&mut self, request: &ReadRequest, answer: Answer, now: Instant) -> Outcome {
        match request {
            ReadRequest::Open { update, inode, writes, .. } => self.opens.open(*update, *inode, *writes)?,
            ReadRequest::Release { update, inodes, made } => self.opens.release(*update, inodes, made),
            ReadRequest::Attach { update, inodes, writes, target, gains_hash } => {
                let state = &self.group.state;
                if state.layout.slot_gains() != *gains_hash {
                    return Err(Refusal::Conflict);
                }
                // An intent may be about to create the inode.
                let exists = |inode| state.live_attr(inode).is_some() || state.is_locked(inode);
                let is_valid = |inode: &InodeId| {
                    state.layout.owns(*inode) && plant!("invented-inode-attached", exists(*inode), true)
                };
                let inodes = Vec::from_iter(inodes.iter().copied().filter(is_valid));
                self.opens.attach(*update, *target, &inodes, writes)?;
                // Another session may have been granted a delegation while these files were already open.
                for inode in inodes {
                    self.leasing.table.recall_for_open(&self.opens, update.session, inode, now);
                    self.recall_against_attach(update.session, inode);
                }
            }
            _ => {}
        }
        Ok(answer)
    }
}
