//! The task that runs one group on one server. It connects the replica, the journal, the network and the
//! state machine, and leaves the decisions to them.
//!
//! ```text
//!   inbox ──┐                ┌──> journal ──> durable ──┐
//!   ticks ──┼──> replica ────┼──> peers                 │
//!   durable ┘    ^  outputs  └──> state machine         │
//!                └──────────────────────────────────────┘
//! ```
//!
//! The task never blocks. Slow work (disks, peers, images) runs in a future that it polls, or in a helper
//! task that reports through the inbox. So heartbeats continue while a disk stalls.

mod config;
pub mod divergence;
mod failing_disk;
mod impairment;
pub mod inquire;
mod leading;
mod peers;
mod persisting;
mod proposals;
mod quiescing;
mod readers;
mod reads;
pub mod snapshots;
mod space;
mod task;
mod uncertain_tail;

pub use config::DriverConfig;
pub use task::run;
pub use uncertain_tail::UncertainTail;

use super::condition::SharedConditions;
use super::disk_space::DiskUsage;
use super::handle::{Denied, GroupHandle, GroupView, Input};
use super::hash_vote::HashVote;
use super::inbox::{Inbox, Lane};
use super::machine::{ReplicatedState, StateMachine};
use super::members::MEMBERS_MAX;
use super::quiescence::SharedPresence;
use super::recent_hashes::RecentHashes;
use super::replica::{LeaderRefusal, Replica};
use super::retention::{Progress, SharedRetention};
use failing_disk::DiskDelays;
use mooseng_core::env::Env;
use mooseng_core::event::Event;
use mooseng_core::id::GroupId;
use mooseng_core::time::Instant;
use mooseng_net::rpc::route::MemberList;
use mooseng_net::rpc::{Channels, Load};
use mooseng_storage::{Journal, Manifest, StreamId};
use peers::Peers;
use persisting::{Persisting, WriteKind};
use proposals::Waiter;
use quiescing::Activity;
use snapshots::Snapshots;
use space::GroupSpace;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The initial state and resources of a group's task.
pub struct GroupInit<S> {
    pub replica: Replica,
    pub state: S,
    /// The snapshot the state came from.
    pub manifest: Option<Manifest>,
    pub journal: Journal,
    pub channels: Channels,
    /// Receives the members' addresses. The server saves them outside its data directory, to rejoin after its loss.
    pub member_list: MemberList,
    /// The snapshot directory.
    pub directory: String,
    /// The disk's free space, which the server keeps up to date.
    pub disk: Arc<DiskUsage>,
    pub segment_bytes: u64,
    /// Set if the journal's tail is uncertain. Shared by all groups of the journal.
    pub uncertain: Option<UncertainTail>,
    pub presence: SharedPresence,
    pub conditions: SharedConditions,
    pub retention: SharedRetention,
}

/// One replica with its state, journal and peers. A [`StateMachine`] owns it.
pub struct RaftGroup<M: StateMachine> {
    pub env: Env,
    /// Only [`StateMachine::apply`] may change it.
    pub state: M::State,
    config: DriverConfig,
    replica: Replica,
    journal: Journal,
    inbox: Arc<Inbox<Input<M::State, M::Request>>>,
    peers: Peers,
    member_list: MemberList,
    persisting: Persisting,
    disk_delays: DiskDelays,
    /// Proposed under (index, term) and not applied yet.
    waiting: VecDeque<(u64, u64, Waiter<M::Proposer>)>,
    recent_hashes: RecentHashes,
    /// The vote on a differing state hash, and the rounds that it has run.
    hash_vote: Option<(HashVote, u32)>,
    /// The log says that the vote finds no majority.
    is_tie_logged: bool,
    snapshots: Snapshots<M::State>,
    space: GroupSpace,
    uncertain: Option<UncertainTail>,
    presence: SharedPresence,
    conditions: SharedConditions,
    retention: SharedRetention,
    /// What `retention` knows of this replica.
    published: Option<Progress>,
    /// For how long this replica has led although large packets reach no majority.
    cut_off_for: Duration,
    activity: Activity,
    ticks: u64,
    last_tick: Instant,
    /// Followers have been sent a state hash that covers all changes up to this index.
    compared: u64,
    /// The server is halting, so the task does no more work.
    halted: bool,
    /// Once set, [`run`] waits for the snapshot writers and returns this reason.
    ended: Option<String>,
}

impl<M: StateMachine> RaftGroup<M> {
    pub fn new(env: Env, config: DriverConfig, init: GroupInit<M::State>) -> Self {
        let GroupInit { replica, state, .. } = init;
        let mut recent_hashes = RecentHashes::new(config.recent_hashes_max);
        recent_hashes.begin(replica.applied(), state.hash());
        let last_tick = env.clock().now();
        Self {
            inbox: Arc::new(Inbox::new(config.requests_max, config.messages_max)),
            peers: Peers::new(env.clone(), init.channels, replica.group(), replica.id()),
            member_list: init.member_list,
            env,
            state,
            config,
            replica,
            journal: init.journal,
            persisting: Persisting::default(),
            disk_delays: DiskDelays::default(),
            waiting: VecDeque::new(),
            recent_hashes,
            hash_vote: None,
            is_tie_logged: false,
            snapshots: Snapshots::new(init.directory, init.manifest, init.disk.clone()),
            space: GroupSpace::new(init.disk, init.segment_bytes),
            uncertain: init.uncertain,
            presence: init.presence,
            conditions: init.conditions,
            retention: init.retention,
            published: None,
            cut_off_for: Duration::ZERO,
            activity: Activity::Busy,
            ticks: 0,
            last_tick,
            compared: 0,
            halted: false,
            ended: None,
        }
    }

