//! The simulated operator. Starts spare metadata servers and permanently removes servers, without going below
//! the initial number of voters. Reads the leader and membership directly, but requests changes by RPC.

use super::layout::LayoutOperator;
use super::{Selected, Workload};
use crate::ClusterRun;
use crate::servers::{GROUP, Handles, address, operator, versions};
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_core::sync::Mutex;
use mooseng_meta_raft::Members;
use mooseng_meta_raft::handle::GroupView;
use mooseng_net::proto::cluster::{ClusterClient, RemoveReplicaRequest, TransferLeaderRequest};
use mooseng_net::proto::raft::ReplicaState;
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_machine::{Control, Fault, NodeId, Simulated, lock};
use mooseng_sim_plan::{NodeName, Plan, WIRE_VERSION};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Timeouts within one attempt, and the pause before the next.
const STATUS_TIMEOUT: Duration = Duration::from_millis(100);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(100);
/// Max total time to try a removal.
const REMOVING_MAX: Duration = Duration::from_secs(5);
/// The leader may remove a member that has been silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(60);

struct Spares;

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    run.servers.have_spares().then(|| Box::new(Spares) as _)
}

impl Workload for Spares {
    /// Completes the operator's interrupted server removals.
    fn heal(&mut self, run: &mut ClusterRun<'_>) {
        let Some(&(node, _)) = run.clients.first() else { return };
        let operator = run.operator.clone();
        let env = run.sim.env(node);
        run.sim.spawn(node, "operator", async move { operator.finish(env).await });
    }
}

pub(crate) struct Operator {
    pub(crate) layout: Arc<LayoutOperator>,
    control: Control,
    handles: Handles,
    /// Min voters that must remain.
    voters_min: usize,
    /// Faults may last long enough for the leader to remove a member by itself.
    may_lose_members: bool,
    /// Servers whose removal was requested. Each must be gone at the end of the run.
    leaving: Mutex<BTreeSet<u32>>,
}

/// The leader's view of its group.
struct LeaderView {
    /// The leader's server number.
    leader: u32,
    term: u64,
    members: Members,
    is_changing_voters: bool,
}

impl LeaderView {
    fn replicas_on(&self, server: u32) -> Vec<ReplicaId> {
        let server = ServerId(u64::from(server));
        self.members
            .iter()
            .filter(|(_, member)| member.server == server)
            .map(|(replica, _)| replica)
            .collect()
    }

    /// The voters that are not on these servers.
    fn voters_except(&self, servers: &BTreeSet<u32>) -> Vec<ReplicaId> {
        let stays = |replica: &ReplicaId| {
            let server = self.members.get(*replica).map(|member| member.server.0);
            server.is_some_and(|server| !servers.iter().any(|gone| u64::from(*gone) == server))
        };
        self.members.voters().into_iter().filter(stays).collect()
    }
}

impl Operator {
    pub(crate) fn new(plan: &Plan, control: Control, handles: Handles) -> Self {
        let voters_min = plan.topology.servers as usize;
        let may_lose_members = plan.faults_end >= SILENCE_MAX;
        Self {
            layout: Arc::new(LayoutOperator::new(plan)),
            control,
            handles,
            voters_min,
            may_lose_members,
            leaving: Mutex::default(),
        }
    }

    pub(crate) fn add(&self, server: u32) {
        // Never restart a removed server: its disk would come back as another replica's.
        if !lock(&self.leaving).contains(&server) {
            let node = NodeName::Server(server).to_string();
            self.control.apply(&Fault::Restart { node }).expect("the node was added");
        }
    }

    /// Removes a server from its group and powers it off. Retries for a while if too few voters would remain,
    /// since a new server may be joining. Stops once `late` returns true.
    pub(crate) async fn remove(&self, env: &Env, server: u32, late: impl Fn() -> bool) {
        let latest = env.clock().now() + REMOVING_MAX;
        while env.clock().now() < latest && !late() {
            if self.remove_once(env, server).await {
                return;
            }
            sleep(env, PAUSE).await;
        }
    }

    /// After healing: completes all requested removals, and those that the leader has begun.
    async fn finish(&self, env: Env) {
        while self.may_lose_members && !self.switch_off_removed(&env).await {
            sleep(&env, PAUSE).await;
        }
        loop {
            let leaving = lock(&self.leaving).clone();
            let mut done = true;
            for server in leaving {
                done &= self.remove_once(&env, server).await;
            }
            if done {
                return;
            }
            sleep(&env, PAUSE).await;
        }
    }

