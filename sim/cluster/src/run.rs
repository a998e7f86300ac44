//! Runs a plan and returns a report. The same plan gives the same report on any machine and in any process.

use crate::run_schedule;
use crate::timeline::Timeline;
use crate::trace::Line;
use mooseng_core::time::Instant;
use mooseng_core::{limit, plant};
use mooseng_meta_state::State;
use mooseng_sim_machine::OperationCounts;
use mooseng_sim_oracle::Violation;
use mooseng_sim_oracle::history::History;
use mooseng_sim_plan::{NodeName, Plan};
use serde::Serialize;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// The fault kinds that runs within the fault budget inject. Each must occur at least once.
pub const FAULT_KINDS: &[&str] = &[
    "bit-rot",
    "clog",
    "corrupt",
    "crash",
    "cut",
    "disk-full",
    "disk-slow",
    "disk-stall",
    "drift",
    "drop-large",
    "empty",
    "half-open",
    "isolate",
    "kill",
    "latent-error",
    "misdirected-read",
    "misdirected-write",
    "neighbour-reads",
    "partition",
    "pause",
    "reset",
    "malformed",
    "slow-cpu",
    "slow-link",
    "suspend",
    "swap-disks",
    "sync-fails",
    "version",
    "wall-freeze",
    "wall-step",
];

/// Max characters in the text of a failure.
const TEXT_CHARS_MAX: usize = 2_000;

/// Selects what a run records besides its result.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RunOptions {
    /// Record one readable line per event, and the data for the timeline.
    pub trace: bool,
}

/// Shortens the texts of a violation for a report.
pub fn shortened(violation: Violation) -> Violation {
    Violation { what: truncated(violation.what), expected: violation.expected.map(truncated), ..violation }
}

/// Truncates a text to `TEXT_CHARS_MAX` characters.
fn truncated(mut text: String) -> String {
    if let Some((end, _)) = text.char_indices().nth(TEXT_CHARS_MAX) {
        text.truncate(end);
        text.push_str(" ...");
    }
    text
}

/// The result and statistics of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub failure: Option<Violation>,
    /// Calls that clients made, all of them checked.
    pub operations: u64,
    pub acknowledged: u64,
    /// How often each kind of fault took effect.
    pub faults: BTreeMap<&'static str, u64>,
    pub probes: BTreeMap<&'static str, u64>,
    pub elections: u64,
    /// How many servers lead a group in the end.
    pub leading_servers: usize,
    /// Times from the loss of a leader to the next acknowledged change, with no other fault active.
    pub failovers: Vec<Duration>,
    pub simulated: Duration,
    pub events: u64,
    pub trace_hash: u128,
    /// How often the planted bug was triggered.
    pub bug_reached: u64,
    pub reached: Reached,
    /// Each server's operation counts at the end of the safety phase.
    pub counts: Vec<OperationCounts>,
    /// Set if tracing was requested.
    pub trace: Option<RunTrace>,
}

/// How far a run got through its plan.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Reached {
    /// When each fault became due, if it did.
    pub faults: Vec<Option<Instant>>,
    /// Per client, the start time of each step that it started.
    pub steps: Vec<Vec<Instant>>,
}

/// The human-readable trace of a run.
#[derive(Clone, Debug)]
pub struct RunTrace {
    pub history: History,
    pub members: Vec<NodeName>,
    /// Ordered by the simulator's global time.
    pub lines: Vec<Line>,
    /// Every scheduler step, including tasks and timers. Used to compare two runs.
    pub turns: Vec<String>,
    pub end: Instant,
}

/// The part of a report that is printed as JSON.
#[derive(Clone, Debug, Serialize)]
pub struct Summary {
    pub found: Option<String>,
    pub oracle: Option<String>,
    pub promise: Option<String>,
    pub at_seconds: Option<f64>,
    pub operations: u64,
    pub acknowledged: u64,
    pub elections: u64,
    pub simulated_seconds: f64,
    pub events: u64,
    pub trace_hash: String,
    pub faults: BTreeMap<&'static str, u64>,
    pub probes: BTreeMap<&'static str, u64>,
}

impl Report {
    /// Renders the timeline as HTML, if the run was traced.
    pub fn html(&self, plan: &Plan, replay: String) -> Option<String> {
        let RunTrace { history, members, lines, end, .. } = self.trace.clone()?;
        let (plan, failure) = (plan.clone(), self.failure.clone());
        Some(Timeline { replay, plan, history, failure, members, lines, end }.html())
    }

    pub fn summary(&self) -> Summary {
        let failure = self.failure.as_ref();
        Summary {
            found: failure.map(|failure| failure.what.clone()),
            oracle: failure.map(|failure| failure.oracle.to_owned()),
            promise: failure.map(|failure| failure.promise.to_string()),
            at_seconds: failure.map(|failure| failure.at.as_nanos() as f64 / 1e9),
            operations: self.operations,
            acknowledged: self.acknowledged,
            elections: self.elections,
            simulated_seconds: self.simulated.as_secs_f64(),
            events: self.events,
            trace_hash: format!("{:032x}", self.trace_hash),
            faults: self.faults.clone(),
            probes: self.probes.clone(),
        }
    }
}

/// Runs a cluster under each of its schedules until one fails. A panic is a failure of the oracle `panic`.
pub fn run(plan: &Plan, options: &RunOptions) -> Report {
    under_each_schedule(plan, |schedule| run_schedule(plan, schedule, options))
}

type StateWatcher = Box<dyn FnMut(&State)>;

thread_local! {
    static STATE_WATCHER: RefCell<Option<StateWatcher>> = const { RefCell::new(None) };
}

/// In each later run on this thread, `watcher` sees the state of a group after each of its commands.
pub fn watch_states(watcher: impl FnMut(&State) + 'static) {
    STATE_WATCHER.set(Some(Box::new(watcher)));
}

pub(crate) fn show_state(state: &State) {
    STATE_WATCHER.with_borrow_mut(|watcher| watcher.iter_mut().for_each(|watcher| watcher(state)));
}

/// Calls `run_one` for each schedule until one fails, with the plan's planted bugs and small limits.
pub fn under_each_schedule(plan: &Plan, run_one: impl Fn(u64) -> Report) -> Report {
    let mut last = Report::default();
    for schedule in &plan.schedules {
        plant::activate(plan.planted.iter().flat_map(|names| names.split(',')));
        limit::shrink(plan.seed, plan.knobs.small_limits_ppm);
        if plan.workloads.bucket {
            limit::also_shrink("OBJECT_BYTES_MIN");
        }
        drop(plant::take_probes());

        last = run_one(*schedule);
        last.bug_reached = plant::reached();
        last.probes = plant::take_probes();
        plant::activate(None);
        limit::shrink(0, 0);
        if last.failure.is_some() {
            break;
        }
    }
    last
}
