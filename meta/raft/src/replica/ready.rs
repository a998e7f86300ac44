//! Turns each raft-rs `Ready` into actions: records to write, messages to send now or once the records are
//! durable, and entries to apply.

use super::{
    CommittedEntry, EntrySpan, Members, Notice, OutgoingMessage, Output, PendingReady, Replica, ReplicaId,
    ReplicaMode,
};
use crate::members::{self, Newcomer};
use crate::records;
use bytes::Bytes;
use mooseng_core::time::Instant;
use mooseng_core::{limit, plant, probe};
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, ConfState, Entry, EntryType, Message, MessageType};
use raft::{Changer, ProgressTracker, StateRole};

impl Replica {
    /// Returns the next actions. After every input, call this until it returns `None`.
    pub fn take(&mut self, now: Instant) -> Option<Output> {
        if matches!(self.mode, ReplicaMode::Inquiring(_) | ReplicaMode::Fenced(_)) {
            return None;
        }
        let mut output = Output { notices: std::mem::take(&mut self.notices), ..Output::default() };
        let timeout_now = self.timeout_now.take();
        self.wrap_messages(timeout_now.into_iter().collect(), &mut output.send, now);
        if !self.node.has_ready() {
            return (!output.notices.is_empty() || !output.send.is_empty()).then_some(output);
        }
        let mut ready = self.node.ready();
        let number = ready.number();
        let reads = ready.take_read_states();
        let ticket = |context: &[u8]| context.try_into().ok().map(u64::from_le_bytes);
        output.reads =
            reads.iter().filter_map(|read| Some((ticket(&read.request_ctx)?, read.index))).collect();
        let hard_state = self.node.raft.hard_state();
        if !ready.snapshot().is_empty() {
            let metadata = ready.snapshot().get_metadata();
            self.install(number, metadata.index, metadata.term, &hard_state, &mut output);
        }
        let entries = ready.take_entries();
        let last = entries.last().map(|entry| entry.index);
        let vote_changed = (hard_state.term, hard_state.vote) != self.durable && entries.is_empty();
        let skip_vote = vote_changed && plant!("vote-not-persisted", false, true);
        let needs_record = output.records.is_empty() && !skip_vote;
        if ready.must_sync() && (needs_record || !entries.is_empty()) {
            for run in records::runs(&entries, limit!(self.config.record_bytes_max, 1)) {
                let mut written = hard_state.clone();
                let end = run.last().or(entries.first()).map(|entry| entry.index);
                written.commit = end.map_or(written.commit, |end| {
                    plant!("split-append-keeps-full-commit", written.commit.min(end), written.commit)
                });
                output.records.push(records::encode_append(&written, run));
            }
        }
        self.node.mut_store().append(entries);
        self.node.mut_store().hard_state = hard_state.clone();
        let messages: Vec<Message> =
            ready.take_messages().into_iter().chain(ready.take_persisted_messages()).collect();
        let committed = ready.take_committed_entries();
        self.node.advance_append_async(ready);
        let recorded = !output.records.is_empty();
        let pending = PendingReady { ready: number, recorded, last, hard_state, held: messages };
        self.hold(pending, &mut output, now);
        self.apply(committed, &mut output);
        self.after_step(now);
        output.notices.append(&mut self.notices);
        Some(output)
    }

