//! The scenario `exports`: mounts with exports do normal work under faults, while hostile clients send any request
//! with any inode, slice, session, tag and capability that one of them has seen or can guess.
//!
//! ```text
//!   setup and grants ──> faults ──> healed ──> calm: a chunk server is cut off, two exports are revoked
//! ```
//!
//! Everything follows from the plan's seed. The run has no steps, so it cannot be shrunk.

mod honest;
mod liar;
mod mixing;
mod oracle;
mod origins;
mod requests;
mod setup;

use crate::lock;
use crate::machine::{Fault, MachineConfig, Sim};
use crate::oracle::Violation;
use crate::plan::Plan;
use crate::run::Report;
use liar::Liar;
use mooseng_core::random::{Rng, stream};
use oracle::Oracle;
use setup::{CHUNK_SERVERS, Cluster, METADATA_SERVERS};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The plan's story.
pub const STORY: &str = "exports";

const KEY_EPOCH: Duration = Duration::from_secs(2);
const FAULTS: u64 = 6;
/// After healing, this is enough for an election and for every chunk server's heartbeat.
const RECOVERY: Duration = Duration::from_secs(5);
/// Limit for steps that wait for a calm cluster.
const STEP_MAX: Duration = Duration::from_secs(60);

type SharedOracle = Arc<Mutex<Oracle>>;

/// The plan of the scenario `group-exports`.
pub fn with_groups(seed: u64) -> Plan {
    let mut plan = Plan::quiet(STORY, seed);
    plan.topology.groups = 2 + (seed % 3) as u32;
    plan
}

pub(crate) fn run(plan: &Plan, schedule: u64) -> Report {
    let mut machine = MachineConfig::calm();
    (machine.network.spike_ppm, machine.clock.drift_ppm_max) = (1_000, 1_000);
    let mut sim = Sim::with_schedule(plan.seed, schedule, machine);
    let oracle = Arc::new(Mutex::new(Oracle::new(sim.control().clone(), plan.topology.groups as u16)));
    let ended = play(&mut sim, plan.seed, &oracle);
    let mut oracle = lock(&oracle);
    if let Err(step) = ended {
        oracle.require(false, || format!("this did not end in time: {step}"));
    }
    let stats = sim.stats();
    Report {
        failure: oracle.violation.clone().map(|violation: Violation| crate::run::shortened(violation)),
        operations: oracle.requests,
        acknowledged: oracle.accepted,
        faults: stats.faults.iter().map(|(kind, count)| (*kind, count.struck)).collect(),
        simulated: Duration::from_nanos(sim.now().as_nanos()),
        events: stats.events,
        trace_hash: sim.trace_hash(),
        ..Report::default()
    }
}

/// Returns the step that has hung, if any.
fn play(sim: &mut Sim, seed: u64, oracle: &SharedOracle) -> Result<(), &'static str> {
    let mut rng = stream(seed, "exports", 0, 0);
    let wait = |sim: &mut Sim, span| sim.run_while(sim.now() + span, || lock(oracle).violation.is_none());
    let cluster = Cluster::start(sim, oracle);
    let admin = sim.env(cluster.admin);
    let prepare = setup::prepare(admin.clone(), oracle.clone(), rng.word());
    let tree = sim.run(cluster.admin, STEP_MAX, prepare).ok_or("the setup")?;
    sim.spawn(cluster.admin, "mixing", mixing::work(admin.clone(), oracle.clone()));
    if lock(oracle).groups > 1 {
        sim.spawn(cluster.admin, "slot mover", setup::keep_moving_slots(admin.clone(), oracle.clone()));
    }
    let workers = honest::start(sim, &cluster, oracle);
    let liar = Arc::new(futures::lock::Mutex::new(Liar::new(&sim.env(cluster.liar), oracle)));
    let attacker = liar.clone();
    sim.spawn(cluster.liar, "liar", async move { attacker.lock().await.attack().await });
    for _ in 0..FAULTS {
        wait(sim, Duration::from_millis(rng.between(300, 1_500)));
        sim.apply(&draw_fault(&mut rng)).expect("the nodes exist");
    }
    wait(sim, Duration::from_secs(2));
    sim.heal();
    cluster.servers.iter().for_each(|node| sim.start(*node));
    wait(sim, RECOVERY);
    if lock(oracle).violation.is_some() {
        return Ok(());
    }
    lock(oracle).calm_since = Some(sim.now());
    let mounts = sim.run(cluster.admin, STEP_MAX, workers).ok_or("the work of a mount")?;
    let control = sim.control().clone();
    let scene = async move { liar.lock().await.outlast_rights(admin, control).await };
    sim.run(cluster.liar, STEP_MAX, scene).ok_or("the use of old capabilities")?;
    if let Some(mount) = mounts.into_iter().next().flatten() {
        let revoked = honest::revoke_while_writing(mount, oracle.clone());
        sim.run(cluster.mounts[0], STEP_MAX, revoked).ok_or("a call of a revoked mount")?;
    }
    sim.run(cluster.admin, STEP_MAX, tree.verify(oracle.clone())).ok_or("the final check")
}

fn draw_fault(rng: &mut impl Rng) -> Fault {
    let meta = format!("meta-{}", rng.between(1, METADATA_SERVERS));
    let chunk = format!("chunk-{}", rng.between(1, CHUNK_SERVERS));
    let short = Some(rng.between(100, 2_000));
    match rng.below(7) {
        0 | 1 => Fault::Crash { node: meta, restart_ms: short },
        2 => Fault::Isolate { node: meta, for_ms: short },
        3 => Fault::Pause { node: meta, for_ms: short },
        4 => Fault::Crash { node: chunk, restart_ms: short },
        5 => Fault::Cut { source: meta, target: chunk, for_ms: None },
        // Long enough to lose the session, if it comes early.
        _ => Fault::Isolate { node: format!("mount-{}", rng.between(1, 3)), for_ms: None },
    }
}
