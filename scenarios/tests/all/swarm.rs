//! Thousands of seeds with random topology, limits, timings, faults and workloads.

use mooseng_scenarios::sweep::Sweep;
use mooseng_scenarios::tally::{Tally, percentile};
use mooseng_sim::bugs::{CLUSTER_PROBES, MOUNT_PROBES};
use mooseng_sim::plan::{Budget, Plan, Weights};

const SEEDS: u64 = 3_000;

fn sweep(count: u64, weights: &Weights) -> Tally {
    sweep_of(count, &weights.story, &|seed| Plan::draw(seed, weights))
}

fn sweep_of(count: u64, scenario: &str, plan: &(dyn Fn(u64) -> Plan + Sync)) -> Tally {
    let sweep = Sweep {
        first: 0,
        count,
        threads: std::thread::available_parallelism().map_or(1, usize::from),
        until_found: false,
        progress: false,
        plan,
        replay_line: &|seed, failure| {
            let (promise, oracle) = (&failure.promise, &failure.oracle);
            format!("cargo sim replay {scenario} --seed {seed:#x}   # {promise} {oracle}")
        },
    };
    sweep.run()
}

#[test]
fn random_faults_violate_no_metadata_guarantee() {
    let tally = sweep(SEEDS, &Weights::swarm());
    println!("{tally}");
    assert_eq!(tally.seeds, SEEDS);
    assert!(tally.findings.is_empty(), "{tally}");
    assert!(tally.faults_missing().is_empty(), "fault kinds never injected: {:?}", tally.faults_missing());
    assert!(tally.probes_missing().is_empty(), "never reached: {:?}", tally.probes_missing());
}

#[test]
fn random_faults_lose_no_acknowledged_file_data() {
    const SEEDS: u64 = 1_000;
    let tally = sweep(SEEDS, &Weights::cluster());
    println!("{tally}");
    assert_eq!(tally.seeds, SEEDS);
    assert!(tally.findings.is_empty(), "{tally}");
    assert!(tally.faults_missing().is_empty(), "never injected: {:?}", tally.faults_missing());
    let reached = |probe: &&&str| tally.probes.get(**probe).is_some_and(|count| *count > 0);
    let missing: Vec<_> = CLUSTER_PROBES.iter().filter(|probe| !reached(probe)).collect();
    assert!(missing.is_empty(), "never reached: {missing:?}");
}

#[test]
fn mounts_see_changes_of_other_mounts() {
    let tally = sweep(700, &Weights::mounts());
    println!("{tally}");
    assert!(tally.findings.is_empty(), "{tally}");
    assert!(percentile(&tally.acknowledged_each, 50) > 300, "too few operations: {tally}");
    let reached = |probe: &&&str| tally.probes.get(**probe).is_some_and(|count| *count > 0);
    let missing: Vec<_> = MOUNT_PROBES.iter().filter(|probe| !reached(probe)).collect();
    assert!(missing.is_empty(), "never reached: {missing:?}");
}

#[test]
fn concurrent_mounts_violate_no_guarantee() {
    let tally = sweep(700, &Weights::races());
    println!("{tally}");
    assert!(tally.findings.is_empty(), "{tally}");
    assert!(percentile(&tally.acknowledged_each, 50) > 150, "too few operations: {tally}");
}

#[test]
fn every_class_survives_losses_within_its_redundancy() {
    let tally = sweep_of(150, "stripes", &|seed| Plan::stripes(seed, Budget::Within));
    assert!(tally.findings.is_empty(), "{tally}");
    assert!(tally.faults["empty"] > 50 && tally.faults["bit-rot"] > 50, "{tally}");
}

#[test]
fn losses_beyond_redundancy_are_contained_and_reported() {
    let tally = sweep_of(150, "cluster-beyond", &|seed| Plan::stripes(seed, Budget::Beyond));
    assert!(tally.findings.is_empty(), "{tally}");
    let reported = tally.probes.get("a slice has too few parts to be read");
    assert!(reported.is_some_and(|count| *count > 20), "{tally}");
}

#[test]
fn a_lost_leader_is_replaced_within_a_second() {
    let tally = sweep(100, &Weights::failover());
    assert!(tally.findings.is_empty(), "{tally}");
    assert!(tally.failovers_ms.len() >= 90, "only {} were measured", tally.failovers_ms.len());
    assert!(percentile(&tally.failovers_ms, 99) < 1_000.0, "{tally}");
    let tally = sweep(100, &Weights::flaps());
    assert!(tally.findings.is_empty(), "{tally}");
}

#[test]
fn disk_stalls_cause_no_election() {
    let tally = sweep(2, &Weights::stalls());
    assert!(tally.findings.is_empty(), "{tally}");
    assert_eq!(tally.elections, 2);
    assert!(tally.simulated_seconds > 1_200.0 && tally.faults["disk-stall"] == 2_400, "{tally}");
}
