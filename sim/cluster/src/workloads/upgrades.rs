//! The operator of an upgrade, and the build that is installed on each server's machine. The old build is this one.
//! The new build also accepts the commands and images of [`Level::TEST`].

use super::{Selected, Workload};
use crate::ClusterRun;
use crate::monitor::Monitor;
use crate::servers::{operator, versions};
use futures::future::join_all;
use mooseng_core::env::{Address, Env, sleep};
use mooseng_core::id::GroupId;
use mooseng_core::level::{Level, LevelRange};
use mooseng_core::random;
use mooseng_core::setting::Setting;
use mooseng_core::sync::Mutex;
use mooseng_meta_state::State;
use mooseng_net::process::{ProcessConfig, Restart};
use mooseng_net::proto::admin::{AdminClient, ClusterSetting, SetSettingRequest};
use mooseng_net::proto::upgrade::{FinishUpgradeRequest, UpgradeClient};
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_machine::{Control, Fault, Simulated, lock};
use mooseng_sim_oracle::upgrades::{UpgradeFact, is_level_refusal};
use mooseng_sim_oracle::{Fact, Promise};
use mooseng_sim_plan::{NodeName, Plan, UpgradeAction, UpgradeKnobs, WIRE_VERSION};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Max time from healing to the end of the upgrade: repair, and then a restart of every server.
const CLOSING_MAX: Duration = Duration::from_secs(100);
/// Repair has replaced a lost server's parts after this time, so they no longer delay a restart.
const REPAIR_MAX: Duration = Duration::from_secs(8);
const PAUSE: Duration = Duration::from_millis(200);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Upgrades {
    knobs: UpgradeKnobs,
    old: Level,
    control: Control,
    monitor: Arc<Monitor>,
    metadata: Vec<Address>,
    hosts: Mutex<BTreeMap<NodeName, Host>>,
    /// The state of each group after its latest command.
    states: Mutex<BTreeMap<GroupId, State>>,
    is_finished: AtomicBool,
    /// The installed build cannot start.
    is_broken: AtomicBool,
    /// The servers that have tried it.
    stopped: Mutex<Vec<NodeName>>,
}

struct Host {
    installed: Level,
    restart: Restart,
}

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    let upgrades = Upgrades::new(run.plan, run.sim.control(), &run.monitor, run.servers.addresses())?;
    run.servers.upgrades = Some(upgrades.clone());
    run.chunk_servers.upgrades = Some(upgrades.clone());
    Some(Box::new(upgrades))
}

impl Workload for Arc<Upgrades> {
    /// The operator works on the first client's machine.
    fn start(&mut self, run: &mut ClusterRun<'_>) {
        let Some(&(node, _)) = run.clients.first() else { return };
        run.sim.spawn(node, "upgrade", self.clone().run(run.sim.env(node)));
    }

    /// Must precede the restart of the servers that are down.
    fn heal(&mut self, _run: &mut ClusterRun<'_>) {
        self.install(u32::MAX, Level::TEST);
    }

    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        if run.clients.is_empty() {
            return;
        }
        run.wait_until(CLOSING_MAX, PAUSE, |_| self.is_finished());
        if !self.is_finished() {
            self.report(UpgradeFact::Unfinished { waiting: &self.waiting() });
        }
        // A server that is no member may still be restarting.
        run.run_until(run.sim.now() + Duration::from_millis(self.knobs.downtime_ms) + PAUSE);
    }

    /// Gives every chunk server a build that cannot start. Only one server may try it, even if the leader changes.
    /// Then the operator installs the old build again.
    fn destroy(&mut self, run: &mut ClusterRun<'_>) {
        if !self.is_finished() || random::once(run.plan.seed, "broken build", 0, 0).is_multiple_of(2) {
            return;
        }
        self.is_broken.store(true, Ordering::Relaxed);
        for (node, host) in lock(&self.hosts).iter().filter(|(node, _)| matches!(node, NodeName::Chunk(_))) {
            if self.is_up(*node) {
                host.restart.request(Some(LevelRange::up_to(host.installed)));
            }
        }
        run.wait_until(CALL_TIMEOUT * 2, PAUSE, |_| !lock(&self.stopped).is_empty());
        let lost_after = Duration::from_millis(run.plan.knobs.data.lost_after_ms);
        run.run_for(lost_after);
        run.monitor.leader().into_iter().for_each(|leader| self.kill(NodeName::Server(leader)));
        run.wait_until(lost_after + REPAIR_MAX, PAUSE, |_| lock(&self.stopped).len() > 1);
        self.is_broken.store(false, Ordering::Relaxed);
        let stopped = std::mem::take(&mut *lock(&self.stopped));
        if stopped.len() > 1 {
            return run.record.fail(
                "permits",
                Promise(15),
                format!("a build that cannot start stops {stopped:?}"),
            );
        }
        stopped.iter().for_each(|node| run.inject(&Fault::Restart { node: node.to_string() }));
        run.wait_until(CLOSING_MAX, PAUSE, |_| self.waiting().is_empty());
        if !self.waiting().is_empty() {
            self.report(UpgradeFact::Unfinished { waiting: &self.waiting() });
        }
        run.run_for(Duration::from_millis(self.knobs.downtime_ms) + CALL_TIMEOUT);
    }
}

