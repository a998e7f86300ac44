//! The rules that a replica must obey at every input and output.

use super::disk::LogModel;
use super::process::{Process, Turn};
use crate::consensus::{has_quorum, same};
use crate::{Checked, ensure};
use bytes::Bytes;
use mooseng_core::id::ReplicaId;
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_raft::Members;
use mooseng_meta_raft::ambiguity::LogEnd;
use mooseng_meta_raft::replica::{Notice, OutgoingMessage, Output, Stepped};
use mooseng_net::proto::raft::ReplicaState;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeType, ConfChangeV2, Entry, EntryType, Message, MessageType as Kind};
use std::collections::BTreeMap;
use std::time::Duration;

/// The default lease of 340 ms, minus and plus 1 % of drift.
const LEASE: Duration = Duration::from_micros(336_600);
const PROMISE: Duration = Duration::from_micros(343_400);
/// The longest election timeout.
const RESTART_WAIT: Duration = Duration::from_millis(700);

/// What a process must know from its inputs.
#[derive(Default)]
pub(super) struct Expected {
    /// The context and data of its proposals, by index and term.
    pub(super) proposed: BTreeMap<(u64, u64), (Bytes, Bytes)>,
    pub(super) install: Option<u64>,
    applied: u64,
    committed: u64,
    members: Members,
    leads: Option<u64>,
    /// The entry that completes its change of the voters.
    change_end: u64,
    restart_wait_end: Instant,
    promise_end: Instant,
    /// The term, sender and timestamp of the last message from a leader.
    heard: (u64, u64, u64),
    /// By term and voter.
    echoes: BTreeMap<(u64, u64), u64>,
    transfer_term: u64,
    must_hand_over: bool,
    /// The terms and log ends that its inquiry has found.
    answers: BTreeMap<ReplicaId, (u64, LogEnd)>,
}

impl Expected {
    pub(super) fn new(log: &LogModel, now: Instant) -> Self {
        let is_new = log.end().index <= 1 && (log.hard_state.term, log.hard_state.vote) == (1, 0);
        let restart_wait_end = if is_new { now } else { now + RESTART_WAIT };
        let (applied, members) = (log.snapshot.index, log.members.clone());
        Self { applied, members, restart_wait_end, ..Self::default() }
    }

    fn required_end(&self) -> LogEnd {
        self.answers.values().map(|(_, end)| *end).max().unwrap_or_default()
    }
}

impl Process {
    pub(super) fn changes(&self) -> impl Iterator<Item = (u64, ConfChangeV2)> {
        let changes = self.written.entries.iter().filter(|entry| entry.entry_type != EntryType::EntryNormal);
        changes.filter_map(|entry| Some((entry.index, ConfChangeV2::parse_from_bytes(&entry.data).ok()?)))
    }

    fn is_recovering(&self) -> bool {
        self.replica.inquired_members().is_some()
    }

    /// Point 5 of the safety argument in [`mooseng_meta_raft::ambiguity`].
    fn may_have_counted(&self) -> bool {
        let unapplied = self.replica.applied() + 1..self.replica.last();
        self.replica.members().votes(self.replica.id())
            || self
                .changes()
                .any(|(index, change)| unapplied.contains(&index) && change.enter_joint().is_none())
    }
}

