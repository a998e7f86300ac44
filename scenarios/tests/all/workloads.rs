//! A plan's data select its workloads, and one seed can combine them.

use mooseng_scenarios::draw;
use mooseng_sim_cluster::run::{RunOptions, run};
use mooseng_sim_machine::Fault;
use mooseng_sim_plan::{Plan, PlannedFault, When};
use std::time::Duration;

/// Most seeds reach all of these.
const PROBES: [&str; 4] = [
    "a host is removed",
    "a mount works until its export is revoked",
    "a slice is held for a backup",
    "slots are released",
];

#[test]
#[ignore = "`.ci/long rare_bugs` runs it"]
fn long_search_finds_one_seed_with_hosts_exports_a_backup_and_slot_moves() {
    let does_all = |seed| {
        let report = run(&draw("combined", seed), &RunOptions::default());
        assert_eq!(report.failure, None, "cargo sim replay combined --seed {seed}");
        PROBES.iter().all(|probe| report.probes.contains_key(probe))
    };
    assert!((0..10).any(does_all));
}

#[test]
fn plans_with_workloads_are_valid_and_round_trip_through_text() {
    for scenario in [
        "hosts",
        "group-exports",
        "group-backup",
        "recover",
        "operators",
        "mixed",
        "combined",
        "write-behind",
        "objects",
        "history",
        "tiers",
        "metalogger",
    ] {
        for seed in 0..100 {
            let plan = draw(scenario, seed);
            assert_eq!(Plan::from_text(&plan.to_text()), Ok(plan), "{scenario} {seed}");
        }
    }
}

#[test]
fn the_name_of_a_plan_selects_nothing() {
    let plan = draw("recover", 0);
    let renamed = Plan { story: "hosts".to_owned(), ..plan.clone() };
    let [first, second] = [plan, renamed].map(|plan| run(&plan, &RunOptions::default()).trace_hash);
    assert_eq!(first, second);
}

#[test]
fn a_fault_that_a_workload_cannot_bear_is_refused() {
    let check = |scenario| {
        let fault = Fault::Isolate { node: "meta-1".to_owned(), for_ms: None };
        let faults = vec![PlannedFault { when: When::at(Duration::from_secs(3)), fault }];
        Plan { faults, ..draw(scenario, 0) }.check()
    };
    assert_eq!(check("backup"), Ok(()));
    assert!(check("hosts").unwrap_err().to_string().contains("cannot bear"));
}
