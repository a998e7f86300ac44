//! One replica of a group: a deterministic wrapper around raft-rs. Inputs are ticks, messages, proposals and
//! write completions. Outputs are values: records to write, messages to send, entries to apply.
//!
//! ```text
//!   tick, step, propose ...            take() -> Output ──┬─ records ──> journal ──> persisted()
//!            │                                ▲           ├─ send now (a leader's, heartbeats')
//!            ▼                                │           ├─ apply
//!   +-----------------+   Ready        +------┴----+      └─ reads, notices
//!   | checks, promise | ─────────────> |  pending  | ── held until durable ──> send
//!   +-----------------+                +-----------+
//! ```
//!
//! Votes, vote requests and append responses are held until the state they depend on is durable. A leader may
//! send entries before they are on its own disk. Heartbeat responses promise nothing about the log, so they
//! never wait for the disk.
//!
//! It does not access the clock, the journal or the network, and does not interpret entries.

pub use output::{CommittedEntry, LeaderRefusal, Notice, OutgoingMessage, Output, SnapshotFetch, Stepped};

use super::ambiguity::{Inquiry, InquiryAnswer, LogEnd};
use super::check::{ReceiverState, RejectReason};
use super::election::VotePromise;
use super::lease::LeaderLease;
use super::log::{Offer, RaftLog};
use super::members::{MemberChange, Members, ReplicaLiveness, Roster};
use super::recovery::{EntrySpan, RecoveredReplica};
use crate::{GroupConfig, check, election, records};
use bytes::Bytes;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use raft::eraftpb::{ConfChangeTransition, Entry, HardState, Message, MessageType};
use raft::{RawNode, SnapshotStatus, StateRole};
use std::collections::VecDeque;

#[derive(Debug)]
enum ReplicaMode {
    Serving,
    /// The log tail is uncertain; querying the other voters. See [`crate::ambiguity`].
    Inquiring(Inquiry),
    /// The log tail is uncertain; waiting for the log to reach `required_end`.
    CatchingUp {
        inquiry: Inquiry,
        required_end: LogEnd,
    },
    Fenced(String),
}

/// A raft-rs `Ready` that is not yet known to be durable.
#[derive(Debug)]
struct PendingReady {
    ready: u64,
    /// Whether it has records of its own. If not, it is durable once all earlier ones are.
    recorded: bool,
    last: Option<u64>,
    hard_state: HardState,
    held: Vec<Message>,
}

pub struct Replica {
    group: GroupId,
    own: ReplicaId,
    config: GroupConfig,
    node: RawNode<RaftLog>,
    members: Members,
    /// (Rank among the voters, number of voters).
    voter_rank: (usize, usize),
    /// While leading: the entry that completes the last change of the voters. See [`Self::is_changing_voters`].
    change_end: u64,
    mode: ReplicaMode,
    promise: VotePromise,
    lease: LeaderLease,
    /// (Term, leader, leader's timestamp) of the last message from a leader.
    echo: (u64, ReplicaId, u64),
    leader_term: Option<u64>,
    /// The last commit index reported in a notice, while leading.
    notified_commit: u64,
    last_tick: Instant,
    pending: VecDeque<PendingReady>,
    /// The (term, vote) that is durable.
    durable: (u64, u64),
    campaign_term: u64,
    pub(crate) is_impaired: bool,
    /// The term and time of the last pre-vote that this replica granted.
    last_pre_vote: Option<(u64, Instant)>,
    /// The `MsgTimeoutNow` to send after stepping down for lack of a quorum.
    timeout_now: Option<Message>,
    /// The ticket of the last read index round.
    tickets: u64,
    /// The leader's offer of the snapshot that is being fetched.
    incoming: Option<Message>,
    /// The members of a fetched snapshot that raft-rs has accepted and not yet returned in a `Ready`.
    announced: Option<Members>,
    /// The (`Ready` number, index) of an installed snapshot whose checkpoint is not durable yet.
    installing: Option<(u64, u64)>,
    applied: u64,
    spans: VecDeque<EntrySpan>,
    /// The (snapshot index, journal position) of the newest durable checkpoint.
    checkpoint: (u64, u64),
    notices: Vec<Notice>,
}

