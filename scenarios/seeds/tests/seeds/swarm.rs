//! Thousands of seeds with random topology, limits, timings, faults and workloads.
//!
//! `cargo test` runs the first seeds of each scenario, and demands only what holds for any seeds. `.ci/long` runs more
//! and new seeds, and also demands that they reach the rare cases.

mod coverage;

use mooseng_scenarios::scenarios;
use mooseng_scenarios::sweep::Sweep;
use mooseng_scenarios::tally::{Tally, percentile};
use mooseng_scenarios::variation::{GroupCount, Variation};
use mooseng_sim_components as components;
use mooseng_sim_oracle::Violation;
use std::ops::Range;

/// Each scenario of whole clusters, with its seeds in `cargo test` and in `.ci/long`. A new one shares these budgets.
const SEEDS: &[(&str, u64, u64)] = &[
    ("swarm", 200, 5_000),
    ("cluster", 40, 2_000),
    ("mounts", 40, 1_550),
    ("races", 40, 1_400),
    ("stripes", 20, 150),
    ("failover", 24, 100),
    ("flaps", 12, 100),
    ("attacks", 8, 100),
    ("stalls", 1, 2),
    ("hung-disks", 12, 60),
    ("impairments", 12, 100),
    ("full-disks", 20, 60),
    ("minority", 24, 300),
    ("recovery", 100, 500),
    ("idle", 200, 500),
    ("repairs", 16, 200),
    ("outages", 80, 300),
    ("drains", 30, 220),
    ("exports", 6, 50),
    ("group-exports", 2, 6),
    ("write-behind", 24, 600),
    ("objects", 5, 200),
    ("streams", 12, 300),
    ("history", 16, 400),
    ("tiers", 6, 400),
    ("metalogger", 8, 240),
    ("recover", 10, 90),
    ("backup", 10, 60),
    ("group-backup", 3, 16),
    ("upgrades", 10, 60),
    ("probes", 20, 300),
    ("hosts", 12, 160),
    ("preemption", 16, 100),
    ("evictions", 16, 100),
    ("distance", 12, 60),
    ("limits", 12, 112),
    ("churn", 12, 112),
    ("sharing", 12, 112),
    ("groups", 16, 92),
    ("layout", 6, 16),
    ("replicas", 4, 12),
    ("moves", 1, 2),
    ("operators", 8, 8),
    ("slots", 11, 66),
    ("regions", 40, 10_000),
    ("large-regions", 1, 100),
    ("beyond", 10, 50),
    ("cluster-beyond", 20, 150),
    ("mixed", 6, 48),
    ("combined", 1, 4),
];
const COMPONENT_SEEDS: u64 = 200;
/// These measure whole clusters without faults, so their seeds differ little.
const CALM_COMPONENTS: [&str; 2] = ["idle-traffic", "hedged-reads"];
const CALM_SEEDS: u64 = 4;
/// A seed of these takes over 50 ms, so `cargo test` runs a quarter as many.
const SLOW_COMPONENTS: &[&str] = &[
    "after-errors",
    "cached-reads",
    "group-outage",
    "host-disks",
    "lazy-io",
    "lock-calls",
    "lost-session",
    "maintenance-loop",
    "raft-servers",
    "session-calls",
    "tenants",
    "volume-ring",
];
/// While a common probe is missing, a short sweep without findings goes on, up to three times its length and this many
/// more seeds.
const COMMON_EXTRA_SEEDS: u64 = 10;
/// While a rare case is missing, a long sweep without findings goes on in steps of this many seeds, up to three times
/// its length and four more steps.
const EXTRA_SEEDS: u64 = 50;

/// Runs seeds on all cores, and adds them to `tally`.
fn sweep(scenario: &str, variation: Variation, seeds: Range<u64>, tally: Tally) -> Tally {
    let sweep = Sweep {
        first: seeds.start,
        count: seeds.end - seeds.start,
        threads: std::thread::available_parallelism().map_or(1, usize::from),
        until_found: false,
        progress: false,
        plan: &|seed| variation.draw(scenario, seed).expect("the scenario takes these options"),
        replay_line: &|seed, failure| {
            let Violation { promise, oracle, .. } = failure;
            format!("cargo sim replay {scenario} --seed {seed:#x}{variation}   # {promise} {oracle}")
        },
    };
    let expected = tally.seeds + sweep.count;
    let tally = sweep.add_to(tally);
    assert_eq!(tally.seeds, expected);
    tally
}

/// Prints the result of a sweep, and returns whether it has passed.
fn passes(scenario: &str, tally: &Tally) -> bool {
    println!("{scenario}: {} seeds in {:.0} core-seconds", tally.seeds, tally.core_seconds);
    for finding in &tally.findings {
        println!("{}\n    {}", finding.replay, finding.what);
    }
    let is_as_expected = match scenario {
        // A lost leader is replaced within a second.
        "failover" => !tally.failovers_ms.is_empty() && percentile(&tally.failovers_ms, 99) < 1_000.0,
        // Disk stalls cause no election after the first.
        "stalls" => {
            tally.elections == tally.seeds
                && tally.simulated_seconds > 600.0 * tally.seeds as f64
                && tally.faults["disk-stall"] == 1_200 * tally.seeds
        }
        _ => tally.operations > 0,
    };
    if !is_as_expected {
        println!("{scenario} has unexpected totals:\n{tally}");
    }
    is_as_expected && tally.findings.is_empty()
}

