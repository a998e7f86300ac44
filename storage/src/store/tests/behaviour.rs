//! Tests normal operation and a full disk.

use super::workload::{DIRECTORY, bytes, config, formatted, opened, part, put, with_store};
use crate::store::{DeleteOutcome, Health, Sealed, Store, StoreConfig, StoreError};
use crate::testing::{Faults, MachineEnd};
use futures::future::join_all;
use mooseng_core::checksum::{leaves, root};
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{Body, Machine, sleep};
use std::time::Duration;

#[test]
fn parts_are_readable_after_a_restart() {
    let machine = formatted(1, &config());
    let lengths = [0, 1, 4_095, 4_096, 4_097, 6_000, 6_001, 12_288, 20_000];
    with_store(&machine, async |store| {
        for (number, length) in lengths.into_iter().enumerate() {
            put(&store, part(number as u64), length).await.unwrap();
        }
    });
    with_store(&machine, async |store| {
        for (number, length) in lengths.into_iter().enumerate() {
            let part = part(number as u64);
            let (data, sums) = store.read_whole(part).await.unwrap();
            assert_eq!((data.clone(), sums), (bytes(part, length), leaves(part, 0, &data)));
            assert_eq!(store.verify(part).await, Ok(Health::Good));
            let found = store.read(part, 4_096, 1).await.unwrap();
            assert_eq!(found.part_length as usize, length);
            assert_eq!(found.sums, leaves(part, 1, &data[data.len().min(4_096)..data.len().min(8_192)]));
            assert_eq!(matches!(found.data, Body::Extent(_)), length > 4_096);
        }
        assert_eq!(store.usage().parts, lengths.len() as u64);
        assert_eq!(store.usage().bytes, lengths.iter().sum::<usize>() as u64);
    });
}

#[test]
fn large_parts_spread_over_directories_and_fill_gaps() {
    let machine = formatted(1, &config());
    let parts_in = async |directory: &str| {
        let names = machine.env().disk().list(&format!("{DIRECTORY}/{directory}")).await.unwrap();
        names.iter().filter(|name| name.ends_with(".part")).count()
    };
    with_store(&machine, async |store| {
        for number in 0..7 {
            put(&store, part(number), 9_000).await.unwrap();
        }
        store.delete(&[(part(4), 0)]).await.unwrap();
    });
    with_store(&machine, async |store| {
        put(&store, part(7), 9_000).await.unwrap();
        assert_eq!(
            [parts_in("parts").await, parts_in("parts/1").await, parts_in("parts/2").await],
            [3, 3, 1]
        );
        assert_eq!(store.read_whole(part(6)).await.unwrap().0, bytes(part(6), 9_000));
    });
}

#[test]
fn put_is_idempotent_and_rejects_different_data() {
    let machine = formatted(1, &config());
    with_store(&machine, async |store| {
        for length in [500, 10_000] {
            let part = part(length);
            let data = bytes(part, length as usize);
            let sums = leaves(part, 0, &data);
            let first = store.put(part, ContentId::TRUSTED, sums.clone(), data.clone()).await.unwrap();
            assert_eq!(first, Sealed { root: root(part, length, &sums), incarnation: first.incarnation });
            assert_eq!(
                store.put(part, ContentId::TRUSTED, sums.clone(), data.clone()).await,
                Ok(first),
                "put is idempotent"
            );
            let other = data.slice(..data.len() - 1);
            let refused = store.put(part, ContentId::TRUSTED, leaves(part, 0, &other), other).await;
            assert_eq!(refused, Err(StoreError::Conflict));
            assert_eq!(
                store.put(part, ContentId::TRUSTED, leaves(part, 1, &data), data).await,
                Err(StoreError::Mismatch)
            );
        }
        assert_eq!(store.usage().parts, 2);
    });
}

#[test]
fn a_deleted_part_can_be_stored_again_with_a_new_incarnation() {
    let machine = formatted(1, &config());
    with_store(&machine, async |store| {
        for (part, length) in [(part(1), 500), (part(2), 10_000)] {
            let first = put(&store, part, length).await.unwrap();
            assert_eq!(store.delete(&[(part, first ^ 1)]).await, Ok(vec![DeleteOutcome::Conflict]));
            assert_eq!(store.delete(&[(part, first), (part, 0)]).await.unwrap()[0], DeleteOutcome::Done);
            assert_eq!(store.delete(&[(part, 0)]).await, Ok(vec![DeleteOutcome::Absent]));
            assert_eq!(store.read_whole(part).await, Err(StoreError::Absent));
            let second = put(&store, part, length).await.unwrap();
            assert_ne!(first, second);
            assert_eq!(
                store.delete(&[(part, first)]).await,
                Ok(vec![DeleteOutcome::Conflict]),
                "a late request"
            );
        }
        let (stored, complete) = store.inventory(Some(part(1)), 1);
        assert_eq!((stored.len(), stored[0].part, complete), (1, part(2), true));
    });
}

#[test]
fn concurrent_puts_share_a_sync() {
    let config = StoreConfig { segment_bytes: 65_536, ..config() };
    let machine = formatted(1, &config);
    machine.finish(async {
        let _store = opened(&machine, &config).await;
        sleep(&machine.env(), Duration::from_secs(1)).await;
    });
    let opening = {
        machine.finish(async { drop(opened(&machine, &config).await) });
        machine.operations().1
    };
    machine.finish(async {
        let store = opened(&machine, &config).await;
        let puts = join_all((0..40).map(|number| put(&store, part(number), 300))).await;
        assert!(puts.iter().all(Result::is_ok));
    });
    let syncs = machine.operations().1 - opening;
    assert!(syncs <= 6, "{syncs} syncs for 40 parts");
}

