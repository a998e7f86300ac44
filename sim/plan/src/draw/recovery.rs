//! Draws short plans with one scene in which a second fault hits a recovery from the first. Independent faults
//! rarely coincide like that.

use crate::{Action, Milestone, NodeName, Plan, PlannedFault, Step, StepPath, Weights, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::{Fault, Spot};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// A scene's faults, each with the milliseconds since the scene began.
type Scene = Vec<(u64, Fault)>;

const THERE: &str = "there";

impl Plan {
    /// Draws a plan of the scenario `recovery`. Only its scene destroys synced data, so it stays within the budget.
    pub fn recovery(seed: u64) -> Self {
        let mut plan = Self::draw(seed, &Weights::recovery());
        plan.knobs.clients_know_spares = false;
        let rng = &mut random::stream(seed, "plan: recovery", 0, 0);
        let mut servers: Vec<String> =
            (1..=plan.topology.servers).map(|one| NodeName::Server(one).to_string()).collect();
        rng.shuffle(&mut servers);
        let at = When::at(Duration::from_millis(rng.between(1_000, 5_000)));
        let (when, scene) = match rng.below(9) {
            0 => (When::after(Milestone::Acknowledged, rng.between(5, 100) as u32), damaged_journal(rng)),
            1 => (When::after(Milestone::SnapshotTaken, rng.between(1, 6) as u32), restart_loop(rng)),
            2 => (at, emptied_twice(&servers[0], rng)),
            3 => (at, emptied_minority(&servers, rng)),
            4 => (at, full_disk(&servers[0], rng)),
            5 => (at, failed_sync(&servers[0], rng)),
            6 => (at, emptied_in_a_power_cut(&mut plan, &servers, rng)),
            7 => (at.clone(), lease_holder_cut_off(&mut plan, &at, rng)),
            _ => (When::at(Duration::ZERO), first_lease_holder(&mut plan, &servers)),
        };
        for (wait_ms, fault) in scene {
            let when = When { wait: when.wait + Duration::from_millis(wait_ms), ..when.clone() };
            plan.faults.push(PlannedFault { when, fault });
        }
        plan
    }
}

fn kill(node: &str) -> Fault {
    Fault::Kill { node: node.to_owned(), restart_ms: Some(5) }
}

fn empty(node: &str) -> Fault {
    Fault::Empty { node: node.to_owned(), restart_ms: Some(20) }
}

/// A server's journal is damaged just after an acknowledgement. The server restarts, and again while or after it
/// recovers.
fn damaged_journal(rng: &mut ChaCha8Rng) -> Scene {
    let spot = Spot { prefix: "journal/".to_owned(), newest: rng.chance(600_000), ..Spot::default() };
    let rot = Fault::BitRot { node: THERE.to_owned(), spot, sectors: 1 };
    let mut scene = vec![(0, rot), (0, kill(THERE)), (*rng.pick(&[150, 600, 2_000]), kill(THERE))];
    if rng.chance(300_000) {
        scene.push((0, Fault::Isolate { node: THERE.to_owned(), for_ms: Some(800) }));
    }
    scene
}

/// A server restarts again and again after a snapshot, often twice before it takes another.
fn restart_loop(rng: &mut ChaCha8Rng) -> Scene {
    let mut wait_ms = 0;
    let restart = |_| {
        wait_ms += rng.between(20, 400);
        (wait_ms, kill(THERE))
    };
    (0..12).map(restart).collect()
}

/// A server loses its disk, and again while or after it rejoins.
fn emptied_twice(node: &str, rng: &mut ChaCha8Rng) -> Scene {
    vec![(0, empty(node)), (rng.between(200, 3_000), empty(node))]
}

/// A minority loses its disks at once. The leader crashes during or after the membership changes.
fn emptied_minority(servers: &[String], rng: &mut ChaCha8Rng) -> Scene {
    let crash = Fault::Crash { node: "leader".to_owned(), restart_ms: Some(500) };
    let emptied = servers[..servers.len() / 2].iter().map(|node| (0, empty(node)));
    emptied.chain([(rng.between(100, 1_500), crash)]).collect()
}

/// A server loses its disk in a power cut of all servers.
fn emptied_in_a_power_cut(plan: &mut Plan, servers: &[String], rng: &mut ChaCha8Rng) -> Scene {
    // Within the budget, only `buggify` makes the log tail of another server uncertain.
    (plan.machine.buggify_point_ppm, plan.machine.buggify_fire_ppm) = (500_000, 250_000);
    let crash = |node: &String| Fault::Crash { node: node.clone(), restart_ms: Some(rng.between(1, 500)) };
    servers[1..].iter().map(crash).chain([empty(&servers[0])]).map(|fault| (0, fault)).collect()
}

/// A disk has no space for a snapshot. If its server has been cut off, it also needs the leader's.
fn full_disk(node: &str, rng: &mut ChaCha8Rng) -> Scene {
    let free_bytes = *rng.pick(&[0, 512, 4_096]);
    let mut scene = vec![(0, Fault::DiskFull { node: node.to_owned(), free_bytes, for_ms: Some(9_000) })];
    if rng.chance(600_000) {
        scene.push((0, Fault::Isolate { node: node.to_owned(), for_ms: Some(rng.between(2_000, 4_500)) }));
    }
    scene
}

/// A sync fails, and the server restarts with its page cache. Later it loses power.
fn failed_sync(node: &str, rng: &mut ChaCha8Rng) -> Scene {
    let fails = Fault::SyncFails { node: node.to_owned(), prefix: "journal/".to_owned() };
    let crash = Fault::Crash { node: node.to_owned(), restart_ms: Some(20) };
    vec![(0, fails), (500, kill(node)), (rng.between(800, 2_000), crash)]
}

/// Replaces the workload: the first client keeps reading the root's attributes, and the second changes them. In other
/// workloads, a client that is cut off soon waits for a reply, and so stops reading from its cache.
fn watch_the_root(plan: &mut Plan, (reads, read_ms): (usize, u64), (changes, change_ms): (u32, u64)) {
    let read = Step::after(Duration::from_millis(read_ms), Action::getattr(StepPath::root()));
    let mkdir = |number| Action::mkdir(StepPath::in_root(&format!("d{number}")));
    let changes = (0..changes).map(|number| Step::after(Duration::from_millis(change_ms), mkdir(number)));
    plan.clients = vec![vec![read; reads], changes.collect()];
    (plan.knobs.clients_caching, plan.knobs.concurrent_steps) = (1, 1);
}

/// A caching client is cut off, together with the leader's crash or after late replies.
fn lease_holder_cut_off(plan: &mut Plan, at: &When, rng: &mut ChaCha8Rng) -> Scene {
    watch_the_root(plan, (200, 50), (1, at.wait.as_millis() as u64 + 1_100));
    let node = NodeName::Client(1).to_string();
    if rng.chance(500_000) {
        let isolate = Fault::Isolate { node, for_ms: Some(3_000) };
        return vec![
            (1_000, isolate),
            (1_000, Fault::Crash { node: "leader".to_owned(), restart_ms: Some(500) }),
        ];
    }
    // The last reply still arrives, but no later poll renews the leases at the leader.
    (plan.knobs.cache_lease_ms, plan.knobs.recall_poll_ms) = (1_000, 20);
    let (leader, for_ms) = ("leader".to_owned(), Some(3_000));
    let cut = Fault::Cut { source: node.clone(), target: leader.clone(), for_ms };
    let slow =
        Fault::SlowLink { source: leader, target: node, extra_us: 200_000, bytes_per_second: None, for_ms };
    vec![(0, slow), (1_000, cut)]
}

/// The first caching client appears while slow disks keep another client's changes in flight.
fn first_lease_holder(plan: &mut Plan, servers: &[String]) -> Scene {
    watch_the_root(plan, (150, 2), (80, 10));
    let slow = |node: &String| Fault::DiskSlow { node: node.clone(), factor: 20, for_ms: Some(4_000) };
    let pause = Fault::Pause { node: NodeName::Client(1).to_string(), for_ms: Some(1_500) };
    servers.iter().map(slow).chain([pause]).map(|fault| (0, fault)).collect()
}
