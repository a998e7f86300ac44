//! Which disk states a power cut can and cannot leave behind.

use super::{A, LIMIT, alone, inject, run_on};
use crate::{Fault, NodeId, Sim};
use bytes::Bytes;
use futures::FutureExt;
use mooseng_core::env::{DiskError, Env, File, OpenMode, sleep};
use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

pub(super) const SEEDS: u64 = 60;

pub(super) async fn create(env: &Env, path: &str, byte: u8, len: usize) -> Arc<dyn File> {
    let file = env.disk().open(path, OpenMode::New).await.unwrap();
    file.write_at(0, Bytes::from(vec![byte; len])).await.unwrap();
    file
}

pub(super) async fn create_durable(env: &Env, path: &str, byte: u8, len: usize) -> Arc<dyn File> {
    let file = create(env, path, byte, len).await;
    file.sync().await.unwrap();
    env.disk().sync_dir("").await.unwrap();
    file
}

pub(super) async fn read_all(env: &Env, path: &str) -> Result<Vec<u8>, DiskError> {
    let file = env.disk().open(path, OpenMode::Existing).await?;
    file.read_at(0, 1 << 20).await.map(Vec::from)
}

/// Runs `before` on a node, injects a fault that restarts it, and reads the file `f`.
pub(super) fn read_after<F>(
    seed: u64,
    before: impl FnOnce(Env) -> F,
    fault: Fault,
) -> Result<Vec<u8>, DiskError>
where
    F: Future<Output = ()> + Send + 'static,
{
    let mut sim = alone(seed);
    run_on(&mut sim, A, before);
    inject(&mut sim, fault, 100);
    read_file(&mut sim, A)
}

/// Reads the file `f` of a node.
pub(super) fn read_file(sim: &mut Sim, node: NodeId) -> Result<Vec<u8>, DiskError> {
    run_on(sim, node, |env| async move { read_all(&env, "f").await })
}

pub(super) fn crash() -> Fault {
    Fault::Crash { node: "a".into(), restart_ms: Some(10) }
}

#[test]
fn synced_data_survives_every_crash() {
    for seed in 0..SEEDS {
        let before = |env| async move { drop(create_durable(&env, "f", 3, 10_000).await) };
        let kept = read_after(seed, before, crash());
        assert_eq!(kept, Ok(vec![3; 10_000]), "seed {seed}");
    }
}

#[test]
fn a_name_that_was_not_synced_may_be_lost() {
    let kept: BTreeSet<bool> = (0..SEEDS)
        .map(|seed| {
            let before = |env: Env| async move {
                create(&env, "f", 3, 100).await.sync().await.unwrap();
            };
            let found = read_after(seed, before, crash());
            if let Ok(bytes) = &found {
                assert_eq!(bytes, &[3; 100], "the file itself was synced");
            }
            found.is_ok()
        })
        .collect();
    assert_eq!(kept, BTreeSet::from([false, true]));
}

#[test]
fn an_unsynced_removal_may_be_lost_and_a_rename_is_atomic() {
    let mut seen = BTreeSet::new();
    for seed in 0..SEEDS {
        let before = |env: Env| async move {
            create_durable(&env, "removed", 1, 100).await;
            create_durable(&env, "final", 2, 600).await;
            create(&env, "new", 3, 600).await.sync().await.unwrap();
            env.disk().rename("new", "final").await.unwrap();
            env.disk().remove("removed").await.unwrap();
        };
        let after = |env: Env| async move {
            (env.disk().list("").await.unwrap(), read_all(&env, "final").await.unwrap())
        };
        let mut sim = alone(seed);
        run_on(&mut sim, A, before);
        inject(&mut sim, crash(), 100);
        let (names, bytes) = run_on(&mut sim, A, after);
        assert!(bytes == [2; 600] || bytes == [3; 600], "seed {seed}: neither the old file nor the new one");
        seen.insert((names, bytes[0]));
    }
    let names = |list: &[&str]| list.iter().map(|name| name.to_string()).collect::<Vec<_>>();
    assert!(seen.contains(&(names(&["final", "removed"]), 2)), "all changes can be lost: {seen:?}");
    assert!(seen.contains(&(names(&["final"]), 3)), "all changes can survive: {seen:?}");
    assert!(seen.contains(&(names(&["final"]), 2)), "the removal can survive alone: {seen:?}");
}

