//! Runs one real metadata server against modelled chunk servers. Each call and commit of its maintenance loop must be
//! the one that the model expects, at the expected time. After the faults, all parts must end up where they belong.
//!
//! The network and the disk take nanoseconds, and the chunk servers whole milliseconds. The driver acts between two
//! milliseconds, so the model never has to guess which of two events came first.

mod chunk_server;
mod round;
mod scan;
mod transcript;

use super::cluster::draw_space;
use super::workload::{Log, Workload};
use super::{Checked, Trial, draw_weights, ensure, one_in, pick_ms, same};
use chunk_server::{ChunkServer, Disks};
use mooseng_core::env::Address;
use mooseng_core::id::{ClusterId, GroupId, ReplicaId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::namespace::Op;
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::registry::ServerSpace;
use mooseng_meta_server::{
    self as server, FormatConfig, MaintenanceConfig, MetaServerConfig, NewGroupConfig, Tap,
};
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::command::{BackupCommand, CommandKind, Reply};
use mooseng_meta_state::{State, StateConfig};
use mooseng_net::proto::admin::{AdminClient, HealthRequest};
use mooseng_net::proto::cluster::{ChunkServersRequest, ClusterClient, RegisterChunkServerRequest};
use mooseng_net::rpc::{Channel, Channels};
use mooseng_sim_machine::{Fault, MachineConfig, NanosRange, NodeId, Sim, lock};
use mooseng_sim_plan::NodeName;
use rand_chacha::ChaCha8Rng;
use round::LoopModel;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use transcript::{HALF_MILLISECOND, Transcript, rounded};

const LEADER: NodeName = NodeName::Server(1);
const CLUSTER: ClusterId = ClusterId(1);
const STEP: Duration = Duration::from_millis(700);
const FAULTY_STEPS: u32 = 40;
const HEALING_STEPS_MAX: u32 = 600;
const HOUR: Duration = Duration::from_secs(3_600);

/// Shared by the driver, the chunk servers and the hooks of the leader.
#[derive(Default)]
struct World {
    disks: Disks,
    transcript: Transcript,
    model: LoopModel,
    handle: Option<FileServiceHandle>,
}

struct Driver<'a> {
    sim: &'a mut Sim,
    world: Arc<Mutex<World>>,
    config: MetaServerConfig,
    /// The leader, an operator, and the chunk servers.
    nodes: Vec<NodeId>,
    channels: BTreeMap<NodeId, Channel>,
    /// The chunk servers that send heartbeats.
    running: BTreeMap<ServerId, ServerSpace>,
    racks: u64,
}

pub(super) fn machine(_: &mut ChaCha8Rng) -> MachineConfig {
    let (mut config, zero) =
        (MachineConfig { compute_ns: 0, compute_kib_ns: 0, ..MachineConfig::calm() }, NanosRange::new(0, 0));
    let MachineConfig { network, disk, clock, .. } = &mut config;
    (network.latency_base_ns, network.latency_jitter_ns) = (zero, 0);
    // The largest number that a plan can hold.
    [network.bytes_per_second, disk.bytes_per_second] = [i64::MAX as u64; 2];
    [disk.read_ns, disk.write_ns, disk.sync_ns, disk.name_ns] = [zero; 4];
    (clock.drift_ppm_max, clock.uptime_ns) = (0, zero);
    config
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let (world, config, servers) = (Arc::default(), draw_config(&mut trial.rng), trial.rng.between(3, 6));
    let mut nodes = vec![install_leader(trial, &world, config.clone()), trial.add_node(NodeName::Client(1))];
    nodes.extend(
        (1..=servers).map(|number| ChunkServer::boot(trial, &world, ServerId(number), config.maintenance)),
    );
    let Trial { sim, rng, log, .. } = trial;
    sim.boot_idle(nodes[1]);
    let running = (1..=servers).map(|number| (ServerId(number), draw_space(rng))).collect();
    let mut driver =
        Driver { sim, world, config, nodes, channels: BTreeMap::new(), running, racks: rng.between(1, 3) };
    driver.restart_leader();
    let mut workload = Workload::new(&mut driver, rng, servers);
    (0..rng.between(2, 10)).for_each(|_| workload.write(&mut driver, rng));
    let weights = draw_weights(rng, [30, 30, 6, 10, 6, 1]);
    for _ in 0..FAULTY_STEPS {
        (0..rng.below(4)).for_each(|_| driver.act(rng, &weights, &mut workload));
        driver.wait();
        log.checked()?;
        driver.check_status()?;
    }
    lock(&driver.world).disks.heal();
    driver.commit(CommandKind::Backup(BackupCommand::Release));
    let space = ServerSpace { total: 1 << 30, free: 1 << 29, disk: 0 };
    driver.running.extend(workload.servers.iter().map(|server| (*server, space)));
    for step in 0.. {
        driver.wait();
        log.checked()?;
        let world = lock(&driver.world);
        let Err(rest) = world.disks.check_healed(world.transcript.state_at(Instant::MAX)) else { break };
        ensure!(step < HEALING_STEPS_MAX, "long after the last fault, {rest}");
    }
    driver.check_status()
}

