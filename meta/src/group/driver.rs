//! The task that runs one group on one server. It connects the replica, the journal, the network and the
//! state, and leaves the decisions to them.
//!
//! ```text
//!   inbox ──┐                ┌──> journal ──> durable ──┐
//!   ticks ──┼──> replica ────┼──> peers                 │
//!   durable ┘    ^  outputs  └──> state ──> replies     │
//!                └──────────────────────────────────────┘
//! ```
//!
//! The task never blocks. Slow work (disks, peers, images) runs in a future that it polls, or in a helper
//! task that reports through the inbox. So heartbeats continue while a disk stalls.

mod apply;
mod config;
mod inline;
pub mod inquire;
mod leading;
mod leasing;
mod locking;
mod maps;
mod peers;
mod persisting;
mod reads;
pub mod snapshots;
mod space;

pub use config::DriverConfig;
pub use peers::Channels;

use super::contacts::Contacts;
use super::disk_space::DiskUsage;
use super::expired::ExpiredSessions;
use super::handle::{ChangeReply, Denied, GroupHandle, GroupView, Input, ReadReply, Responder};
use super::inbox::Inbox;
use super::leases::Leases;
use super::lock_waits::{LockWaits, WAITS_MAX};
use super::members::MEMBERS_MAX;
use super::opens::Opens;
use super::recent_hashes::RecentHashes;
use super::replica::{Notice, Output, Refusal, Replica};
use crate::back_pressure::BackPressure;
use crate::state::State;
use leasing::{ChangeInfo, Leasing, Proposal};
use mooseng_core::env::{Clock, Env};
use mooseng_core::event::Event;
use mooseng_core::id::ReplicaId;
use mooseng_core::time::{HybridClock, Instant};
use mooseng_core::{plant, probe};
use mooseng_net::rpc::Load;
use mooseng_storage::{Journal, Manifest, StreamId};
use peers::Peers;
use persisting::{Durable, Persisting};
use reads::Reads;
use snapshots::Snapshots;
use space::GroupSpace;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

/// The initial state and resources of a group's task.
pub struct DriverInit<E: Env> {
    pub replica: Replica,
    pub state: State,
    /// The snapshot the state came from.
    pub manifest: Option<Manifest>,
    pub journal: Journal<E>,
    pub channels: Channels<E>,
    /// The snapshot directory.
    pub directory: String,
    /// The disk's free space, which the server keeps up to date.
    pub disk: Arc<DiskUsage>,
    pub segment_bytes: u64,
    /// Set if the journal's tail is uncertain. Shared by all groups of the journal.
    pub uncertain: Option<UncertainTail>,
}

/// Counts the groups that have not yet resolved the uncertain tail of their shared journal.
#[derive(Clone, Debug)]
pub struct UncertainTail(Arc<AtomicUsize>);

impl UncertainTail {
    pub fn new(groups: usize) -> Self {
        Self(Arc::new(AtomicUsize::new(groups)))
    }

    /// Marks one group as resolved. Returns true if it was the last.
    pub fn resolve_one(&self) -> bool {
        self.0.fetch_sub(1, Ordering::Relaxed) == 1
    }
}

enum Waiter {
    Command(Responder<ChangeReply>, ChangeInfo),
    Membership(Responder<u64>),
}

pub struct Driver<E: Env> {
    env: E,
    config: Arc<DriverConfig>,
    replica: Replica,
    state: State,
    journal: Journal<E>,
    stream: StreamId,
    inbox: Arc<Inbox<Input>>,
    peers: Peers<E>,
    persisting: Persisting,
    proposals: Vec<Proposal>,
    /// Proposed under (index, term) and not applied yet.
    waiting: VecDeque<(u64, u64, Waiter)>,
    reads: Reads,
    contacts: Contacts,
    expired: ExpiredSessions,
    opens: Opens,
    leasing: Leasing,
    lock_waits: LockWaits<Responder<ReadReply>>,
    recent_hashes: RecentHashes,
    clock: HybridClock,
    snapshots: Snapshots,
    space: GroupSpace,
    back_pressure: BackPressure,
    uncertain: Option<UncertainTail>,
    ticks: u64,
    last_tick: Instant,
    /// A clock that ignores jumps. Only a planted bug uses it.
    smooth: Instant,
    deletion: maps::Deletion,
    /// The applied index whose state hash was last sent to followers for comparison.
    compared: u64,
    fenced: Option<String>,
    /// The server is halting, so the task does no more work.
    halted: bool,
    /// Once set, `run` returns this reason.
    ended: Option<String>,
}

