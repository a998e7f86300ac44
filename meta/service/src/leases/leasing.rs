//! Parks changes until conflicting leases are returned, grants leases, and serves the sessions' polls for
//! recalls.

use super::{ClientChange, Grant, LeaseTable, PollAction, Recalls};
use crate::FileStateMachine;
use crate::reads::with_attach_request;
use crate::request::{ChangeReply, ClientState, ReadReply};
use crate::sessions::opens::OpenUpdate;
use crate::slots::handover::Handover;
use crate::transaction::{TransactionLeader, needs_leader};
use crate::volumes::{new_extents_max, new_inline_memory, payload_bytes};
use mooseng_core::event::Event;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::lease::Poll;
use mooseng_core::namespace::{Answer, Op, Outcome};
use mooseng_core::telemetry::Stage;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_meta_raft::handle::{Denied, Responder};
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::data::file_to_cut;
use mooseng_meta_state::data::inline_budget::inline_memory;
use mooseng_meta_state::data::map_memory::added_max;
use mooseng_meta_state::query::ENTRIES_MAX;
use mooseng_meta_state::sessions::{answered, is_abandoned};
use std::collections::{BTreeMap, VecDeque};

/// A command that is not in the log yet.
pub(crate) struct Proposal {
    pub(crate) kind: CommandKind,
    pub(crate) client: ClientState,
    pub(crate) change: ChangeInfo,
    pub(crate) reply: Responder<ChangeReply>,
    pub(crate) arrived: Instant,
}

impl Proposal {
    fn is_client_change(&self) -> bool {
        matches!(self.kind, CommandKind::Mutate { .. } | CommandKind::Volume(_))
    }
}

/// The leader's bookkeeping for a change in flight.
#[derive(Clone, Copy, Default)]
pub struct ChangeInfo {
    /// If set, the inode that the change creates is also opened.
    pub(crate) open: Option<OpenUpdate>,
    /// The change's number in the lease table; 0 if it is not tracked there.
    pub(crate) number: u64,
    /// The session and epoch for the leases granted with the reply.
    session: SessionId,
    epoch: u64,
    /// Max extents that the change adds to files.
    pub(crate) extents: u64,
    /// Bytes that the change takes from the inline budget.
    pub(crate) inline: u64,
    /// Bytes that other regions must store for the change.
    pub(crate) payload: u64,
    /// Bytes of metadata that a batch lets its session add.
    pub(crate) metadata: u64,
    /// The session and sequence number of a client's change.
    pub(crate) request: Option<(SessionId, u64)>,
    /// The file to which the change may add cuts.
    pub(crate) file: Option<InodeId>,
    /// Names a command of the transactions' leader; 0 for any other.
    pub(crate) ticket: u64,
    /// As in [`ClientState`].
    pub(crate) slot_moves: u64,
    /// The command comes from the work between groups, which has its own limit.
    pub(crate) is_between_groups: bool,
}

impl ChangeInfo {
    /// Describes a command of the leader itself that the lease table tracks.
    pub(crate) fn numbered(number: u64) -> Self {
        Self { number, ..Self::default() }
    }

    /// Describes a change that the lease table does not track yet.
    pub(crate) fn new(kind: &CommandKind, open: Option<OpenUpdate>, slot_moves: u64) -> Self {
        let is_between_groups = matches!(kind, CommandKind::Groups(_));
        let untracked =
            Self { open, slot_moves, is_between_groups, payload: payload_bytes(kind), ..Self::default() };
        if let CommandKind::Volume(step) = kind {
            return Self {
                extents: new_extents_max(&step.command),
                inline: new_inline_memory(&step.command),
                ..untracked
            };
        }
        let CommandKind::Mutate { op, .. } = kind else { return untracked };
        let inline = inline_memory(op);
        Self { extents: added_max(op), inline, request: kind.request(), file: file_to_cut(op), ..untracked }
    }
}

