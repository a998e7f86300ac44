//! Scenarios that run one component beside a model of it, such as the journal or the planner of repairs.
//!
//! In a whole cluster, redundancy and retries hide most defects of a component, and its rare states need several faults
//! at once. Here a driver reaches those states directly, and the model checks every step. Everything follows from the
//! seed. The plan has no steps, so it cannot be shrunk.

mod calm;
mod consensus;
mod data_path;
pub mod exhaustive;
mod membership;
mod repair;
mod rpc;
mod sessions;
mod storage;
mod volumes;

use mooseng_core::event::Event;
use mooseng_core::random::{self, Rng};
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_sim_cluster::run::{Report, RunOptions, RunTrace, shortened, under_each_schedule};
use mooseng_sim_cluster::trace::{Line, LineKind, TraceRecorder};
use mooseng_sim_machine::{Control, MachineConfig, NodeConfig, NodeId, Sim, SimEvent, lock, panic};
use mooseng_sim_oracle::history::History;
use mooseng_sim_oracle::{Promise, Violation};
use mooseng_sim_plan::{NodeName, Plan, WIRE_VERSION};
use rand_chacha::ChaCha8Rng;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

/// The scenario of a component. Its oracle has the same name.
pub struct Component {
    pub name: &'static str,
    /// The guarantee that depends most on the component.
    promise: Promise,
    machine: fn(&mut ChaCha8Rng) -> MachineConfig,
    play: fn(&mut Trial) -> Checked,
}

pub fn all() -> impl Iterator<Item = &'static Component> {
    [
        storage::ALL,
        consensus::ALL,
        membership::ALL,
        rpc::ALL,
        sessions::ALL,
        repair::ALL,
        data_path::ALL,
        volumes::ALL,
        calm::ALL,
    ]
    .into_iter()
    .flatten()
}

pub fn find(name: &str) -> Option<&'static Component> {
    all().find(|component| component.name == name)
}

/// An error says how the component differs from its model.
type Checked<T = ()> = Result<T, String>;

/// Returns an error with this message unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $($message:tt)+) => {
        if !$holds {
            return Err(format!($($message)+));
        }
    };
}
use ensure;

pub(crate) fn same<T: PartialEq + Debug>(what: impl Debug, actual: T, expected: T) -> Checked {
    ensure!(actual == expected, "{what:?}: {actual:?}, but the model has {expected:?}");
    Ok(())
}

fn one_in(rng: &mut impl Rng, count: u64) -> bool {
    rng.below(count) == 0
}

/// Varies weights for one run. Each but the first may become 0.
fn swarm<const N: usize>(rng: &mut impl Rng, weights: [u32; N]) -> [u32; N] {
    std::array::from_fn(|at| weights[at] * if at == 0 { 1 } else { *rng.pick(&[0, 1, 1, 3]) })
}

fn pick_ms(rng: &mut impl Rng, choices: &[u64]) -> Duration {
    Duration::from_millis(*rng.pick(choices))
}

/// One run. The driver of a pure component leaves the machine without nodes.
struct Trial {
    sim: Sim,
    rng: ChaCha8Rng,
    log: StepLog,
    nodes: Vec<NodeName>,
}

impl Trial {
    fn add_node(&mut self, name: NodeName) -> NodeId {
        self.nodes.push(name);
        self.sim.add_node(&name.to_string(), NodeConfig { wire_version: WIRE_VERSION })
    }
}

/// The steps of a driver, and the first failure of any of its tasks.
#[derive(Clone)]
struct StepLog {
    control: Control,
    steps: Arc<Mutex<LoggedSteps>>,
}

#[derive(Default)]
struct LoggedSteps {
    count: u64,
    /// `None` unless the run is traced.
    lines: Option<Vec<Line>>,
    failure: Option<(Instant, String)>,
}

impl StepLog {
    /// Counts a step. Only a traced run calls `describe`.
    fn step(&self, describe: impl FnOnce() -> String) {
        let mut steps = lock(&self.steps);
        steps.count += 1;
        if let Some(lines) = &mut steps.lines {
            let what = LineKind::Event(SimEvent::Logic(Event::Note(describe())));
            lines.push(Line { at: self.control.now(), who: None, what });
        }
    }

    fn report(&self, result: Checked) {
        if let Err(what) = result {
            lock(&self.steps).failure.get_or_insert((self.control.now(), what));
        }
    }

    /// Fails if a task has reported a failure.
    fn checked(&self) -> Checked {
        lock(&self.steps).failure.clone().map_or(Ok(()), |(_, what)| Err(what))
    }
}

impl Component {
    pub fn plan(&self, seed: u64) -> Plan {
        let machine = (self.machine)(&mut random::stream(seed, "component: machine", 0, 0));
        let mut plan = Plan { machine, ..Plan::quiet(self.name, seed) };
        plan.knobs.small_limits_ppm = if seed % 2 == 1 { 500_000 } else { 0 };
        plan
    }

    pub fn run(&self, plan: &Plan, options: &RunOptions) -> Report {
        under_each_schedule(plan, |schedule| self.run_schedule(plan, schedule, options))
    }

    fn run_schedule(&self, plan: &Plan, schedule: u64, options: &RunOptions) -> Report {
        let mut sim = Sim::with_schedule(plan.seed, schedule, plan.machine.clone());
        if options.trace {
            sim.record();
        }
        let steps = LoggedSteps { lines: options.trace.then(Vec::new), ..LoggedSteps::default() };
        let log = StepLog { control: sim.control().clone(), steps: Arc::new(Mutex::new(steps)) };
        let mut trial =
            Trial { sim, rng: random::stream(plan.seed, self.name, 0, 0), log, nodes: Vec::new() };
        let ended = panic::catch(|| (self.play)(&mut trial)).map(|result| trial.log.report(result));
        let report = self.report(&mut trial, ended.err());
        // Destructors may panic on what a first panic left behind.
        let _ = panic::catch(|| drop(trial));
        report
    }

    fn report(&self, Trial { sim, log, nodes, .. }: &mut Trial, panic: Option<String>) -> Report {
        let (steps, stats, end) = (std::mem::take(&mut *lock(&log.steps)), sim.take_stats(), sim.now());
        let Self { name: oracle, promise, .. } = *self;
        let failure = steps
            .failure
            .map(|(at, what)| Violation { oracle, promise, at, what, operation: None, expected: None })
            .or(panic.map(|message| Violation { at: end, ..Violation::panic(message) }))
            .map(shortened);
        let trace = steps.lines.map(|lines| {
            let (mut recorder, turns) = (TraceRecorder::new(lines), sim.take_lines());
            recorder.machine(&turns, |node| nodes[node.0 as usize]);
            failure.iter().for_each(|failure| recorder.violation(failure));
            let turns = turns.iter().map(ToString::to_string).collect();
            RunTrace {
                history: History::default(),
                members: nodes.clone(),
                lines: recorder.finish(),
                turns,
                end,
            }
        });
        let faults = stats.faults.iter().map(|(kind, count)| (*kind, count.struck));
        Report {
            failure,
            operations: steps.count,
            acknowledged: steps.count,
            faults: faults.filter(|(_, struck)| *struck > 0).collect(),
            simulated: end.since(Instant::ZERO),
            events: stats.polls + stats.events,
            trace_hash: sim.trace_hash(),
            trace,
            ..Report::default()
        }
    }
}
