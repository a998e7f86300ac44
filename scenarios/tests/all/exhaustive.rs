//! Samples of the exhaustive crash tests. As unit tests of `sim`, they would compile the cluster twice.

use mooseng_core::plant;
use mooseng_sim_components::exhaustive::{Groups, Workload, store, workloads};

#[test]
fn crashes_of_every_single_operation_are_survived() {
    let crashes = crash_single_operations(37);
    assert!(crashes > 70, "{crashes}");
}

#[test]
#[ignore = "`.ci/long rare_bugs` runs it"]
fn long_search_crashes_every_single_operation_at_every_point() {
    let crashes = crash_single_operations(1);
    assert!(crashes > 2_700, "{crashes}");
}

fn crash_single_operations(stride: u64) -> u64 {
    let mut crashes = 0;
    for (number, workload) in (0..).zip(workloads(Groups::One, 1)) {
        crashes += workload
            .check(7 * number, stride)
            .expect("every crash is survived")
            .expect("one operation is never skipped");
    }
    crashes
}

#[test]
fn crashes_of_single_changes_across_two_groups_are_survived() {
    let checked =
        (0..).zip(workloads(Groups::Two, 1)).map(|(number, workload)| workload.check(7 * number, 41));
    let crashes: u64 = checked.map(|crashes| crashes.unwrap().expect("one operation is never skipped")).sum();
    assert!(crashes > 25, "{crashes}");
}

#[test]
fn long_workloads_with_a_refused_step_are_skipped() {
    let left_out = Workload(Groups::One, vec!["mkdir /a", "create /b", "create /b"]);
    assert_eq!(left_out.check(1, u64::MAX), Ok(None));
    let tried = Workload(Groups::One, vec!["mkdir /a", "create /b", "rename /b /a/x"]);
    assert_eq!(tried.check(1, u64::MAX), Ok(Some(0)));
}

#[test]
fn every_crash_of_every_small_workload_of_the_store_is_survived() {
    let stats = store(2).unwrap();
    assert_eq!(stats.workloads, 4 + 16);
    assert!(stats.crashes > 1_000, "{stats:?}");
}

/// The search must fail with each of these bugs.
#[test]
fn planted_bugs_of_the_store_are_found() {
    for bug in
        ["chunk-ack-before-sync", "chunk-compaction-checksums-corrupt-data", "chunk-index-forgets-large-part"]
    {
        assert!(plant::with_bug(bug, || store(3)).is_err(), "{bug} was not found");
    }
}