impl Turn<'_> {
    pub(super) fn tick(&mut self) {
        let led = self.own.replica.leads().is_some();
        self.own.replica.tick(self.now);
        let has_successor = || self.own.replica.members().voters().iter().any(|voter| voter.0 != self.id);
        self.own.expected.must_hand_over = led && self.own.replica.leads().is_none() && has_successor();
    }

    pub(super) fn transfer(&mut self, target: ReplicaId) -> Checked {
        let Process { replica, expected, .. } = &mut *self.own;
        let is_valid = replica.leads().is_some() && target.0 != self.id && replica.members().votes(target);
        if is_valid {
            expected.transfer_term = replica.term();
        }
        same("transfer started", replica.transfer(target, self.now).is_ok(), is_valid)
    }

    /// Whether the replica must take a message. `None` if it may choose.
    fn must_accept(&self, message: &Message) -> Option<bool> {
        let Process { replica, expected, .. } = &*self.own;
        let end = LogEnd { term: message.log_term, index: message.index };
        match message.msg_type {
            _ if replica.is_inquiring() => Some(false),
            Kind::MsgRequestVote | Kind::MsgRequestPreVote => {
                let may_vote = self.now >= expected.restart_wait_end
                    && (self.now >= expected.promise_end || message.context == raft::CAMPAIGN_TRANSFER)
                    && !(self.own.is_recovering() && end < expected.required_end());
                let is_rival = message.msg_type == Kind::MsgRequestPreVote && replica.leader().is_none();
                let may_lose =
                    end < replica.end() || (is_rival && end == replica.end() && message.from < self.id);
                (!may_vote || !(may_lose || self.own.is_recovering())).then_some(may_vote)
            }
            Kind::MsgAppend | Kind::MsgHeartbeat => Some(true),
            Kind::MsgTimeoutNow => {
                (self.own.is_recovering() || message.term != replica.term()).then_some(false)
            }
            Kind::MsgSnapshot | Kind::MsgRequestVoteResponse => None,
            Kind::MsgAppendResponse if message.index > replica.last() => None,
            _ => Some(replica.members().get(ReplicaId(message.from)).is_some()),
        }
    }

    pub(super) fn step(&mut self, incoming: OutgoingMessage) -> Checked<Option<Stepped>> {
        let OutgoingMessage { message, sent, echo, .. } = incoming;
        let Message { msg_type: kind, term, from, .. } = message;
        let must_accept = self.must_accept(&message);
        let Process { replica, expected, .. } = &mut *self.own;

        let result = replica.step(message, sent, echo, self.now);
        ensure!(must_accept != Some(result.is_err()), "{kind:?} from {from} gives {result:?}");
        let is_from_leader = matches!(kind, Kind::MsgAppend | Kind::MsgHeartbeat | Kind::MsgSnapshot);
        if is_from_leader && (replica.term(), replica.leader()) == (term, Some(ReplicaId(from))) {
            (expected.promise_end, expected.heard) = (self.now + PROMISE, (term, from, sent));
        }
        if result.is_ok() && replica.members().votes(ReplicaId(from)) {
            let latest = expected.echoes.entry((term, from)).or_default();
            *latest = echo.max(*latest);
        }
        Ok(result.ok())
    }

    /// A message promises only what is durable.
    pub(super) fn check_sent(&mut self, sent: &OutgoingMessage) -> Checked {
        let Message { msg_type: kind, term, index, reject, to, .. } = sent.message;
        let durable = &self.group.hosts[&self.id].journal.model;
        let (durable_term, is_superseded) = (durable.hard_state.term, durable.hard_state.term > term);
        let is_durable = match kind {
            Kind::MsgRequestVote | Kind::MsgRequestVoteResponse if !reject => {
                let candidate = if kind == Kind::MsgRequestVote { self.id } else { to };
                same("vote", candidate, *self.group.votes.entry((self.id, term)).or_insert(candidate))?;
                (durable_term, durable.hard_state.vote) == (term, candidate)
            }
            Kind::MsgAppendResponse if !reject => durable_term == term && durable.end().index >= index,
            Kind::MsgAppend | Kind::MsgHeartbeat | Kind::MsgSnapshot => durable_term == term,
            _ => true,
        };
        ensure!(is_durable || is_superseded, "it sends {kind:?} before its records are durable");
        let campaigns = matches!(kind, Kind::MsgRequestVote | Kind::MsgRequestPreVote);
        ensure!(!(campaigns && self.own.is_recovering()), "it campaigns with an uncertain tail");
        self.own.expected.must_hand_over &= kind != Kind::MsgTimeoutNow;
        let is_true_echo = durable_term >= term && self.own.expected.heard == (term, to, sent.echo);
        ensure!(sent.echo == 0 || is_true_echo, "{kind:?} to {to} has a wrong or early echo");
        let must_echo = self.own.writes.is_empty() && kind == Kind::MsgHeartbeatResponse && !is_superseded;
        ensure!(sent.echo != 0 || !must_echo, "its reply to a heartbeat has no echo");
        Ok(())
    }

    /// A leader commits only entries of its term that a quorum has on disk.
    pub(super) fn check_commit(&self) -> Checked {
        let (replica, index) = (&self.own.replica, self.own.replica.committed());
        let Some(term) = replica.leads().filter(|term| self.own.expected.leads == Some(*term)) else {
            return Ok(());
        };
        let hosts = &self.group.hosts;
        let has = |id| hosts[&id].has_lost_records || hosts[&id].journal.model.has(index, term);
        let is_safe = index <= self.own.expected.committed || has_quorum(replica.members(), has);
        ensure!(is_safe, "it commits {index} in term {term} without a quorum");
        Ok(())
    }

    pub(super) fn check_output(&mut self, output: &Output) -> Checked {
        for (ticket, index) in &output.reads {
            ensure!(self.own.reads.remove(ticket) <= Some(*index), "a read at {index} is stale");
        }
        output.notices.iter().try_for_each(|notice| self.check_notice(notice))?;
        let Process { replica, expected, written, .. } = &mut *self.own;
        same("installed snapshot", output.installed, expected.install.take())?;
        expected.applied = output.installed.unwrap_or(expected.applied);
        for entry in &output.committed {
            expected.applied += 1;
            let first = self.group.entries.entry(expected.applied).or_insert_with(|| entry.clone());
            ensure!(first == entry, "it applies another entry {} than its peers", entry.index);
            let proposed = expected.proposed.remove(&(entry.index, entry.term));
            let applied = (entry.context.clone(), entry.data.clone());
            ensure!(proposed.is_none_or(|proposed| proposed == applied), "an entry has changed");
        }
        let members = replica.members();
        if expected.applied > 0 {
            let first = self.group.members.entry(expected.applied).or_insert_with(|| members.clone());
            same("members", members, first)?;
        }
        if *members != expected.members {
            ensure!(output.notices.contains(&Notice::Members), "it does not report new members");
            if replica.leads().is_some()
                && !members.is_joint()
                && members.voters() != expected.members.all_voters()
            {
                expected.change_end = written.end().index + 1;
            }
            expected.members = members.clone();
        }
        if let Some(entry) = self.group.entries.get(&written.snapshot.index) {
            same("term of a checkpoint", written.snapshot.term, entry.term)?;
            same("members of a checkpoint", Some(&written.members), self.group.members.get(&entry.index))?;
        }
        Ok(())
    }

    fn check_notice(&mut self, notice: &Notice) -> Checked {
        let Process { replica, expected, written, reads, .. } = &mut *self.own;
        match *notice {
            Notice::Elected { term } => {
                // A sole voter may lose the record of its election, and win that term again.
                let is_first =
                    self.group.elected_terms.insert(term) || expected.members.is_sole_voter(replica.id());
                ensure!(is_first, "term {term} has a second leader");
                let is_latest = self.group.elected_terms.last() == Some(&term);
                let newest = self.group.entries.values().next_back().filter(|_| is_latest);
                let is_complete = newest.is_none_or(|entry| written.has(entry.index, entry.term));
                ensure!(is_complete, "it leads without a committed entry");
                expected.leads = Some(term);
            }
            Notice::SteppedDown { term } => {
                same("ended term", Some(term), expected.leads.take())?;
                expected.change_end = 0;
                reads.clear();
            }
            Notice::Cleared { .. } => {
                let host = self.group.host(self.id);
                let LogModel { hard_state, .. } = &host.journal.model;
                let mut terms = expected.answers.values().map(|(term, _)| *term);
                let has_term = terms.all(|term| (hard_state.term, hard_state.vote) > (term, 0));
                let has_log = host.journal.model.end() >= expected.required_end();
                ensure!(has_term && has_log, "its recovery ends too early");
                host.has_uncertain_tail = false;
            }
            Notice::Committed { term, counted, .. } => same("term of a counted entry", counted, term)?,
            Notice::Members => {}
        }
        Ok(())
    }

    /// Runs when the replica has no more outputs.
    pub(super) fn check_status(&mut self) -> Checked {
        self.own.expected.committed = self.own.replica.committed();
        let Process { replica, expected, written, .. } = &*self.own;
        let (term, vote) = (replica.term(), replica.vote().map_or(0, |vote| vote.0));
        same("written vote", (written.hard_state.term, written.hard_state.vote), (term, vote))?;
        same("written log", written.end(), replica.end())?;
        same("reported state", (expected.applied, expected.leads), (replica.applied(), replica.leads()))?;
        ensure!(!expected.must_hand_over, "it steps down without a handover");
        let is_command =
            |entry: &&Entry| entry.entry_type == EntryType::EntryNormal && !entry.data.is_empty();
        let command = written.entries.iter().rfind(is_command).map(|entry| entry.data.clone());
        ensure!(command.is_none() || replica.last_command() == command, "wrong last command");
        let has_work =
            expected.applied < replica.last() || self.own.is_recovering() || replica.is_changing_voters();
        ensure!(!(has_work && replica.is_idle()), "it is idle with work left");
        let is_ready = expected.leads.is_some()
            && self.group.entries.get(&expected.applied).is_some_and(|entry| entry.term == term);
        same("ready to lead", replica.is_ready_leader(), is_ready)?;
        let is_changing = expected.members.is_joint()
            || expected.applied < expected.change_end
            || (expected.leads.is_some() && !is_ready);
        ensure!(!is_changing || replica.is_changing_voters(), "its change of the voters ends too early");
        let at = self.now + Duration::from_micros(self.group.rng.below(350_000));
        let echo = |voter| Instant::from_nanos(*expected.echoes.get(&(term, voter)).unwrap_or(&0));
        let has_promised = |voter| voter == self.id || at < echo(voter) + LEASE;
        let has_lease =
            is_ready && expected.transfer_term != term && has_quorum(&expected.members, has_promised);
        same("lease", replica.holds_lease(at), has_lease)?;
        ensure!(!has_lease || self.group.elected_terms.last() == Some(&term), "its lease is stale");
        Ok(())
    }

    /// An inquiry starts with the committed voters, and with those that later entries promote.
    pub(super) fn check_first_inquiries(&self) -> Checked {
        let commit = self.own.written.hard_state.commit;
        let Some(members) = self.group.members.get(&commit).filter(|_| self.own.replica.is_inquiring())
        else {
            return Ok(());
        };
        let later =
            self.own.changes().filter(|(index, _)| *index > commit).flat_map(|(_, change)| change.changes);
        let promoted =
            later.filter(|one| one.change_type == ConfChangeType::AddNode).map(|one| ReplicaId(one.node_id));
        let mut voters: Vec<_> =
            promoted.chain(members.all_voters()).filter(|voter| voter.0 != self.id).collect();
        voters.sort_unstable();
        voters.dedup();
        same("voters to ask", self.own.replica.inquiries(), voters)
    }

    pub(super) fn inquire(&mut self, asked: ReplicaId) -> Checked {
        let Some(peer) = self.group.processes.get_mut(&asked.0).filter(|_| self.own.is_recovering()) else {
            return Ok(());
        };
        let (answer, Process { replica, expected, .. }) = (peer.replica.answer(), &mut *self.own);
        let (was_inquiring, mut found) = (replica.is_inquiring(), (0, LogEnd::default()));
        if peer.replica.fenced().is_none() {
            let health = if peer.is_recovering() { ReplicaState::Waiting } else { ReplicaState::Serving };
            let truth = (health, peer.written.end(), peer.expected.applied, peer.may_have_counted());
            same("answer", (answer.health, answer.end, answer.commit, answer.counted), truth)?;
            // Later terms cannot have the vote that it may have lost.
            let term = if was_inquiring { peer.replica.term() } else { 0 };
            found = (term, if answer.counted { answer.end } else { LogEnd::default() });
        }
        if was_inquiring {
            peer.replica.reset_progress(replica.id(), self.now);
        }
        expected.answers.insert(asked, found);
        replica.answered(asked, &answer, self.now);
        if was_inquiring && let Some(members) = replica.inquired_members() {
            let is_missing = |voter: &ReplicaId| voter.0 != self.id && !expected.answers.contains_key(voter);
            same("inquiring", replica.is_inquiring(), members.all_voters().iter().any(is_missing))?;
        }
        Ok(())
    }
}