#[test]
fn the_space_of_deleted_parts_is_reclaimed() {
    let machine = formatted(1, &config());
    with_store(&machine, async |store| {
        for round in 0..30 {
            for number in 0..8 {
                put(&store, part(round * 8 + number), 3_000).await.unwrap();
                put(&store, part(10_000 + round * 8 + number), 9_000).await.unwrap();
            }
            let is_deleted = |number: &u64| round % 5 > 0 || *number > 0;
            let gone: Vec<_> = (0..8)
                .filter(is_deleted)
                .flat_map(|number| [part(round * 8 + number), part(10_000 + round * 8 + number)])
                .map(|part| (part, 0))
                .collect();
            store.delete(&gone).await.unwrap();
            while store.compact().await.unwrap().segments > 0 {}
        }
        assert_eq!(store.usage().parts, 12);
        assert!(store.usage().segments <= 6, "{:?}", store.usage());
        sleep(&machine.env(), Duration::from_secs(1)).await;
    });
    let names: Vec<String> = machine.dump().into_keys().collect();
    assert_eq!(names.iter().filter(|name| name.ends_with(".part")).count(), 6, "{names:?}");
    assert!(names.len() < 24, "{names:?}");
    assert_eq!(machine.finish(async { opened(&machine, &config()).await.usage().parts }), 12);
}

#[test]
fn a_full_disk_rejects_puts_until_parts_are_deleted() {
    let machine = formatted(1, &config());
    with_store(&machine, async |store| {
        sleep(&machine.env(), Duration::from_secs(1)).await;
        let used: usize = machine.dump().values().map(Vec::len).sum();
        machine.with_images(|images| images.bytes_max = Some(used + 30_000));
        let mut stored = Vec::new();
        let mut refused = 0;
        for number in 0..40 {
            match put(&store, part(number), if number % 2 == 0 { 5_000 } else { 7_000 }).await {
                Ok(_) => stored.push((part(number), 0)),
                Err(StoreError::NoSpace) => refused += 1,
                Err(error) => panic!("{error}"),
            }
        }
        assert!(stored.len() > 4 && refused > 10, "{} stored, {refused} refused", stored.len());
        for (part, _) in &stored {
            assert_eq!(store.verify(*part).await, Ok(Health::Good));
        }
        let outcomes = store.delete(&stored).await.unwrap();
        assert!(outcomes.iter().all(|outcome| *outcome == DeleteOutcome::Done));
        while store.compact().await.unwrap().segments > 0 {}
        sleep(&machine.env(), Duration::from_secs(1)).await;
        for number in 100..103 {
            put(&store, part(number), 5_000).await.unwrap();
        }
    });
}

/// Covers parts so large that a segment fits only one, and small parts written one per batch.
#[test]
fn compaction_terminates() {
    let large = StoreConfig { segment_bytes: 16 << 10, small_bytes_max: 8 << 10, ..config() };
    let small = StoreConfig { segment_bytes: 64 << 10, ..config() };
    for (config, length, moves_max) in [(large, 7_900, 2), (small, 40, 20)] {
        let machine = formatted(1, &config);
        machine.finish(async {
            let store = opened(&machine, &config).await;
            for number in 0..400 {
                put(&store, part(number), length).await.unwrap();
            }
            let mut moves = 0;
            while store.compact().await.unwrap().segments > 0 {
                moves += 1;
                assert!(moves <= moves_max, "segments of {length}-byte parts are compacted forever");
            }
            assert_eq!(store.usage().parts, 400);
        });
    }
}

#[test]
fn format_refuses_an_existing_store_and_open_requires_one() {
    let machine = formatted(1, &config());
    machine.finish(async {
        let again = Store::format(&machine.env(), DIRECTORY, &config()).await.unwrap_err();
        assert!(again.to_string().contains("a chunk store already exists; open it"), "{again}");
        let Err(nothing) = Store::open(&machine.env(), "elsewhere", config()).await else {
            panic!("open created a store")
        };
        assert!(nothing.to_string().ends_with("not found; format the data directory first"), "{nothing}");
        let odd = StoreConfig { small_bytes_max: 20_000, ..config() };
        let Err(refused) = Store::open(&machine.env(), DIRECTORY, odd).await else { panic!("opened") };
        assert!(refused.to_string().starts_with("small_bytes_max: a part of 20000 bytes"), "{refused}");
    });
}

#[test]
fn a_failed_sync_stops_the_server() {
    for length in [500, 10_000] {
        let machine = formatted(1, &config());
        with_store(&machine, async |store| {
            sleep(&machine.env(), Duration::from_secs(1)).await;
            drop(store);
        });
        let faults = Faults { fail_sync_at: Some(3), ..Faults::default() };
        let end = machine.run(faults, async {
            let store = opened(&machine, &config()).await;
            loop {
                for number in 0.. {
                    put(&store, part(number), length).await.unwrap();
                }
            }
        });
        let MachineEnd::Halted(why) = end else { panic!("{length}: the server did not halt") };
        assert!(why.contains("so this server stops"), "{why}");
    }
}
