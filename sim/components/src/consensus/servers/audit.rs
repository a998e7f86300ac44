//! What must hold once the faults are over, and what a peer must see at any time.

use super::{CALL_MAX, Cluster, STRANGER, VICTIM, name};
use crate::consensus::{one_in, same};
use crate::{Checked, ensure};
use mooseng_core::id::GroupId;
use mooseng_core::time::Instant;
use mooseng_meta_raft::disk_space::SpaceLevel;
use mooseng_meta_raft::handle::Denied;
use mooseng_net::proto::cluster::{ClusterClient, StatusRequest};
use mooseng_net::proto::raft::{FetchSnapshotRequest, InquireRequest, RaftClient, ReplicaState, StateHash};
use mooseng_net::rpc::{Channel, Channels};
use mooseng_sim_machine::{Fault, NodeId, lock};
use mooseng_sim_oracle::snapshots::{StoredSnapshots, log_bytes_due};

impl Cluster<'_> {
    /// A new channel from the stranger, and a deadline for its calls.
    fn connect(&self, server: u32) -> (Channel, Instant) {
        let env = self.trial.sim.env(STRANGER);
        let deadline = env.clock().now() + CALL_MAX / 2;
        (Channels::new(env, self.config.channel).to(&self.config_of(server).address), deadline)
    }

    /// A server with a sound replica never denies it, and lets no other server speak for it.
    pub(super) fn probe(&mut self, server: u32, group: GroupId) {
        let ((channel, deadline), log) = (self.connect(server), self.trial.log.clone());
        let replica = lock(&self.watcher).replicas[&(server, group)].0;
        let probe = async move {
            let (client, group) = (RaftClient::new(channel), group.0);
            let Ok(reply) = client.inquire(&InquireRequest { group, replica: 0 }, deadline).await else {
                return Ok(());
            };
            let has_log = matches!(reply.state(), ReplicaState::Serving | ReplicaState::Waiting);
            ensure!(has_log && reply.replica == replica, "server {server} denies its log: {reply:?}");
            let hash = StateHash { group, replica, index: reply.commit, hash: vec![0; 16].into() };
            let is_fooled = client.inquire(&InquireRequest { group, replica }, deadline).await.is_ok()
                || client.compare_hash(&hash, deadline).await.is_ok();
            ensure!(!is_fooled, "server {server} accepts a forged call");
            Ok(())
        };
        if server != VICTIM {
            self.trial.sim.spawn(STRANGER, "probe", async move { log.report(probe.await) });
        }
    }

    pub(super) fn audit(&mut self) -> Checked {
        self.within(12_000, Self::check_all_groups)?;
        for group in self.config.groups.clone() {
            self.within(1_500, |cluster| cluster.fetch_snapshot(VICTIM, group))?;
            self.within(1_500, |cluster| cluster.check_service(group))?;
            self.load(self.leader(group), group, 16);
            self.wait(100)?;
            for server in self.running() {
                self.within(4_000, |cluster| cluster.check_disk(server, group))
                    .map_err(|why| format!("{group} on server {server} {why}"))?;
            }
        }
        self.within(3_000, Self::check_all_groups)?;
        lock(&self.watcher).may_halt.clear();
        lock(&self.watcher).check_refusals()
    }

    fn check_all_groups(&mut self) -> Checked {
        self.heal();
        self.config.groups.clone().into_iter().try_for_each(|group| self.check_agreement(group))
    }

    /// Each running server has one voter, with the leader's state.
    pub(super) fn check_agreement(&mut self, group: GroupId) -> Checked {
        let leader = self.leader(group);
        let first = self.view(leader, group)?;
        let members = &first.answer.members;
        same("voters", members.all_voters().len(), self.servers as usize)?;
        same("learners", members.learners(), Vec::new())?;
        for server in self.running() {
            let view = self.view(server, group)?;
            let replica = view.answer.replica.ok_or("a view names no replica")?;
            same(format!("health of server {server}"), view.answer.health, ReplicaState::Serving)?;
            same("disk space", view.space_level, SpaceLevel::Enough)?;
            same(format!("index applied by server {server}"), view.applied, first.answer.end.index)?;
            same("final hash", view.state_hash, first.state_hash)?;
            same("members", &view.answer.members, members)?;
            same("leader", view.leader.map(|(leader, _)| leader), first.answer.replica)?;
            let address = members.get(replica).map(|member| member.address.clone());
            same("address", address, Some(self.config_of(server).address))?;
            same("successor", first.successors.contains(&replica), server != leader)?;
            same("silence", first.silence(replica, self.trial.sim.env(NodeId(leader)).clock().now()), None)?;
            same("calls without a reply", lock(&self.watcher).process(server).calls, 0)?;
            ensure!(!view.is_disputed && !view.is_changing_voters, "server {server} does not come to rest");
        }
        same("successors", first.successors.len() + 1, self.running().len())
    }

    /// The leader commits a command, and the others name the leader.
    pub(super) fn check_service(&mut self, group: GroupId) -> Checked {
        let leader = self.leader(group);
        for server in self.running() {
            let (handle, command) = (self.handle(server, group)?, self.next_command());
            let denied = self.call(server, async move { handle.propose(command).await.err() })?;
            let redirect = Denied::NotLeader(Some(self.config_of(leader).address));
            same("refusal", denied, (server != leader).then_some(redirect))?;
        }
        Ok(())
    }

    /// Returns the size of the newest snapshot. If it is damaged, the server must write it again.
    pub(super) fn fetch_snapshot(&mut self, server: u32, group: GroupId) -> Checked<u64> {
        let (index, (channel, deadline)) = (self.view(server, group)?.snapshot, self.connect(server));
        let request = FetchSnapshotRequest { group: group.0, index, offset: 0, bytes_max: u32::MAX };
        let client = RaftClient::new(channel);
        let fetched =
            self.call(STRANGER.0, async move { client.fetch_snapshot(&request, deadline).await })?;
        fetched.map(|(reply, _)| reply.total).map_err(|error| format!("cannot serve its snapshot: {error}"))
    }

    fn snapshot_files(&mut self, server: u32, group: GroupId) -> Checked<Vec<String>> {
        let (env, directory) = (self.trial.sim.env(NodeId(server)), format!("group-{}", group.0));
        self.call(server, async move { env.disk().list(&directory).await.unwrap_or_default() })
    }

    fn check_disk(&mut self, server: u32, group: GroupId) -> Checked {
        let (bytes, view) = (self.fetch_snapshot(server, group)?, self.view(server, group)?);
        let names = self.snapshot_files(server, group)?;
        let indexes = names.iter().filter_map(|name| name.strip_suffix(".snapshot")?.parse().ok()).collect();
        let mut watcher = lock(&self.watcher);
        let process = watcher.process(server);
        let released = process.released.get(&group.0).ok_or("releases no records")?;
        let pinned = process.journal_end.saturating_sub(*released);
        let pinned_max = (2 * self.config.journal.segment_bytes).max(log_bytes_due(bytes));
        ensure!(pinned <= pinned_max, "pins {pinned} bytes of the journal");
        let is_due = |entries: &u64| {
            *entries >= self.config.driver.snapshot_every_entries && pinned >= log_bytes_due(bytes)
        };
        let overdue = Some(view.applied - view.snapshot).filter(is_due);
        let partial = names.into_iter().find(|name| name.ends_with(".partial"));
        let stored = StoredSnapshots { newest: view.snapshot, restored: Ok(()), indexes, partial, overdue };
        stored.defect(false).map_or(Ok(()), Err)
    }

    /// The logs stop growing, and all groups but the root stop their ticks.
    pub(super) fn check_idle(&mut self) -> Checked {
        let activity = |cluster: &Self| {
            let mut watcher = lock(&cluster.watcher);
            (watcher.transitions.len(), watcher.process(VICTIM).journal_end)
        };
        let before = activity(self);
        self.wait(500)?;
        same("transitions and journal of an idle cluster", activity(self), before)?;
        for server in self.running() {
            let (channel, deadline) = self.connect(server);
            let status = async move { ClusterClient::new(channel).status(&StatusRequest {}, deadline).await };
            for one in self.call(STRANGER.0, status)?.map_err(|error| error.to_string())?.groups {
                same("quiescent", one.quiescent, one.group != GroupId::ROOT.0)?;
            }
        }
        Ok(())
    }

    /// A restart finds no trace of the faults.
    pub(super) fn restart_at_rest(&mut self) -> Checked {
        self.within(4_000, Self::check_idle)?;
        let server = if one_in(&mut self.trial.rng, 2) { VICTIM } else { self.any_server() };
        self.inject(Fault::Kill { node: name(server), restart_ms: Some(1) });
        self.wait(150)?;
        for group in self.config.groups.clone() {
            if !lock(&self.watcher).harmed.contains(&(server, group)) {
                let view = self.within(500, |cluster| cluster.view(server, group))?;
                same("health after a restart", view.answer.health, ReplicaState::Serving)?;
                ensure!(self.snapshot_files(server, group)?.len() <= 2, "a restart keeps old snapshots");
            }
        }
        Ok(())
    }
}