#[derive(Default)]
pub(crate) struct Leasing {
    pub(crate) table: LeaseTable,
    /// Blocked changes, in arrival order.
    pub(crate) parked: VecDeque<Proposal>,
    /// Some parked changes arrived before this leader had applied all entries of earlier terms.
    early: bool,
    waiting: BTreeMap<SessionId, PendingPoll>,
    /// Polls that wait until the log enables caching for their session, or until this leader is ready.
    deferred: BTreeMap<SessionId, DeferredPoll>,
}

struct DeferredPoll {
    waiting: PendingPoll,
    poll: Poll,
    proposed: bool,
}

struct PendingPoll {
    reply: Responder<ReadReply>,
    until: Instant,
}

impl Leasing {
    pub(crate) fn new(table: LeaseTable) -> Self {
        Self { table, ..Self::default() }
    }

    /// The sessions whose changes wait for leases, with the inodes.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = (SessionId, InodeId)> {
        let changes =
            self.parked.iter().filter_map(|parked| Some((parked.kind.request()?.0, parked.change.number)));
        changes.flat_map(|(session, number)| self.table.awaited(number).map(move |inode| (session, inode)))
    }

    /// Parks a change until the parked changes are retried, which happens at once.
    pub(crate) fn park(&mut self, proposal: Proposal) {
        self.parked.push_back(proposal);
        self.table.request_retry();
    }

    pub(crate) fn polls(&self) -> usize {
        self.waiting.len() + self.deferred.len()
    }

    /// Fails a session's polls without renewing its leases.
    pub(crate) fn refuse_polls(&mut self, session: SessionId, denied: &Denied) {
        for poll in self.take_polls(session) {
            let _ = poll.reply.send(Err(denied.clone()));
        }
    }

    /// Like [`LeaseTable::begin_disable`]. A reply to a waiting poll would renew leases that the log then denies.
    pub(crate) fn begin_disable(&mut self, now: Instant, count_max: usize) -> Vec<SessionId> {
        let sessions = self.table.begin_disable(now, count_max);
        for poll in sessions.iter().filter_map(|session| self.waiting.remove(session)) {
            let _ = poll.reply.send(Err(caching_not_enabled()));
        }
        sessions
    }

    fn take_polls(&mut self, session: SessionId) -> impl Iterator<Item = PendingPoll> {
        let deferred = self.deferred.remove(&session).map(|entry| entry.waiting);
        self.waiting.remove(&session).into_iter().chain(deferred)
    }

    /// Fails all parked changes and polls after a loss of leadership. None of the changes was proposed.
    pub(crate) fn refuse(&mut self, denied: &Denied) {
        self.table.clear();
        self.early = false;
        for proposal in std::mem::take(&mut self.parked) {
            let _ = proposal.reply.send(Err(denied.clone()));
        }
        let deferred = std::mem::take(&mut self.deferred).into_values().map(|entry| entry.waiting);
        for poll in std::mem::take(&mut self.waiting).into_values().chain(deferred) {
            let _ = poll.reply.send(Err(denied.clone()));
        }
    }

    fn defer_poll(&mut self, session: SessionId, entry: DeferredPoll) {
        let proposed = self.deferred.get(&session).is_some_and(|older| older.proposed);
        let older = self.deferred.insert(session, DeferredPoll { proposed, ..entry });
        if let Some(older) = older {
            let _ = older.waiting.reply.send(Err(caching_not_enabled()));
        }
    }

    /// Refuses changes that have waited too long for leases; their clients retry. A client has a limited
    /// window of changes in flight, and may need it for the changes that this one waits for.
    fn time_out_parked(&mut self, now: Instant) {
        let Self { table, parked, .. } = self;
        let hold = table.config().hold();
        let is_late = |proposal: &Proposal| proposal.is_client_change() && now >= proposal.arrived + hold;
        if !parked.iter().any(is_late) {
            return;
        }
        probe!("a change times out waiting for leases");
        let (late, rest): (VecDeque<_>, _) = std::mem::take(parked).into_iter().partition(is_late);
        *parked = rest;
        for proposal in late {
            table.expect_retry(proposal.change.number, proposal.change.session, now);
            table.timed_out(proposal.change.number);
            let _ = proposal.reply.send(Err(Denied::Overloaded));
        }
    }
}

