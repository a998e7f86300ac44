//! The file service: the state machine that a metadata group replicates, and the leader's tables of
//! sessions, leases, open files and lock waiters. The tables are in memory only.
//!
//! This module does not know how a group elects leaders, stores its log or transfers snapshots.

mod admission;
mod changes;
mod config;
mod data;
mod delegations;
pub mod exports;
mod groups;
mod housekeeping;
pub mod keys;
pub mod leases;
pub mod locks;
mod multimap;
mod pause;
mod reads;
pub mod request;
pub mod sessions;
pub mod slots;
mod starvation;
pub mod transaction;
mod trash;
pub mod volumes;

pub use config::FileServiceConfig;
pub use groups::known_groups::KnownGroups;
pub use pause::BarrierStep;
pub use request::{FileServiceHandle, Outbox};

use bytes::Bytes;
use data::back_pressure::BackPressure;
use data::maps;
use data::recent_use::RecentUse;
use leases::leasing::{ChangeInfo, Leasing, Proposal};
use leases::{BudgetShare, LeaseBudget, LeaseTable};
use locks::waits::{LockWaits, WAITS_MAX};
use mooseng_core::id::GroupId;
use mooseng_core::lease::CLAIMS_MAX;
use mooseng_core::namespace::OPENS_MAX;
use mooseng_core::time::{HybridClock, Instant};
use mooseng_meta_raft::driver::RaftGroup;
use mooseng_meta_raft::handle::{Denied, Responder};
use mooseng_meta_raft::machine::{AppliedEntry, StateMachine};
use mooseng_meta_raft::members::Roster;
use mooseng_meta_state::State;
use mooseng_meta_state::backup::generation::GROUPS_REPLACED;
use mooseng_meta_state::command::{Applied, Command, CommandKind, Reply};
use mooseng_net::rpc::{Load, Revoked};
use reads::PendingReads;
use request::{ChangeReply, FileRequest, ReadReply};
use sessions::awaited::AwaitedSessions;
use sessions::clients::ClientRecords;
use sessions::contacts::Contacts;
use sessions::expired::ExpiredSessions;
use sessions::opens::Opens;
use slots::handover;
use starvation::{Claimant, Starvation};
use std::sync::Arc;
use std::time::Duration;
use transaction::driver::Transactions;

/// The name of the [`Load`] that counts sessions.
pub const SESSIONS: &str = "sessions";

/// Receives each applied command with its log index, its result, the new state, and the earlier number of extents.
pub type ApplyHook = Arc<dyn Fn(u64, &Command, &Applied, &State, usize) + Send + Sync>;

pub struct FileStateMachine {
    group: RaftGroup<Self>,
    config: FileServiceConfig,
    /// The commands for the next batch of log entries.
    proposals: Vec<Proposal>,
    /// The proposals that wait for frozen slots.
    held_back: Vec<Proposal>,
    clock: HybridClock,
    /// The term in which `clock` was last set from the log.
    clock_term: u64,
    /// The monotonic time of the last command of that term.
    stamped_micros: Option<u64>,
    reads: PendingReads,
    contacts: Contacts,
    clients: ClientRecords,
    expired: ExpiredSessions,
    opens: Opens,
    awaited: AwaitedSessions,
    leasing: Leasing,
    lease_share: BudgetShare,
    delegations: delegations::Delegations,
    lock_waits: LockWaits<Responder<ReadReply>>,
    back_pressure: BackPressure,
    inline_use: RecentUse,
    starvation: Starvation,
    deletion: maps::Deletion,
    transactions: Transactions,
    outbox: Outbox,
    volumes: volumes::LedVolumes,
    handover: Option<handover::Handover>,
    barriers: pause::Barriers,
    /// When the last request arrived, or this replica was elected.
    used_at: Instant,
    /// The index of the newest cluster map by which the server has reported ended sessions.
    map_index: u64,
    known_groups: Arc<KnownGroups>,
    /// The principals that this server refuses.
    revoked: Revoked,
    on_apply: Option<ApplyHook>,
}

