//! Runs a few real metadata servers without sessions. After each short episode of faults, they must come to rest.
//!
//! Only one server of a run, the victim, may lose data.

mod audit;
mod episodes;
mod faults;
mod watcher;

use super::{address, founders, one_in};
use crate::{Checked, Trial, ensure};
use mooseng_core::id::{GroupId, ServerId, SessionId};
use mooseng_core::identity::Principal;
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_server::{FormatConfig, MetaServerConfig, format_groups};
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::StateConfig;
use mooseng_meta_state::command::CommandKind;
use mooseng_sim_cluster::servers::{CLUSTER, serve};
use mooseng_sim_machine::{Fault, MachineConfig, NanosRange, NodeId, lock};
use mooseng_sim_plan::NodeName;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;
use std::time::Duration;
use watcher::Watcher;

/// Servers are numbered from 1, like their nodes. Node 0 is a server that belongs to no group.
const STRANGER: NodeId = NodeId(0);
const VICTIM: u32 = 1;
const CALL_MAX: Duration = Duration::from_secs(2);

struct Cluster<'a> {
    trial: &'a mut Trial,
    watcher: Arc<Mutex<Watcher>>,
    /// What the configurations of all servers have in common. The address is that of the victim.
    config: MetaServerConfig,
    servers: u32,
    commands: u64,
}

pub(super) fn machine(rng: &mut ChaCha8Rng) -> MachineConfig {
    let mut config = MachineConfig::calm();
    config.disk.sync_ns = NanosRange::new(50_000, *rng.pick(&[100_000, 5_000_000]));
    config.disk.name_ns = NanosRange::new(5_000, *rng.pick(&[30_000, 2_000_000]));
    (config.buggify_point_ppm, config.buggify_fire_ppm) = (*rng.pick(&[0, 300_000]), 100_000);
    config
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut cluster = Cluster::start(trial)?;
    cluster.random_faults()?;
    cluster.audit()?;
    let is_sound = lock(&cluster.watcher).harmed.is_empty();
    match cluster.trial.rng.below(12) {
        0..=2 if is_sound => cluster.diverge()?,
        3 => cluster.fill_disks()?,
        4 => cluster.fail_over()?,
        5 if cluster.config.groups.len() == 1 => cluster.replace_group()?,
        6 => cluster.damage_snapshots()?,
        7 => cluster.move_victim(),
        _ => cluster.random_faults()?,
    }
    cluster.audit()?;
    cluster.restart_at_rest()
}

fn name(server: u32) -> String {
    NodeName::Server(server).to_string()
}

fn draw_config(rng: &mut ChaCha8Rng, groups: u32) -> MetaServerConfig {
    let mut config = MetaServerConfig::new(ServerId(VICTIM.into()), address(VICTIM.into()));
    config.groups = (1..=groups.into()).map(GroupId).collect();
    config.balance_pause = None;
    config.key_epoch = None;
    (config.journal.segment_bytes, config.journal.sector_bytes) = (*rng.pick(&[8 << 10, 32 << 10]), 512);
    config.files.idle_after = Duration::from_millis(200);
    let driver = &mut config.driver;
    driver.snapshot_every_entries = *rng.pick(&[3, 10, 30, 1_000]);
    driver.log_trailing_entries = *rng.pick(&[0, 0, 4]);
    driver.fetch_bytes = *rng.pick(&[300, 2_000, 1 << 16]);
    driver.batch_inputs_max = *rng.pick(&[2, 256]);
    driver.persisting_max = *rng.pick(&[8, 1_024]);
    driver.recent_hashes_max = *rng.pick(&[8, 1_024]);
    (driver.journal_pinned_bytes_max, driver.image_chunk_bytes) = (1, 1_024);
    (driver.compare_ticks, driver.inquiry_ticks, driver.fetch_timeout) = (8, 2, Duration::from_millis(300));
    (driver.group.seed, driver.group.record_bytes_max) = (rng.word(), *rng.pick(&[1_200, 1 << 19]));
    driver.group.lease *= *rng.pick(&[0, 1, 1]);
    config
}

impl<'a> Cluster<'a> {
    fn start(trial: &'a mut Trial) -> Checked<Self> {
        let (servers, groups) = *trial.rng.pick(&[(3, 1), (3, 1), (5, 1), (3, 2)]);
        let config = draw_config(&mut trial.rng, groups);
        trial.add_node(NodeName::Server(9));
        trial.sim.certify(STRANGER, Principal::meta(ServerId(9)));
        trial.sim.boot_idle(STRANGER);
        for number in 1..=servers {
            let (node, server) = (trial.add_node(NodeName::Server(number)), ServerId(number.into()));
            trial.sim.certify(node, Principal::meta(server));
            let (voters, journal) = (founders(1..=servers.into()), config.journal.clone());
            let state = StateConfig::default();
            let format = FormatConfig { cluster: CLUSTER, server, voters, state, journal };
            let formatted =
                trial.sim.run_process(node, CALL_MAX, |env| format_groups(env, format, groups as u16));
            formatted.ok_or("formatting hangs")?.map_err(|error| error.0)?;
        }
        let mut cluster = Self { watcher: Watcher::attach(trial), trial, config, servers, commands: 0 };
        for server in 1..=servers {
            cluster.install(server);
            cluster.trial.sim.start(NodeId(server));
        }
        cluster.wait(700)?;
        Ok(cluster)
    }

