//! The trash, snapshots and copies, beside any other workload of one region. The oracles are in
//! `mooseng_sim_oracle::past`, and follow the log of every such run.
//!
//! | in `[workloads]` | on `client-1` |
//! |---|---|
//! | `snapshots` | An operator takes, reads, compares and removes snapshots of any directories, and reads the trash. |
//! | `copies` | A user changes a tree, clones it, restores the clone from the trash, and rolls the tree back. |
//! | `pressure` | In the end, memory or disks run out, or the leader's clock jumps. |

mod changes;
mod client;
mod copies;
mod operator;
mod pressure;

use super::{Program, Selected, Workload};
use crate::chunks::Depth;
use crate::{CONVERGE_STEP, ClusterRun};
use client::{Failure, Scene, Turn};
use mooseng_core::env::Env;
use mooseng_core::random;
use mooseng_core::time::WallTime;
use mooseng_meta_state::{SliceState, State, check};
use mooseng_sim_machine::{Fault, lock};
use mooseng_sim_oracle::past::removals::Removals;
use mooseng_sim_oracle::past::{COPIES, INSTANT, SWEPT, TRASH};
use mooseng_sim_oracle::queues::Property;
use mooseng_sim_plan::{Disaster, FaultLevel, Knobs, Plan, Pressure};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const BARRIER_SPACING: Duration = Duration::from_millis(200);
/// Limit for a task on a healed cluster.
const TASK_MAX: Duration = Duration::from_secs(180);
/// Max time for the cluster to reach a state that it must reach, and the polling interval.
const WAIT_MAX: Duration = Duration::from_secs(60);
const WAIT_STEP: Duration = Duration::from_millis(250);
/// Trash must expire if the clocks of the metadata servers differ by at most this.
const CLOCK_SPREAD_NS_MAX: i64 = 1_000_000_000;

struct History {
    scene: Arc<Scene>,
}

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    let plan = run.plan;
    if plan.workloads.has_volumes() || plan.fault_level() != FaultLevel::Tolerated {
        return None;
    }
    if plan.workloads.snapshots {
        run.servers.configure(|config| config.maintenance.barrier_spacing = BARRIER_SPACING);
    }
    if plan.workloads.pressure == Pressure::Memory {
        run.servers.configure(|config| config.memory_budget = Some(pressure::BUDGET_BYTES));
    }
    let scene = Arc::new(Scene::new(run));
    lock(&scene.past).removals.may_purge_early = may_be_short(plan);
    lock(&scene.past).removals.clocks_step = plan.workloads.hosts
        || plan.faults.iter().any(|planned| matches!(planned.fault, Fault::WallStep { .. }));
    let watcher = scene.clone();
    run.servers.watch(Arc::new(move |_, command, applied, state, _| {
        let record = &watcher.monitor.record;
        let mut past = lock(&watcher.past);
        past.follow_data(&command.kind, &applied.reply);
        past.removals.may_purge_early |= record.empties_trash.load(Relaxed);
        if record.has_one_history()
            && let Err((property, what)) = past.on_command(record.now(), command, &applied.reply, state)
        {
            watcher.fail(property, what);
        }
    }));
    Some(Box::new(History { scene }))
}

fn may_be_short(plan: &Plan) -> bool {
    matches!(plan.workloads.pressure, Pressure::Memory | Pressure::Disks)
        || plan.knobs.extent_bytes_max < Knobs::default().extent_bytes_max
        || plan.faults.iter().any(|planned| matches!(planned.fault, Fault::DiskFull { .. }))
}

impl Workload for History {
    fn program(&self, run: &ClusterRun<'_>, machine: usize) -> Option<Program> {
        let scene = self.scene.clone();
        let program = move |env: &Env| {
            scene.working.store(1 + usize::from(scene.workloads.copies), Relaxed);
            env.spawn("snapshots", operator::work(env.clone(), scene.clone()));
            if scene.workloads.copies {
                env.spawn("copies", copies::work(env.clone(), scene.clone()));
            }
        };
        (machine == 0 && run.plan.workloads.snapshots).then(|| Arc::new(program) as _)
    }

    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        let scene = &self.scene;
        scene.check_states();
        if !scene.workloads.snapshots || run.machines.is_empty() {
            return;
        }
        run.wait_until(TASK_MAX, CONVERGE_STEP, |_| scene.working.load(Relaxed) == 0);
        if scene.working.load(Relaxed) > 0 {
            return scene.fail(INSTANT, "a call hangs after healing".to_owned());
        }
        if !run.record.has_one_history() {
            return;
        }
        if scene.workloads.copies {
            self.complete(run, COPIES, copies::finish);
        }
        self.wait_for_rest(run);
        self.complete(run, INSTANT, operator::finish);
        if !keeps_snapshots(run.plan) {
            self.complete(run, SWEPT, operator::remove_all);
            self.wait_for_rest(run);
        }
        self.apply_pressure(run);
        // The other scripts check the parts themselves, or store some for no file.
        if run.plan.workloads.copies
            && !(scene.workloads.backups || scene.workloads.exports || scene.workloads.hosts)
        {
            self.eventually(run, TRASH, |run| self.check_parts(run));
        }
    }

    fn check(&mut self, _run: &mut ClusterRun<'_>) {
        self.scene.check_states();
    }

    /// Other workloads have destroyed chunk servers, or replaced the metadata.
    fn destroy(&mut self, run: &mut ClusterRun<'_>) {
        let has_losses = match run.plan.workloads.disaster {
            Disaster::LostMetadata | Disaster::LostQuorum => true,
            _ => !run.plan.workloads.is_scripted() && keeps_snapshots(run.plan),
        };
        if run.plan.workloads.snapshots && has_losses && !run.machines.is_empty() {
            self.complete(run, INSTANT, operator::read_survivors);
        }
    }
}