    pub fn handle(&self) -> GroupHandle<M::State, M::Request> {
        GroupHandle(self.inbox.clone())
    }

    pub fn config(&self) -> &DriverConfig {
        &self.config
    }

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    pub fn leads(&self) -> bool {
        self.replica.leads().is_some()
    }

    /// See [`Replica::is_ready_leader`].
    pub fn is_ready_leader(&self) -> bool {
        self.replica.is_ready_leader()
    }

    /// The number of ticks since the task started.
    pub fn ticks(&self) -> u64 {
        self.ticks
    }

    /// The current time on the clock that measures leases.
    pub fn now(&self) -> Instant {
        self.env.clock().now()
    }

    fn stream(&self) -> StreamId {
        StreamId(self.replica.group().0)
    }

    fn is_fenced(&self) -> bool {
        self.replica.fenced().is_some()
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

    fn durable(&mut self, durable: WriteKind, position: u64) {
        self.on_disk_progress();
        match durable {
            WriteKind::Output => {
                let (now, before) = (self.now(), self.replica.checkpoint());
                let send = self.replica.persisted(position, now);
                self.send(send);
                // An installed snapshot has become durable.
                if self.replica.checkpoint() > before {
                    self.release();
                    self.sweep_snapshots();
                }
            }
            WriteKind::Checkpoint { index } => self.checkpoint_durable(index, position),
            WriteKind::Fence => self.ended = self.replica.fenced().map(str::to_owned),
        }
    }

    fn note_members(&self) {
        let (group, replica) = (self.replica.group(), self.replica.id());
        let members = self.replica.members();
        // Every server is a member of the root group.
        if group == GroupId::ROOT {
            self.member_list.set(&members.addresses());
        }
        let (voters, learners) = (members.voters(), members.learners());
        self.env.note(Event::Members { group, replica, voters, learners });
    }

    /// Records that this group has resolved the uncertain tail. The last group to do so notifies the journal.
    fn resolve_tail(&mut self) {
        if !self.uncertain.take().is_some_and(|uncertain| uncertain.resolve(self.replica.group())) {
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
        self.write(vec![super::records::encode_fenced(&reason)], WriteKind::Fence);
    }

    fn halt(&mut self, why: impl std::fmt::Display) {
        self.halted = true;
        self.env.halt(format!("{}: {why}", self.replica.group()));
    }

    fn view(&self, loads: Vec<Load>) -> GroupView {
        let leader = self.replica.leader();
        GroupView {
            answer: self.replica.answer(),
            leader: leader.map(|leader| (leader, self.peers.address(leader))),
            committed: self.replica.committed(),
            applied: self.replica.applied(),
            snapshot: self.replica.checkpoint(),
            state_hash: self.state.hash(),
            is_disputed: self.is_disputed(),
            is_disk_stalled: self.is_disk_stalled(),
            is_journal_full: self.is_journal_full(),
            is_changing_voters: self.replica.is_changing_voters(),
            space_level: self.space.level,
            loads,
            heard: self.peers.last_heard(self.replica.members()),
            successors: self.successors(),
        }
    }

    fn loads(&self, in_flight: usize) -> [Load; 4] {
        let requests_max = self.config.requests_max;
        let retention = self.retention.lock();
        [
            ("queued requests", self.inbox.waiting(Lane::Request), requests_max),
            ("queued messages", self.inbox.waiting(Lane::Message), self.config.messages_max),
            ("changes in flight", in_flight, requests_max),
            ("bytes retained for readers", retention.bytes() as usize, retention.bytes_max() as usize),
        ]
        .map(|(what, value, limit)| Load { what, value: value as u64, limit: limit as u64 })
    }

    /// The reply to a request that only the leader can serve.
    pub fn not_leader(&self) -> Denied {
        // Redirect only to a live leader. A dead one would cost the client a timeout.
        let leader = self.replica.live_leader(self.now()).filter(|leader| *leader != self.replica.id());
        Denied::NotLeader(leader.and_then(|leader| self.peers.address(leader)))
    }

    fn denied(&self, refusal: LeaderRefusal) -> Denied {
        match refusal {
            LeaderRefusal::NotLeader => self.not_leader(),
            LeaderRefusal::Busy => Denied::Overloaded,
            LeaderRefusal::TooManyMembers => Denied::Unavailable(format!(
                "{} already has the maximum of {MEMBERS_MAX} replicas; remove a dead replica first",
                self.replica.group()
            )),
        }
    }
}
