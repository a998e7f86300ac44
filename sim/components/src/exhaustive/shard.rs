//! Exhaustive crash test of a shard. Runs every short single-client workload under all oracles, and cuts one
//! server's power at each disk operation and message.
//!
//! The steps cover each kind of change on fixed names, since other names would give equivalent workloads. A
//! workload of three or more steps is skipped if any step is refused, because a shorter workload reaches the
//! same state.
//!
//! With two groups, every step spans both, and their leaders are on different servers.

use super::sequences;
use mooseng_core::namespace::Op;
use mooseng_core::time::Instant;
use mooseng_sim_cluster::run::{Report, RunOptions, run};
use mooseng_sim_machine::{Fault, OperationCounts, OperationKind, Timing};
use mooseng_sim_plan::{Plan, PlannedFault, Step, When};
use std::time::Duration;

const STEPS: [&str; 16] = [
    "mkdir /a",
    "create /b",
    "create /a/x",
    "symlink /a/s ../b",
    "link /b /a/y",
    "rename /b /a/x",
    "rename /a/x /b",
    "exchange /a /b",
    "unlink /b",
    "rmdir /a",
    "setattr /b mode=600",
    "setattr /b size=5",
    "set-class /b copies=3",
    "write /b offset=0 length=20",
    "write /b offset=10 length=20",
    "punch /b offset=5 length=10",
];
/// Precedes the workloads of two groups. The directories and `/a/g` are in group 2, the root and `/f` in group 1.
const SET_UP: [&str; 5] = ["mkdir /a", "mkdir /b", "create /f", "create /a/g", "wait-until ms=1500"];
const SET_UP_END: Duration = Duration::from_millis(1_499);
const STEPS_ACROSS_GROUPS: [&str; 15] = [
    "mkdir /a/d",
    "rmdir /a/d",
    "rmdir /b",
    "rename /a/g /g",
    "rename /f /a/g",
    "rename /b /a/b",
    "rename /a /b/a",
    "exchange /f /a/g",
    "exchange /a/g /b",
    "link /f /a/l",
    "link /a/g /g",
    "unlink /a/l",
    "unlink /g",
    "gather-slots group=1",
    "gather-slots group=2",
];
/// The time after the last reply in which a transaction is resolved and forgotten.
const FORGET_MAX: Duration = Duration::from_millis(105);
/// Longer workloads are only tried if every step of them takes effect.
const REFUSED_LENGTH_MAX: usize = 2;

/// Points at which a server may lose power.
const CRASH_POINTS: [(OperationKind, Timing); 8] = [
    (OperationKind::Write, Timing::During),
    (OperationKind::Sync, Timing::Before),
    (OperationKind::Sync, Timing::During),
    (OperationKind::Sync, Timing::After),
    (OperationKind::SyncDir, Timing::During),
    (OperationKind::Names, Timing::During),
    (OperationKind::Send, Timing::Before),
    (OperationKind::Receive, Timing::After),
];

const SERVERS: usize = 3;
const SEEDS_MAX: u64 = 32;
const FAULTS_END: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Groups {
    One,
    Two,
}

/// A sequence of steps in plan syntax.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Workload(pub Groups, pub Vec<&'static str>);

/// All workloads, shortest first.
pub fn workloads(groups: Groups, longest: usize) -> Vec<Workload> {
    let steps = if groups == Groups::One { &STEPS[..] } else { &STEPS_ACROSS_GROUPS[..] };
    sequences(steps, longest).into_iter().map(|steps| Workload(groups, steps)).collect()
}

/// A plan without faults, and the point from which its servers may crash.
struct Start {
    plan: Plan,
    at: Duration,
    counts: Vec<OperationCounts>,
}

