//! Draws plans in which an operator drains, maintains, retires and rebalances chunk servers. Half of them add random
//! orders to a plan of another scenario. The others play one scene on a calm machine.

use super::outages::{START_MS, Scene, WRITTEN_MS, read_all};
use crate::{Action, Harm, NodeName, Plan, Step, StepPath, Weights, harm};
use mooseng_core::random::{self, Rng};
use mooseng_core::setting::{Drain, Setting};
use mooseng_sim_machine::Fault;
use std::time::Duration;

/// In a scene, this client is the operator.
const OPERATOR: usize = 1;
const LOST_AFTER_MS: u64 = 2_000;

impl Plan {
    /// Draws a plan of the scenario `drains`.
    pub fn drains(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: drains", 0, 0);
        let mut plan = match seed % 8 {
            0 | 1 => with_operator(Plan::draw(seed, &Weights::cluster()), rng),
            2 => with_operator(Plan::draw(seed, &Weights::mounts()), rng),
            3 => with_operator(Plan::repairs(seed), rng),
            number => scene(seed, number),
        };
        plan.story = "drains".to_owned();
        plan.knobs.data.choose_repair_share(seed);
        plan.knobs.data.write_check_ms = *rng.pick(&[0, 500, 5_000]);
        plan
    }
}

/// Adds a client that gives random orders. Each server that it may retire gets a substitute.
pub(super) fn with_operator(mut plan: Plan, rng: &mut impl Rng) -> Plan {
    let servers = u64::from(plan.topology.chunk_servers);
    let retiring: Vec<u32> = (0..rng.below(3)).map(|_| rng.between(1, servers) as u32).collect();
    plan.topology.chunk_servers += retiring.len() as u32 + rng.below(2) as u32;
    if !retiring.is_empty() {
        let is_chunk_server = |node: &&str| matches!(node.parse(), Ok(NodeName::Chunk(_)));
        plan.faults.retain(|planned| {
            harm(&planned.fault) == Harm::None || !planned.fault.nodes().iter().any(is_chunk_server)
        });
    }
    let mut actions = Vec::new();
    for _ in 0..rng.between(2, 6) {
        let server = rng.between(1, servers) as u32;
        actions.push(match rng.below(6) {
            0 | 1 => Action::Drain { server, drain: Drain::KeepSpread },
            2 => Action::Drain { server, drain: Drain::IgnoreRacks },
            _ => Action::Maintain { server, ms: *rng.pick(&[0, 500, 4_000, 8_000]) },
        });
        if rng.chance(300_000) {
            actions.push(Action::Drain { server, drain: Drain::Off });
        }
    }
    for &server in &retiring {
        let (at, force) =
            (rng.below(actions.len() as u64) as usize, retiring.len() == 1 && rng.chance(300_000));
        actions.insert(at, Action::Retire { server, force });
        if rng.chance(700_000) {
            actions.insert(at, Action::Drain { server, drain: Drain::IgnoreRacks });
        }
    }
    let later = &mut random::stream(plan.seed, "plan: settings", 0, 0);
    for _ in 0..later.below(3) {
        let set = Action::Set {
            setting: *later.pick(&[Setting::RepairRate, Setting::ScrubRate]),
            value: *later.pick(&[0, 8 << 20, 200 << 20]),
        };
        actions.insert(later.below(actions.len() as u64) as usize, set);
    }
    for _ in 0..later.below(3) {
        let rebalance = Action::Rebalance { percent: *later.pick(&[0, 1, 5, 30]) };
        actions.insert(later.between(0, actions.len() as u64) as usize, rebalance);
    }
    if later.chance(250_000) {
        let set = Action::Set { setting: Setting::RepairShare, value: *later.pick(&[0, 10, 50, 100]) };
        actions.insert(later.below(actions.len() as u64) as usize, set);
    }
    let pause_ms_max = 2 * plan.faults_end.as_millis() as u64 / actions.len() as u64;
    let step = |action| Step::after(Duration::from_millis(rng.below(pause_ms_max)), action);
    plan.clients.push(actions.into_iter().map(step).collect());
    // The operator has a session, and so may the worker of each added server.
    plan.knobs.sessions_max += 1 + u64::from(plan.topology.chunk_servers) - servers;
    (plan.knobs.data.store_again_pause_ms, plan.knobs.data.changes_rack) = (0, false);
    plan
}

