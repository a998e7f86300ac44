//! Linearizable reads: served under the leader lease, or after a quorum has confirmed that this replica still
//! leads.

use super::Driver;
use crate::group::handle::{Denied, Read, ReadReply, ReadRequest};
use crate::group::leases::Grant;
use crate::group::leases::touched::covering;
use crate::group::opens::Opens;
use crate::query::query;
use mooseng_core::env::Env;
use mooseng_core::event::Event;
use mooseng_core::id::{IdKind, InodeId, SessionId};
use mooseng_core::namespace::{Answer, Outcome, Query};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::collections::VecDeque;

/// Max confirmation rounds in flight. Further reads wait for the next round.
const ROUNDS_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Reads {
    waiting: Vec<Read>,
    /// Opens that wait for other sessions to return leases. They are retried when a session polls.
    parked: Vec<Read>,
    /// The number of keep-alives and recall polls in all queues.
    pub(super) keep_alives: usize,
    /// Reads that wait for quorum confirmation, by ticket.
    unconfirmed: VecDeque<(u64, Vec<Read>)>,
    /// Reads that can be served once the index is applied.
    confirmed: VecDeque<(u64, Vec<Read>)>,
}

impl Reads {
    pub(super) fn queries(&self) -> usize {
        let in_flight = self.unconfirmed.iter().chain(&self.confirmed).map(|(_, reads)| reads.len());
        self.waiting.len() + self.parked.len() + in_flight.sum::<usize>() - self.keep_alives
    }

    /// The number of reads in flight that count against the same limit as this one.
    pub(super) fn count_like(&self, request: &ReadRequest) -> usize {
        if request.is_high_priority() { self.keep_alives } else { self.queries() }
    }

    /// Requeues the parked opens, ahead of newer reads.
    pub(super) fn unpark(&mut self) {
        self.parked.retain(|read| !read.reply.is_canceled());
        self.waiting.splice(..0, self.parked.drain(..));
    }

    /// Does another session wait to open this file?
    fn has_other_open(&self, session: SessionId, file: InodeId) -> bool {
        let in_flight = self.unconfirmed.iter().chain(&self.confirmed).flat_map(|(_, reads)| reads);
        let mut all = self.parked.iter().chain(&self.waiting).chain(in_flight);
        all.any(|read| {
            read.session != session
                && matches!(read.request, ReadRequest::Open { inode, .. } if inode == file)
        })
    }

    pub(super) fn push(&mut self, read: Read) {
        self.keep_alives += usize::from(read.request.is_high_priority());
        self.waiting.push(read);
    }

    /// Records that a quorum has confirmed leadership for these (ticket, read index) pairs.
    pub(super) fn confirmed(&mut self, tickets: &[(u64, u64)]) {
        for (ticket, index) in tickets {
            // Confirming a round also confirms all earlier ones.
            while self.unconfirmed.front().is_some_and(|(round, _)| round <= ticket) {
                let Some((_, reads)) = self.unconfirmed.pop_front() else { return };
                self.confirmed.push_back((*index, reads));
            }
        }
    }

    pub(super) fn refuse(&mut self, denied: &Denied) {
        self.keep_alives = 0;
        let unconfirmed = std::mem::take(&mut self.unconfirmed).into_iter().flat_map(|(_, reads)| reads);
        let confirmed = std::mem::take(&mut self.confirmed).into_iter().flat_map(|(_, reads)| reads);
        let parked = std::mem::take(&mut self.parked);
        let waiting = std::mem::take(&mut self.waiting).into_iter().chain(parked);
        for read in waiting.chain(unconfirmed).chain(confirmed) {
            let _ = read.reply.send(Err(denied.clone()));
        }
    }
}

/// Adds an attach request to the reply if this leader does not know the session's open files.
pub(super) fn with_attach_request(opens: &Opens, session: SessionId, result: ReadReply) -> ReadReply {
    let wanted = !opens.is_attached(session) && result != ReadReply::UnknownSession;
    if wanted { ReadReply::Unattached(Box::new(result), opens.term()) } else { result }
}

