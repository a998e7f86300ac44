//! Thousands of seeds with random topology, limits, timings, faults and workloads.

use mooseng_scenarios::probes::{CLUSTER_PROBES, MOUNT_PROBES};
use mooseng_scenarios::sweep::Sweep;
use mooseng_scenarios::tally::{Tally, percentile};
use mooseng_scenarios::variation::{GroupCount, Variation};
use std::sync::{Mutex, PoisonError};

/// One sweep uses all cores. Two that share a core evict each other's cache, which costs about a sixth of the seeds.
static CORES: Mutex<()> = Mutex::new(());

/// Runs the first `count` seeds of a scenario. None may have a finding.
fn sweep(count: u64, scenario: &str) -> Tally {
    sweep_varied(count, scenario, Variation::default())
}

fn sweep_varied(count: u64, scenario: &str, variation: Variation) -> Tally {
    let sweep = Sweep {
        first: 0,
        count,
        threads: std::thread::available_parallelism().map_or(1, usize::from),
        until_found: false,
        progress: false,
        plan: &|seed| variation.draw(scenario, seed).expect("the scenario takes these options"),
        replay_line: &|seed, failure| {
            let (promise, oracle) = (&failure.promise, &failure.oracle);
            format!("cargo sim replay {scenario} --seed {seed:#x}{variation}   # {promise} {oracle}")
        },
    };
    let _cores = CORES.lock().unwrap_or_else(PoisonError::into_inner);
    let tally = sweep.run();
    println!("{tally}");
    assert_eq!(tally.seeds, count);
    assert!(tally.findings.is_empty(), "{tally}");
    tally
}

fn assert_reached(tally: &Tally, probes: &[&str]) {
    let missing: Vec<_> =
        probes.iter().filter(|probe| tally.probes.get(**probe).is_none_or(|count| *count == 0)).collect();
    assert!(missing.is_empty(), "never reached: {missing:?}");
}

#[test]
fn random_faults_violate_no_metadata_guarantee() {
    let tally = sweep(3_000, "swarm");
    assert!(tally.faults_missing().is_empty(), "fault kinds never injected: {:?}", tally.faults_missing());
    assert!(tally.probes_missing().is_empty(), "never reached: {:?}", tally.probes_missing());
}

#[test]
fn random_faults_lose_no_acknowledged_file_data() {
    let tally = sweep(1_000, "cluster");
    assert!(tally.faults_missing().is_empty(), "never injected: {:?}", tally.faults_missing());
    assert_reached(&tally, CLUSTER_PROBES);
    assert_reached(
        &tally,
        &["a part is stored again under an old name", "a late upload stores a deleted part again"],
    );
}

#[test]
fn components_match_their_models() {
    for component in mooseng_sim::components::all() {
        assert!(sweep(200, component.name).operations > 0, "{} takes no steps", component.name);
    }
}

#[test]
fn mounts_see_changes_of_other_mounts() {
    let tally = sweep(700, "mounts");
    assert!(percentile(&tally.acknowledged_each, 50) > 300, "too few operations: {tally}");
    assert_reached(&tally, MOUNT_PROBES);
}

#[test]
fn concurrent_mounts_violate_no_guarantee() {
    let tally = sweep(700, "races");
    assert!(percentile(&tally.acknowledged_each, 50) > 150, "too few operations: {tally}");
}

#[test]
fn every_class_survives_losses_within_its_redundancy() {
    let tally = sweep(150, "stripes");
    assert!(tally.faults["empty"] > 50 && tally.faults["bit-rot"] > 50, "{tally}");
}

#[test]
fn losses_beyond_redundancy_are_contained_and_reported() {
    let tally = sweep(150, "cluster-beyond");
    let reported = tally.probes.get("a slice has too few parts to be read");
    assert!(reported.is_some_and(|count| *count > 20), "{tally}");
}

#[test]
fn a_majority_makes_progress_while_the_others_stay_dead() {
    let tally = sweep(300, "minority");
    assert!(tally.faults["die"] >= 300, "{tally}");
    let revived = tally.probes.get("dead servers are revived").copied().unwrap_or(0);
    assert!(revived < 30, "{revived} runs needed the dead servers");
}

#[test]
fn drains_maintenance_and_retirements_lose_nothing() {
    let probes = [
        "a part leaves a draining server",
        "a part moves to an emptier server",
        "a slice cannot wait for the end of maintenance",
        "a chunk server is still needed",
        "a commit names a retired chunk server",
        "a retired chunk server tries to register",
    ];
    assert_reached(&sweep(120, "drains"), &probes);
}