impl FileStateMachine {
    pub fn new(
        group: RaftGroup<Self>,
        config: FileServiceConfig,
        known_groups: Arc<KnownGroups>,
        lease_budget: Arc<LeaseBudget>,
        revoked: Revoked,
        on_apply: Option<ApplyHook>,
        outbox: Outbox,
    ) -> Self {
        revoked.extend(group.state.hosts.revoked().cloned());
        Self::observe_first_state(&group, &known_groups);
        let drift_ppm = group.config().group.drift_ppm;
        Self {
            group,
            proposals: Vec::new(),
            held_back: Vec::new(),
            clock: HybridClock::default(),
            clock_term: 0,
            stamped_micros: None,
            reads: PendingReads::default(),
            contacts: Contacts::new(config.session_lifetime, drift_ppm),
            clients: ClientRecords::new(),
            expired: ExpiredSessions::default(),
            opens: Opens::default(),
            awaited: AwaitedSessions::default(),
            leasing: Leasing::new(LeaseTable::new(config.leases, drift_ppm)),
            lease_share: BudgetShare::new(lease_budget),
            delegations: delegations::Delegations::default(),
            lock_waits: LockWaits::new(Responder::is_canceled, config.lock_calls_max),
            back_pressure: BackPressure::new(config.back_pressure),
            inline_use: RecentUse::new(data::inline::INLINE_LIFETIME),
            starvation: Starvation::default(),
            deletion: maps::Deletion::default(),
            transactions: Transactions::default(),
            outbox,
            volumes: volumes::LedVolumes::default(),
            handover: None,
            barriers: pause::Barriers::default(),
            used_at: Instant::ZERO,
            map_index: 0,
            known_groups,
            revoked,
            on_apply,
            config,
        }
    }

    /// Halts a server whose root replica has joined a restored cluster while it still has the old groups.
    fn observe_first_state(group: &RaftGroup<Self>, known_groups: &KnownGroups) {
        known_groups.observe(&group.state);
        if !group.state.layout.is_vacant() && known_groups.mixes_generations(&group.state) {
            group.env.halt(GROUPS_REPLACED.to_owned());
        }
    }

    /// The number of proposals that are not in the log yet.
    fn unlogged(&self) -> usize {
        self.proposals.len() + self.held_back.len()
    }

    fn is_full(&self) -> bool {
        self.group.is_full(self.queued())
    }

    /// An upper bound on the changes that are accepted, by any leader, and not applied yet.
    fn unapplied_max(&self) -> u64 {
        let replica = self.group.replica();
        replica.last().saturating_sub(replica.applied()) + self.group.in_flight(self.queued()) as u64
    }
}

impl StateMachine for FileStateMachine {
    type State = State;
    type Request = FileRequest;
    type Proposer = (Responder<ChangeReply>, ChangeInfo);
    /// The reply, and for how long back pressure delays the client.
    type Output = (Reply, Duration);

    fn group(&mut self) -> &mut RaftGroup<Self> {
        &mut self.group
    }

    fn request(&mut self, request: FileRequest) {
        // Read barriers, the check-ins of sessions and the surveys of other groups may never cease.
        let is_barrier =
            matches!(&request, FileRequest::Read(read) if read.request == request::ReadRequest::KeepAlive);
        if !is_barrier
            && !matches!(
                request,
                FileRequest::ListLockWaits(_)
                    | FileRequest::Volume { .. }
                    | FileRequest::DescribeClient { .. }
            )
        {
            self.used_at = self.group.now();
        }
        match request {
            FileRequest::Change(change) => self.on_proposal(change, maps::Turn::Arrived),
            FileRequest::Read(read) => {
                self.reads.push(read, self.group.config().requests_max, &self.group.state)
            }
            FileRequest::Call(call) => call(Ok(self)),
            FileRequest::DescribeClient { session, client } => self.describe_client(session, *client),
            FileRequest::ListLockWaits(reply) => {
                drop(reply.send(Ok(self.lock_waits.edges(&self.group.state))))
            }
            FileRequest::Volume { volume, call } => self.on_volume_call(volume, call),
            FileRequest::Barrier { step, reply } => self.on_barrier_step(step, reply),
            FileRequest::HandOver { id, step } => self.hand_over(id, step),
        }
    }