impl<E: Env> Driver<E> {
    /// Starts a confirmation round for reads that cannot be served under the lease.
    pub(super) fn begin_reads(&mut self) {
        if self.reads.waiting.is_empty() || self.replica.leads().is_none() {
            return;
        }
        let now = self.lease_now();
        if self.replica.holds_lease(now)
            || self.skips_leader_check()
            || self.reads.unconfirmed.len() >= ROUNDS_MAX
        {
            return;
        }
        probe!("lease read refused");
        if let Ok(ticket) = self.replica.read(now) {
            let reads = std::mem::take(&mut self.reads.waiting);
            self.reads.unconfirmed.push_back((ticket, reads));
        }
    }

    /// True only under planted bugs, which serve reads without confirming leadership.
    fn skips_leader_check(&self) -> bool {
        let keep_alives = self.reads.waiting.iter().all(|read| read.request == ReadRequest::KeepAlive);
        let deposed = plant!("stale-read-from-deposed-leader", false, true);
        deposed || (keep_alives && plant!("keepalive-by-deposed-leader", false, true))
    }

    /// Serves all reads that the current state may answer.
    pub(super) fn finish_reads(&mut self) {
        if self.replica.leads().is_none() {
            if !(self.reads.waiting.is_empty()
                && self.reads.parked.is_empty()
                && self.reads.unconfirmed.is_empty()
                && self.reads.confirmed.is_empty())
            {
                let denied = self.not_leader();
                self.reads.refuse(&denied);
            }
            return;
        }
        while self.reads.confirmed.front().is_some_and(|(index, _)| *index <= self.replica.applied()) {
            let Some((_, reads)) = self.reads.confirmed.pop_front() else { return };
            for read in reads {
                let result = self.evaluate(&read);
                let now = self.now();
                self.answer_read(read, result, now);
            }
        }
        if !self.reads.waiting.is_empty() {
            self.answer_under_the_lease();
        }
    }

    /// Checks the lease after reading the state, so that a pause in between cannot cause a stale reply.
    fn answer_under_the_lease(&mut self) {
        let reads = std::mem::take(&mut self.reads.waiting);
        let result: Vec<ReadReply> = reads.iter().map(|read| self.evaluate(read)).collect();
        let now = self.lease_now();
        self.reads.waiting = reads;
        if !self.replica.holds_lease(now) && !self.skips_leader_check() {
            return;
        }
        self.note_lease();
        for (read, result) in std::mem::take(&mut self.reads.waiting).into_iter().zip(result) {
            self.answer_read(read, result, now);
        }
    }

    /// Replies to a read. An open is parked until other sessions have written back and dropped their cache of
    /// the file.
    fn answer_read(&mut self, read: Read, result: ReadReply, now: Instant) {
        if let (ReadRequest::Open { update, inode, writes, .. }, ReadReply::Outcome(Ok(_), ..)) =
            (&read.request, &result)
            && self.opens.open(*update, *inode, *writes).is_ok()
        {
            let free = self.leasing.table.recall_for_open(&self.opens, read.session, *inode, now);
            if plant!("open-does-not-wait-for-write-back", !free, false) {
                probe!("open waits for other sessions");
                return self.reads.parked.push(read);
            }
        }
        self.complete_read(read, result, now);
    }

    /// Reports a valid leader lease as an event, so that oracles can check it even when there are no reads.
    pub(super) fn report_lease(&self) {
        if self.replica.holds_lease(self.lease_now()) {
            self.note_lease();
        }
    }

    fn note_lease(&self) {
        let (group, replica) = (self.replica.group(), self.replica.id());
        let (term, applied) = (self.replica.term(), self.replica.applied());
        self.env.note(Event::LeaseRead { group, replica, term, applied });
    }

    /// The time against which the leader lease is checked.
    fn lease_now(&self) -> Instant {
        plant!("lease-not-fenced-after-pause", self.now(), self.smooth)
    }

