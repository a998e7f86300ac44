//! The operator's calls that add, remove and move groups, and the check of their result after healing.

use super::slot_moves::move_slots;
use super::{Selected, Workload};
use crate::record::RunRecord;
use crate::servers::{address, operator, versions};
use crate::{CONVERGE_STEP, ClusterRun};
use mooseng_core::env::{Address, Env, sleep};
use mooseng_core::id::{GroupId, ServerId};
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_state::State;
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::groups::{
    AddGroupRequest, LayoutClient, MoveLeaderRequest, PlaceGroupRequest, RemoveGroupRequest,
};
use mooseng_net::proto::slot_moves::MoveSlotsRequest;
use mooseng_net::rpc::ChannelConfig;
use mooseng_sim_machine::{NodeId, Simulated, lock};
use mooseng_sim_plan::{Action, NodeName, Plan, WIRE_VERSION};
use mooseng_storage::snapshot;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(100);
/// The time for a call to each server.
const ATTEMPT_MAX: Duration = Duration::from_millis(500);
/// How long after the end of a plan the groups may still differ from the root group.
const FOLLOWING_MAX: Duration = Duration::from_secs(5);
/// How long a removal may take after that, besides the wait for the sessions of dead clients.
const REMOVAL_MAX: Duration = Duration::from_secs(30);

pub(crate) struct LayoutOperator {
    servers: Vec<Address>,
    /// The last group that a step has asked for, and the last that was reported as ready.
    ordered: AtomicU32,
    ready: AtomicU32,
}

impl LayoutOperator {
    pub(crate) fn new(plan: &Plan) -> Self {
        let servers = (1..=plan.topology.servers + plan.topology.spares).map(address).collect();
        Self { servers, ordered: plan.first_groups().into(), ready: plan.first_groups().into() }
    }

    fn route(&self, env: &Env) -> LeaderRoute {
        let config = ChannelConfig { versions: versions(WIRE_VERSION), ..ChannelConfig::default() };
        let timeout = ATTEMPT_MAX * self.servers.len() as u32;
        LeaderRoute::new(&env.acting_as(operator()), self.servers.clone(), config, timeout).dividing_timeout()
    }

    /// Takes a step in the background.
    pub(crate) fn begin(self: Arc<Self>, env: &Env, action: &Action) {
        match *action {
            Action::AddGroup => env.spawn("group added", self.add_group(env.clone())),
            Action::RemoveGroup { group } => {
                env.spawn("group removed", self.remove_group(env.clone(), GroupId(group.into())))
            }
            Action::PlaceGroup { group, first, second } => {
                env.spawn("group placed", self.place(env.clone(), group, vec![first, second]))
            }
            Action::MoveLeader { group, server } => {
                env.spawn("leader moved", self.move_leader(env.clone(), group, server))
            }
            _ => {}
        }
    }

    /// Repeats its call until the removal has begun.
    async fn remove_group(self: Arc<Self>, env: Env, group: GroupId) {
        let mut route = self.route(&env);
        let request = &RemoveGroupRequest { group: group.0 };
        let call = |channel, end| async move { LayoutClient::new(channel).remove_group(request, end).await };
        while route.call(call).await.is_err() {
            sleep(&env, PAUSE).await;
        }
    }

    async fn add_group(self: Arc<Self>, env: Env) {
        let last = self.ordered.fetch_add(1, Ordering::Relaxed) + 1;
        self.add_groups(env, last).await;
    }

    /// Repeats its calls until the groups up to `last` are ready. Several of these may run at once.
    async fn add_groups(self: Arc<Self>, env: Env, last: u32) {
        let mut route = self.route(&env);
        for group in self.ready.load(Ordering::Relaxed) + 1..=last {
            let request = &AddGroupRequest { group: group.into(), nonce: 1 };
            let call = |channel, end| async move { LayoutClient::new(channel).add_group(request, end).await };
            while !route.call(call).await.is_ok_and(|reply| reply.ready) {
                sleep(&env, PAUSE).await;
            }
            self.ready.fetch_max(group, Ordering::Relaxed);
        }
    }

    pub(crate) async fn place(self: Arc<Self>, env: Env, group: u32, omitted: Vec<u32>) {
        let servers = (1..=self.servers.len() as u32).filter(|server| !omitted.contains(server));
        let request = &PlaceGroupRequest { group: group.into(), servers: servers.map(u64::from).collect() };
        let call = |channel, end| async move { LayoutClient::new(channel).place_group(request, end).await };
        let _ = self.route(&env).call(call).await;
    }

    pub(crate) async fn gather_slots(&self, env: &Env, record: &RunRecord, group: u32) {
        let request = |state: &State| MoveSlotsRequest {
            source: state.layout.group().0,
            target: group.into(),
            slots: state.namespace.attrs().map(|attr| attr.inode.slot().get().into()).collect(),
        };
        let requests = Vec::from_iter(lock(&record.states).values().map(request));
        for request in requests {
            let _ = move_slots(&mut self.route(env), request).await;
        }
    }

    pub(crate) async fn move_leader(self: Arc<Self>, env: Env, group: u32, server: u32) {
        let request = &MoveLeaderRequest { group: group.into(), server: server.into() };
        let call = |channel, end| async move { LayoutClient::new(channel).move_leader(request, end).await };
        let _ = self.route(&env).call(call).await;
    }
}

