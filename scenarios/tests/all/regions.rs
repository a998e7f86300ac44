//! Several regions in one seed, and their speed in simulated time.

use mooseng_scenarios::draw;
use mooseng_sim_cluster::aims::Aims;
use mooseng_sim_cluster::run::{RunOptions, run};
use mooseng_sim_plan::{Disaster, NodeName, Plan};
use std::collections::BTreeSet;

#[test]
fn plans_with_regions_are_valid_and_round_trip_through_text() {
    for plan in (0..200).flat_map(|seed| [draw("regions", seed), draw("large-regions", seed)]) {
        assert_eq!(Plan::from_text(&plan.to_text()), Ok(plan));
    }
}

#[test]
fn a_node_has_one_name() {
    let names = ["r1-gateway-2", "r2-meta-1", "r1-meta-1", "r0-gateway-1", "r2-meta-0"];
    assert_eq!(names.map(|name| name.parse::<NodeName>().is_ok()), [true, true, false, false, false]);
}

/// Every run ends with large files in `ec=2+1`, which the other regions must show.
#[test]
fn groups_erasure_coding_and_the_ring_work_in_one_seed() {
    let moves_a_volume = |seed| {
        let report = run(&Plan::quiet_regions(seed, 3), &RunOptions::default());
        assert_eq!(report.failure, None, "seed {seed}");
        assert!(report.acknowledged > 100);
        report.probes.contains_key("slots are released")
    };
    assert!((0..10).any(moves_a_volume));
}

#[test]
fn regions_meet_their_aims() {
    let aims = Aims::measure(0, 500).unwrap();
    assert!(aims.are_met(), "\n{aims}");
}

#[test]
fn a_volume_survives_disasters_of_two_members() {
    for (disaster, probe) in [
        (Disaster::RestoreBehindCut, "a restored voter refuses a deposed home"),
        (Disaster::LostResyncSource, "a resync loses its source"),
        (Disaster::LostHomeInResync, "all followers lose the source of their resync"),
    ] {
        let plans = (0..).map(|seed| draw("regions", seed));
        let is_reached = plans.filter(|plan| plan.workloads.disaster == disaster).take(30).any(|plan| {
            let report = run(&plan, &RunOptions::default());
            assert_eq!(report.failure, None, "seed {}", plan.seed);
            report.probes.contains_key(probe)
        });
        assert!(is_reached, "{probe}");
    }
}

#[test]
fn small_seeds_draw_every_fault_and_disaster_of_large_ones() {
    let kinds = |scenario| {
        let mut kinds = BTreeSet::new();
        for plan in (0..2_000).map(|seed| draw(scenario, seed)) {
            kinds.insert(format!("{:?}", plan.workloads.disaster));
            kinds.extend(plan.faults.iter().map(|planned| planned.fault.kind().to_owned()));
        }
        kinds
    };
    assert_eq!(kinds("regions"), kinds("large-regions"));
}
