//! One host founds a cluster, and the others join it with tokens, under faults. Then an
//! operator replaces, removes and moves hosts, while thieves try tokens and certificates are renewed. In the
//! disasters, the whole cluster is off for months, voters die one by one, or the operator replaces its CA.
//!
//! Host N runs on the nodes `meta-N` and `chunk-N`. The operator and the thieves run on `client-1`.

mod actions;
mod broker;
mod groups;
mod host;
mod model;
mod outage;
mod rotation;
mod standbys;
mod thieves;

use super::{Selected, Workload};
use crate::ClusterRun;
use host::Host;
use model::Model;
use mooseng_core::env::{Address, Env};
use mooseng_core::id::GroupId;
use mooseng_core::identity::{Claims, Principal, Validity};
use mooseng_core::random;
use mooseng_core::sync::Mutex;
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::State;
use mooseng_net::hosts::{LeaderRoute, Token};
use mooseng_net::rpc::ChannelConfig;
use mooseng_sim_machine::simulated::Simulated;
use mooseng_sim_machine::{NodeId, SimEvent, lock};
use mooseng_sim_plan::Disaster;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;
use std::time::Duration;

/// Max time for one step of the operator, under faults.
const STEP_MAX: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

type Shared<T> = Arc<Mutex<T>>;
type Checked<T = ()> = Result<T, Stopped>;

/// The record has a violation, so the operator stops.
#[derive(Debug)]
struct Stopped;

struct Hosts {
    rng: ChaCha8Rng,
    model: Shared<Model>,
    hosts: Vec<Host>,
    /// How many of them have been started.
    started: usize,
    /// How many groups are ready.
    groups: u64,
    /// How many voters each group must have.
    voters: usize,
    client: NodeId,
    /// The token with which the first hosts have joined.
    host_token: Option<Token>,
    /// Tokens for mounts that are spent or expired by the end.
    mount_tokens: Vec<Token>,
}

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    if !run.plan.workloads.hosts {
        return None;
    }
    let model = Arc::new(Mutex::new(Model::new(run)));
    let observer = model.clone();
    run.sim.on_event(Box::new(move |seen, _| {
        if let SimEvent::Logic(event) = &seen.event {
            lock(&observer).observe(event);
        }
    }));
    Some(Box::new(Hosts {
        rng: random::stream(run.plan.seed, "hosts: operator", 0, 0),
        model,
        hosts: Vec::new(),
        started: 0,
        groups: 1,
        voters: if run.plan.topology.servers >= 7 { 5 } else { 3 },
        client: run.machines[0],
        host_token: None,
        mount_tokens: Vec::new(),
    }))
}

impl Workload for Hosts {
    fn set_up(&mut self, run: &mut ClusterRun<'_>) {
        let metadata = run.servers.processes(&run.sim, &run.record);
        for (meta, chunk) in metadata.into_iter().zip(run.chunk_servers.processes(run.compactors.as_ref())) {
            self.hosts.push(Host::install(run, meta, chunk, &self.model, &mut self.rng));
        }
        self.script(run, |run| run.form_cluster());
    }

    fn operate(&mut self, run: &mut ClusterRun<'_>) {
        self.script(run, |run| run.change_hosts());
    }

    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        self.script(run, |run| run.restart_members());
    }

    fn check(&mut self, run: &mut ClusterRun<'_>) {
        self.script(run, |run| {
            run.check_removed()?;
            run.revoke_beside_hung_disk()?;
            run.steal()?;
            run.attack_as_broker()
        });
    }

    fn destroy(&mut self, run: &mut ClusterRun<'_>) {
        match run.plan.workloads.disaster {
            Disaster::LongOutage => self.script(run, |run| run.survive_outage()),
            Disaster::StolenCa => self.script(run, |run| run.rotate()),
            Disaster::DeadVoters => self.script(run, |run| run.lose_voters()),
            _ => {}
        }
    }
}

impl Hosts {
    /// Takes some of the operator's steps, up to the first violation.
    fn script(&mut self, cluster: &mut ClusterRun<'_>, steps: impl FnOnce(&mut HostsRun<'_, '_>) -> Checked) {
        let result = steps(&mut HostsRun { cluster, own: self });
        assert!(result.is_ok() || cluster.has_failed(), "only a violation stops the operator");
    }
}