struct Layout;

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    (run.plan.topology.groups > 1 && !run.plan.workloads.is_scripted()).then(|| Box::new(Layout) as _)
}

impl Workload for Layout {
    /// After healing: adds and removes the groups that faults have prevented.
    fn heal(&mut self, run: &mut ClusterRun<'_>) {
        let groups = run.plan.topology.groups;
        let Some((node, _)) = run.clients.first() else { return };
        for group in run.plan.removed_groups() {
            let removing = run.operator.layout.clone().remove_group(run.sim.env(*node), group);
            run.sim.spawn(*node, "group removed", removing);
        }
        let adding = run.operator.layout.clone().add_groups(run.sim.env(*node), groups);
        run.sim.spawn(*node, "groups added", adding);
    }

    /// G9: all groups are ready or removed, vote where they are placed, and have left nothing on other servers.
    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        let removal_max = REMOVAL_MAX + Duration::from_millis(run.plan.knobs.session_lifetime_ms);
        run.wait_until(removal_max, CONVERGE_STEP, |run| unfinished_removal(run).is_none());
        let latest = run.sim.now() + FOLLOWING_MAX;
        while !run.has_failed() {
            let Err(what) = compare_groups(run) else { return };
            if run.sim.now() >= latest {
                return run.record.audits.report(crate::audit::LAYOUT, run.sim.now(), Err(what));
            }
            run.run_until(run.sim.now() + CONVERGE_STEP);
        }
    }
}

fn compare_groups(run: &mut ClusterRun<'_>) -> Result<(), String> {
    let ready = run.operator.layout.ready.load(Ordering::Relaxed);
    if ready < run.plan.topology.groups {
        return Err(format!("group {} is not ready", ready + 1));
    }
    if let Some(what) = unfinished_removal(run) {
        return Err(what);
    }
    let mut copies = run.servers.copies(&mut run.sim);
    copies.sort_by_key(|(_, view, _)| view.applied);
    let newest: BTreeMap<_, _> = copies.iter().map(|((_, group), view, _)| (*group, voters(view))).collect();
    let Some(root) = newest.get(&GroupId::ROOT) else {
        return Err("the root group does not run".to_owned());
    };
    for group in run.plan.removed_groups() {
        if let Some(server) = root.iter().find(|server| keeps_data(run, **server, group)) {
            return Err(format!("{server} keeps data of {group}, which is removed"));
        }
    }
    for (&group, own) in &newest {
        let wanted = placement(run, group).unwrap_or(root.clone());
        if *own != wanted || !own.is_subset(root) {
            return Err(format!("{group} votes on {own:?} instead of {wanted:?}, among {root:?}"));
        }
        if let Some(server) = (root - own).into_iter().find(|server| keeps_data(run, *server, group)) {
            return Err(format!("{server} keeps data of {group}, which has moved"));
        }
    }
    Ok(())
}

fn unfinished_removal(run: &ClusterRun<'_>) -> Option<String> {
    let states = lock(&run.record.states);
    let root = states.get(&GroupId::ROOT)?;
    let group = run.plan.removed_groups().into_iter().find(|group| !root.layout.is_removed(*group))?;
    let slots = root.layout.slot_table().slots_of(group).count();
    Some(format!("the removal of {group} is stuck at {:?}, with {slots} slots", root.layout.removal(group)))
}

/// G2: a group has nothing left when it is removed. The oracles then no longer expect it to serve.
pub(crate) fn report_removals(record: &RunRecord) {
    let mut states = lock(&record.states);
    let Some(root) = states.get(&GroupId::ROOT) else { return };
    let removed = Vec::from_iter(states.keys().copied().filter(|group| root.layout.is_removed(*group)));
    for (group, state) in removed.iter().filter_map(|group| states.remove_entry(group)) {
        let left = [
            state.owned_slots().count(),
            state.inodes_count(),
            state.transactions.intents().count(),
            state.transactions.commit_records().count(),
        ];
        if left != [0; 4] {
            let what = format!("{group} is removed with {left:?} slots, inodes, intents and commit records");
            record.audits.report(crate::audit::LAYOUT, record.now(), Err(what));
        }
        record.judge(|judge| judge.group_removed(group));
    }
}

fn placement(run: &ClusterRun<'_>, group: GroupId) -> Option<BTreeSet<ServerId>> {
    Some(lock(&run.record.states).get(&GroupId::ROOT)?.layout.placement(group)?.servers.clone())
}

fn keeps_data(run: &mut ClusterRun<'_>, server: ServerId, group: GroupId) -> bool {
    let node = NodeId(server.0 as u32 - 1);
    if !run.sim.is_up(node) {
        return false;
    }
    let env = run.sim.env(node);
    let listed = async move { snapshot::list(&env, &format!("group-{}", group.0)).await.unwrap_or_default() };
    run.record.audits.has_records(NodeName::Server(node.0 + 1), group)
        || run.sim.run(node, ATTEMPT_MAX, listed) != Some(Vec::new())
}

/// How many replicas should be running.
pub(super) fn replicas_expected(run: &ClusterRun<'_>) -> usize {
    let count = |group| placement(run, group).map_or(run.servers.running(&run.sim), |all| all.len());
    run.plan.final_groups().into_iter().map(count).sum()
}

fn voters(view: &GroupView) -> BTreeSet<ServerId> {
    view.answer.members.iter().filter(|(_, member)| member.votes()).map(|(_, member)| member.server).collect()
}