impl FileStateMachine {
    /// The changes that this leader has accepted and not applied yet.
    pub(crate) fn changes_in_flight(&self) -> impl Iterator<Item = &ChangeInfo> {
        let parked = self.leasing.parked.iter().map(|proposal| &proposal.change);
        self.changes_proposed().chain(parked).chain(self.transactions.changes())
    }

    pub(crate) fn commands_between_groups(&self) -> usize {
        self.changes_in_flight().filter(|change| change.is_between_groups).count()
    }

    /// Must this command be refused, because too many are in flight? Waiting changes do not count against a command
    /// between groups: they may wait for just that, such as the end of a slot move.
    pub(crate) fn is_full_for(&self, kind: &CommandKind) -> bool {
        let goes_first = matches!(kind, CommandKind::Groups(_)) && !self.leasing.early;
        if goes_first && plant!("waiting-changes-block-a-move", true, false) {
            return self.group.is_full(self.unlogged());
        }
        self.is_full()
    }

    /// The changes in flight that are not parked.
    pub(crate) fn changes_proposed(&self) -> impl Iterator<Item = &ChangeInfo> {
        let in_log = self.group.proposers().map(|(_, change)| change);
        in_log.chain(self.held_back.iter().chain(&self.proposals).map(|proposal| &proposal.change))
    }

    /// Accepts a change, and parks it until no other session holds a lease on an inode that it touches. The
    /// check is skipped if no session caches.
    pub(crate) fn admit(&mut self, proposal: Proposal) {
        // `flush_proposals` refuses it.
        if !self.group.leads() {
            return self.proposals.push(proposal);
        }
        if self.leasing.early || (proposal.is_client_change() && !self.group.is_ready_leader()) {
            probe!("change waits until the leader is ready");
            self.leasing.early = true;
            return self.leasing.parked.push_back(proposal);
        }
        self.propose_or_park(proposal);
    }

    /// Queues the proposal for the log, or parks it if it has to wait.
    fn propose_or_park(&mut self, mut proposal: Proposal) {
        if let CommandKind::Volume(step) = &proposal.kind
            && let Some(awaited) = self.recall_against_step(step)
        {
            return self.hold_rival(proposal, awaited);
        }
        if let CommandKind::Volume(step) = &mut proposal.kind
            && !self.recall_for_step(step, &mut proposal.change)
        {
            return self.leasing.parked.push_back(proposal);
        }
        let CommandKind::Mutate { session, sequence, op, plan, .. } = &proposal.kind else {
            return self.proposals.push(proposal);
        };
        let (session, sequence) = (*session, *sequence);
        // A parked or delayed duplicate of an applied request changes nothing. So no recall is needed, even
        // if its client has cached the inodes again.
        if let Some(Reply::Outcome { outcome, index }) = answered(&self.group.state, session, sequence) {
            self.leasing.table.finish(proposal.change.number);
            let done = ChangeReply::cached(Reply::Outcome { outcome, index }, index);
            return drop(proposal.reply.send(Ok(done)));
        }
        if self.transactions.has_change((session, sequence)) {
            return self.coordinate((session, sequence), proposal);
        }
        let given_up = is_abandoned(&self.group.state, session, sequence);
        if let Op::Lock { inode, lock } = op
            && !given_up
            && self.lock_waits.is_reserved(*inode, session, lock)
        {
            probe!("a lock is reserved for its first waiter");
            return self.leasing.parked.push_back(proposal);
        }
        // A session may begin to cache while a transaction is in progress, so every other change is tracked.
        if given_up {
            self.leasing.table.finish(proposal.change.number);
            proposal.change =
                ChangeInfo::new(&proposal.kind, proposal.change.open, proposal.change.slot_moves);
            return self.proposals.push(proposal);
        }
        if let Some(awaited) = self.recall_against_change(&proposal.kind, proposal.client.given_up) {
            return self.hold_rival(proposal, awaited);
        }
        if proposal.change.number == 0 {
            let epoch = proposal.client.epoch;
            let number = self.leasing.table.track(op);
            if let Some(plan) = plan {
                self.leasing.table.track_replayed(number, plan.recalled.iter().copied());
            }
            proposal.change = ChangeInfo { number, session, epoch, ..proposal.change };
        }
        if matches!(op, Op::Batch(_)) {
            return self.propose_batch(proposal);
        }
        self.propose_after_recalls(proposal);
    }