impl Replica {
    /// Creates a replica from recovered state. `uncertain`: its journal has an uncertain tail.
    pub fn new(
        group: GroupId,
        recovered: RecoveredReplica,
        uncertain: bool,
        config: GroupConfig,
        now: Instant,
    ) -> Self {
        let RecoveredReplica { replica, log, members, spans, checkpoint, fenced } = recovered;
        let (base, hard_state) = (log.base(), log.hard_state.clone());
        let fresh = log.last() <= 1 && hard_state.term <= 1 && hard_state.vote == 0;
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config.raft(replica.0, base), log, &logger)
            .expect("raft-rs accepts a recovered log and a validated configuration");
        let mode = fenced.map_or(ReplicaMode::Serving, ReplicaMode::Fenced);
        let started = plant!("restarted-voter-votes-at-once", (!fresh).then_some(now), None);
        let mut replica = Self {
            group,
            own: replica,
            promise: VotePromise::new(config.promise(), started, config.restart_wait()),
            lease: LeaderLease::new(config.lease, config.drift_ppm),
            config,
            node,
            members: Members::default(),
            voter_rank: (0, 0),
            change_end: 0,
            mode,
            echo: (0, ReplicaId(0), 0),
            leader_term: None,
            notified_commit: 0,
            last_tick: now,
            pending: VecDeque::new(),
            durable: (hard_state.term, hard_state.vote),
            campaign_term: 0,
            is_impaired: false,
            last_pre_vote: None,
            timeout_now: None,
            tickets: 0,
            incoming: None,
            announced: None,
            installing: None,
            applied: base,
            spans,
            checkpoint: (base, checkpoint),
            notices: Vec::new(),
        };
        replica.set_members(members);
        let is_uncertain = uncertain && replica.fenced().is_none();
        if is_uncertain && plant!("ambiguous-tail-votes-at-once", true, false) {
            replica.mode = ReplicaMode::Inquiring(replica.begin_inquiry());
        }
        replica.after_step(now);
        replica
    }

    /// Advances time by one tick. Early calls are ignored, because leases depend on the real duration of an
    /// election timeout.
    pub fn tick(&mut self, now: Instant) {
        if now < self.last_tick + self.config.tick {
            return;
        }
        self.last_tick = now;
        match self.mode {
            ReplicaMode::Inquiring(_) | ReplicaMode::Fenced(_) => return,
            _ if self.may_campaign() && !self.lets_others_campaign() => {
                let handover_target = self.handover_target();
                self.node.tick();
                self.resign(handover_target);
            }
            // Advance raft-rs's timer for refusing votes, but do not campaign.
            _ => self.node.raft.election_elapsed += 1,
        }
        self.after_step(now);
        if self.last() < self.change_end {
            let _ = self.propose(vec![Default::default()], now);
        }
    }

    /// Checks the conditions for campaigning that raft-rs does not know about.
    fn may_campaign(&self) -> bool {
        if self.leader_term.is_some() {
            return true;
        }
        // Until an installed snapshot is durable, raft-rs treats its entries as unapplied.
        let installing = self.installing.is_some();
        // A sole voter becomes leader at once, and raft-rs requires its whole log to be durable by then.
        let awaits_sync =
            self.members.is_sole_voter(self.own) && !(self.pending.is_empty() && self.all_durable());
        !installing && !awaits_sync && !matches!(self.mode, ReplicaMode::CatchingUp { .. })
    }

    fn all_durable(&self) -> bool {
        self.node.raft.raft_log.persisted == self.node.raft.raft_log.last_index()
    }

    /// Handles a peer's message. `sent` is the sender's timestamp; `echo` is an echo of this replica's.
    pub fn step(
        &mut self,
        mut message: Message,
        sent: u64,
        echo: u64,
        now: Instant,
    ) -> Result<Stepped, RejectReason> {
        if matches!(self.mode, ReplicaMode::Inquiring(_) | ReplicaMode::Fenced(_)) {
            return Err("replica is inquiring or fenced");
        }
        let view = self.view(&message);
        check::admit(&mut message, &view)?;
        self.admit_vote(&message, now)?;
        let kind = message.get_msg_type();
        let (source, term) = (ReplicaId(message.from), message.term);
        if kind == MessageType::MsgSnapshot {
            if self.needs_snapshot(&message) {
                let fetch = self.begin_fetch(message);
                self.on_leader_message(source, term, sent, now);
                return fetch;
            }
            self.admit_known_snapshot(&message)?;
        }
        // raft-rs returns an error for messages that it ignores, which is harmless.
        let _ = self.node.step(message);
        let from_leader =
            matches!(kind, MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot);
        if from_leader {
            self.on_leader_message(source, term, sent, now);
        }
        self.after_step(now);
        if self.leader_term == Some(term) && echo != 0 && self.members.votes(source) {
            self.lease.echoed(source, echo, now);
        }
        Ok(Stepped::Accepted)
    }

    /// Breaks ties between simultaneous pre-candidates. Otherwise both would win the pre-vote and split the
    /// vote, which costs a full election timeout. If two ask for the same term within one tick, the one with
    /// the older log, or else the lower ID, yields. This lasts only one tick, since the rival may be the only
    /// candidate that gets replies.
    fn outranks_rival(&self, message: &Message, end: LogEnd) -> bool {
        let raft = &self.node.raft;
        message.get_msg_type() == MessageType::MsgRequestPreVote
            && raft.state == StateRole::PreCandidate
            && raft.election_elapsed == 0
            && message.term == raft.term + 1
            && (end, message.from) < (self.end(), self.own.0)
    }

    /// Whether this replica granted a pre-vote for a later term within the last tick. That candidate is about
    /// to request its vote, so campaigning on `MsgTimeoutNow` would split the vote.
    fn just_granted_pre_vote(&self, term: u64, now: Instant) -> bool {
        self.last_pre_vote.is_some_and(|(later, at)| later > term && now < at + self.config.tick)
    }

    fn view(&self, message: &Message) -> ReceiverState {
        let raft = &self.node.raft;
        ReceiverState {
            own: self.own.0,
            term: raft.term,
            leader: raft.leader_id,
            last: raft.raft_log.last_index(),
            campaign_term: self.campaign_term,
            is_member: self.members.get(ReplicaId(message.from)).is_some(),
            entry_bytes_max: self.config.record_bytes_max - records::APPEND_BYTES - records::ENTRY_BYTES,
        }
    }

    /// Applies the extra restrictions on vote requests and `MsgTimeoutNow`.
    fn admit_vote(&self, message: &Message, now: Instant) -> Result<(), RejectReason> {
        match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                let transfer = message.context == raft::CAMPAIGN_TRANSFER;
                if !self.promise.allows(transfer, now) {
                    probe!("vote refused to keep a promise");
                    return Err("promised not to vote yet");
                }
                let end = LogEnd { term: message.log_term, index: message.index };
                if let ReplicaMode::CatchingUp { required_end, .. } = &self.mode
                    && end < *required_end
                {
                    probe!("vote refused below the required log end");
                    return Err("candidate is behind the required log end");
                }
                if self.outranks_rival(message, end) {
                    probe!("pre-vote refused to a rival");
                    return Err("this replica is the better pre-candidate");
                }
                Ok(())
            }
            MessageType::MsgTimeoutNow if !self.may_campaign() => Err("cannot campaign"),
            MessageType::MsgTimeoutNow if self.just_granted_pre_vote(message.term, now) => {
                probe!("TimeoutNow ignored after granting a pre-vote");
                Err("just granted a pre-vote to another replica")
            }
            _ => Ok(()),
        }
    }

    /// Records a message from the leader: renews the promise not to vote and saves the timestamp to echo.
    fn on_leader_message(&mut self, source: ReplicaId, term: u64, sent: u64, now: Instant) {
        let raft = &mut self.node.raft;
        if raft.term == term && raft.leader_id == source.0 {
            raft.election_elapsed = 0;
            self.promise.heard(now);
            self.echo = (term, source, sent);
        }
    }

    fn require_leader(&self) -> Result<(), LeaderRefusal> {
        self.leader_term.map(drop).ok_or(LeaderRefusal::NotLeader)
    }

    /// Proposes entries, all or none. Returns the index of the first.
    pub fn propose(&mut self, entries: Vec<(Bytes, Bytes)>, now: Instant) -> Result<u64, LeaderRefusal> {
        self.require_leader()?;
        assert!(!entries.is_empty(), "empty proposal");
        let first = self.node.raft.raft_log.last_index() + 1;
        let entries =
            entries.into_iter().map(|(context, data)| Entry { context, data, ..Entry::default() }).collect();
        let (msg_type, from) = (MessageType::MsgPropose, self.own.0);
        let proposed = self.node.step(Message { msg_type, from, entries, ..Message::default() });
        self.after_step(now);
        proposed.map(|()| first).map_err(|_| LeaderRefusal::Busy)
    }

    /// Proposes a membership change. Returns its index.
    pub fn propose_change(&mut self, change: &MemberChange, now: Instant) -> Result<u64, LeaderRefusal> {
        self.propose_change_with(change, ConfChangeTransition::Auto, now)
    }

    /// Like `propose_change`; `leave` selects how a resulting joint configuration is left.
    pub fn propose_change_with(
        &mut self,
        change: &MemberChange,
        leave: ConfChangeTransition,
        now: Instant,
    ) -> Result<u64, LeaderRefusal> {
        self.require_leader()?;
        let keeps_leader = !matches!(change, MemberChange::Remove(replica) if *replica == self.own);
        // raft-rs would silently replace the change with an empty entry.
        let blocked_by_joint = self.members.is_joint() && *change != MemberChange::LeaveJoint;
        let is_pending = self.node.raft.has_pending_conf();
        if is_pending || blocked_by_joint || !keeps_leader {
            return Err(LeaderRefusal::Busy);
        }
        let entry = change.conf_change(leave);
        if let MemberChange::Admit { newcomer, .. } = change
            && self.members_after(&entry, std::slice::from_ref(newcomer)).is_none()
        {
            return Err(LeaderRefusal::TooManyMembers);
        }
        let index = self.node.raft.raft_log.last_index() + 1;
        let proposed = self.node.propose_conf_change(Vec::new(), entry);
        self.after_step(now);
        proposed.map(|()| index).map_err(|_| LeaderRefusal::Busy)
    }

    /// The next membership change that the leader should propose on its own, if any.
    pub fn next_change(
        &self,
        roster: Option<&Roster>,
        liveness: impl Fn(ReplicaId) -> ReplicaLiveness,
    ) -> Option<MemberChange> {
        if !self.may_change_members() {
            return None;
        }
        let caught_up = |replica| self.has_caught_up(replica);
        match roster {
            Some(roster) => self.members.next_change_for(roster, self.own, caught_up, liveness),
            None => self.members.next_change(self.own, caught_up, liveness),
        }
    }

    /// Starts a leadership transfer. Forfeits the lease for the rest of the term.
    pub fn transfer(&mut self, target: ReplicaId, now: Instant) -> Result<(), LeaderRefusal> {
        self.require_leader()?;
        if target == self.own || !self.members.votes(target) {
            return Err(LeaderRefusal::Busy);
        }
        self.lease.forfeit();
        self.node.transfer_leader(target.0);
        self.after_step(now);
        Ok(())
    }

    /// Whether reads may be served from the applied state at `now`.
    pub fn holds_lease(&self, now: Instant) -> bool {
        self.is_ready_leader() && self.lease.holds(self.own, &self.members, now)
    }

    /// Starts a read index round to confirm leadership. The returned ticket appears in [`Output::reads`].
    pub fn read(&mut self, now: Instant) -> Result<u64, LeaderRefusal> {
        self.require_leader()?;
        if !self.node.raft.commit_to_current_term() {
            return Err(LeaderRefusal::Busy);
        }
        self.tickets += 1;
        self.node.read_index(self.tickets.to_le_bytes().to_vec());
        self.after_step(now);
        Ok(self.tickets)
    }

    /// Reports that messages to `replica` are not being delivered.
    pub fn unreachable(&mut self, replica: ReplicaId, now: Instant) {
        self.node.report_unreachable(replica.0);
        self.after_step(now);
    }

    /// Reports that `replica` did not fetch the offered snapshot in time.
    pub fn snapshot_unfetched(&mut self, replica: ReplicaId, now: Instant) {
        self.node.report_snapshot(replica.0, SnapshotStatus::Failure);
        self.after_step(now);
    }

    /// Runs after every call into raft-rs: overrides its random election timeout and queues notices of
    /// changes.
    fn after_step(&mut self, now: Instant) {
        let term = self.node.raft.term;
        let range = (self.config.election_ticks_min, self.config.election_ticks_max);
        let (rank, voters) = self.voter_rank;
        let ticks = election::timeout_ticks(self.config.seed, self.group, term, rank, voters, range);
        self.node.raft.set_randomized_election_timeout(ticks);
        let leads = self.node.raft.state == StateRole::Leader;
        if self.leader_term != leads.then_some(term) {
            if let Some(term) = self.leader_term.take() {
                self.lease.end();
                self.change_end = 0;
                self.notices.push(Notice::SteppedDown { term });
            }
            if leads {
                self.leader_term = Some(term);
                self.notified_commit = self.node.raft.raft_log.committed;
                self.lease.begin(now);
                self.notices.push(Notice::Elected { term });
            }
        }
        self.notify_committed();
        self.clear_if_caught_up();
    }

    fn notify_committed(&mut self) {
        let log = &self.node.raft.raft_log;
        let (Some(term), index) = (self.leader_term, log.committed) else { return };
        if index > self.notified_commit {
            let counted = log.term(index).unwrap_or(0);
            self.notified_commit = index;
            self.notices.push(Notice::Committed { term, index, counted });
        }
    }

    fn set_members(&mut self, members: Members) {
        let voters = members.all_voters();
        // A non-voter ranks last.
        let rank = voters.iter().position(|voter| *voter == self.own).unwrap_or(voters.len());
        self.voter_rank = (rank, voters.len());
        self.members = members;
    }
}

mod idle;
mod output;
mod ready;
mod resignation;
mod snapshot;
mod status;
#[cfg(test)]
mod tests;
mod uncertain_tail;