enum Wake {
    Tick,
    Durable(Durable, u64),
    Inbox,
}

impl<E: Env> Driver<E> {
    pub fn new(env: E, config: Arc<DriverConfig>, init: DriverInit<E>) -> (Self, GroupHandle) {
        let DriverInit {
            replica,
            state,
            manifest,
            journal,
            channels,
            directory,
            disk,
            segment_bytes,
            uncertain,
        } = init;
        let inbox = Arc::new(Inbox::new(config.requests_max, config.messages_max));
        let handle = GroupHandle::new(replica.group(), inbox.clone());
        let peers = Peers::new(env.clone(), channels, replica.group(), replica.id());
        let leasing = Leasing::new(Leases::new(config.leases, config.group.drift_ppm));
        let contacts = Contacts::new(config.session_lifetime, config.group.drift_ppm);
        let mut recent_hashes = RecentHashes::default();
        recent_hashes.begin(replica.applied(), state.hash());
        let lock_calls_max = config.lock_calls_max;
        let last_tick = env.clock().now();
        let back_pressure = BackPressure::new(config.back_pressure);
        let driver = Self {
            stream: StreamId(replica.group().0),
            snapshots: Snapshots::new(directory, manifest),
            env,
            config,
            replica,
            state,
            journal,
            inbox,
            peers,
            persisting: Persisting::default(),
            proposals: Vec::new(),
            waiting: VecDeque::new(),
            reads: Reads::default(),
            contacts,
            expired: ExpiredSessions::default(),
            opens: Opens::default(),
            leasing,
            lock_waits: LockWaits::new(Responder::is_canceled, lock_calls_max),
            recent_hashes,
            clock: HybridClock::default(),
            space: GroupSpace::new(disk, segment_bytes),
            back_pressure,
            uncertain,
            ticks: 0,
            last_tick,
            smooth: last_tick,
            deletion: maps::Deletion::default(),
            compared: 0,
            fenced: None,
            halted: false,
            ended: None,
        };
        (driver, handle)
    }

    /// The current time on the clock that measures leases.
    fn now(&self) -> Instant {
        let clock = self.env.clock();
        plant!(
            "lease-on-wall-clock",
            clock.now(),
            Instant::from_nanos(u64::try_from(clock.wall().0).unwrap_or(0))
        )
    }

    /// Runs until the replica is fenced, and returns the reason.
    pub async fn run(mut self) -> String {
        let env = self.env.clone();
        self.begin();
        let tick = self.config.group.tick;
        let mut timer = pin!(env.clock().sleep_until(env.clock().now() + tick));
        loop {
            self.pump();
            if self.halted {
                return futures::future::pending().await;
            }
            if let Some(reason) = self.ended.take() {
                return reason;
            }
            match poll_fn(|context| self.poll(context, timer.as_mut())).await {
                Wake::Tick => {
                    self.tick();
                    timer.set(env.clock().sleep_until(env.clock().now() + tick));
                }
                Wake::Durable(durable, position) => self.durable(durable, position),
                Wake::Inbox => {}
            }
            self.drain();
        }
    }

    fn poll(&mut self, context: &mut Context<'_>, timer: Pin<&mut impl Future<Output = ()>>) -> Poll<Wake> {
        match self.persisting.poll(context) {
            Poll::Ready(Ok((durable, position))) => return Poll::Ready(Wake::Durable(durable, position)),
            Poll::Ready(Err(why)) => {
                self.halt(why);
                return Poll::Pending;
            }
            Poll::Pending => {}
        }
        if timer.poll(context).is_ready() {
            return Poll::Ready(Wake::Tick);
        }
        if self.persisting.len() < self.config.persisting_max && self.inbox.poll(context).is_ready() {
            return Poll::Ready(Wake::Inbox);
        }
        Poll::Pending
    }

    fn begin(&mut self) {
        let now = self.now();
        self.peers.learn(self.replica.members());
        self.env.note(Event::Recovered {
            group: self.replica.group(),
            replica: self.replica.id(),
            term: self.replica.term(),
            vote: self.replica.vote(),
            last: self.replica.last(),
            applied: self.replica.applied(),
            waits: self.replica.is_inquiring(),
        });
        self.note_members();
        self.offer_recovered();
        self.release();
        self.replica.conclude(now);
    }