    /// Continues with a client's change that the lease table tracks.
    fn propose_after_recalls(&mut self, mut proposal: Proposal) {
        let CommandKind::Mutate { session, sequence, ref op, ref plan, .. } = proposal.kind else {
            return self.proposals.push(proposal);
        };
        let now = self.group.now();
        let ClientState { given_up, ref inodes, .. } = proposal.client;
        let request = ClientChange { session, op, given_up, dropped: inodes };
        if !self.leasing.table.may_propose(proposal.change.number, &request, &self.group.state, now) {
            proposal.client.trace.enter(Stage::Recall, &self.group.env);
            return self.leasing.parked.push_back(proposal);
        }
        let attaches = plan.as_ref().is_some_and(|plan| plan.new_inode.is_some());
        if attaches || needs_leader(&self.group.state, op) {
            proposal.client.trace.enter(Stage::Commit, &self.group.env);
            return self.coordinate((session, sequence), proposal);
        }
        // Under an unbroken lease no other session has changed the file, so the commit needs no fence.
        if let CommandKind::Mutate { op: Op::Commit { inode, terms, .. }, .. } = &mut proposal.kind
            && terms.delegated_since != 0
            && let Some(index) =
                self.group.state.layout.ownership(inode.slot()).index_at(terms.delegated_since)
            && self.leasing.table.is_held_since(session, *inode, index, now)
        {
            terms.version = None;
        }
        self.proposals.push(proposal);
    }

    /// Retries the parked changes and `Prepare`s if any may be unblocked. Returns true if there is something to propose.
    pub(crate) fn retry_parked(&mut self) -> bool {
        let late = self.leasing.early && self.group.is_ready_leader();
        let has_prepares = self.transactions.awaits_leases();
        let has_waiters = has_prepares || !self.leasing.parked.is_empty();
        if !has_waiters || !(self.leasing.table.take_retry_due() || late) {
            return false;
        }
        if !self.group.is_ready_leader() {
            return false;
        }
        if has_prepares {
            self.drive(TransactionLeader::review_prepares);
        }
        self.leasing.early = false;
        for proposal in std::mem::take(&mut self.leasing.parked) {
            // The client has stopped waiting and will retry.
            if proposal.reply.is_canceled() {
                let change = &proposal.change;
                self.leasing.table.expect_retry(change.number, change.session, self.group.now());
                self.leasing.table.finish(proposal.change.number);
            } else if !self.is_still_confined(&proposal.kind, &proposal.client) {
                self.leasing.table.finish(proposal.change.number);
                let _ = proposal.reply.send(Err(Denied::Overloaded));
            } else {
                self.propose_or_park(proposal);
            }
        }
        !self.proposals.is_empty()
    }

    /// Finishes the change applied at `index`, and grants its session leases on the inodes that it touched or
    /// created.
    pub(crate) fn grant_for_change(&mut self, change: ChangeInfo, reply: &Reply, index: u64) -> Grant {
        let touched = self.leasing.table.finish(change.number);
        touched.iter().for_each(|inode| self.leasing.table.waiters.end(change.session, *inode));
        let Reply::Outcome { outcome: Ok(answer), .. } = reply else { return Grant::default() };
        if change.epoch == 0 || change.epoch != self.leasing.table.epoch(change.session) {
            return Grant::default();
        }
        let replied = if let Answer::Attr(attr) = answer { Some(attr.inode) } else { None };
        let created = replied.filter(|replied| !touched.contains(replied));
        let mut inodes: Vec<InodeId> = touched.into_iter().chain(created).collect();
        if matches!(answer, Answer::Batch(_)) {
            inodes.extend(self.changed_by_batch(index));
        }
        inodes.retain(|inode| self.group.state.live_attr(*inode).is_some());
        let mut granted = self.grant_leases(change.session, inodes, index);
        let others = granted.inodes.iter().filter(|inode| replied != Some(**inode));
        granted.attrs = others.filter_map(|inode| self.group.state.attr(*inode)).collect();
        granted
    }

