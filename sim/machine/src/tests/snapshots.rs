//! Concurrent operations on a snapshot directory.

use super::{A, alone, run_on};
use bytes::Bytes;
use mooseng_core::id::GroupId;
use mooseng_storage::{SnapshotWriter, snapshot};

#[test]
fn a_partial_snapshot_may_vanish_during_the_cleanup() {
    let both_succeed = run_on(&mut alone(1), A, |env| async move {
        snapshot::open_directory(&env, "group").await.unwrap();
        for index in 1..=8 {
            SnapshotWriter::create(&env, "group", GroupId(1), index, 1, Bytes::new()).await.unwrap();
        }
        let clean = || snapshot::remove_unfinished(&env, "group");
        futures::future::try_join(clean(), clean()).await.is_ok()
    });
    assert!(both_succeed);
}
