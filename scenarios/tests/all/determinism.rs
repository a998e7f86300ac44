//! The same plan always produces the same events.

use mooseng_sim_cluster::run::{RunOptions, run};
use mooseng_sim_plan::{Plan, Weights};
use std::ops::Range;

#[test]
fn a_seed_and_its_serialized_plan_run_identically() {
    compare_with_serialized_plans(0..3);
}

#[test]
#[ignore = "`.ci/long rare_bugs` runs it"]
fn long_search_finds_no_serialized_plan_that_runs_differently() {
    compare_with_serialized_plans(3..20);
}

fn compare_with_serialized_plans(seeds: Range<u64>) {
    for plan in seeds.flat_map(|seed| [Plan::swarm(seed), Plan::draw(seed, &Weights::mounts())]) {
        let name = format!("{} {}", plan.story, plan.seed);
        let again = Plan::from_text(&plan.to_text()).expect("a serialized plan parses");
        let [first, second] = [&plan, &again].map(|plan| run(plan, &RunOptions::default()));
        assert_eq!((first.trace_hash, first.events), (second.trace_hash, second.events), "{name}");
        assert_eq!(first.operations, second.operations, "{name}");
    }
}

#[test]
fn another_thread_and_a_recorded_trace_change_nothing() {
    let plan = Plan::swarm(7);
    let here = run(&plan, &RunOptions::default()).trace_hash;
    let there = std::thread::scope(|scope| {
        let traced = scope.spawn(|| run(&plan, &RunOptions { trace: true }).trace_hash);
        traced.join().expect("the run does not panic")
    });
    assert_eq!(here, there);
}

/// A pure component has no events, so this compares the steps of its driver.
#[test]
fn a_component_repeats_its_steps() {
    for component in mooseng_sim_components::all() {
        let plan = component.plan(1);
        let again = Plan::from_text(&plan.to_text()).expect("a serialized plan parses");
        let [first, second] = [&plan, &again].map(|plan| component.run(plan, &RunOptions { trace: true }));
        let untraced = component.run(&plan, &RunOptions::default());
        assert_eq!(
            (first.trace_hash, first.operations),
            (untraced.trace_hash, untraced.operations),
            "{}",
            plan.story
        );
        assert!(first.trace.unwrap().lines == second.trace.unwrap().lines, "{}", plan.story);
    }
}

#[test]
fn different_seeds_produce_different_traces() {
    let hash = |seed| run(&Plan::swarm(seed), &RunOptions::default()).trace_hash;
    assert_ne!(hash(1), hash(2));
}