fn scene(seed: u64, number: u64) -> Plan {
    let mut scene = Scene::new("drains", seed);
    let data = &mut scene.plan.knobs.data;
    (data.silent_after_ms, data.lost_after_ms, data.maintenance_pause_ms) = (1_000, LOST_AFTER_MS, 100);
    scene.plan.clients.push(Vec::new());
    let faults_end_ms = match number {
        4 => scene.drain_under_writes(),
        5 => scene.maintenance(),
        6 if seed / 8 % 4 == 3 => scene.drain_at_a_set_rate(),
        6 | 7 if seed / 8 % 2 == 1 => scene.rebalance(),
        6 => scene.commit_after_retirement(),
        _ => scene.retire_lost_servers(),
    };
    scene.finish(faults_end_ms)
}

impl Scene {
    /// No fault. Servers are drained between two rounds of writes, and the drain may lack servers or racks.
    fn drain_under_writes(&mut self) -> u64 {
        const LATER_MS: u64 = WRITTEN_MS + 6_000;
        let (servers, racks) = *self.rng.pick(&[(4, 3), (4, 3), (5, 3), (6, 2), (5, 1)]);
        (self.plan.topology.chunk_servers, self.plan.topology.racks) = (servers as u32, racks);
        self.write_files("f", &["copies=2", "copies=3", "ec=2+1", "copies=2"]);
        self.wait_until(OPERATOR, WRITTEN_MS);
        let server = self.rng.between(1, servers) as u32;
        self.push(OPERATOR, Action::Drain { server, drain: Drain::KeepSpread });
        match self.plan.seed / 8 % 4 {
            0 => self.push(OPERATOR, Action::Drain { server, drain: Drain::Off }),
            1 => self.push(OPERATOR, Action::Retire { server, force: false }),
            2 => self.push(
                OPERATOR,
                Action::Drain { server: server % servers as u32 + 1, drain: Drain::KeepSpread },
            ),
            _ => {}
        }
        self.wait_until(0, LATER_MS);
        self.write_files("g", &["copies=2", "copies=3", "ec=2+1"]);
        LATER_MS + 500
    }

    /// No fault. A server is drained while `repair.rate` is low. Another setting is reset.
    fn drain_at_a_set_rate(&mut self) -> u64 {
        self.plan.topology.chunk_servers = 3;
        self.write_files("f", &["copies=2"; 10]);
        self.push(OPERATOR, Action::Set { setting: Setting::ScrubRate, value: 8 << 20 });
        self.wait_until(OPERATOR, START_MS - 1_000);
        self.push(OPERATOR, Action::Set { setting: Setting::RepairRate, value: 4 << 20 });
        self.wait_until(OPERATOR, WRITTEN_MS + 500);
        self.push(OPERATOR, Action::Drain { server: 1, drain: Drain::IgnoreRacks });
        self.push(OPERATOR, Action::Set { setting: Setting::ScrubRate, value: 0 });
        WRITTEN_MS + 2_000
    }

    /// The last server is empty, because it was draining during the writes. Something may disturb the rebalance.
    fn rebalance(&mut self) -> u64 {
        const REBALANCE_MS: u64 = WRITTEN_MS + 2_500;
        let (server, racks) = *self.rng.pick(&[(4, 1), (4, 3), (5, 2), (5, 3), (6, 3)]);
        (self.plan.topology.chunk_servers, self.plan.topology.racks) = (server, racks);
        self.plan.knobs.data.repair_slices_max = *self.rng.pick(&[1, 3, 20_000]);
        self.write_files("f", &["copies=2", "copies=3", "ec=2+1", "copies=2"].repeat(3));
        self.wait_until(OPERATOR, START_MS / 2);
        self.push(OPERATOR, Action::Drain { server, drain: Drain::IgnoreRacks });
        self.wait_until(OPERATOR, REBALANCE_MS);
        self.push(OPERATOR, Action::Drain { server, drain: Drain::Off });
        let percent = *self.rng.pick(&[1, 5, 5, 30]);
        self.push(OPERATOR, Action::Rebalance { percent });
        let (node, soon_ms) = (NodeName::Chunk(server).to_string(), REBALANCE_MS + self.rng.below(300));
        match self.rng.below(7) {
            0 => self.push(OPERATOR, Action::Rebalance { percent: 0 }),
            1 => self.push(OPERATOR, Action::Drain { server: 1, drain: Drain::KeepSpread }),
            2 => self.outage(soon_ms, "leader".to_owned(), 1_000),
            3 => self.outage(REBALANCE_MS - 1_100, node, 1_400),
            4 => self.fault(WRITTEN_MS, Fault::DiskFull { node, free_bytes: 2 << 30, for_ms: None }),
            5 => self.outage(soon_ms, NodeName::Chunk(1).to_string(), 2 * LOST_AFTER_MS),
            _ => {}
        }
        REBALANCE_MS + 2 * LOST_AFTER_MS + 500
    }