    fn evaluate(&self, read: &Read) -> ReadReply {
        if !self.state.has_session(read.session) {
            return ReadReply::UnknownSession;
        }
        let applied = self.replica.applied();
        match &read.request {
            ReadRequest::KeepAlive | ReadRequest::Recalls(_) if self.contacts.is_ending(read.session) => {
                probe!("session kept alive too late");
                ReadReply::UnknownSession
            }
            ReadRequest::KeepAlive | ReadRequest::Recalls(_) => ReadReply::Alive(self.contacts.lifetime()),
            ReadRequest::Query { caller, query: inner, .. } => {
                ReadReply::Outcome(query(&self.state, caller, inner), applied, Grant::default())
            }
            ReadRequest::Open { caller, inode, access, .. } => {
                let check = Query::Access { inode: *inode, access: *access };
                ReadReply::Outcome(query(&self.state, caller, &check), applied, Grant::default())
            }
            ReadRequest::Release { .. } | ReadRequest::Attach { .. } | ReadRequest::LockWait(_) => {
                ReadReply::Outcome(Ok(Answer::Done), applied, Grant::default())
            }
        }
    }

    fn complete_read(&mut self, read: Read, result: ReadReply, now: Instant) {
        self.reads.keep_alives -= usize::from(read.request.is_high_priority());
        if matches!(result, ReadReply::Alive(_)) {
            self.contacts.heard(read.session, now);
            if let ReadRequest::Recalls(poll) = read.request {
                return self.on_poll(read.session, poll, read.reply);
            }
        }
        if let (ReadRequest::LockWait(wait), ReadReply::Outcome(..)) = (&read.request, &result) {
            return self.wait_for_lock(*wait, read.reply);
        }
        let result = match result {
            ReadReply::Outcome(outcome, applied, _) => {
                let outcome = outcome.and_then(|answer| self.update_opens(&read.request, answer, now));
                let granted = self.grant_for_read(read.session, &read.request, &outcome);
                ReadReply::Outcome(outcome, applied, granted)
            }
            other => other,
        };
        let _ = read.reply.send(Ok(with_attach_request(&self.opens, read.session, result)));
    }

    fn grant_for_read(&mut self, session: SessionId, request: &ReadRequest, outcome: &Outcome) -> Grant {
        match request {
            ReadRequest::Query { query, lease_wanted: true, attrs_wanted, .. } => match (query, outcome) {
                (Query::ReadDir { directory, .. }, Ok(Answer::Entries { entries, .. })) if *attrs_wanted => {
                    self.grant_for_listing(session, *directory, entries)
                }
                _ => self.grant_for_query(session, covering(query, outcome), outcome),
            },
            ReadRequest::Open { inode, .. } if outcome.is_ok() => {
                // A writer and its readers take turns at the lease. None of them may starve another one.
                let contended = inode.kind() != IdKind::Directory && self.leasing.table.is_contended(*inode);
                if contended && !self.reads.has_other_open(session, *inode) {
                    self.leasing.table.end_contention(*inode);
                }
                let granted = self.grant_for_query(session, [Some(*inode), None], outcome);
                // Ignore sessions that cannot hold leases. They belong to dead clients, to programs without a
                // mount, or to partitioned clients, which attach before they continue.
                let unknown = self.opens.unattached().any(|session| self.leasing.table.may_hold(session));
                let alone = !unknown && !self.opens.has_other_writer(session, *inode);
                Grant { delegated: plant!("delegation-granted-to-rivals", alone, true), ..granted }
            }
            _ => Grant::default(),
        }
    }

    /// Applies an open, release or attach request to the table of open files.
    fn update_opens(&mut self, request: &ReadRequest, answer: Answer, now: Instant) -> Outcome {
        match request {
            ReadRequest::KeepAlive
            | ReadRequest::Query { .. }
            | ReadRequest::Recalls(_)
            | ReadRequest::LockWait(_) => Ok(answer),
            ReadRequest::Open { update, inode, writes, .. } => {
                self.opens.open(*update, *inode, *writes).map(|()| answer)
            }
            ReadRequest::Release { update, inodes, made } => {
                self.opens.release(*update, inodes, made);
                Ok(answer)
            }
            ReadRequest::Attach { update, inodes, writes, target } => {
                self.opens.attach(*update, *target, inodes, writes)?;
                // Another session may have been granted a delegation while these files were already open.
                for inode in inodes {
                    self.leasing.table.recall_for_open(&self.opens, update.session, *inode, now);
                }
                Ok(answer)
            }
        }
    }
}