    /// Sends the messages that do not depend on unsynced state and holds the rest.
    fn hold(&mut self, mut pending: PendingReady, output: &mut Output, now: Instant) {
        let all = std::mem::take(&mut pending.held);
        let grants_pre_vote = |message: &&Message| {
            message.get_msg_type() == MessageType::MsgRequestPreVoteResponse && !message.reject
        };
        if let Some(grant) = all.iter().rfind(grants_pre_vote) {
            self.last_pre_vote = Some((grant.term, now));
        }
        // A sole voter can lead before its own vote is durable, and so could lead this term twice.
        let leads = self.leader_term.is_some() && self.durable.0 == self.node.raft.term;
        let mut send_now = Vec::new();
        for message in all {
            let waits = match message.get_msg_type() {
                MessageType::MsgHeartbeatResponse => false,
                MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                    plant!("vote-answered-before-persist", true, false)
                }
                MessageType::MsgAppendResponse => true,
                _ => !leads,
            };
            if waits { pending.held.push(message) } else { send_now.push(message) }
        }
        self.wrap_messages(send_now, &mut output.send, now);
        if pending.recorded || !self.pending.is_empty() {
            self.pending.push_back(pending);
            return;
        }
        self.node.on_persist_ready(pending.ready);
        self.wrap_messages(pending.held, &mut output.send, now);
    }

    fn wrap_messages(&mut self, messages: Vec<Message>, send: &mut Vec<OutgoingMessage>, now: Instant) {
        for message in messages {
            if message.get_msg_type() == MessageType::MsgRequestVote {
                self.campaign_term = message.term;
            }
            let target = ReplicaId(message.to);
            let (term, leader, sent) = self.echo;
            // Echo only in a durable term: a crash that loses the term could also lose the echo's promise.
            let term_durable = term == message.term && term <= self.durable.0;
            let echo = if term_durable && leader == target { sent } else { 0 };
            send.push(OutgoingMessage { target, message, sent: now.as_nanos(), echo });
        }
    }

    /// Reports that the oldest pending records are durable at `position`. Returns the messages held for them.
    pub fn persisted(&mut self, position: u64, now: Instant) -> Vec<OutgoingMessage> {
        let mut send = Vec::new();
        let mut upto = 0;
        while let Some(pending) = self.pending.pop_front_if(|pending| upto == 0 || !pending.recorded) {
            assert!(pending.recorded || upto != 0, "the oldest pending ready has records");
            upto = pending.ready;
            if pending.recorded {
                self.durable = (pending.hard_state.term, pending.hard_state.vote);
                self.spans.extend(pending.last.map(|last| EntrySpan { last, position }));
            }
            self.wrap_messages(pending.held, &mut send, now);
        }
        assert!(upto != 0, "persisted() called with no pending write");
        self.node.on_persist_ready(upto);
        if let Some((ready, index)) = self.installing
            && ready <= upto
        {
            self.installing = None;
            self.checkpoint = (index, position);
            self.spans.retain(|span| span.position >= position);
            self.node.advance_apply_to(index);
        }
        self.after_step(now);
        send
    }

    fn apply(&mut self, entries: Vec<Entry>, output: &mut Output) {
        let Some(last) = entries.last().map(|entry| entry.index) else { return };
        for mut entry in entries {
            assert_eq!(entry.index, self.applied + 1, "entries are applied in order");
            self.applied = entry.index;
            let mut data = entry.take_data();
            if entry.get_entry_type() != EntryType::EntryNormal {
                self.change_members(&data, output);
                data = Bytes::new();
            }
            let (index, term) = (entry.index, entry.term);
            output.committed.push(CommittedEntry { index, term, context: entry.take_context(), data });
        }
        self.node.advance_apply_to(last);
    }

    /// The applied entries after `index` that the log still has, as they were applied.
    pub fn applied_entries(&self, index: u64) -> impl Iterator<Item = CommittedEntry> {
        let applied = self.node.store().after(index).take_while(move |entry| entry.index <= self.applied);
        applied.map(|entry| {
            let is_command = entry.get_entry_type() == EntryType::EntryNormal;
            let data = if is_command { entry.data.clone() } else { Bytes::new() };
            CommittedEntry { index: entry.index, term: entry.term, context: entry.context.clone(), data }
        })
    }

    /// Dry-runs a membership change, because raft-rs cannot undo one. `None` if it is invalid.
    pub(super) fn members_after(&self, change: &ConfChangeV2, newcomers: &[Newcomer]) -> Option<Members> {
        self.members.after(&dry_run(&mut self.node.raft.prs().clone(), change)?, newcomers)
    }

    /// Applies a committed membership change. All replicas ignore an invalid one.
    fn change_members(&mut self, data: &Bytes, output: &mut Output) {
        let Some((change, newcomers)) = decode_change(data, &self.members) else { return };
        let Some(next) = self.members_after(&change, &newcomers) else { return };
        let Ok(conf) = self.node.apply_conf_change(&change) else { return };
        self.node.mut_store().conf_state = conf;
        let drops_a_quorum =
            !next.is_joint() && (self.members.is_joint() || self.members.voters() != next.voters());
        if drops_a_quorum && self.leader_term.is_some() {
            self.change_end = self.last() + 1;
        }
        self.set_members(next);
        // raft-rs would keep leading or campaigning as a non-voter, and then panic.
        if !self.members.votes(self.own) && self.node.raft.state != StateRole::Follower {
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, raft::INVALID_ID);
        }
        probe!("members changed");
        output.notices.push(Notice::Members);
    }
}

/// Decodes a configuration entry. `None` if it is malformed, or names an unknown replica.
pub(super) fn decode_change(data: &[u8], current: &Members) -> Option<(ConfChangeV2, Vec<Newcomer>)> {
    let change = ConfChangeV2::parse_from_bytes(data).ok()?;
    let newcomers = members::decode_newcomers(change.get_context().to_vec().into()).ok()?;
    let is_known = |replica: ReplicaId| {
        current.get(replica).is_some() || newcomers.iter().any(|newcomer| newcomer.replica == replica)
    };
    let is_valid = change.get_changes().iter().all(|change| is_known(ReplicaId(change.node_id)));
    is_valid.then_some((change, newcomers))
}

/// Applies a change to a copy of raft-rs's tracker. Returns the new configuration, or `None` if the change is invalid.
pub(super) fn dry_run(tracker: &mut ProgressTracker, change: &ConfChangeV2) -> Option<ConfState> {
    let mut changer = Changer::new(tracker);
    let changed = if change.leave_joint() {
        changer.leave_joint()
    } else if let Some(auto_leave) = change.enter_joint() {
        changer.enter_joint(auto_leave, change.get_changes())
    } else {
        changer.simple(change.get_changes())
    };
    let (config, changes) = changed.ok()?;
    let state = config.to_conf_state();
    tracker.apply_conf(config, changes, 1);
    Some(state)
}