#[test]
fn unsynced_sectors_survive_independently() {
    let (mut mixtures, mut corners) = (0, BTreeSet::new());
    for seed in 0..SEEDS {
        let before = |env: Env| async move {
            let file = create_durable(&env, "f", 1, 8_192).await;
            file.write_at(0, Bytes::from(vec![2; 8_192])).await.unwrap();
        };
        let bytes = read_after(seed, before, crash()).unwrap();
        assert_eq!(bytes.len(), 8_192);
        let sectors: Vec<u8> = bytes.chunks(512).map(|sector| sector[0]).collect();
        assert!(bytes.chunks(512).all(|sector| sector.iter().all(|byte| *byte == sector[0])), "torn sector");
        let new = sectors.iter().filter(|sector| **sector == 2).count();
        corners.insert(new);
        mixtures += usize::from(sectors.windows(2).filter(|pair| pair[0] < pair[1]).count() > 1);
    }
    assert!(corners.contains(&0) && corners.contains(&16), "both extremes must occur: {corners:?}");
    assert!(mixtures > 10, "only {mixtures} of {SEEDS} crashes tore the write in several places");
}

#[test]
fn unsynced_writes_survive_a_kill() {
    for seed in 0..10 {
        let before = |env: Env| async move { drop(create(&env, "f", 4, 5_000).await) };
        let kill = Fault::Kill { node: "a".into(), restart_ms: Some(1) };
        let kept = read_after(seed, before, kill);
        assert_eq!(kept, Ok(vec![4; 5_000]), "seed {seed}: the page cache survives a kill");
    }
}

#[test]
fn an_in_flight_write_may_be_torn() {
    let mut lengths = BTreeSet::new();
    for seed in 0..SEEDS {
        let before = |env: Env| async move {
            let file = create_durable(&env, "f", 1, 4_096).await;
            let env = env.clone();
            env.clone().spawn("writes", async move {
                let _ = file.write_at(0, Bytes::from(vec![2; 4_096])).await;
                env.halt("the write returned before the crash".into());
            });
            // The node crashes after the first poll of the write.
            futures::pending!();
        };
        let mut sim = alone(seed);
        let first = before(sim.env(A));
        sim.spawn(A, "before", first);
        while sim.counts(A).of(super::super::OperationKind::Write) < 2 {
            assert!(sim.step(sim.now() + LIMIT));
        }
        inject(&mut sim, crash(), 20);
        let bytes = read_file(&mut sim, A).unwrap();
        assert!(bytes.iter().all(|byte| matches!(byte, 1 | 2)));
        lengths.insert(bytes.iter().filter(|byte| **byte == 2).count() / 512);
    }
    assert!(lengths.contains(&0) && lengths.len() > 3, "{lengths:?}");
}

#[test]
fn a_dropped_write_may_land_after_a_newer_one_or_never() {
    let mut ends = BTreeSet::new();
    for seed in 0..SEEDS {
        let mut sim = alone(seed);
        let env = sim.env(A);
        let end = sim.run(A, LIMIT, async move {
            let file = create_durable(&env, "f", 1, 512).await;
            let dropped = file.write_at(0, Bytes::from(vec![2; 512])).now_or_never();
            assert!(dropped.is_none(), "the write is still in flight");
            file.write_at(0, Bytes::from(vec![3; 512])).await.unwrap();
            file.sync().await.unwrap();
            let soon = file.read_at(0, 1).await.unwrap()[0];
            sleep(&env, Duration::from_secs(2)).await;
            (soon, file.read_at(0, 1).await.unwrap()[0])
        });
        ends.extend(end);
    }
    assert!(ends.contains(&(3, 3)), "{ends:?}");
    assert!(ends.contains(&(3, 2)), "a dropped write can overwrite a newer, synced one: {ends:?}");
}