    fn refuse(request: FileRequest, denied: Denied) {
        match request {
            FileRequest::Change(change) => drop(change.reply.send(Err(denied))),
            FileRequest::Read(read) => drop(read.reply.send(Err(denied))),
            FileRequest::Call(call) => call(Err(denied)),
            FileRequest::ListLockWaits(reply) => drop(reply.send(Err(denied))),
            FileRequest::DescribeClient { .. } => {}
            FileRequest::Barrier { reply, .. } => drop(reply.send(Err(denied))),
            FileRequest::Volume { call, .. } => call.refuse(denied),
            FileRequest::HandOver { step, .. } => step.refuse(denied),
        }
    }

    fn apply(&mut self, index: u64, term: u64, data: Bytes) -> Result<AppliedEntry<Self::Output>, String> {
        if data.is_empty() {
            return Ok(AppliedEntry { output: (Reply::Done, Duration::ZERO), request: None, stamp: None });
        }
        self.apply_command(index, term, data)
    }

    fn reply(&mut self, (sender, change): Self::Proposer, result: Result<(Self::Output, u64), Denied>) {
        if change.ticket != 0 {
            return self.on_proposal_ended(change, result.map(|((reply, _), _)| reply));
        }
        if let Ok(((Reply::Again, _), _)) = result {
            return self.readmit(sender, change);
        }
        if result.is_err() {
            self.leasing.table.finish(change.number);
        }
        let _ = sender
            .send(result.and_then(|((reply, pause), index)| self.finish_change(change, reply, index, pause)));
    }

    fn noop(&mut self) -> Bytes {
        self.stamp(CommandKind::Noop)
    }

    fn flush(&mut self) {
        self.flush_proposals();
        if !self.skips_leader_check() {
            self.group.confirm_reads(&mut self.reads.queue);
        }
        self.group.confirm_reads(&mut self.transactions.questions);
    }

    fn resume(&mut self) -> bool {
        // First, so that a deferred `Prepare` gets ahead of the next change to its name.
        self.resume_transactions();
        self.resume_volumes();
        self.resume_delegations();
        if self.resume_handover() {
            return true;
        }
        self.resume_barriers();
        if self.is_paused() {
            self.finish_reads();
            self.send_recalls();
            return false;
        }
        if !self.resume_polls() && !self.retry_parked() {
            self.finish_reads();
            // A poll may have returned a lease that a parked change waits for.
            if !self.resume_polls() && !self.retry_parked() && !self.resume_deletion() {
                self.send_recalls();
                // A read may have asked for remote data, and a poll may have ended a flush.
                return self.group.is_ready_leader()
                    && (!self.volumes.changed.is_empty() || self.delegations.needs_review);
            }
        }
        self.flush_proposals();
        true
    }

    fn queued(&self) -> usize {
        self.unlogged() + self.leasing.parked.len() + self.transactions.changes().len()
    }

    fn exempt(&self) -> usize {
        self.transactions.commands() + self.commands_between_groups() + usize::from(self.has_handover_entry())
    }

    fn reads_confirmed(&mut self, rounds: &[(u64, u64)]) {
        self.reads.queue.confirm(rounds);
        self.transactions.questions.confirm(rounds);
    }

    fn alarm(&self) -> Option<Instant> {
        self.transactions.due().into_iter().chain(self.volumes.alarm()).min()
    }

    fn wake(&mut self) {
        self.drive(|leader, cx| leader.tick(cx));
        self.wake_volumes();
    }

    fn tick(&mut self, paused: bool) {
        if paused {
            self.contacts.wake(self.group.now());
        }
        self.starvation.expire(self.group.now());
        self.inline_use.age(self.group.now());
        self.known_groups.memory.lock().tick(self.group.now());
        self.known_groups.observe_size(&self.group.state);
        // Followers report too: the placement of directories reads the sizes of all groups on its own server.
        if self.group.ticks().is_multiple_of(self.group.config().housekeeping_ticks) {
            self.known_groups.observe(&self.group.state);
        }
        if self.group.leads() {
            self.note_disk_shortage();
            self.tick_leases();
            self.tick_delegations();
            self.tick_lock_waits();
            self.tick_volumes();
            self.report_awaited_sessions();
            self.deletion.time_out(self.group.now(), self.leasing.table.config().hold());
        }
    }