fn draw_config(rng: &mut ChaCha8Rng) -> MetaServerConfig {
    let mut config = MetaServerConfig::new(ServerId(1), Address::new(format!("{LEADER}:9421")));
    config.maintenance = MaintenanceConfig {
        pause: pick_ms(rng, &[100, 250]),
        garbage_max: *rng.pick(&[1, 2, 100]),
        grace: pick_ms(rng, &[0, 1_000, 3_000]),
        inventory_max: *rng.pick(&[2, 4, 100]),
        slices_max: *rng.pick(&[2, 5, 100]),
        repair_slices_max: *rng.pick(&[2, 5, 100]),
        repair_time: pick_ms(rng, &[2, 100, 2_000]),
        rebuilds_max: rng.between(1, 3) as usize,
        call_timeout: Duration::from_millis(300),
        rebuild_timeout: pick_ms(rng, &[500, 1_500]),
        image_idle_max: pick_ms(rng, &[1_000, 5_000]),
    };
    config.registry.silent_after = Duration::from_secs(1);
    config.registry.lost_after = pick_ms(rng, &[1_500, 4_000]);
    (config.replaced_check_pause, config.key_epoch, config.files.session_lifetime) = (None, None, HOUR);
    // Every call must reach its chunk server, which records it.
    config.channel.breaker.failures_max = u32::MAX;
    (config.channel.liveness.ping_after, config.channel.liveness.silence_max) = (10 * STEP, HOUR);
    config.journal.segment_bytes = 1 << 20;
    // The only voter needs few ticks, and each one costs time.
    let group = &mut config.driver.group;
    (group.tick, group.heartbeat_ticks, group.election_ticks_min, group.election_ticks_max) =
        (STEP / 2, 1, 3, 3);
    config
}

/// Formats the leader's disk, in some runs as after a restore, and connects its hooks to the model.
fn install_leader(trial: &mut Trial, world: &Arc<Mutex<World>>, mut config: MetaServerConfig) -> NodeId {
    let (node, is_restored) = (trial.add_node(LEADER), one_in(&mut trial.rng, 3));
    let MetaServerConfig { server, address, journal, maintenance, .. } = config.clone();
    trial.sim.certify(node, Principal::meta(server));
    let formatted = trial.sim.run_process(node, HOUR, |env| async move {
        let (cluster, group, state) = (CLUSTER, GroupId::ROOT, StateConfig::default());
        if is_restored {
            let config = NewGroupConfig { cluster, server, group, address, journal };
            return server::new_group(&env, config, State::new(state)).await.map(drop);
        }
        let voters = vec![(ReplicaId(1), server, address)];
        server::format(env, FormatConfig { cluster, server, group, voters, state, journal }).await
    });
    assert_eq!(formatted, Some(Ok(())));
    let shared = world.clone();
    config.tap = Tap::new(move |_, handle, _| lock(&shared).handle = Some(handle));
    let (shared, log) = (world.clone(), trial.log.clone());
    config.tap.on_apply = Some(Arc::new(move |_, command, applied, state, _| {
        let world = &mut *lock(&shared);
        if world.transcript.record_command(rounded(log.control.now()), &command.kind, &applied.reply, state) {
            log.step(|| format!("{:?}", command.kind));
            if let CommandKind::Mutate { op: Op::Commit { slices, .. }, .. } = &command.kind {
                slices.iter().for_each(|info| world.disks.write(info));
            }
        }
    }));
    let (shared, log) = (world.clone(), trial.log.clone());
    config.tap.on_repair = Some(Arc::new(move |round| {
        let World { model, transcript, .. } = &mut *lock(&shared);
        log.report(log.checked().and_then(|()| model.check(transcript, maintenance, round)));
    }));
    trial.sim.install(node, move |env| {
        let running = server::run(env, config.clone());
        async { running.await.expect("the server starts") }
    });
    node
}