/// Runs all sweeps before it fails, so that one run shows every finding.
fn assert_pass(variation: Variation, first: u64, counts: impl IntoIterator<Item = (&'static str, u64)>) {
    let mut failed = Vec::new();
    for (scenario, count) in counts {
        if !passes(scenario, &sweep(scenario, variation, first..first + count, Tally::default())) {
            failed.push(scenario);
        }
    }
    assert!(failed.is_empty(), "failed: {failed:?}");
}

fn component_seeds() -> impl Iterator<Item = (&'static str, u64)> {
    let names = components::all().map(|component| component.name);
    names.map(|name| (name, if CALM_COMPONENTS.contains(&name) { CALM_SEEDS } else { COMPONENT_SEEDS }))
}

#[test]
fn every_scenario_has_seeds() {
    let mut missing = scenarios();
    missing
        .retain(|name| components::find(name).is_none() && SEEDS.iter().all(|(listed, ..)| listed != name));
    assert_eq!(missing, [""; 0]);
    assert_eq!(SEEDS.iter().find(|(name, ..)| !scenarios().contains(name)), None);
}

#[test]
fn clusters_violate_no_guarantee() {
    let mut failed = Vec::new();
    // The many short seeds come last, so that no core idles at the end.
    for (scenario, count, _) in SEEDS.iter().rev() {
        let mut tally = sweep(scenario, Variation::default(), 0..*count, Tally::default());
        for seed in *count..3 * count + COMMON_EXTRA_SEEDS {
            if tally.findings.is_empty() && !coverage::missing_common(scenario, &tally).is_empty() {
                tally = sweep(scenario, Variation::default(), seed..seed + 1, tally);
            }
        }
        let missing = coverage::missing_common(scenario, &tally);
        missing.iter().for_each(|probe| println!("{scenario} lacks: {probe}"));
        if !passes(scenario, &tally) || !missing.is_empty() {
            failed.push(scenario);
        }
    }
    assert!(failed.is_empty(), "failed: {failed:?}");
}

#[test]
fn components_match_their_models() {
    let counts = component_seeds()
        .map(|(name, count)| (name, if SLOW_COMPONENTS.contains(&name) { count / 4 } else { count }));
    assert_pass(Variation::default(), 0, counts);
}

#[test]
fn other_scenarios_run_with_several_groups() {
    let variation = |count| Variation { groups: Some(count), ..Variation::default() };
    for seed in 0..200 {
        let plan = variation(GroupCount::Any).draw("swarm", seed).unwrap();
        assert!(plan.check().is_ok() && (2..=6).contains(&plan.topology.groups), "seed {seed}");
    }
    assert!(variation(GroupCount::Any).draw("beyond", 0).is_err());
    assert_pass(variation(GroupCount::Exactly(3)), 0, [("mounts", 2), ("hosts", 2)]);
}

fn first_new_seed() -> u64 {
    let text = std::env::var("MOOSENG_FIRST_SEED").unwrap_or_default();
    text.parse().expect("MOOSENG_FIRST_SEED is set to a decimal number")
}

/// `MOOSENG_SCENARIOS=swarm,slots` limits the long sweep of clusters to these.
fn is_selected(scenario: &str) -> bool {
    let Ok(names) = std::env::var("MOOSENG_SCENARIOS") else { return true };
    let unknown = names.split(',').find(|name| SEEDS.iter().all(|(listed, ..)| listed != name));
    assert_eq!(unknown, None, "MOOSENG_SCENARIOS names only scenarios of clusters");
    names.split(',').any(|name| name == scenario)
}

#[test]
#[ignore = "`.ci/long seeds` runs it"]
fn long_sweep_of_components() {
    assert_pass(Variation::default(), first_new_seed(), component_seeds());
}

/// Scenarios that move no slots by themselves.
#[test]
#[ignore = "`.ci/long seeds` runs it"]
fn long_sweep_of_slot_moves() {
    let variation = Variation { groups: Some(GroupCount::Exactly(2)), slot_moves: true, seconds: None };
    let scenarios = ["recovery", "churn", "sharing", "outages", "repairs", "minority"];
    assert_pass(variation, first_new_seed(), scenarios.map(|scenario| (scenario, 150)));
}

/// Regions without Raft. `long_sweep_of_clusters` has whole ones.
#[test]
#[ignore = "`.ci/long seeds` runs it"]
fn long_sweep_of_volumes() {
    let counts = [("volume-merges", 6_000), ("volume-ring", 2_000), ("volume-home", 2_000)];
    assert_pass(Variation::default(), first_new_seed() + COMPONENT_SEEDS, counts);
}

#[test]
#[ignore = "`.ci/long seeds` runs it"]
fn long_sweep_of_clusters() {
    let first = first_new_seed();
    let mut failed = Vec::new();
    for (scenario, _, count) in SEEDS.iter().filter(|(scenario, ..)| is_selected(scenario)) {
        let mut tally = sweep(scenario, Variation::default(), first..first + count, Tally::default());
        for case in coverage::missing(scenario, &tally) {
            println!("{scenario} has not reached in {count} seeds: {case}");
        }
        while tally.findings.is_empty()
            && !coverage::missing(scenario, &tally).is_empty()
            && tally.seeds < 3 * count + 4 * EXTRA_SEEDS
        {
            let next = first + tally.seeds;
            tally = sweep(scenario, Variation::default(), next..next + EXTRA_SEEDS, tally);
        }
        let missing = coverage::missing(scenario, &tally);
        missing.iter().for_each(|case| println!("{scenario} lacks: {case}"));
        if !passes(scenario, &tally) || !missing.is_empty() {
            failed.push(scenario);
        }
    }
    assert!(failed.is_empty(), "failed: {failed:?}");
}
