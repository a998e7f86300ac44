//! Rare races and restarts that random runs do not reach.

use super::workload::{DIRECTORY, config, formatted, opened, part, put, with_store};
use crate::store::{Health, Store, StoreConfig, StoreError};
use crate::testing::{Faults, MachineEnd};
use futures::FutureExt;
use futures::future::join;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{Machine, sleep};
use std::pin::pin;
use std::time::Duration;

/// Long enough for all background work to finish.
const PAUSE: Duration = Duration::from_secs(1);

#[test]
fn a_table_that_becomes_readable_again_hides_no_part() {
    let machine = formatted(1, &config());
    with_store(&machine, async |store| put(&store, part(1), 500).await.unwrap());
    // Like a crash right after a rotation, this leaves the last written segment with a table.
    machine.finish(async {
        let _store = opened(&machine, &StoreConfig { segment_bytes: 32 << 10, ..config() }).await;
        sleep(&machine.env(), PAUSE).await;
    });
    let table = "store/00000000000000000001.table".to_owned();
    machine.with_images(|images| images.unreadable.insert((table, 0)));
    with_store(&machine, async |store| put(&store, part(2), 500).await.unwrap());
    machine.with_images(|images| images.unreadable.clear());
    with_store(&machine, async |store| assert_eq!(store.verify(part(2)).await, Ok(Health::Good)));
}

#[test]
fn an_empty_segment_with_an_unreadable_table_is_not_reused() {
    let machine = formatted(1, &config());
    with_store(&machine, async |_store| sleep(&machine.env(), PAUSE).await);
    // A read error makes the last prepared segment look written, so it gets an empty table.
    let segment = "store/00000000000000000003.segment".to_owned();
    machine.with_images(|images| images.unreadable.insert((segment, 5)));
    with_store(&machine, async |_store| sleep(&machine.env(), PAUSE).await);
    let table = "store/00000000000000000003.table".to_owned();
    assert!(machine.dump().contains_key(&table));
    machine.with_images(|images| images.unreadable = [(table, 0)].into());
    with_store(&machine, async |store| put(&store, part(1), 500).await.unwrap());
    machine.with_images(|images| images.unreadable.clear());
    with_store(&machine, async |store| assert_eq!(store.verify(part(1)).await, Ok(Health::Good)));
}

#[test]
fn the_last_batch_becomes_durable_although_a_prepared_segment_is_damaged() {
    let machine = formatted(1, &config());
    with_store(&machine, async |_store| sleep(&machine.env(), PAUSE).await);
    // Opening syncs two directories. The third sync fails and leaves the batch in the page cache.
    let faults = Faults { fail_sync_at: Some(2), ..Faults::default() };
    let end = machine.run(faults, async { put(&opened(&machine, &config()).await, part(1), 500).await });
    assert!(matches!(end, MachineEnd::Halted(_)), "{end:?}");
    machine.alter("store/00000000000000000002.segment", |bytes| bytes[5_000] ^= 1);
    with_store(&machine, async |store| put(&store, part(1), 500).await.unwrap());
    machine.lose_power();
    with_store(&machine, async |store| assert_eq!(store.verify(part(1)).await, Ok(Health::Good)));
}

#[test]
fn a_file_that_is_removed_while_it_is_opened_is_not_cached() {
    let machine = formatted(1, &config());
    with_store(&machine, async |store| {
        put(&store, part(1), 10_000).await.unwrap();
        let entry = store.shared.entry(part(1)).unwrap().unwrap();
        sleep(&machine.env(), PAUSE).await;
        machine.with_images(|images| images.next_open_delay = Some(2 * PAUSE));
        let delete = async {
            sleep(&machine.env(), PAUSE).await;
            store.delete(&[(part(1), 0)]).await.unwrap();
        };
        join(store.read_whole(part(1)), delete).await.0.unwrap();
        assert!(store.shared.file(part(1), &entry).await.is_err());
    });
}

#[test]
fn a_write_that_waits_for_a_segment_waits_for_the_disk() {
    let machine = formatted(1, &config());
    with_store(&machine, async |store| {
        sleep(&machine.env(), PAUSE).await;
        let hung_allocator = store.shared.preparing.lock().await;
        let puts = async {
            for number in 0..8 {
                put(&store, part(number), 6_000).await.unwrap();
            }
        };
        let check = async {
            sleep(&machine.env(), PAUSE).await;
            assert!(store.syncs().is_waiting());
            drop(hung_allocator);
        };
        join(puts, check).await;
        assert!(!store.syncs().is_waiting());
    });
}

#[test]
fn filling_a_large_segment_shows_progress() {
    let config = StoreConfig { segment_bytes: 8 << 20, ..config() };
    let machine = formatted(1, &config);
    machine.finish(async {
        let store = opened(&machine, &config).await;
        sleep(&machine.env(), PAUSE).await;
        assert_eq!(store.syncs().ended, 4, "two segments, each after 8 MiB and when it is complete");
    });
}

#[test]
fn a_read_during_a_deletion_reports_no_damage() {
    let sees_no_damage = |seed| {
        let machine = formatted(seed, &config());
        with_store(&machine, async |store| {
            let parts = Vec::from_iter((0..8).map(|number| (part(number), 0)));
            for (part, _) in &parts {
                put(&store, *part, 10_000).await.unwrap();
            }
            let read = async {
                // Takes long enough for the first file to disappear.
                store.verify(part(7)).await.unwrap();
                store.verify(part(0)).await
            };
            join(store.delete(&parts), read).await.1 != Ok(Health::Bad)
        })
    };
    assert!((1..=20).all(sees_no_damage));
}