    /// A server is away for longer than it takes to be lost. Its maintenance may end first, and another may be draining.
    fn maintenance(&mut self) -> u64 {
        const AWAY_MS: u64 = 3 * LOST_AFTER_MS;
        self.plan.topology.chunk_servers = 5;
        self.write_files("f", &["copies=2", "copies=3", "ec=2+2", "copies=2", "copies=3"]);
        self.wait_until(OPERATOR, WRITTEN_MS);
        if self.rng.chance(500_000) {
            self.push(OPERATOR, Action::Drain { server: 5, drain: Drain::KeepSpread });
        }
        for server in 1..=self.rng.between(1, 2) as u32 {
            let ms = *self.rng.pick(&[3_500, 8_000]);
            self.push(OPERATOR, Action::Maintain { server, ms });
            self.outage(WRITTEN_MS + 100, NodeName::Chunk(server).to_string(), AWAY_MS);
        }
        if self.rng.chance(300_000) {
            let at_ms = WRITTEN_MS + self.rng.between(200, 3_000);
            self.outage(at_ms, "leader".to_owned(), 1_000);
        }
        WRITTEN_MS + AWAY_MS + 200
    }

    /// A client stores slices while its messages to the metadata servers are delayed, and a server is retired.
    fn commit_after_retirement(&mut self) -> u64 {
        const DELAY_MS: u64 = 2_000;
        self.plan.topology.chunk_servers = 3;
        let file = StepPath::in_root("f1");
        self.push(0, Action::create(file.clone()));
        for (at_ms, offset) in [(START_MS, 0), (WRITTEN_MS + 10, 9_000)] {
            self.wait_until(0, at_ms);
            self.push(0, Action::Put { file: file.clone(), offset, length: 9_000 });
            self.push(0, Action::Fsync { file: file.clone() });
        }
        self.push(0, read_all(&file));
        for number in 1..=self.plan.topology.servers {
            let (source, target) = (NodeName::Client(1).to_string(), NodeName::Server(number).to_string());
            self.fault(WRITTEN_MS + 200, Fault::Clog { source, target, for_ms: Some(DELAY_MS) });
        }
        // The path is resolved before the delay, and the write-back starts during it.
        self.plan.knobs.data.dirty_age_ms = 300;
        let second_sync = self.plan.clients[0].len() - 2;
        self.plan.clients[0][second_sync].wait = Duration::from_millis(1_000);
        self.wait_until(OPERATOR, WRITTEN_MS + 200);
        let server = self.rng.between(1, 3) as u32;
        self.push(OPERATOR, Action::Drain { server, drain: Drain::KeepSpread });
        self.push(OPERATOR, Action::Retire { server, force: false });
        WRITTEN_MS + DELAY_MS + 500
    }

    /// Two servers are lost at once, and the operator tries to retire both. A slice may have no other copy.
    fn retire_lost_servers(&mut self) -> u64 {
        const AWAY_MS: u64 = 8_000;
        self.plan.topology.chunk_servers = 4;
        self.write_files("f", &["copies=2"; 6]);
        self.wait_until(OPERATOR, WRITTEN_MS + LOST_AFTER_MS);
        for server in 1..=2 {
            self.outage(WRITTEN_MS, NodeName::Chunk(server).to_string(), AWAY_MS);
            self.push(OPERATOR, Action::Retire { server, force: false });
        }
        WRITTEN_MS + AWAY_MS
    }

    fn write_files(&mut self, prefix: &str, classes: &[&str]) {
        for (class, number) in classes.iter().zip(1..) {
            self.write(&format!("{prefix}{number}"), class);
        }
    }
}
