//! A state and a registry that change at random: the input of the pure planners.

use super::rules::{FREE_BYTES_MIN, View, located};
use super::workload::{Log, Workload};
use super::{draw_weights, one_in, pick_any, pick_ms};
use mooseng_core::id::{PartId, ServerId};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::registry::{Registry, RegistryConfig, ServerSpace};
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::{State, StateConfig};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) struct Cluster {
    pub(super) state: State,
    pub(super) registry: Registry,
    pub(super) now: Instant,
    pub(super) workload: Workload,
    /// The servers that send heartbeats.
    running: BTreeMap<ServerId, ServerSpace>,
    racks: u64,
    hosts: u64,
    weights: [u32; 9],
}

impl Cluster {
    pub(super) fn new(rng: &mut ChaCha8Rng) -> Self {
        let (mut state, servers) = (State::new(StateConfig::default()), rng.between(2, 9));
        let mut workload = Workload::new(&mut state, rng, servers);
        if one_in(rng, 3) {
            state = workload.move_to_group(state, rng.between(3, 5) as u16);
        }
        let lost_after = pick_ms(rng, &[3_000, 6_000, 60_000]);
        let registry = Registry::new(RegistryConfig { lost_after, ..RegistryConfig::default() });
        let (now, running, racks, hosts) =
            (Instant::ZERO, BTreeMap::new(), rng.between(1, 4), rng.between(1, 12));
        let weights = draw_weights(rng, [12, 12, 4, 8, 6, 2, 1, 1, 1]);
        let mut cluster = Self { state, registry, now, workload, running, racks, hosts, weights };
        for server in (1..=servers).map(ServerId) {
            cluster.register(rng, server);
            cluster.running.insert(server, draw_space(rng));
        }
        (0..rng.between(1, 14)).for_each(|_| cluster.workload.write(&mut cluster.state, rng));
        cluster.wait(Duration::ZERO);
        cluster
    }

    pub(super) fn view(&self) -> View<'_> {
        View { state: &self.state, registry: &self.registry, now: self.now }
    }

    pub(super) fn step(&mut self, rng: &mut ChaCha8Rng) {
        let server = *rng.pick(&self.workload.servers);
        match rng.weighted(&self.weights) {
            0 => self.wait(pick_ms(rng, &[500, 1_000, 1_000, 2_000, 3_000, 4_000, 60_000, 240_000])),
            1 => self.workload.step(&mut self.state, rng),
            2 => _ = self.running.remove(&server),
            3 => _ = self.running.insert(server, draw_space(rng)),
            4 => {
                let Some(info) = pick_any(rng, self.state.data.slices_from(None)) else { return };
                for (index, server) in located(&info).filter(|_| one_in(rng, 3)) {
                    match info.slice.counter() % 2 {
                        0 => self.registry.mark_damaged(PartId { slice: info.slice, index }, server),
                        _ => self.registry.mark_missing(info.slice, server),
                    }
                }
            }
            5 => self.register(rng, server),
            6 => self.state.disks.unregister(server),
            7 => self.registry.forget(|_, other| other == server),
            _ => self.registry.lead(self.registry.term() + 1, self.now),
        }
    }

    pub(super) fn wait(&mut self, time: Duration) {
        self.now = self.now + time;
        for (server, space) in &self.running {
            self.registry.record_heartbeat(*server, 1, *space, self.now);
        }
    }

    fn register(&mut self, rng: &mut ChaCha8Rng, server: ServerId) {
        let host = rng.below(self.hosts);
        // An operator may give the disks of one host different racks.
        let rack = (host + u64::from(one_in(rng, 10))) % self.racks;
        let (address, rack) = (format!("host-{host}:{}", server.0).into(), format!("rack-{rack}").into());
        self.state.commit(CommandKind::RegisterServer {
            server,
            process: server,
            kind: Default::default(),
            address,
            rack,
        });
    }
}

/// The size is a power of two, so that utilisations need no rounding. The free space is often near a limit.
pub(super) fn draw_space(rng: &mut ChaCha8Rng) -> ServerSpace {
    let total = 1 << *rng.pick(&[28, 30, 30, 30, 31]);
    let free = match rng.below(30) {
        0 => return ServerSpace::default(),
        1..5 => FREE_BYTES_MIN - rng.below(2),
        5..10 => total / 20 + (rng.below(4) << 20),
        _ => total / rng.between(1, 4),
    };
    ServerSpace { total, free, disk: 0 }
}