impl Upgrades {
    /// `None` if the plan has no upgrade.
    fn new(
        plan: &Plan,
        control: &Control,
        monitor: &Arc<Monitor>,
        metadata: Vec<Address>,
    ) -> Option<Arc<Self>> {
        let old = Level::new(plan.knobs.upgrade.level)?;
        let names = (1..=metadata.len() as u32).map(NodeName::Server);
        let names = names.chain((1..=plan.topology.chunk_servers).map(NodeName::Chunk));
        let hosts = names.map(|name| (name, Host { installed: old, restart: Restart::default() }));
        Some(Arc::new(Self {
            knobs: plan.knobs.upgrade.clone(),
            old,
            control: control.clone(),
            monitor: monitor.clone(),
            metadata,
            hosts: Mutex::new(hosts.collect()),
            states: Mutex::default(),
            is_finished: AtomicBool::new(false),
            is_broken: AtomicBool::new(false),
            stopped: Mutex::default(),
        }))
    }

    fn report(&self, fact: UpgradeFact<'_>) {
        self.monitor.record.report(Fact::Upgrade(fact));
    }

    fn is_finished(&self) -> bool {
        self.is_finished.load(Ordering::Relaxed)
    }

    pub(crate) fn on_apply(&self, state: &State) {
        let before = lock(&self.states).insert(state.layout.group(), state.clone());
        if state.layout.group() != GroupId::ROOT
            && before.map_or(self.old, |before| before.level()) < state.level()
        {
            self.report(UpgradeFact::Copied { group: state.layout.group(), level: state.level() });
        }
    }

    /// Starts the installed build on a node that boots.
    pub(crate) fn start_build(self: &Arc<Self>, env: &Env, node: NodeName) -> ProcessConfig {
        let restart = Restart::default();
        let level = {
            let hosts = &mut *lock(&self.hosts);
            let host = hosts.get_mut(&node).expect("every server has a host");
            host.restart = restart.clone();
            host.installed
        };
        self.report(UpgradeFact::Started { node, level });
        let (upgrades, waiting) = (self.clone(), restart.clone());
        env.spawn("restart", async move {
            waiting.permitted().await;
            let states = lock(&upgrades.states).clone();
            let slices: Vec<_> = states.values().flat_map(|state| state.data.slices_from(None)).collect();
            upgrades.report(UpgradeFact::Permitted { node, slices: &slices });
            if !upgrades.is_broken.load(Ordering::Relaxed) {
                return upgrades.kill(node);
            }
            lock(&upgrades.stopped).push(node);
            let kill = Fault::Kill { node: node.to_string(), restart_ms: None };
            upgrades.control.apply(&kill).expect("the node was added");
        });
        ProcessConfig {
            host: node.to_string(),
            levels: LevelRange::up_to(level),
            restart,
            ..ProcessConfig::default()
        }
    }

    fn is_up(&self, node: NodeName) -> bool {
        self.control.node(&node.to_string()).is_some_and(|node| self.control.is_up(node))
    }

    fn kill(&self, node: NodeName) {
        if self.is_up(node) {
            let kill = Fault::Kill { node: node.to_string(), restart_ms: Some(self.knobs.downtime_ms) };
            self.control.apply(&kill).expect("the node was added");
        }
    }

    fn select(&self, mask: u32) -> Vec<NodeName> {
        let nodes = (0..u32::BITS).zip(lock(&self.hosts).keys().copied().collect::<Vec<_>>());
        nodes.filter(|(bit, _)| mask >> bit & 1 == 1).map(|(_, node)| node).collect()
    }

