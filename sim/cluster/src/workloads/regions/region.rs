//! The nodes of one region. The first region is the run's own cluster, and only gains its gateways here.

use super::{CONVERGES, Judged, Observer, WAIT_MAX};
use crate::ClusterRun;
use crate::chunks::ChunkServers;
use crate::compactors::Compactors;
use crate::files::DataConfig;
use crate::monitor::Monitor;
use crate::record::RunRecord;
use crate::schedule::{FaultSchedule, Roles};
use crate::servers::{self, MetaServers, node_config};
use crate::site::Site;
use mooseng_client::mount::{Mount, MountConfig};
use mooseng_client::{ClientError, Session, SessionConfig};
use mooseng_core::env::{Address, Env};
use mooseng_core::id::VolumeId;
use mooseng_core::identity::{Principal, Role};
use mooseng_gateway::GatewayConfig;
use mooseng_gateway::operator::Operator;
use mooseng_sim_machine::{Fault, NodeId};
use mooseng_sim_oracle::{Judge, RunSettings};
use mooseng_sim_plan::{NodeRole, Plan};
use mooseng_volume::{Order, VolumeCommand, VolumeReply, VolumeRequest};
use std::sync::Arc;
use std::time::Duration;

const GATEWAY_PORT: u16 = 9423;
const BARRIER_SPACING: Duration = Duration::from_millis(100);

pub(super) struct Region {
    pub(super) site: Site,
    pub(super) plan: Plan,
    pub(super) record: Arc<RunRecord>,
    pub(super) observer: Arc<Observer>,
    /// Runs the mounts and the operator's programs.
    pub(super) client: NodeId,
    /// It has no cache.
    pub(super) session: SessionConfig,
}

pub(super) fn node(run: &ClusterRun<'_>, name: &str) -> NodeId {
    run.sim.node(name).expect("the node was added")
}

/// Adds the servers and the client of a further region, with a judge of their own.
fn add_cluster(run: &mut ClusterRun<'_>, site: Site, observer: &Arc<Observer>) -> Region {
    let plan = run.plan.of_region(site.0);
    let mut servers = MetaServers::add_at(&mut run.sim, &plan, site);
    let chunk_servers = ChunkServers::add(&mut run.sim, &plan, site, &servers.addresses());
    let client = run.sim.add_node(&site.node(NodeRole::Client, 1).to_string(), node_config());
    site.certify(&run.sim, client, servers::operator());
    let record = Arc::new(RunRecord::new(run.sim.control().clone(), Judge::new(&RunSettings::of(&plan))));
    let roles = Roles::new(servers.names(), plan.topology.groups, plan.seed);
    let monitor = Monitor::new(record.clone(), FaultSchedule::default(), roles, &plan, false);
    run.monitor.add_region(node(run, &site.node(NodeRole::Meta, 1).to_string()), Arc::new(monitor));
    run.without_faults(|run| servers.format(&mut run.sim, &plan));
    servers.watch(observer.hook(site));
    servers.configure(|config| config.maintenance.barrier_spacing = BARRIER_SPACING);
    for process in servers.processes(&run.sim, &record) {
        run.sim.install(process.node, move |env| process.clone().start(env));
    }
    let session = servers.session_config(&plan, usize::MAX);
    let data = DataConfig::new(&plan, String::new(), &session.channel);
    let compactors = Compactors::new(&plan, (session.clone(), data), &record);
    for process in chunk_servers.processes(compactors.as_ref()) {
        run.sim.install(process.node, move |env| process.clone().start(env));
    }
    run.sim.boot_idle(client);
    Region { site, plan, record, observer: observer.clone(), client, session }
}

async fn serve(env: Env, config: GatewayConfig) {
    mooseng_gateway::run(env, config).await.expect("the gateway starts");
}

