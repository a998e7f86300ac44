//! Exhaustive crash test of a shard. Runs every short single-client workload under all oracles, and cuts one
//! server's power at each disk operation and message.
//!
//! The steps cover each kind of change on fixed names, since other names would give equivalent workloads. A
//! workload of three or more steps is skipped if any step is refused, because a shorter workload reaches the
//! same state.

use super::sequences;
use crate::machine::{Fault, OperationCounts, OperationKind, Timing};
use crate::plan::{Plan, PlannedFault, Step, When};
use crate::run::{Report, RunOptions, run};
use mooseng_core::namespace::Op;
use mooseng_core::time::Instant;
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
const FAULTS_END: Duration = Duration::from_secs(3);

/// A sequence of steps in plan syntax.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Workload(pub Vec<&'static str>);

/// All workloads, shortest first.
pub fn workloads(longest: usize) -> Vec<Workload> {
    sequences(&STEPS, longest).into_iter().map(Workload).collect()
}

impl Workload {
    /// Runs the workload without faults, then with a crash at every `stride`-th point, offset by `first`.
    ///
    /// Returns the number of crashes, or `None` if the workload is skipped. An error contains the failing
    /// plan.
    pub fn check(&self, first: u64, stride: u64) -> Result<Option<u64>, String> {
        let Self(steps) = self;
        let whole = check(&self.plan(FAULTS_END, None), &RunOptions { trace: true })?;
        let (effective, over) = outcome(&whole);
        if steps.len() > REFUSED_LENGTH_MAX && effective < steps.len() {
            return Ok(None);
        }
        // Heartbeats never end, so the last reply ends the search.
        let faults_end = Duration::from_millis(over.as_nanos().div_ceil(1_000_000));
        let counts = check(&self.plan(faults_end, None), &RunOptions::default())?.counts;
        let mut crashes = 0;
        for (place, (server, kind, timing, count)) in crash_points(&counts).enumerate() {
            if !(first + place as u64).is_multiple_of(stride.max(1)) {
                continue;
            }
            let when = When::at(Duration::ZERO).then(&format!("meta-{server}"), kind, count, timing);
            let fault = Fault::Crash { node: format!("meta-{server}"), restart_ms: Some(300) };
            let report =
                check(&self.plan(FAULTS_END, Some(PlannedFault { when, fault })), &RunOptions::default())?;
            crashes += u64::from(report.faults.contains_key("crash"));
        }
        Ok(Some(crashes))
    }

    fn plan(&self, faults_end: Duration, crash: Option<PlannedFault>) -> Plan {
        let mut plan = Plan::quiet("exhaustive", 0);
        (plan.faults_end, plan.end) = (faults_end, faults_end + Duration::from_secs(10));
        let step = |step: &&str| step.parse::<Step>().expect("valid step syntax");
        plan.clients = vec![self.0.iter().map(step).collect()];
        plan.faults.extend(crash);
        plan.knobs.data.grace_ms = 0;
        plan
    }
}

/// All crash points of all servers.
fn crash_points(counts: &[OperationCounts]) -> impl Iterator<Item = (usize, OperationKind, Timing, u32)> {
    (1..).zip(counts).take(SERVERS).flat_map(|(server, counts)| {
        CRASH_POINTS.into_iter().flat_map(move |(kind, timing)| {
            (1..=counts.of(kind) as u32).map(move |count| (server, kind, timing, count))
        })
    })
}

/// Returns how many steps of the safety phase took effect, and the time of its last reply.
fn outcome(report: &Report) -> (usize, Instant) {
    let operations = report.trace.iter().flat_map(|trace| trace.history.operations());
    let (mut effective, mut over) = (0, Instant::ZERO);
    for operation in operations.filter(|operation| operation.called < Instant::ZERO + FAULTS_END) {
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
