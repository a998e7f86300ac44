//! A sample of the exhaustive crash test of a shard. As a unit test of `sim`, it would compile the cluster twice.

use mooseng_sim::exhaustive::{Workload, workloads};

#[test]
fn crashes_of_every_single_operation_are_survived() {
    let mut crashes = 0;
    for (number, workload) in (0..).zip(workloads(1)) {
        crashes += workload.check(number, 9).unwrap().expect("one operation is never skipped");
    }
    assert!(crashes > 300, "{crashes}");
}

#[test]
fn long_workloads_with_a_refused_step_are_skipped() {
    let left_out = Workload(vec!["mkdir /a", "create /b", "create /b"]);
    assert_eq!(left_out.check(1, u64::MAX), Ok(None));
    let tried = Workload(vec!["mkdir /a", "create /b", "rename /b /a/x"]);
    assert_eq!(tried.check(1, u64::MAX), Ok(Some(0)));
}
