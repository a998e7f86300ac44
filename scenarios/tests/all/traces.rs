//! What the trace and the timeline page show about a run.

use mooseng_sim::plan::Plan;
use mooseng_sim::run::{RunOptions, run};
use std::time::Duration;

const TRACED: RunOptions = RunOptions { trace: true };

#[test]
fn a_panic_is_reported_with_its_node_time_and_events() {
    let mut plan = Plan::quiet("a panic", 1);
    // `Plan::check` would refuse this step, because the plan has no such server.
    plan.clients = vec![["mkdir /a", "2000ms: add-server meta-9"].map(|step| step.parse().unwrap()).to_vec()];
    let report = run(&plan, &TRACED);
    let failure = report.failure.as_ref().unwrap();
    assert_eq!(failure.oracle, "panic");
    assert!(failure.what.starts_with("client-1, task `main`: the node was added"), "{failure}");
    assert!(failure.at.as_nanos() > Duration::from_secs(2).as_nanos() as u64, "{failure}");
    assert_eq!(report.reached.steps[0].len(), 2, "the shrinker needs to know how far the run got");
    let lines: Vec<String> = report.trace.as_ref().unwrap().lines.iter().map(ToString::to_string).collect();
    assert!(lines.iter().any(|line| line.contains("mkdir d1/a")));
    assert!(lines.last().unwrap().contains("VIOLATION: G9 panic: client-1"));
    assert!(report.html(&plan, String::new()).is_some());
}