#[test]
fn unsynced_growth_may_be_lost_but_exposes_no_foreign_bytes() {
    let mut lengths = BTreeSet::new();
    for seed in 0..SEEDS {
        let before = |env: Env| async move {
            let file = create_durable(&env, "f", 1, 700).await;
            file.set_len(100).await.unwrap();
            file.write_at(900, Bytes::from(vec![2; 300])).await.unwrap();
        };
        let bytes = read_after(seed, before, crash()).unwrap();
        lengths.insert(bytes.len());
        assert!(bytes.iter().all(|byte| matches!(byte, 0..=2)), "seed {seed}");
        assert!(bytes.iter().take(100).all(|byte| *byte == 1), "seed {seed}: untouched bytes changed");
    }
    assert_eq!(lengths, BTreeSet::from([700, 1_200]));
}

#[test]
fn an_extent_holds_the_space_of_a_removed_file() {
    let mut sim = alone(1);
    let env = sim.env(A);
    let used = sim.run(A, LIMIT, async move {
        let disk = env.disk();
        let used = async || {
            let space = disk.space().await.unwrap();
            space.total - space.free
        };
        let extent = create(&env, "f", 1, 40_000).await.extent(0, 40_000).await.unwrap();
        let full = used().await;
        disk.remove("f").await.unwrap();
        let held = used().await;
        drop(extent);
        (full, held, used().await)
    });
    assert_eq!(used, Some((40_960, 40_960, 0)));
}

#[test]
fn an_unsynced_hole_survives_in_any_part() {
    let zeros_after = |seed, syncs: bool| {
        let punch = move |env: Env| async move {
            let file = create_durable(&env, "f", 7, 16_384).await;
            file.punch(4_096, 8_192).await.unwrap();
            if syncs {
                file.sync().await.unwrap();
            }
        };
        let bytes = read_after(seed, punch, Fault::Crash { node: "a".into(), restart_ms: Some(1) }).unwrap();
        assert!(bytes[..4_096] == [7; 4_096] && bytes[12_288..] == [7; 4_096]);
        bytes.iter().filter(|byte| **byte == 0).count()
    };
    let seen = BTreeSet::from_iter((0..SEEDS).map(|seed| zeros_after(seed, false)));
    assert!(seen.contains(&0) && seen.contains(&8_192) && seen.len() > 2, "{seen:?}");
    assert!((0..SEEDS).all(|seed| zeros_after(seed, true) == 8_192));
}

#[test]
fn allocation_takes_space_and_a_hole_returns_it() {
    let mut sim = alone(1);
    inject(&mut sim, Fault::DiskFull { node: "a".into(), free_bytes: 16_384, for_ms: None }, 1);
    run_on(&mut sim, A, |env| async move {
        let file = create(&env, "f", 7, 10).await;
        file.allocate(16_384).await.unwrap();
        assert!(matches!(file.allocate(16_385).await, Err(DiskError::NoSpace { .. })));
        file.write_at(0, vec![7; 16_384].into()).await.unwrap();
        file.punch(1, 12_288).await.unwrap();
        assert_eq!(env.disk().space().await.unwrap().free, 8_192);
    });
}

#[test]
fn a_spinning_disk_serves_one_access_at_a_time() {
    let mut sim = alone(1);
    sim.set_spinning(A);
    run_on(&mut sim, A, |env| async move {
        let file = create(&env, "f", 0, 600_000).await;
        for (offsets, seeks) in [([0, 200_000, 400_000], 1), ([400_000, 200_000, 0], 3)] {
            let start = env.clock().now();
            futures::future::join_all(offsets.map(|offset| file.read_at(offset, 200_000))).await;
            let micros = env.clock().now().since(start).as_micros();
            assert!(micros.abs_diff(3_000 + seeks * 8_000) < 100, "{offsets:?} take {micros} us");
        }
    });
}