    fn config_of(&self, server: u32) -> MetaServerConfig {
        let mut config = self.config.clone();
        if server != VICTIM {
            (config.server, config.address, config.advertise) =
                (ServerId(server.into()), address(server.into()), None);
        }
        let others = (1..=self.servers).filter(|other| *other != server);
        MetaServerConfig { join: Some(others.map(|other| address(other.into())).collect()), ..config }
    }

    /// Sets the configuration for the server's next start.
    fn install(&mut self, server: u32) {
        let mut config = self.config_of(server);
        config.tap = watcher::tap(&self.watcher, &self.trial.log, server);
        self.trial.sim.install(NodeId(server), move |env| {
            serve(env, MetaServerConfig { members: Default::default(), ..config.clone() })
        });
    }

    fn inject(&mut self, fault: Fault) {
        self.trial.sim.apply(&fault).expect("the fault names a server");
        // The watcher must see a crash before the driver uses a handle again.
        self.trial.sim.run_for(Duration::ZERO);
    }

    fn wait(&mut self, ms: u64) -> Checked {
        self.trial.sim.run_for(Duration::from_millis(ms));
        self.trial.log.checked()
    }

    /// Repeats a check until it passes, for up to `ms`. During a disk stall, that time counts from its end.
    fn within<T>(&mut self, ms: u64, check: impl Fn(&mut Self) -> Checked<T>) -> Checked<T> {
        let (now, stalled_until) = (self.trial.sim.now(), lock(&self.watcher).stalled_until);
        let end = stalled_until.map_or(now, |until| until.max(now)) + Duration::from_millis(ms);
        loop {
            match check(self) {
                Err(_) if self.trial.sim.now() < end => self.wait(130)?,
                result => return result.map_err(|why| format!("after {ms} ms: {why}")),
            }
        }
    }

    fn any_server(&mut self) -> u32 {
        self.trial.rng.between(1, self.servers.into()) as u32
    }

    fn any_group(&mut self) -> GroupId {
        *self.trial.rng.pick(&self.config.groups)
    }

    fn running(&self) -> Vec<u32> {
        (1..=self.servers).filter(|server| self.trial.sim.is_up(NodeId(*server))).collect()
    }

    /// The server that was elected last.
    fn leader(&self, group: GroupId) -> u32 {
        lock(&self.watcher).elected.get(&group).map_or(VICTIM, |(_, server)| *server)
    }

    fn handle(&self, server: u32, group: GroupId) -> Checked<FileServiceHandle> {
        ensure!(self.trial.sim.is_up(NodeId(server)), "server {server} is down");
        let handle = lock(&self.watcher).process(server).handles.get(&group).cloned();
        handle.ok_or_else(|| format!("server {server} does not run {group}"))
    }

    fn call<F: Future<Output: Send> + Send + 'static>(&mut self, server: u32, task: F) -> Checked<F::Output> {
        let output = self.trial.sim.run(NodeId(server), CALL_MAX, task);
        output.ok_or_else(|| format!("a call on server {server} hangs"))
    }

    fn view(&mut self, server: u32, group: GroupId) -> Checked<GroupView> {
        let handle = self.handle(server, group)?;
        self.call(server, async move { handle.view().await })?.map_err(|denied| format!("{denied:?}"))
    }

    /// A command that differs from all others. Those for a single group make its snapshots grow.
    fn next_command(&mut self) -> CommandKind {
        self.commands += 1;
        if self.config.groups.len() > 1 || one_in(&mut self.trial.rng, 2) {
            let sessions = vec![SessionId(self.commands); *self.trial.rng.pick(&[1, 100])];
            return CommandKind::ExpireSessions { sessions };
        }
        let address = format!("{:0190}:1", self.commands).into();
        CommandKind::RegisterServer {
            server: ServerId(100 + self.commands % 16),
            process: ServerId(100 + self.commands % 16),
            kind: Default::default(),
            address,
            rack: "a".into(),
        }
    }

    /// Starts some changes and reads. The watcher checks their results.
    fn load(&mut self, server: u32, group: GroupId, count: u64) {
        let Ok(handle) = self.handle(server, group) else { return };
        self.trial.log.step(|| format!("{count} requests for {group} on server {server}"));
        for number in 0..count {
            let (command, handle, watcher, log) =
                (self.next_command(), handle.clone(), self.watcher.clone(), self.trial.log.clone());
            lock(&watcher).process(server).calls += 1;
            self.trial.sim.spawn(NodeId(server), "request", async move {
                let acknowledged = lock(&watcher).acknowledged.get(&group).copied();
                if number % 4 != 1 {
                    let result = handle.propose(command.clone()).await;
                    log.report(lock(&watcher).on_reply(group, command, result.map(|(_, index)| index)));
                } else if handle.confirm_leadership().await.is_ok()
                    && lock(&watcher).process(server).applied.get(&group).copied() < acknowledged
                {
                    log.report(Err(format!("server {server} serves a stale read")));
                }
                lock(&watcher).process(server).calls -= 1;
            });
        }
    }
}