/// Do the snapshots stay for the checks of other workloads? The model of sessions knows no saved data.
fn keeps_snapshots(plan: &Plan) -> bool {
    plan.topology.mounts
        && !plan.workloads.health_report
        && plan.workloads.pressure == Pressure::None
        && random::once(plan.seed, "snapshots stay", 0, 0).is_multiple_of(2)
}

impl History {
    /// Repeats a check until it passes.
    fn eventually(
        &self,
        run: &mut ClusterRun<'_>,
        property: Property,
        check: impl Fn(&mut ClusterRun<'_>) -> Result<(), String>,
    ) {
        let latest = run.sim.now() + WAIT_MAX;
        while !run.has_failed() {
            match check(run) {
                Ok(()) => return,
                Err(what) if run.sim.now() >= latest => return self.scene.fail(property, what),
                Err(_) => run.run_for(WAIT_STEP),
            }
        }
    }

    /// Repeats a task until none of its calls fails.
    fn complete<F>(&self, run: &mut ClusterRun<'_>, property: Property, task: fn(Env, Arc<Scene>) -> F)
    where
        F: Future<Output = Turn> + Send + 'static,
    {
        self.eventually(run, property, |run| self.attempt(run, task));
    }

    /// Reports a wrong result, and returns the error of a call.
    fn attempt<F>(&self, run: &mut ClusterRun<'_>, task: fn(Env, Arc<Scene>) -> F) -> Result<(), String>
    where
        F: Future<Output = Turn> + Send + 'static,
    {
        let node = run.machines[0];
        match run.run_task(node, TASK_MAX, task(run.sim.env(node), self.scene.clone())) {
            Some(Ok(())) => {}
            Some(Err(Failure::Wrong(property, what))) => self.scene.fail(property, what),
            Some(Err(Failure::Call(error))) => return Err(format!("a call fails after healing: {error}")),
            None => return Err("a call hangs after healing".to_owned()),
        }
        Ok(())
    }

    /// Waits for the sweep, and for the end of the trash that has expired by now.
    fn wait_for_rest(&self, run: &mut ClusterRun<'_>) {
        let past = &self.scene.past;
        let time = agreed_time(run);
        self.eventually(run, TRASH, |_| {
            lock(past).states.all().try_for_each(|state| Removals::check_gone(state, time))
        });
        self.eventually(run, SWEPT, |_| {
            let past = lock(past);
            past.states.all().try_for_each(|state| past.snapshots.check_swept(state, &past.origins))
        });
        self.scene.check_states();
        // It counts the references to each slice.
        let checked = lock(past).states.all().try_for_each(check);
        checked.unwrap_or_else(|what| self.scene.fail(SWEPT, what));
    }

    fn check_parts(&self, run: &mut ClusterRun<'_>) -> Result<(), String> {
        let servers = run.chunk_servers.inspect(&mut run.sim, run.machines[0], Depth::Inventory);
        let past = lock(&self.scene.past);
        for (part, _) in servers.iter().flat_map(|server| &server.parts) {
            let needs = |state: &State| {
                matches!(state.slice_state(part.slice), SliceState::Live | SliceState::Pending(_))
            };
            if !past.states.all().any(needs) {
                return Err(format!(
                    "{part} stays, but neither a file nor the trash nor a snapshot needs it"
                ));
            }
        }
        Ok(())
    }
}

/// The earliest time on the clocks of the metadata servers, unless they disagree.
fn agreed_time(run: &ClusterRun<'_>) -> Option<WallTime> {
    let nodes = run.servers.names().into_iter().filter_map(|name| run.sim.node(&name));
    let times = Vec::from_iter(
        nodes.filter(|node| run.sim.is_up(*node)).map(|node| run.sim.env(node).clock().wall()),
    );
    let earliest = times.iter().min().copied()?;
    times.iter().all(|time| time.0 - earliest.0 <= CLOCK_SPREAD_NS_MAX).then_some(earliest)
}