    /// Grants leases on the inodes that a query's reply depends on.
    pub(crate) fn grant_for_query(
        &mut self,
        session: SessionId,
        inodes: [Option<InodeId>; 2],
        outcome: &Outcome,
    ) -> Grant {
        if self.leasing.table.is_idle() {
            return Grant::default();
        }
        let exists = |inode: &InodeId| outcome.is_ok() || self.group.state.live_attr(*inode).is_some();
        let inodes: Vec<InodeId> = inodes.into_iter().flatten().filter(exists).collect();
        self.grant_leases(session, inodes, self.group.replica().applied())
    }

    /// Grants leases on a queried inode and on listed ones. Includes the attributes of those, which clients usually
    /// request next.
    pub(crate) fn grant_for_listing(
        &mut self,
        session: SessionId,
        queried: InodeId,
        listed: impl Iterator<Item = InodeId>,
    ) -> Grant {
        if self.leasing.table.is_idle() {
            return Grant::default();
        }
        // The attributes of another volume would make the reply wait for its regions.
        let listed = listed.take(ENTRIES_MAX as usize).filter(|inode| inode.volume() == queried.volume());
        let inodes = listed.filter(|inode| self.group.state.attr(*inode).is_some());
        let inodes = std::iter::once(queried).chain(inodes).collect();
        let mut granted = self.grant_leases(session, inodes, self.group.replica().applied());
        let listed = granted.inodes.iter().filter(|inode| **inode != queried);
        granted.attrs = listed.filter_map(|inode| self.group.state.attr(*inode)).collect();
        granted
    }

    /// `index` is the log index of the reply that carries the leases.
    fn grant_leases(&mut self, session: SessionId, mut inodes: Vec<InodeId>, index: u64) -> Grant {
        if inodes.is_empty() || self.group.env.buggify("lease kept back") {
            return Grant::default();
        }
        // Collection deletes an inode without another recall, so it must not be leased.
        plant!("collecting-orphan-leased", inodes.retain(|inode| !self.opens.is_collecting(*inode)), ());
        inodes.retain(|inode| !Handover::covers(self.handover.as_ref(), *inode));
        self.limit_volume_leases(&mut inodes);
        self.limit_delegated_leases(session, &mut inodes);
        let state = &self.group.state;
        // The resolution of an intent recalls nothing either.
        if plant!("lease-granted-under-intent", true, false) {
            inodes.retain(|inode| !state.is_locked(*inode));
        }
        let now = self.group.now();
        self.leasing.table.grant(session, inodes, index, now)
    }