    /// Handles one batch of inputs from the inbox.
    fn drain(&mut self) {
        let tiny = self.env.buggify("group takes one input at a time");
        let count_max = if tiny { 1 } else { self.config.batch_inputs_max };
        for _ in 0..count_max {
            let Some(input) = self.inbox.take() else { break };
            self.input(input);
        }
    }

    fn input(&mut self, input: Input) {
        let now = self.now();
        match input {
            // No record may follow the fence record in the journal.
            Input::Step { .. } | Input::Answered { .. } | Input::SnapshotTaken(_) | Input::Fetched { .. }
                if self.fenced.is_some() => {}
            Input::Membership { reply, .. } if self.fenced.is_some() => {
                drop(reply.send(Err(self.not_leader())))
            }
            Input::Transfer { reply, .. } if self.fenced.is_some() => {
                drop(reply.send(Err(self.not_leader())));
            }
            Input::Step { message, sent, echo, full } => {
                self.peers.on_message(ReplicaId(message.from), full, now);
                self.step(message, sent, echo, now);
            }
            Input::Inquire { asker, reply } => {
                let _ = reply.send(self.replica.answer());
                if self.fenced.is_none() {
                    self.replica.reset_progress(asker, now);
                }
            }
            Input::Propose { kind, client, open, reply } => self.on_proposal(kind, client, open, reply),
            Input::Read(read) if self.reads.count_like(&read.request) >= self.config.requests_max => {
                probe!("too many queries in flight");
                drop(read.reply.send(Err(Denied::Overloaded)));
            }
            Input::Read(read) => self.reads.push(read),
            Input::Membership { request, reply } => self.change_members(request, reply),
            Input::Transfer { target, reply } => {
                let begun = self.hand_over_to(target, now).map_err(|refusal| self.denied(refusal));
                let _ = reply.send(begun);
            }
            Input::FindAnswer { session, sequence, reply } => {
                drop(reply.send(self.find_answer(session, sequence)))
            }
            Input::View { reply } => {
                let _ = reply.send(self.view());
            }
            Input::Copy { reply } => {
                let _ = reply.send((self.view(), self.state.clone()));
            }
            Input::Serving { index } => self.snapshots.serving(index, now),
            Input::SnapshotDamaged { index } => self.snapshots.mark_damaged(index),
            Input::Answered { peer, answer } => self.answered(peer, answer),
            Input::SnapshotTaken(result) => self.snapshot_taken(result),
            Input::Fetched { index, result } => self.snapshot_fetched(index, *result),
        }
    }

    /// Executes the replica's outputs until none is left.
    fn pump(&mut self) {
        if self.fenced.is_some() {
            return self.refuse_all();
        }
        self.flush_proposals();
        self.begin_reads();
        loop {
            while let Some(output) = self.replica.take(self.now()) {
                self.execute(output);
                if self.halted {
                    return;
                }
                if self.fenced.is_some() {
                    return self.refuse_all();
                }
            }
            if !self.resume_polls() && !self.retry_parked() {
                self.finish_reads();
                // A poll may have returned a lease that a parked change waits for.
                if !self.resume_polls() && !self.retry_parked() && !self.propose_deletions() {
                    break;
                }
            }
            self.flush_proposals();
        }
        self.send_recalls();
        self.report_unreachable();
        self.snapshot_if_due();
    }

    fn execute(&mut self, output: Output) {
        if !output.records.is_empty() {
            self.write(output.records, Durable::Output);
        }
        self.send(output.send);
        for notice in &output.notices {
            self.notice(notice);
        }
        if let Some(index) = output.installed {
            self.installed(index);
        }
        for committed in output.committed {
            self.apply(committed);
        }
        self.reads.confirmed(&output.reads);
    }

    fn write(&mut self, records: Vec<bytes::Bytes>, durable: Durable) {
        self.persisting.begin(&self.env, &self.journal, self.stream, records, durable);
    }

    fn durable(&mut self, durable: Durable, position: u64) {
        match durable {
            Durable::Output => {
                let now = self.now();
                let send = self.replica.persisted(position, now);
                self.send(send);
            }
            Durable::Checkpoint { index } => self.checkpoint_durable(index, position),
            Durable::Fence => self.ended = self.fenced.clone(),
        }
    }