    /// Powers off the servers that the leader removed while they were silent, because they never learn of it. False
    /// if the members are not known yet.
    async fn switch_off_removed(&self, env: &Env) -> bool {
        let views = self.views(env, GROUP).await;
        let Some(group) = self.group(env, GROUP).await.filter(|group| !group.members.is_joint()) else {
            return false;
        };
        for (server, view) in views {
            let has_replica = view.answer.replica.is_some() && view.answer.health == ReplicaState::Serving;
            if has_replica && group.replicas_on(server).is_empty() {
                self.switch_off(server);
            }
        }
        true
    }

    /// True if there is nothing left to do.
    async fn remove_once(&self, env: &Env, server: u32) -> bool {
        let Some(group) = self.group(env, GROUP).await else { return false };
        let replicas = group.replicas_on(server);
        let mut without = lock(&self.leaving).clone();
        let requested = !without.insert(server);
        if replicas.is_empty() {
            if requested {
                if self.is_needed_by_other_groups(env, server).await {
                    return false;
                }
                self.switch_off(server);
            }
            return true;
        }
        // In a joint configuration, the remaining voters are not yet known.
        if group.members.is_joint() {
            return false;
        }
        let remaining = group.voters_except(&without);
        if !requested && remaining.len() < self.voters_min {
            return false;
        }
        let deadline = env.clock().now() + CALL_TIMEOUT;
        let config = ChannelConfig { versions: versions(WIRE_VERSION), ..ChannelConfig::default() };
        let client =
            ClusterClient::new(Channel::new(&env.acting_as(operator()), address(group.leader), config));
        if group.leader == server {
            let Some(successor) = remaining.first() else { return false };
            let request = TransferLeaderRequest { group: GROUP.0, replica: successor.0 };
            let _ = client.transfer_leader(&request, deadline).await;
            return false;
        }
        lock(&self.leaving).insert(server);
        for replica in replicas {
            let request = RemoveReplicaRequest { group: GROUP.0, replica: replica.0 };
            let _ = client.remove_replica(&request, deadline).await;
        }
        false
    }

    /// The other groups follow the root group by themselves.
    async fn is_needed_by_other_groups(&self, env: &Env, server: u32) -> bool {
        let groups: BTreeSet<GroupId> = lock(&self.handles).keys().map(|(_, group)| *group).collect();
        let leader = self.group(env, GROUP).await.map(|root| NodeId(root.leader - 1));
        let Some((handle, _)) = leader.and_then(|node| lock(&self.handles).get(&(node, GROUP)).cloned())
        else {
            return true;
        };
        let Ok(Ok((_, root))) = timeout(env, STATUS_TIMEOUT, handle.copy()).await else { return true };
        for group in groups.into_iter().filter(|group| *group != GROUP && !root.layout.is_removed(*group)) {
            let view = self.group(env, group).await;
            if view.is_none_or(|view| view.is_changing_voters || !view.replicas_on(server).is_empty()) {
                return true;
            }
        }
        false
    }

    fn switch_off(&self, server: u32) {
        let node = NodeName::Server(server).to_string();
        self.control.apply(&Fault::Crash { node, restart_ms: None }).expect("the node was added");
    }

    /// The view of each running server, with its number.
    async fn views(&self, env: &Env, wanted: GroupId) -> Vec<(u32, GroupView)> {
        let handles: Vec<_> =
            lock(&self.handles).iter().map(|(place, (handle, _))| (*place, handle.clone())).collect();
        let mut views = Vec::new();
        for ((node, group), handle) in handles {
            if group != wanted || !self.control.is_up(node) {
                continue;
            }
            let Ok(Ok(view)) = timeout(env, STATUS_TIMEOUT, handle.view()).await else { continue };
            views.push((node.0 + 1, view));
        }
        views
    }

    /// The group as seen by the leader with the highest term.
    async fn group(&self, env: &Env, group: GroupId) -> Option<LeaderView> {
        let mut found: Option<LeaderView> = None;
        for (server, view) in self.views(env, group).await {
            let leads = view.leader.as_ref().map(|(leader, _)| *leader) == view.answer.replica;
            if leads && found.as_ref().is_none_or(|group| group.term < view.answer.term) {
                let (leader, term, members) = (server, view.answer.term, view.answer.members);
                found =
                    Some(LeaderView { leader, term, members, is_changing_voters: view.is_changing_voters });
            }
        }
        found
    }
}