impl Workload {
    /// Runs the workload without faults, then with a crash at every `stride`-th point, offset by `first`.
    ///
    /// Returns the number of crashes, or `None` if the workload is skipped. An error contains the failing
    /// plan.
    pub fn check(&self, first: u64, stride: u64) -> Result<Option<u64>, String> {
        let (Self(groups, steps), start) = (self, self.start()?);
        let whole = check(&until(&start.plan, FAULTS_END), &RunOptions { trace: true })?;
        let (effective, over) = outcome(&whole, start.at);
        if steps.len() > REFUSED_LENGTH_MAX && effective + self.moves() < steps.len() {
            return Ok(None);
        }
        // Heartbeats never end, so the last reply ends the search.
        let over = if *groups == Groups::One { over } else { over + FORGET_MAX };
        let faults_end = Duration::from_millis(over.as_nanos().div_ceil(1_000_000));
        let counts = check(&until(&start.plan, faults_end), &RunOptions::default())?.counts;
        let mut crashes = 0;
        for (place, (server, kind, timing, count)) in crash_points(&start.counts, &counts).enumerate() {
            if !(first + place as u64).is_multiple_of(stride.max(1)) {
                continue;
            }
            let when = When::at(start.at).then(&format!("meta-{server}"), kind, count, timing);
            let fault = Fault::Crash { node: format!("meta-{server}"), restart_ms: Some(300) };
            let plan = Plan { faults: vec![PlannedFault { when, fault }], ..until(&start.plan, FAULTS_END) };
            crashes += u64::from(check(&plan, &RunOptions::default())?.faults.contains_key("crash"));
        }
        Ok(Some(crashes))
    }

    fn moves(&self) -> usize {
        self.1.iter().filter(|step| step.starts_with("gather-slots")).count()
    }

    fn start(&self) -> Result<Start, String> {
        let step = |step: &&str| step.parse::<Step>().expect("valid step syntax");
        let mut plan = Plan::quiet("exhaustive", 0);
        plan.clients = vec![self.1.iter().map(step).collect()];
        plan.knobs.data.grace_ms = 0;
        if self.0 == Groups::One {
            return Ok(Start { plan, at: Duration::ZERO, counts: vec![OperationCounts::default(); SERVERS] });
        }
        plan.clients[0].splice(..0, SET_UP.iter().map(step));
        // A move is not in the history, so a query marks its end.
        plan.clients[0].extend((self.moves() > 0).then(|| step(&"lookup /a")));
        (plan.topology.groups, plan.knobs.remote_directories_percent) = (2, 100);
        for seed in 0..SEEDS_MAX {
            plan.seed = seed;
            let report = check(&until(&plan, SET_UP_END), &RunOptions::default())?;
            if report.leading_servers == 2 {
                return Ok(Start { plan, at: SET_UP_END, counts: report.counts });
            }
        }
        Err("no seed has the leaders of two groups on different servers".to_owned())
    }
}

fn until(plan: &Plan, faults_end: Duration) -> Plan {
    Plan { faults_end, end: faults_end + Duration::from_secs(10), ..plan.clone() }
}

/// All crash points of all servers between two counts of their operations.
fn crash_points(
    before: &[OperationCounts],
    after: &[OperationCounts],
) -> impl Iterator<Item = (usize, OperationKind, Timing, u32)> {
    (1..).zip(before.iter().zip(after)).take(SERVERS).flat_map(|(server, (before, after))| {
        CRASH_POINTS.into_iter().flat_map(move |(kind, timing)| {
            (1..=(after.of(kind) - before.of(kind)) as u32).map(move |count| (server, kind, timing, count))
        })
    })
}

/// Returns how many steps between `start` and the end of the safety phase took effect, and the time of the last reply.
fn outcome(report: &Report, start: Duration) -> (usize, Instant) {
    let operations = report.trace.iter().flat_map(|trace| trace.history.operations());
    let (mut effective, mut over) = (0, Instant::ZERO);
    let span = Instant::ZERO + start..Instant::ZERO + FAULTS_END;
    for operation in operations.filter(|operation| span.contains(&operation.called)) {
        let Some((at, outcome, _)) = operation.answered() else { continue };
        over = over.max(at);
        let change = operation.change().filter(|change| !matches!(change, Op::GrantSlices { .. }));
        effective += usize::from(change.is_some() && outcome.is_ok());
    }
    (effective, over)
}

/// Runs the plan. Fails if an oracle reports a violation.
fn check(plan: &Plan, options: &RunOptions) -> Result<Report, String> {
    let report = run(plan, options);
    match report.failure {
        Some(failure) => Err(format!("{failure}\n{}", plan.to_text())),
        None => Ok(report),
    }
}