    /// Handles a session's poll, which acknowledges earlier recalls and waits for new ones.
    pub(crate) fn on_poll(&mut self, session: SessionId, mut poll: Poll, reply: Responder<ReadReply>) {
        self.limit_delegated_claims(session, &mut poll);
        self.reads.unpark();
        self.finish_flush(session, poll.flushed);
        let now = self.group.now();
        let until = now + self.leasing.table.config().hold();
        // Until the leader is ready, an unapplied entry may disable caching for the session.
        let polled = match self.group.is_ready_leader() {
            true => self.leasing.table.poll(session, &poll, now),
            false => PollAction::Defer,
        };
        if poll.is_storing {
            self.delegations.table.on_storing(session);
        }
        // A deferred poll would enable caching again, perhaps just before the revocation.
        if self.delegations.table.is_overdue(session) {
            return self.refuse_renewal(session, reply);
        }
        if polled == PollAction::Defer {
            let entry = DeferredPoll { waiting: PendingPoll { reply, until }, poll, proposed: false };
            return self.leasing.defer_poll(session, entry);
        }
        self.recall_deposed_claims(&poll, now);
        if self.leasing.table.is_overdue(session, &self.opens, now) {
            return self.refuse_renewal(session, reply);
        }
        // Simulates several polls that each proposed to enable caching.
        let may_agree = poll.epoch == 0 && !self.is_full();
        if may_agree && self.group.env.buggify("agreed twice that a session may hold leases") {
            self.propose_own(CommandKind::SetCaching { sessions: vec![session], caches: true });
        }
        let has_news = polled == PollAction::Answer || self.delegations.has_news(session);
        if let Some(older) = self.leasing.waiting.remove(&session) {
            probe!("a poll replaces an earlier one");
            let nothing =
                Recalls { number: 0, inodes: Vec::new(), ..self.leasing.table.answer(session, now) };
            self.send_poll_reply(session, older, nothing, now);
        }
        self.leasing.waiting.insert(session, PendingPoll { reply, until });
        if has_news {
            self.reply_to_poll(session);
        }
    }

    fn refuse_renewal(&mut self, session: SessionId, reply: Responder<ReadReply>) {
        if self.leasing.table.mark_reported(session) {
            let line = format!("session {} does not answer a recall, and loses its leases", session.0);
            self.group.env.note(Event::Note(line));
        }
        let _ = reply.send(Err(Denied::Unavailable("the session has not answered a recall".into())));
    }

    /// Resumes deferred polls whose sessions may now cache, and proposes to enable caching for the others.
    /// Returns true if there is something to propose.
    pub(crate) fn resume_polls(&mut self) -> bool {
        if self.leasing.deferred.is_empty() || !self.group.is_ready_leader() {
            return false;
        }
        let (enabled, disabled): (Vec<SessionId>, Vec<SessionId>) =
            self.leasing.deferred.keys().partition(|session| self.leasing.table.is_caching(**session));
        for session in enabled {
            if let Some(DeferredPoll { waiting, poll, .. }) = self.leasing.deferred.remove(&session) {
                self.on_poll(session, poll, waiting.reply);
            }
        }
        if self.is_full() {
            return false;
        }
        let mut fresh = Vec::new();
        let ids_max = self.ids_per_command();
        for session in disabled {
            if fresh.len() < ids_max
                && let Some(entry) = self.leasing.deferred.get_mut(&session)
                && !std::mem::replace(&mut entry.proposed, true)
            {
                fresh.push(session);
            }
        }
        if fresh.is_empty() {
            return false;
        }
        probe!("a session may hold leases again");
        self.propose_own(CommandKind::SetCaching { sessions: fresh, caches: true });
        true
    }

    /// Called when a log entry enables caching for a session.
    pub(crate) fn on_caching_enabled(&mut self, session: SessionId, here: bool, index: u64) {
        if self.group.leads() {
            let (last, now) = (self.group.replica().last().max(index), self.group.now());
            self.leasing.table.enable_caching(session, here, last, now);
        }
    }

    /// Sends new recalls to their sessions.
    pub(crate) fn send_recalls(&mut self) {
        for session in self.leasing.table.take_unnotified() {
            // If skipped here, the recall is sent when the poll times out.
            if !self.group.env.buggify("recall sent late") {
                self.reply_to_poll(session);
            }
        }
    }

    /// Replies to polls that have timed out, and makes parked changes check for expired leases.
    pub(crate) fn tick_leases(&mut self) {
        self.reads.unpark();
        let now = self.group.now();
        self.leasing.time_out_parked(now);
        self.leasing.table.expire_withheld(now);
        self.leasing.table.expire_cooldowns(now);
        self.leasing.table.waiters.expire(now);
        self.leasing.table.turns.expire(now);
        self.share_lease_budget();
        self.leasing.table.reclaim(|session, inode| self.opens.writes(session, inode), now);
        let late = Vec::from_iter(self.leasing.waiting.extract_if(.., |_, poll| poll.until <= now));
        for (session, poll) in late {
            let recalls = self.leasing.table.answer(session, now);
            self.send_poll_reply(session, poll, recalls, now);
        }
        let Leasing { table, parked, deferred, .. } = &mut self.leasing;
        for (_, entry) in deferred.extract_if(.., |_, entry| entry.waiting.until <= now) {
            let _ = entry.waiting.reply.send(Err(caching_not_enabled()));
        }
        if !parked.is_empty() {
            table.request_retry();
        }
    }