    fn install(&self, mask: u32, level: Level) {
        for node in self.select(mask) {
            let restart = {
                let hosts = &mut *lock(&self.hosts);
                let host = hosts.get_mut(&node).expect("every server has a host");
                let is_change = std::mem::replace(&mut host.installed, level) != level;
                is_change.then(|| host.restart.clone())
            };
            if let Some(restart) = restart.filter(|_| self.is_up(node)) {
                self.report(UpgradeFact::Requested { node, level });
                restart.request(Some(LevelRange::up_to(level)));
            }
        }
    }

    fn waiting(&self) -> Vec<NodeName> {
        let hosts = lock(&self.hosts);
        let waiting = hosts.iter().filter(|(node, host)| host.restart.is_requested() && self.is_up(**node));
        waiting.map(|(node, _)| *node).collect()
    }

    /// Runs the plan's steps, and then completes the upgrade on the healed cluster.
    async fn run(self: Arc<Self>, env: Env) {
        let env = env.acting_as(operator());
        for step in &self.knobs.steps {
            sleep(&env, Duration::from_millis(step.wait_ms)).await;
            match step.action {
                _ if self.monitor.is_healed() => break,
                UpgradeAction::InstallNew => self.install(step.servers, Level::TEST),
                UpgradeAction::InstallOld => self.install(step.servers, self.old),
                UpgradeAction::Kill => self.select(step.servers).into_iter().for_each(|node| self.kill(node)),
                UpgradeAction::Finish => {
                    self.try_newer_command(&env).await;
                    self.request_finish(&env).await;
                }
                UpgradeAction::Await => {
                    while !self.waiting().is_empty() {
                        sleep(&env, PAUSE).await;
                    }
                    sleep(&env, Duration::from_millis(self.knobs.downtime_ms) + PAUSE).await;
                }
            }
        }
        while !(self.monitor.is_healed() && self.is_new_everywhere() && self.request_finish(&env).await) {
            sleep(&env, PAUSE).await;
        }
        self.is_finished.store(true, Ordering::Relaxed);
    }

    /// Also starts the servers again that have refused the cluster's level.
    fn is_new_everywhere(&self) -> bool {
        let mut is_done = self.waiting().is_empty();
        for node in self.select(u32::MAX) {
            let id = self.control.node(&node.to_string()).expect("the node was added");
            if self.control.halted(id).is_some_and(|reason| is_level_refusal(&reason)) {
                self.control.apply(&Fault::Restart { node: node.to_string() }).expect("the node was added");
                is_done = false;
            }
        }
        is_done
    }

    /// Asks for a change that needs the new level, while the cluster is below that. The leader must refuse it.
    async fn try_newer_command(&self, env: &Env) {
        if lock(&self.states).values().any(|state| state.level() < Level::TEST) {
            let setting = ClusterSetting { name: Setting::Test.name().to_owned(), value: Some(1) };
            let request = &SetSettingRequest { setting: Some(setting) };
            let deadline = env.clock().now() + PAUSE;
            let clients: Vec<_> = self.channels(env).map(AdminClient::new).collect();
            join_all(clients.iter().map(|client| client.set_setting(request, deadline))).await;
        }
    }

    fn channels(&self, env: &Env) -> impl Iterator<Item = Channel> {
        let config = ChannelConfig { versions: versions(WIRE_VERSION), ..ChannelConfig::default() };
        self.metadata.iter().map(move |address| Channel::new(env, address.clone(), config))
    }

    /// Asks each metadata server to finish the upgrade. Returns whether the cluster has the newest level.
    async fn request_finish(&self, env: &Env) -> bool {
        for client in self.channels(env).map(UpgradeClient::new).collect::<Vec<_>>() {
            self.report(UpgradeFact::FinishCalled);
            if let Ok(reply) =
                client.finish_upgrade(&FinishUpgradeRequest {}, env.clock().now() + CALL_TIMEOUT).await
            {
                let level = Level::new(reply.level).expect("the cluster has a level");
                let behind = Vec::from_iter(
                    lock(&self.states)
                        .values()
                        .filter(|state| state.level() < level)
                        .map(|state| state.layout.group()),
                );
                self.report(UpgradeFact::Finished { level, behind: &behind });
                return level >= Level::TEST;
            }
        }
        false
    }
}
