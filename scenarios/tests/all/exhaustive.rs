//! A sample of the exhaustive crash test of a shard. As a unit test of `sim`, it would compile the cluster twice.

use mooseng_sim::exhaustive::{Groups, Workload, workloads};

#[test]
fn crashes_of_every_single_operation_are_survived() {
    let mut crashes = 0;
    for (number, workload) in (0..).zip(workloads(Groups::One, 1)) {
        crashes += workload.check(number, 9).unwrap().expect("one operation is never skipped");
    }
    assert!(crashes > 300, "{crashes}");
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
