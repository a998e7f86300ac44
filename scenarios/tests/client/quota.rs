//! Which calls report buffered data that were dropped for a quota.

use crate::file::{FakeCluster, Mount, TestFile};
use mooseng_client::file::{FileConfig, FileError};
use mooseng_core::env::sleep;
use mooseng_core::namespace::{Caller, Refusal};
use std::time::Duration;

const EDQUOT: Result<(), FileError> = Err(FileError::Refused(Refusal::QuotaExceeded));

fn run<F: Future<Output = ()> + Send + 'static>(test: impl FnOnce(Mount) -> F) {
    FakeCluster::new(1, 3, FileConfig::default()).run(test);
}

fn open(mount: &Mount) -> TestFile {
    mount.open(1, "copies=2")
}

/// Writes at `offset`, and lets the leader refuse that. No call reports it yet.
async fn lose(mount: &Mount, file: &TestFile, offset: u64) {
    file.write(offset, b"lost").await.unwrap();
    mount.meta().commit_error = EDQUOT.err();
    file.commit().await.unwrap();
}

async fn fsync(file: &TestFile) -> Result<(), FileError> {
    let synced = file.fsync().await;
    file.report_loss().and(synced)
}

#[test]
fn a_handle_reports_a_loss_to_one_write_and_one_fsync() {
    run(|mount| async move {
        let file = open(&mount);
        lose(&mount, &file, 0).await;
        assert_eq!([file.write(0, b"a").await, file.write(0, b"b").await], [EDQUOT, Ok(())]);
        assert_eq!([file.flush().await, file.flush().await], [EDQUOT; 2], "close leaves the error");
        assert_eq!([fsync(&file).await, fsync(&file).await, file.flush().await], [EDQUOT, Ok(()), Ok(())]);
        assert_eq!(file.read(0, 9).await.unwrap(), "b");
        assert_eq!(fsync(&open(&mount)).await, Ok(()));
    });
}

#[test]
fn only_an_fsync_hides_a_loss_from_later_handles() {
    run(|mount| async move {
        let file = open(&mount);
        lose(&mount, &file, 0).await;
        assert_eq!([file.write(0, b"a").await, file.flush().await], [EDQUOT; 2]);
        let (first, second) = (open(&mount), open(&mount));
        assert_eq!([first.write(0, b"over").await, first.flush().await], [Ok(()), Ok(())]);
        assert_eq!([fsync(&first).await, fsync(&second).await, fsync(&file).await], [EDQUOT; 3]);
        assert_eq!(fsync(&open(&mount)).await, Ok(()));
    });
}

#[test]
fn a_truncation_cancels_only_losses_that_it_removes_entirely() {
    for (size, expected) in [(100, Ok(())), (101, EDQUOT)] {
        run(|mount| async move {
            let file = open(&mount);
            // More losses than the mount keeps apart.
            for offset in 100..130 {
                lose(&mount, &open(&mount), offset).await;
            }
            file.truncate(&Caller::ROOT, size).await.unwrap();
            assert_eq!(fsync(&open(&mount)).await, expected);
            assert_eq!(fsync(&file).await, expected);
        });
    }
}

#[test]
fn a_loss_outlives_the_last_close_even_if_a_write_has_reported_it() {
    // The write-back timer keeps the state of a closed file for a second.
    for (is_reported, pause_seconds) in [(false, 0), (false, 2), (true, 0), (true, 2)] {
        let mut cluster = FakeCluster::new(1, 3, FileConfig::default());
        let env = cluster.env();
        cluster.run(|mount| async move {
            let file = open(&mount);
            lose(&mount, &file, 0).await;
            if is_reported {
                assert_eq!(file.write(0, b"a").await, EDQUOT);
            }
            assert_eq!(file.flush().await, EDQUOT);
            drop(file);
            sleep(&env, Duration::from_secs(pause_seconds)).await;
            assert_eq!(fsync(&open(&mount)).await, EDQUOT);
        });
    }
}