    fn is_idle(&self) -> bool {
        let is_unused =
            || self.group.now() >= self.used_at + self.config.idle_after && !self.has_timed_work();
        self.group.state.layout.group() != GroupId::ROOT && (!self.group.leads() || is_unused())
    }

    fn housekeeping(&mut self) {
        // A proposed deletion may have been refused.
        self.deletion.in_flight = self.deletion.in_flight.saturating_sub(1);
        if self.group.is_ready_leader() {
            match self.is_full() {
                true => self.starvation.on_refused(Claimant::Housekeeping, self.group.now()),
                false => self.starvation.on_accepted(Claimant::Housekeeping),
            }
            self.evict_revoked();
            self.evict_unattached();
            self.expire_sessions();
            self.disable_idle_caching();
            self.maintain_delegations();
            self.collect_orphans();
            self.learn_owners();
            self.maintain_volumes();
            self.count_open_orphans();
        }
    }

    fn elected(&mut self, term: u64) {
        let (state, now) = (&self.group.state, self.group.now());
        (self.deletion.in_flight, self.used_at) = (0, now);
        self.contacts.lead(state.sessions.ids(), now);
        self.opens.lead(term, state.sessions.ids());
        self.leasing.table.lead(term, state.sessions.caching(), now);
        self.attach_workers();
        self.share_lease_budget();
    }

    fn stepped_down(&mut self, denied: &Denied) {
        self.handover = None;
        self.barriers = pause::Barriers::default();
        self.leasing.refuse(denied);
        self.delegations.refuse(denied);
        self.share_lease_budget();
        self.deletion.refuse(denied);
        self.transactions.refuse(denied);
        self.volumes.refuse(denied);
        self.lock_waits.clear().into_iter().for_each(|reply| drop(reply.send(Err(denied.clone()))));
    }

    fn fenced(&mut self, denied: &Denied) {
        self.refuse_proposals(denied);
        self.stepped_down(denied);
        self.reads.refuse(denied);
    }

    fn roster(&self) -> Option<Roster> {
        let mut roster = self.group.state.roster()?;
        for (server, entry) in roster.servers.iter_mut().filter(|(_, entry)| entry.is_leaving) {
            entry.is_needed =
                self.known_groups.reports.lock().may_host(*server, self.group.state.layout.groups().skip(1));
        }
        Some(roster)
    }

    fn installed(&mut self) {
        self.revoked.extend(self.group.state.hosts.revoked().cloned());
        Self::observe_first_state(&self.group, &self.known_groups);
        self.clients.clear();
        self.contacts = Contacts::new(self.config.session_lifetime, self.group.config().group.drift_ppm);
    }

    fn loads(&self) -> Vec<Load> {
        let (state, requests_max) = (&self.group.state, self.group.config().requests_max as u64);
        let value = self.commands_between_groups() as u64;
        let between_groups = Load { what: "commands between groups", value, limit: requests_max };
        let of_groups = self.transactions.loads(requests_max as usize).into_iter().chain([between_groups]);
        // Claims from an earlier leader are granted also beyond the budget.
        let leases_max = self.config.leases_max + CLAIMS_MAX * state.sessions.count();
        [
            (SESSIONS, state.sessions.count(), state.config().sessions_max),
            ("cached replies", state.sessions.answers_count(), state.answers_max()),
            ("file extents", state.data.extents_count(), self.extents_limit()),
            ("records", state.records_count(), u64::MAX),
            ("trash records", state.trash.total().records as usize, u64::MAX),
            ("undo records", state.undo.records_count(), u64::MAX),
            ("leases", self.leasing.table.count(), leases_max as u64),
            ("lease cooldowns", self.leasing.table.cooldowns(), u64::MAX),
            (
                "open files",
                if self.group.leads() { self.opens.total() } else { 0 },
                (OPENS_MAX as u64).saturating_mul(state.config().sessions_max),
            ),
            ("recall polls", self.leasing.polls(), state.config().sessions_max),
            ("file lock waiters", self.lock_waits.len(), WAITS_MAX as u64),
            ("queries in flight", self.reads.queries(), requests_max),
            ("keep-alives in flight", self.reads.keep_alives, requests_max),
        ]
        .map(|(what, value, limit)| Load { what, value: value as u64, limit })
        .into_iter()
        .chain(of_groups)
        .collect()
    }
}