impl Region {
    /// Its servers are not started yet.
    pub(super) fn add(run: &mut ClusterRun<'_>, site: Site, observer: &Arc<Observer>) -> Self {
        let region = if site == Site::FIRST {
            run.servers.watch(observer.hook(site));
            run.servers.configure(|config| config.maintenance.barrier_spacing = BARRIER_SPACING);
            Self {
                site,
                plan: run.plan.clone(),
                record: run.record.clone(),
                observer: observer.clone(),
                client: run.machines[0],
                session: run.servers.session_config(run.plan, usize::MAX),
            }
        } else {
            add_cluster(run, site, observer)
        };
        for (name, number) in region.nodes(&[NodeRole::Gateway]).iter().zip(1..) {
            let node = run.sim.add_node(name, node_config());
            site.certify(&run.sim, node, Principal::new(Role::Gateway, name).expect("a valid name"));
            let mut config = GatewayConfig::new(name, region.gateway(number), region.session.servers.clone());
            config.session.channel = region.session.channel;
            config.store = region.data().store;
            run.sim.install(node, move |env| serve(env, config.clone()));
        }
        let roles: &[NodeRole] = if site == Site::FIRST { &[NodeRole::Gateway] } else { &NodeRole::ALL };
        for name in region.nodes(roles) {
            run.monitor.add_regional_name(node(run, &name), name.parse().expect("a valid name"));
        }
        region
    }

    pub(super) fn gateway(&self, number: u32) -> Address {
        self.site.address(NodeRole::Gateway, number, GATEWAY_PORT)
    }

    pub(super) fn nodes(&self, roles: &[NodeRole]) -> Vec<String> {
        roles.iter().flat_map(|role| self.plan.nodes_in(self.site.0, *role)).collect()
    }

    pub(super) fn start(&self, run: &mut ClusterRun<'_>, roles: &[NodeRole]) {
        for name in self.nodes(roles) {
            let node = node(run, &name);
            run.sim.start(node);
        }
    }

    pub(super) fn power_off(&self, run: &ClusterRun<'_>) {
        for node in self.nodes(&NodeRole::ALL) {
            run.inject(&Fault::Crash { node, restart_ms: None });
        }
    }

    fn data(&self) -> DataConfig {
        DataConfig::new(&self.plan, String::new(), &self.session.channel)
    }

    pub(super) fn mount_config(&self) -> MountConfig {
        let data = self.data();
        MountConfig { store: data.store, file: data.file, ..MountConfig::new(self.session.clone()) }
    }

    pub(super) async fn mount(&self, env: &Env) -> Result<Mount, ClientError> {
        Mount::open(env, self.mount_config()).await
    }

    /// Runs a task on the client's node. It must succeed in time.
    pub(super) fn finish<T: Send + 'static, E: ToString + Send + 'static>(
        &self,
        run: &mut ClusterRun<'_>,
        oracle: &'static str,
        task: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Judged<T> {
        let what = match run.run_task(self.client, WAIT_MAX, task) {
            Some(Ok(value)) => return Ok(value),
            Some(Err(error)) => error.to_string(),
            None => "a call hangs".to_owned(),
        };
        Err((oracle, format!("in {}: {what}", self.site)))
    }

    /// Runs an operator's command, which must succeed at the first attempt.
    pub(super) fn operate<T, F>(
        &self,
        run: &mut ClusterRun<'_>,
        command: impl FnOnce(Operator) -> F + Send + 'static,
    ) -> Judged<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        let task = as_operator(run.sim.env(self.client), self.session.clone(), command);
        self.finish(run, CONVERGES, task)
    }

    /// Proposes a command as an operator, without a gateway. It must succeed.
    pub(super) fn propose(
        &self,
        run: &mut ClusterRun<'_>,
        volume: VolumeId,
        command: VolumeCommand,
    ) -> Judged {
        let env = run.sim.env(self.client);
        let config = self.session.clone();
        let task = async move {
            Session::open(&env, config).await?.call_volume(volume, &VolumeRequest::Command(command)).await
        };
        match self.finish(run, CONVERGES, task)? {
            VolumeReply::Failed(error) => Err((CONVERGES, format!("in {}: {error}", self.site))),
            _ => Ok(()),
        }
    }

    pub(super) fn fail(&self, oracle: &'static str, what: &str) {
        self.observer.report(Err((oracle, format!("in {}: {what}", self.site))));
    }

    pub(super) fn order(&self, run: &mut ClusterRun<'_>, order: Order) -> Judged {
        self.operate(run, move |operator| async move { operator.order(&order, WAIT_MAX / 2).await.map(drop) })
    }
}

/// Runs one command in a session of its own.
pub(super) async fn as_operator<T, F>(
    env: Env,
    config: SessionConfig,
    command: impl FnOnce(Operator) -> F,
) -> Result<T, String>
where
    F: Future<Output = Result<T, String>>,
{
    let session = Session::open(&env, config).await.map_err(|error| error.to_string())?;
    let result = command(Operator::new(&env, session.clone())).await;
    // Otherwise it expires.
    let _ = session.close().await;
    result
}
