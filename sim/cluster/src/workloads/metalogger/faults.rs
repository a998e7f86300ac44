//! The faults of the metaloggers. They hit at a time, at an operation of the disk, or amid a barrier.

use super::past_states::is_barrier;
use crate::ClusterRun;
use crate::monitor::Monitor;
use mooseng_core::env::{Env, sleep};
use mooseng_core::random::{self, Rng};
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_meta_state::command::CommandKind;
use mooseng_sim_machine::{Control, Fault, OperationKind, Simulated, Timing, Trigger, lock};
use mooseng_sim_plan::{NodeName, Plan};
use std::sync::Arc;
use std::time::Duration;

/// The size of a clock step. It exceeds every retention period.
const STEP_MS: i64 = 400 * 86_400_000;
const STEP_LASTS: Duration = Duration::from_millis(1_500);

enum Onset {
    Now,
    Barrier,
    Operation(OperationKind, Timing),
}

struct Drawn {
    /// Its place in the time that the faults last.
    permille: u32,
    onset: Onset,
    node: String,
    fault: Fault,
}

pub(super) struct Injector {
    control: Control,
    monitor: Arc<Monitor>,
    drawn: Vec<Drawn>,
    at_barrier: Mutex<Vec<Fault>>,
}

/// Does one of the plan's metaloggers run out of space?
pub(super) fn fills_a_disk(plan: &Plan) -> bool {
    draw_all(plan).iter().any(|drawn| matches!(drawn.fault, Fault::DiskFull { .. }))
}

fn draw_all(plan: &Plan) -> Vec<Drawn> {
    let rng = &mut random::stream(plan.seed, "metalogger faults", 0, 0);
    let mut all = Vec::from_iter((0..plan.workloads.metaloggers.faults).map(|_| draw(plan, rng)));
    // The worst case for the oracle `no-wait`.
    if plan.has_only_metalogger_faults() && !all.is_empty() {
        let node = NodeName::Logger(1).to_string();
        let fault = Fault::Pause { node: node.clone(), for_ms: Some(3_000) };
        all[0] = Drawn { permille: 200, onset: Onset::Barrier, node, fault };
    }
    all.sort_by_key(|drawn| drawn.permille);
    all
}

fn draw(plan: &Plan, rng: &mut impl Rng) -> Drawn {
    use OperationKind::{Names, Sync, SyncDir, Write};
    let name = NodeName::Logger(rng.between(1, plan.workloads.metaloggers.count.into()) as u32).to_string();
    let node = name.clone();
    let server = NodeName::Server(rng.between(1, plan.topology.servers.into()) as u32).to_string();
    let ms = *rng.pick(&[20, 500, 2_000, 6_000]);
    let for_ms = Some(ms);
    let fault = match rng.below(16) {
        14.. => Fault::WallStep { node, by_ms: *rng.pick(&[-STEP_MS, STEP_MS, STEP_MS]) },
        0..3 => Fault::Crash { node, restart_ms: for_ms },
        3..5 => Fault::Kill { node, restart_ms: for_ms },
        5..8 => Fault::Pause { node, for_ms },
        8 => Fault::Isolate { node, for_ms },
        9 => Fault::Partition { left: vec![node], right: vec![server], for_ms },
        10 => Fault::DiskStall { node, for_ms: ms },
        11 => Fault::SyncFails { node, prefix: String::new() },
        _ => Fault::DiskFull { node, free_bytes: *rng.pick(&[0, 0, 8 << 10]), for_ms },
    };
    let onset = match (&fault, rng.below(3)) {
        (Fault::Crash { .. } | Fault::Kill { .. }, 1 | 2) => Onset::Operation(
            *rng.pick(&[Write, Sync, Sync, SyncDir, Names]),
            *rng.pick(&[Timing::Before, Timing::During, Timing::After]),
        ),
        (Fault::WallStep { .. }, _) | (_, 0) => Onset::Now,
        _ => Onset::Barrier,
    };
    Drawn { permille: rng.below(900) as u32, onset, node: name, fault }
}

impl Injector {
    pub(super) fn new(run: &ClusterRun<'_>) -> Self {
        Self {
            control: run.sim.control().clone(),
            monitor: run.monitor.clone(),
            drawn: draw_all(run.plan),
            at_barrier: Mutex::default(),
        }
    }

    pub(super) async fn run(self: Arc<Self>, env: Env, end: Instant) {
        let span = end.since(env.true_time());
        let mut waited = Duration::ZERO;
        for Drawn { permille, onset, node, fault } in &self.drawn {
            let due = span * *permille / 1_000;
            sleep(&env, due.saturating_sub(waited)).await;
            waited = due;
            match *onset {
                _ if self.monitor.is_healed() => return,
                Onset::Now => {
                    self.inject(fault);
                    if let Fault::WallStep { node, by_ms } = fault.clone() {
                        sleep(&env, STEP_LASTS).await;
                        self.inject(&Fault::WallStep { node, by_ms: -by_ms });
                    }
                }
                Onset::Barrier => lock(&self.at_barrier).push(fault.clone()),
                Onset::Operation(kind, timing) => {
                    let node = node.clone();
                    let faults = vec![fault.clone()];
                    let trigger = Trigger { node, kind, count: 1, timing, prefix: String::new(), faults };
                    self.control.arm(trigger).expect("the node was added");
                }
            }
        }
    }

    pub(super) fn on_command(&self, command: &CommandKind) {
        if is_barrier(command) && !self.monitor.is_healed() {
            let fault = lock(&self.at_barrier).pop();
            fault.iter().for_each(|fault| self.inject(fault));
        }
    }

    fn inject(&self, fault: &Fault) {
        self.control.apply(fault).expect("the nodes were added");
    }
}