    /// Reports this group's leases to the server's budget, and adopts the limit that follows.
    pub(crate) fn share_lease_budget(&mut self) {
        let leases_max = self.lease_share.update(self.leasing.table.count());
        self.leasing.table.set_limit(leases_max);
    }

    pub(crate) fn reply_to_poll(&mut self, session: SessionId) {
        let Some(poll) = self.leasing.waiting.remove(&session) else { return };
        let now = self.group.now();
        let recalls = self.leasing.table.answer(session, now);
        self.send_poll_reply(session, poll, recalls, now);
    }

    fn send_poll_reply(&mut self, session: SessionId, poll: PendingPoll, recalls: Recalls, now: Instant) {
        let lock_epochs =
            self.group.state.lock_epochs_in(self.volumes.with_lock_epochs.iter().copied(), session);
        let reply = ReadReply::Recalls(recalls, self.report_tenure(session, now), lock_epochs);
        let _ = poll.reply.send(Ok(with_attach_request(&self.opens, session, reply)));
    }

    /// Drops the leases of an ended session and fails its polls.
    pub(crate) fn end_leases(&mut self, session: SessionId) {
        self.reads.unpark();
        self.leasing.table.ended(session);
        for poll in self.leasing.take_polls(session) {
            let _ = poll.reply.send(Ok(ReadReply::UnknownSession));
        }
    }
}

fn caching_not_enabled() -> Denied {
    Denied::Unavailable("caching is not enabled for the session yet".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::channel::oneshot;
    use std::time::Duration;

    const HOLDER: SessionId = SessionId(1);
    const OTHER: SessionId = SessionId(2);

    /// Both sessions have a lease on the root.
    fn two_readers() -> Leasing {
        let mut table = LeaseTable::new(crate::leases::LeasesConfig::default(), 0);
        for session in [HOLDER, OTHER] {
            table.enable_caching(session, true, 0, Instant::ZERO);
            for _ in 0..2 {
                let poll = Poll { epoch: table.epoch(session), ..Poll::default() };
                table.poll(session, &poll, Instant::ZERO);
            }
            assert_eq!(table.grant(session, [InodeId::ROOT], 1, Instant::ZERO).inodes, [InodeId::ROOT]);
        }
        Leasing::new(table)
    }

    #[test]
    fn no_poll_is_left_to_renew_a_session_that_is_being_disabled() {
        let mut leasing = two_readers();
        let until = Instant::ZERO + Duration::from_secs(60);
        let (reply, mut replied) = oneshot::channel();
        leasing.waiting.insert(HOLDER, PendingPoll { reply, until });
        assert_eq!(leasing.begin_disable(until, 1), [HOLDER]);
        assert!(matches!(replied.try_recv(), Ok(Some(Err(_)))));
    }

    #[test]
    fn a_grant_recalls_only_the_leases_of_others_and_starts_no_cooldown() {
        let mut table = two_readers().table;
        let now = Instant::ZERO;
        assert!(!table.recall_for_grant(HOLDER, &[InodeId::ROOT], now));
        assert!(table.answer(HOLDER, now).inodes.is_empty() && !table.is_contended(InodeId::ROOT));
        let Recalls { epoch, number, .. } = table.answer(OTHER, now);
        table.poll(OTHER, &Poll { epoch, acknowledged: number, ..Poll::default() }, now);
        assert!(table.recall_for_grant(HOLDER, &[InodeId::ROOT], now));
    }
}