/// The workload during one of its turns.
struct HostsRun<'a, 'plan> {
    cluster: &'a mut ClusterRun<'plan>,
    own: &'a mut Hosts,
}

impl HostsRun<'_, '_> {
    /// Fails if an oracle has found a violation.
    fn checked(&self) -> Checked {
        if self.cluster.has_failed() { Err(Stopped) } else { Ok(()) }
    }

    fn ensure(&self, holds: bool, oracle: &'static str, what: impl FnOnce() -> String) -> Checked {
        lock(&self.own.model).ensure(holds, oracle, what);
        self.checked()
    }

    fn pause(&mut self, span: Duration) -> Checked {
        self.cluster.run_for(span);
        self.checked()
    }

    /// Waits until `check` succeeds. Its error says what is missing.
    fn wait<T>(&mut self, check: impl FnMut(&mut Self) -> Result<T, String>) -> Checked<T> {
        self.wait_as("progress", check)
    }

    fn wait_as<T>(
        &mut self,
        oracle: &'static str,
        mut check: impl FnMut(&mut Self) -> Result<T, String>,
    ) -> Checked<T> {
        let latest = self.cluster.sim.now() + STEP_MAX;
        loop {
            match check(self) {
                Ok(value) => return self.checked().map(|()| value),
                Err(what) => self.ensure(self.cluster.sim.now() < latest, oracle, || what)?,
            }
            self.pause(POLL_INTERVAL)?;
        }
    }

    /// The node that a group has elected last.
    fn leader_node(&self, group: GroupId) -> Option<NodeId> {
        self.cluster.monitor.leader_of(group).map(|number| self.own.hosts[number as usize - 1].meta)
    }

    fn running_leader(&self, group: GroupId) -> Option<(NodeId, FileServiceHandle)> {
        let node = self.leader_node(group).filter(|node| self.cluster.sim.is_up(*node))?;
        Some((node, self.cluster.servers.handle(node, group)?))
    }

    /// The view and state of the newest leader.
    fn leader(&mut self) -> Result<(GroupView, State), String> {
        let (node, handle) = self.running_leader(GroupId::ROOT).ok_or("no leader")?;
        let copy = self.cluster.sim.run(node, POLL_INTERVAL, async move { handle.copy().await });
        let (view, state) = copy.and_then(Result::ok).ok_or("the leader does not reply")?;
        if view.leader.as_ref().map(|(leader, _)| *leader) != view.answer.replica
            || view.applied < view.answer.end.index
        {
            return Err("no leader has applied its whole log".into());
        }
        for view in self.other_leaders().values().chain([&view]) {
            lock(&self.own.model).check_leader(view, &state);
        }
        Ok((view, state))
    }

    /// A program on the client's node, with a new certificate for this principal.
    fn acting_as(&self, principal: Principal) -> Env {
        let env = self.cluster.sim.env(self.own.client).without_credential();
        let validity = Validity::starting(env.clock().wall(), Duration::from_secs(3_600));
        let authority = &self.cluster.sim.certificate_authority();
        let credential = env.authority().issue(authority, &Claims { principal, validity, serial: 1 });
        env.net().adopt(&credential.expect("the CA is valid")).expect("the credential is valid");
        env
    }

    fn operator(&self) -> Env {
        self.acting_as("operator/root".parse().expect("a valid name"))
    }

    fn addresses(&self) -> Vec<Address> {
        self.own.hosts.iter().filter(|host| host.is_metadata_member()).map(Host::address).collect()
    }

    fn route(&self, env: &Env, timeout: Duration) -> LeaderRoute {
        LeaderRoute::new(env, self.addresses(), ChannelConfig::default(), timeout)
    }

    /// Runs a task on the client's node. It must end within `STEP_MAX`.
    fn finish<T: Send + 'static>(&mut self, task: impl Future<Output = T> + Send + 'static) -> Checked<T> {
        let result = self.cluster.run_task(self.own.client, 2 * STEP_MAX, task);
        self.checked().map(|()| result.expect("every call has a timeout"))
    }
}