    fn notice(&mut self, notice: &Notice) {
        let (group, replica) = (self.replica.group(), self.replica.id());
        match notice {
            Notice::Elected { term } => {
                self.env.note(Event::Elected { group, replica, term: *term });
                self.clock.witness(self.state.stamp());
                self.deletion = maps::Deletion::default();
                let now = self.now();
                self.contacts.lead(self.state.sessions(), now);
                self.opens.lead(*term, self.state.sessions());
                self.leasing.table.lead(*term, self.state.caching_sessions(), now);
            }
            Notice::SteppedDown { term } => {
                self.env.note(Event::SteppedDown { group, replica, term: *term });
                self.fail_in_flight();
                let denied = self.not_leader();
                self.leasing.refuse(&denied);
                self.refuse_lock_waits(&denied);
            }
            Notice::Committed { term, index, counted } => {
                let (term, index, counted) = (*term, *index, *counted);
                self.env.note(Event::Committed { group, replica, term, index, counted });
            }
            Notice::Cleared { end, vouched } => {
                self.env.note(Event::Cleared { group, replica, end: *end, vouched: *vouched });
                self.resolve_tail();
            }
            Notice::Members => {
                self.peers.learn(self.replica.members());
                self.note_members();
            }
        }
    }

    fn note_members(&self) {
        let (group, replica) = (self.replica.group(), self.replica.id());
        let members = self.replica.members();
        let (voters, learners) = (members.voters(), members.learners());
        self.env.note(Event::Members { group, replica, voters, learners });
    }

    /// Records that this group has resolved the uncertain tail. The last group to do so notifies the journal.
    fn resolve_tail(&mut self) {
        if !self.uncertain.take().is_some_and(|uncertain| uncertain.resolve_one()) {
            return;
        }
        let (journal, env) = (self.journal.clone(), self.env.clone());
        self.env.spawn("resolve journal tail", async move {
            if let Err(error) = journal.resolve_tail().await {
                env.halt(error.to_string());
            }
        });
    }

    /// Permanently retires this replica id, because its state has diverged from the group's.
    fn fence(&mut self, reason: String) {
        let (group, replica) = (self.replica.group(), self.replica.id());
        if let Some(term) = self.replica.leads() {
            self.env.note(Event::SteppedDown { group, replica, term });
        }
        self.env.note(Event::Fenced { group, replica, reason: reason.clone() });
        self.replica.fence(reason.clone());
        self.write(vec![super::records::encode_fenced(&reason)], Durable::Fence);
        self.fenced = Some(reason);
    }

    fn halt(&mut self, why: impl std::fmt::Display) {
        self.halted = true;
        self.env.halt(format!("{}: {why}", self.replica.group()));
    }

    fn view(&self) -> GroupView {
        let leader = self.replica.leader();
        GroupView {
            answer: self.replica.answer(),
            leader: leader.map(|leader| (leader, self.peers.address(leader))),
            committed: self.replica.committed(),
            applied: self.replica.applied(),
            snapshot: self.replica.checkpoint(),
            sessions: self.state.sessions_count() as u64,
            state_hash: self.state.hash(),
            space_level: self.space.level(),
            loads: self.loads(),
        }
    }

    fn loads(&self) -> Vec<Load> {
        let state = &self.state;
        let requests_max = self.config.requests_max as u64;
        let (requests, messages) = self.inbox.waiting();
        [
            ("sessions", state.sessions_count() as u64, state.config().sessions_max),
            ("cached replies", state.answers_count() as u64, state.answers_max()),
            ("queued requests", requests as u64, requests_max),
            ("queued messages", messages as u64, self.config.messages_max as u64),
            ("changes in flight", self.in_flight() as u64, requests_max),
            ("file extents", state.extents_count() as u64, self.extents_limit()),
            ("recall polls", self.leasing.polls() as u64, state.config().sessions_max),
            ("file lock waiters", self.lock_waits.len() as u64, WAITS_MAX as u64),
            ("queries in flight", self.reads.queries() as u64, requests_max),
            ("keep-alives in flight", self.reads.keep_alives as u64, requests_max),
        ]
        .map(|(what, value, limit)| Load { what, value, limit })
        .to_vec()
    }

    fn not_leader(&self) -> Denied {
        // Redirect only to a live leader. A dead one would cost the client a timeout.
        let leader = self.replica.live_leader(self.now()).filter(|leader| *leader != self.replica.id());
        Denied::NotLeader(leader.and_then(|leader| self.peers.address(leader)))
    }

    fn denied(&self, refusal: Refusal) -> Denied {
        match refusal {
            Refusal::NotLeader => self.not_leader(),
            Refusal::Busy => Denied::Overloaded,
            Refusal::TooManyMembers => Denied::Unavailable(format!(
                "{} already has the maximum of {MEMBERS_MAX} replicas; remove a dead replica first",
                self.replica.group()
            )),
        }
    }
}