#[test]
fn no_client_gets_more_than_its_export_allows() {
    let tally = sweep(20, "exports");
    assert!(percentile(&tally.acknowledged_each, 50) > 200, "too few requests were served: {tally}");
}

#[test]
fn hosts_join_are_replaced_and_are_refused_once_removed() {
    let probes = [
        "a join is repeated",
        "a certificate is renewed",
        "a certificate is extended after an outage",
        "the CA is replaced",
        "a forced rotation skips a member",
        "a host is removed",
        "a leaving leader hands over",
        "no voter confirms the leader's clock",
    ];
    assert_reached(&sweep(60, "hosts"), &probes);
}

#[test]
fn a_survivor_replaces_its_group() {
    assert_reached(&sweep(30, "recover"), &["a replica learns that its group was replaced"]);
}

#[test]
fn faults_at_probes_violate_no_guarantee() {
    sweep(300, "probes");
}

#[test]
fn small_limits_and_slow_tasks_violate_no_guarantee() {
    for scenario in ["limits", "churn", "sharing"] {
        assert!(sweep(12, scenario).faults["slow-task"] > 0, "{scenario}");
    }
}

#[test]
fn several_groups_violate_no_guarantee() {
    let probes = ["another server is asked for a session", "a session ends in another group"];
    assert_reached(&sweep(32, "groups"), &probes);
}

#[test]
fn groups_are_added_and_follow_the_root_group() {
    let probes = [
        "a cluster of one group is taken over",
        "a server learns of a group that it must join",
        "a group follows the voters of the root group",
        "the balancer moves a leader",
        "the operator moves a leader",
    ];
    assert_reached(&sweep(16, "layout"), &probes);
    sweep_varied(2, "hosts", Variation { groups: Some(GroupCount::Exactly(3)), ..Variation::default() });
}

#[test]
fn replicas_move_under_faults() {
    assert_reached(
        &sweep(12, "replicas"),
        &["a server deletes the replica of a moved group", "a quiescent replica wakes"],
    );
}

#[test]
fn a_backup_of_several_groups_is_restored() {
    assert_reached(&sweep(16, "group-backup"), &["slots are released", "a slice is held for a backup"]);
}

#[test]
fn exports_confine_clients_in_all_groups() {
    assert_reached(&sweep(6, "group-exports"), &["slots are released"]);
}

#[test]
fn slots_move_under_faults() {
    assert_reached(&sweep(22, "slots"), &["slots are released", "a slot move is aborted"]);
}

#[test]
fn orders_and_reports_cover_all_groups() {
    sweep(8, "operators");
}

#[test]
fn directory_moves_under_faults_keep_the_tree() {
    sweep(2, "moves");
}

#[test]
fn other_scenarios_run_with_several_groups() {
    let variation = |count| Variation { groups: Some(count), ..Variation::default() };
    for seed in 0..200 {
        let plan = variation(GroupCount::Any).draw("swarm", seed).unwrap();
        assert!(plan.check().is_ok() && (2..=6).contains(&plan.topology.groups), "seed {seed}");
    }
    assert!(variation(GroupCount::Any).draw("beyond", 0).is_err());
    sweep_varied(2, "mounts", variation(GroupCount::Exactly(3)));
}

#[test]
fn a_lost_leader_is_replaced_within_a_second() {
    let tally = sweep(100, "failover");
    assert!(tally.failovers_ms.len() >= 90, "only {} were measured", tally.failovers_ms.len());
    assert!(percentile(&tally.failovers_ms, 99) < 1_000.0, "{tally}");
    sweep(100, "flaps");
}

#[test]
fn a_hung_disk_does_not_stop_its_group() {
    let tally = sweep(60, "hung-disks");
    assert!(tally.failovers_ms.len() >= 8, "only {} were measured", tally.failovers_ms.len());
    assert_reached(
        &tally,
        &["a leader with a failing disk hands over", "a replica with a hung disk falls silent"],
    );
}

#[test]
fn full_metadata_disks_violate_no_guarantee() {
    let probes =
        ["no majority of the voters has disk space", "no space for the retry of an uncertain change"];
    assert_reached(&sweep(60, "full-disks"), &probes);
}

#[test]
fn disk_stalls_cause_no_election() {
    let tally = sweep(2, "stalls");
    assert_eq!(tally.elections, 2);
    assert!(tally.simulated_seconds > 1_200.0 && tally.faults["disk-stall"] == 2_400, "{tally}");
}