impl Log for Driver<'_> {
    const TAKES_INLINE_DATA: bool = false;

    fn commit(&mut self, kind: CommandKind) -> Reply {
        let handle = lock(&self.world).handle.clone().expect("the server has started");
        self.run(self.nodes[0], async move { handle.propose(kind).await }).expect("the server leads").0
    }
}

impl Driver<'_> {
    fn act(&mut self, rng: &mut ChaCha8Rng, weights: &[u32], workload: &mut Workload) {
        let (server, state) = (*rng.pick(&workload.servers), self.state());
        match rng.weighted(weights) {
            0 => workload.step(self, rng),
            1 => lock(&self.world).disks.disturb(rng, &state, &workload.servers),
            2 => _ = self.running.remove(&server),
            3 => _ = self.running.insert(server, draw_space(rng)),
            4 => {
                let confirm = BackupCommand::Confirm { index: state.running_backup().unwrap_or(1) };
                let steps = [BackupCommand::Begin, confirm, BackupCommand::Release];
                self.commit(CommandKind::Backup(rng.pick(&steps).clone()));
            }
            _ => self.restart_leader(),
        }
    }

    fn restart_leader(&mut self) {
        self.sim.apply(&Fault::Kill { node: LEADER.to_string(), restart_ms: None }).expect("the node exists");
        self.sim.run_for(STEP);
        lock(&self.world).model = LoopModel::default();
        lock(&self.world).transcript.start_term();
        self.channels.clear();
        self.sim.start(self.nodes[0]);
        self.sim.run_for(4 * STEP + HALF_MILLISECOND);
    }

    /// Sends heartbeats, in the form of registrations, and lets the leader work.
    fn wait(&mut self) {
        for (server, ServerSpace { total, free, .. }) in self.running.clone() {
            let (node, now) = (self.nodes[1 + server.0 as usize], self.sim.now());
            let (address, rack) = (chunk_server::address(server), (server.0 % self.racks).to_string());
            let incarnation = lock(&self.world).disks.incarnation(server);
            let request = RegisterChunkServerRequest {
                server: server.0,
                address,
                rack,
                total,
                free,
                incarnation,
                ..Default::default()
            };
            let client = ClusterClient::new(self.channel(node));
            if self.run(node, async move { client.register_chunk_server(&request, now + STEP).await }).is_ok()
            {
                lock(&self.world).transcript.heartbeats.insert((server, now), incarnation);
            }
        }
        self.sim.run_for(STEP);
    }

    /// Checks what operators see, unless the leader has done something that the model has not replayed yet.
    fn check_status(&mut self) -> Checked {
        if !lock(&self.world).transcript.entries.is_empty() {
            return Ok(());
        }
        let (node, deadline, state) = (self.nodes[1], self.sim.now() + STEP, self.state());
        let client = ClusterClient::new(self.channel(node));
        let reply =
            self.run(node, async move { client.chunk_servers(&ChunkServersRequest {}, deadline).await });
        lock(&self.world).model.check_slices(reply.map_err(|error| error.to_string())?.slices)?;
        // This call would also start the clock of a maintenance period.
        if state.rebalance().is_none() || state.server_modes().any(|(_, mode)| mode.maintenance.is_some()) {
            return Ok(());
        }
        let client = AdminClient::new(self.channel(node));
        let reply = self.run(node, async move { client.health(&HealthRequest {}, deadline).await });
        let report =
            reply.ok().and_then(|reply| reply.report?.rebalance).ok_or("the rebalance is not reported")?;
        same("the rebalance", &report, &lock(&self.world).model.rebalance_report(report))
    }

    fn state(&self) -> State {
        lock(&self.world).transcript.state_at(Instant::MAX).clone()
    }

    fn channel(&mut self, node: NodeId) -> Channel {
        let connect = || Channels::new(self.sim.env(node), self.config.channel).to(&self.config.address);
        self.channels.entry(node).or_insert_with(connect).clone()
    }

    fn run<T: Send + 'static>(&mut self, node: NodeId, task: impl Future<Output = T> + Send + 'static) -> T {
        self.sim.run(node, Duration::from_micros(1), task).expect("the driver's calls take nanoseconds")
    }
}