#[test]
fn compaction_skips_a_part_that_is_larger_than_new_segments() {
    let before = StoreConfig { segment_bytes: 64 << 10, small_bytes_max: 20_000, ..config() };
    let machine = formatted(1, &before);
    machine.finish(async { put(&opened(&machine, &before).await, part(1), 20_000).await.unwrap() });
    with_store(&machine, async |store| {
        assert_eq!(store.compact().await.unwrap().segments, 0);
        store.delete(&[(part(1), 0)]).await.unwrap();
        assert_eq!(store.compact().await.unwrap().segments, 1);
    });
}

#[test]
fn a_part_is_found_intact_while_it_moves() {
    let is_found = |steps_before_move| {
        let machine = formatted(1, &config());
        machine.finish(async {
            let store = opened(&machine, &StoreConfig { files_open_max: 1, ..config() }).await;
            for number in 0..3 {
                put(&store, part(number), 6_000).await.unwrap();
            }
            store.delete(&[(part(1), 0)]).await.unwrap();
            let mut find = pin!(store.find_intact(part(0), ContentId::TRUSTED, 6_000));
            for _ in 0..steps_before_move {
                assert_eq!(find.as_mut().now_or_never(), None);
                // Evicts the handle of the first segment.
                store.verify(part(2)).await.unwrap();
                sleep(&machine.env(), PAUSE).await;
            }
            assert_eq!(store.compact().await.unwrap().parts_moved, 1);
            matches!(find.await, Ok(Some(_)))
        })
    };
    assert!((0..=5).all(is_found));
}

#[test]
fn an_io_error_during_a_repeated_put_is_not_a_conflict() {
    let machine = formatted(1, &config());
    with_store(&machine, async |store| {
        let incarnation = put(&store, part(1), 500).await.unwrap();
        sleep(&machine.env(), PAUSE).await;
        machine.with_images(|images| images.next_open_fails = true);
        let repeated = put(&store, part(1), 500).await;
        assert!(matches!(repeated, Err(StoreError::Busy(_))), "{repeated:?}");
        assert_eq!(put(&store, part(1), 500).await, Ok(incarnation));
    });
}

#[test]
fn a_store_opens_without_space_for_a_segment() {
    let machine = formatted(1, &config());
    with_store(&machine, async |store| {
        put(&store, part(1), 500).await.unwrap();
        sleep(&machine.env(), PAUSE).await;
    });
    machine.with_images(|images| {
        images.lose("store/00000000000000000002.segment");
        images.lose("store/00000000000000000003.segment");
        images.bytes_max = Some(20_000);
    });
    // A torn write closes the only segment.
    machine.alter("store/00000000000000000001.segment", |bytes| bytes[2_000] ^= 1);
    // The first restart scans the segment, and the second reads its table.
    for frees_space in [false, true] {
        machine.finish(async {
            let (store, _) = Store::open(&machine.env(), DIRECTORY, config()).await.unwrap();
            assert_eq!(store.verify(part(1)).await, Ok(Health::Good));
            assert_eq!(put(&store, part(2), 500).await, Err(StoreError::NoSpace));
            sleep(&machine.env(), PAUSE).await;
            if frees_space {
                machine.with_images(|images| images.bytes_max = None);
                put(&store, part(2), 500).await.unwrap();
            }
        });
    }
    machine.lose_power();
    with_store(&machine, async |store| assert_eq!(store.usage().parts, 2));
}

#[test]
fn puts_do_not_use_the_reserve_after_a_torn_write() {
    let machine = formatted(1, &config());
    // The disk fits the active segment and the reserve.
    machine.with_images(|images| images.bytes_max = Some(40_000));
    with_store(&machine, async |store| {
        put(&store, part(0), 500).await.unwrap();
        sleep(&machine.env(), PAUSE).await;
    });
    // A torn write closes the active segment, so the reserve replaces it.
    machine.alter("store/00000000000000000001.segment", |bytes| bytes[2_000] ^= 1);
    with_store(&machine, async |store| {
        sleep(&machine.env(), PAUSE).await;
        // At one sector each, these puts would fill the segment.
        for number in 1..40 {
            assert_eq!(put(&store, part(number), 100).await, Err(StoreError::NoSpace));
        }
        store.delete(&[(part(0), 0)]).await.unwrap();
        assert_eq!(store.compact().await.unwrap().segments, 1);
        put(&store, part(1), 100).await.unwrap();
    });
}

#[test]
fn a_full_store_with_only_large_parts_survives_a_new_segment_size() {
    let machine = formatted(1, &config());
    machine.with_images(|images| images.bytes_max = Some(70_000));
    with_store(&machine, async |store| put(&store, part(1), 10_000).await.unwrap());
    // The first restart removes unused segments, and has no space for a new one.
    for _ in 0..2 {
        machine.finish(async {
            let store = opened(&machine, &StoreConfig { segment_bytes: 64 << 10, ..config() }).await;
            assert_eq!(store.verify(part(1)).await, Ok(Health::Good));
            sleep(&machine.env(), PAUSE).await;
        });
    }
}
