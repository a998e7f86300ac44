//! Runs one real metadata server against modelled chunk servers. Each call and commit of its maintenance must have a
//! reason. After the faults, all parts must end up where they belong, and the leader must come to rest.
//!
//! The network and the disk take nanoseconds, and the chunk servers whole milliseconds. The driver acts between two
//! milliseconds, so the audit never has to guess which of two events came first.

mod audit;
mod chunk_server;

use super::cluster::draw_space;
use super::workload::{Log, Workload};
use super::{Checked, Trial, draw_weights, ensure, one_in, pick_ms, same};
use audit::{Audit, Term};
use chunk_server::{ChunkServer, Disks};
use mooseng_core::env::Address;
use mooseng_core::id::{ClusterId, PartId, ReplicaId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::namespace::Op;
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_meta_maintenance::registry::ServerSpace;
use mooseng_meta_maintenance::repair::{Reason, SliceCounts};
use mooseng_meta_server::{
    self as server, FirstVoter, FormatConfig, MaintenanceConfig, MetaServerConfig, Tap,
};
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::backup::regroup::{GroupCopy, regroup};
use mooseng_meta_state::command::{BackupCommand, CommandKind, GroupCommand, Reply};
use mooseng_meta_state::{State, StateConfig};
use mooseng_net::proto::admin::{AdminClient, HealthRequest};
use mooseng_net::proto::cluster::{
    ChunkServersRequest, ClusterClient, RegisterChunkServerRequest, SlicesStatus,
};
use mooseng_net::rpc::{Channel, Channels};
use mooseng_sim_machine::{Fault, MachineConfig, NanosRange, NodeId, Sim, lock};
use mooseng_sim_plan::NodeName;
use mooseng_storage::Identity;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const LEADER: NodeName = NodeName::Server(1);
const CLUSTER: ClusterId = ClusterId(1);
const STEP: Duration = Duration::from_millis(700);
const HALF_MILLISECOND: Duration = Duration::from_micros(500);
const FAULTY_STEPS: u32 = 40;
const HEALING_STEPS_MAX: u32 = 600;
const HOUR: Duration = Duration::from_secs(3_600);

/// Shared by the driver, the chunk servers and the hooks of the leader.
struct World {
    disks: Disks,
    audit: Audit,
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
    let config = draw_config(&mut trial.rng);
    let servers = trial.rng.between(3, 6);
    let world = Arc::new(Mutex::new(World {
        disks: Disks::default(),
        audit: Audit::new(config.clone()),
        handle: None,
    }));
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
    lock(&driver.world).disks.has_late_rebuilds = one_in(rng, 3);
    for _ in 0..FAULTY_STEPS {
        (0..rng.below(4)).for_each(|_| driver.act(rng, &weights, &mut workload));
        driver.wait();
        log.checked()?;
    }
    lock(&driver.world).disks.heal();
    let generation = driver.state().backups.generation();
    driver.commit(CommandKind::Backup(BackupCommand::ConfirmGeneration { generation }));
    driver.commit(CommandKind::Backup(BackupCommand::Release { index: None }));
    let space = ServerSpace { total: 1 << 30, free: 1 << 29, disk: 0 };
    driver.running.extend(workload.servers.iter().map(|server| (*server, space)));
    for step in 0.. {
        driver.wait();
        log.checked()?;
        let Err(rest) = driver.check_at_rest() else { break };
        ensure!(step < HEALING_STEPS_MAX, "long after the last fault, {rest}");
    }
    log.checked()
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
        rebuild_timeout: pick_ms(rng, &[500, 1_500, 3_000]),
        image_idle_max: pick_ms(rng, &[1_000, 5_000]),
        ..config.maintenance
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
    let MetaServerConfig { server, address, journal, .. } = config.clone();
    trial.sim.certify(node, Principal::meta(server));
    let formatted = trial.sim.run_process(node, HOUR, |env| async move {
        let (cluster, state) = (CLUSTER, StateConfig::default());
        if is_restored {
            let copy = GroupCopy { state: State::new(state), term: 1, backup: None, source: String::new() };
            let new = regroup(vec![copy], None, env.clock().wall()).expect("a valid clock");
            return server::restore(
                &env,
                &FirstVoter { identity: Identity { cluster, server }, address },
                new.states,
            )
            .await;
        }
        let voters = vec![(ReplicaId(1), server, address)];
        server::format_groups(env, FormatConfig { cluster, server, voters, state, journal }, 1).await
    });
    assert_eq!(formatted, Some(Ok(())));
    let shared = world.clone();
    config.tap = Tap::new(move |_, handle, _| lock(&shared).handle = Some(handle));
    let (shared, log) = (world.clone(), trial.log.clone());
    config.tap.on_apply = Some(Arc::new(move |_, command, applied, state, _| {
        let world = &mut *lock(&shared);
        // A restarted server replays its log.
        if state.applied() <= world.audit.state.applied() {
            return;
        }
        log.step(|| format!("{:?}", command.kind));
        log.report(world.audit.on_command(log.control.now(), &command.kind, &applied.reply, state));
        match command.kind {
            CommandKind::Mutate { op: Op::Commit { ref slices, .. }, .. } => {
                slices.iter().for_each(|info| world.disks.write(info))
            }
            CommandKind::MovePart { slice, index, target: Some(target), .. }
                if applied.reply == Reply::Done =>
            {
                let is_deleted = world.disks.deleted.contains(&(target, PartId { slice, index }));
                log.report(same("a part was deleted between its rebuild and its commit", is_deleted, false));
            }
            _ => {}
        }
    }));
    let (shared, log) = (world.clone(), trial.log.clone());
    config.tap.on_repair = Some(Arc::new(move |round| log.report(lock(&shared).audit.on_plan(round))));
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
                let confirm = BackupCommand::Confirm { index: state.backups.running().unwrap_or(1) };
                let steps = [BackupCommand::Begin, confirm, BackupCommand::Release { index: None }];
                self.commit(CommandKind::Backup(rng.pick(&steps).clone()));
                let backup = self.state().backups.running();
                self.commit(CommandKind::Groups(GroupCommand::Barrier { backup }));
                lock(&self.world).handle.iter().for_each(FileServiceHandle::end_barrier);
            }
            _ => self.restart_leader(),
        }
    }

    fn restart_leader(&mut self) {
        self.sim.apply(&Fault::Kill { node: LEADER.to_string(), restart_ms: None }).expect("the node exists");
        self.sim.run_for(STEP);
        lock(&self.world).audit.term = Term::default();
        self.channels.clear();
        self.sim.start(self.nodes[0]);
        self.sim.run_for(4 * STEP + HALF_MILLISECOND);
    }

    /// Sends heartbeats, in the form of registrations, and lets the leader work.
    fn wait(&mut self) {
        for (server, ServerSpace { total, free, .. }) in self.running.clone() {
            let (node, now) = (self.nodes[1 + server.0 as usize], self.sim.now());
            let (address, rack) = (chunk_server::address(server), (server.0 % self.racks).to_string());
            lock(&self.world).audit.term.heartbeats.insert(server, now);
            let incarnation = lock(&self.world).disks.incarnation(server);
            let request = RegisterChunkServerRequest {
                process: server.0,
                server: server.0,
                address,
                rack,
                total,
                free,
                incarnation,
                ..Default::default()
            };
            let client = ClusterClient::new(self.channel(node));
            // A retired server is refused.
            let _ = self.run(node, async move { client.register_chunk_server(&request, now + STEP).await });
        }
        self.sim.run_for(STEP);
    }

    /// All parts are in place, all timed work is over, and servers that agree with the state are not listed.
    fn check_at_rest(&mut self) -> Checked {
        let state = self.state();
        lock(&self.world).disks.check_healed(&state)?;
        ensure!(state.backups.running().is_none(), "an abandoned backup is not aborted");
        ensure!(state.disks.modes().all(|(_, mode)| mode.maintenance.is_none()), "maintenance does not end");
        if lock(&self.world).disks.agree_with(&state) {
            lock(&self.world).audit.term.lists = 0;
            (0..3).for_each(|_| self.wait());
            same("the needless lists", lock(&self.world).audit.term.lists, 0)?;
        }
        self.check_status()
    }

    /// Checks what operators see.
    fn check_status(&mut self) -> Checked {
        let node = self.nodes[1];
        let deadline = self.sim.now() + STEP;
        let client = ClusterClient::new(self.channel(node));
        let reply = self
            .run(node, async move { client.chunk_servers(&ChunkServersRequest::default(), deadline).await });
        let SlicesStatus { live, under_replicated, at_risk, lost, unavailable, repaired, .. } =
            reply.ok().and_then(|reply| reply.slices).ok_or("the slices are not counted")?;
        let client = AdminClient::new(self.channel(node));
        let reply = self.run(node, async move { client.health(&HealthRequest::default(), deadline).await });
        let rebalance = reply.ok().and_then(|reply| reply.report?.rebalance).unwrap_or_default();
        let term = &lock(&self.world).audit.term;
        same("the counts", SliceCounts { live, under_replicated, at_risk, unavailable, lost }, term.counts)?;
        let repairs =
            term.rebuilt.iter().filter(|(reason, _)| !matches!(reason, Reason::Draining | Reason::Rebalance));
        same("the repaired parts", repaired, repairs.count() as u64)?;
        let moved =
            term.rebuilt.iter().filter(|(reason, _)| *reason == Reason::Rebalance).map(|(_, bytes)| bytes);
        same(
            "the moves",
            (rebalance.parts_moved, rebalance.bytes_moved),
            (moved.clone().count() as u64, moved.sum()),
        )
    }

    fn state(&self) -> State {
        lock(&self.world).audit.state.clone()
    }

    fn channel(&mut self, node: NodeId) -> Channel {
        let connect = || Channels::new(self.sim.env(node), self.config.channel).to(&self.config.address);
        self.channels.entry(node).or_insert_with(connect).clone()
    }

    fn run<T: Send + 'static>(&mut self, node: NodeId, task: impl Future<Output = T> + Send + 'static) -> T {
        self.sim.run(node, Duration::from_micros(1), task).expect("the driver's calls take nanoseconds")
    }
}
