//! Holes, the cache of tables, and the order of a scrub pass.

use super::workload::{DIRECTORY, bytes, formatted, opened, part, put, spinning_config};
use crate::store::{ScrubPosition, Store};
use crate::testing::TestMachine;
use mooseng_core::env::{Machine, sleep};
use std::time::Duration;

const CACHE: &str = "store/tables.cache";
/// Three such parts fill a segment.
const LENGTH: usize = 5_000;

fn path(sequence: u64, suffix: &str) -> String {
    format!("{DIRECTORY}/{sequence:020}.{suffix}")
}

/// Opens the store, runs `body`, and lets the background work end.
fn run(machine: &TestMachine, body: impl AsyncFnOnce(&Store)) {
    machine.finish(async {
        let store = opened(machine, &spinning_config()).await;
        body(&store).await;
        sleep(&machine.env(), Duration::from_secs(1)).await;
    });
}

fn add(machine: &TestMachine, numbers: std::ops::Range<u64>) {
    run(machine, async |store| {
        for number in numbers {
            put(store, part(number), LENGTH).await.unwrap();
        }
    });
}

fn filled(parts: u64) -> TestMachine {
    let machine = formatted(1, &spinning_config());
    add(&machine, 0..parts);
    machine
}

fn delete(machine: &TestMachine, number: u64) {
    run(machine, async |store| drop(store.delete(&[(part(number), 0)]).await.unwrap()));
}

fn has_first_hole(machine: &TestMachine) -> bool {
    machine.dump()[&path(1, "segment")][1_024..5_120] == [0; 4_096]
}

#[test]
fn a_hole_waits_for_the_table_across_a_restart() {
    let machine = filled(2);
    delete(&machine, 0);
    assert!(!has_first_hole(&machine));
    add(&machine, 2..4);
    assert!(has_first_hole(&machine));
}

#[test]
fn a_scan_does_not_report_a_hole_as_damage() {
    let machine = filled(4);
    delete(&machine, 0);
    assert!(has_first_hole(&machine));
    machine.with_images(|images| images.lose(&path(1, "table")));
    let (_, found) = machine.finish(Store::open(&machine.env(), DIRECTORY, spinning_config())).unwrap();
    assert_eq!((found.parts, found.damage), (3, Vec::new()));
}

#[test]
fn a_put_replaces_a_part_that_has_returned_with_a_hole() {
    let machine = filled(4);
    let before = machine.dump();
    delete(&machine, 0);
    machine.alter(&path(2, "segment"), |bytes| bytes.clone_from(&before[&path(2, "segment")]));
    run(&machine, async |store| {
        assert!(store.info(part(0)).is_some() && has_first_hole(&machine));
        put(store, part(0), LENGTH).await.unwrap();
        assert_eq!(store.read_whole(part(0)).await.unwrap().0, bytes(part(0), LENGTH));
    });
}

#[test]
fn a_tombstone_that_opening_missed_deletes_nothing_when_it_moves() {
    let machine = filled(4);
    let first = machine.dump().remove(&path(1, "segment")).unwrap();
    delete(&machine, 0);
    machine.alter(&path(1, "segment"), |bytes| bytes.clone_from(&first));
    machine.with_images(|images| images.unreadable.insert((path(2, "segment"), 11)));
    run(&machine, async |store| {
        assert!(store.info(part(0)).is_some());
        put(store, part(0), LENGTH).await.unwrap();
        sleep(&machine.env(), Duration::from_secs(1)).await;
        machine.with_images(|images| images.unreadable.clear());
        machine.with_images(|images| images.lose(&path(2, "table")));
        assert_eq!(store.compact().await.unwrap().parts_moved, 1);
        assert_eq!(store.read_whole(part(0)).await.unwrap().0, bytes(part(0), LENGTH));
    });
}

#[test]
fn only_the_loss_of_the_cache_makes_opening_read_each_table() {
    let operations = |machine: &TestMachine, parts| {
        run(machine, async |store| assert_eq!(store.usage().parts, parts));
        machine.operations().0
    };
    let few = operations(&filled(4), 4);
    let machine = filled(61);
    assert_eq!(operations(&machine, 61), few);
    machine.alter(CACHE, |bytes| bytes[1_000] ^= 1);
    assert!(operations(&machine, 61) > few + 20);
    assert_eq!(operations(&machine, 61), few);
}

#[test]
fn a_cached_table_never_stands_for_a_new_segment_of_its_number() {
    let machine = filled(10);
    for name in machine.dump().keys().filter(|name| **name > path(2, "") && *name != CACHE) {
        machine.with_images(|images| images.lose(name));
    }
    add(&machine, 20..30);
    run(&machine, async |store| {
        let found = store.inventory(None, usize::MAX).0.into_iter().map(|info| info.part);
        assert!(found.eq((0..3).chain(20..30).map(part)));
    });
}

#[test]
fn the_cache_shrinks_with_the_store() {
    let machine = filled(31);
    run(&machine, async |store| {
        store.delete(&Vec::from_iter((0..24).map(|number| (part(number), 0)))).await.unwrap();
        while store.compact().await.unwrap().segments > 0 {}
    });
    let files = machine.dump();
    let live: usize =
        files.iter().filter(|(name, _)| name.ends_with(".table")).map(|(_, bytes)| bytes.len()).sum();
    assert!((live..=2 * live).contains(&files[CACHE].len()));
}

#[test]
fn a_scrub_pass_visits_each_part_once_and_ends_under_writes() {
    let machine = filled(8);
    run(&machine, async |store| {
        for number in 8..11 {
            put(store, part(number), 9_000).await.unwrap();
        }
        machine.alter(&path(1, "table"), |bytes| bytes[70] ^= 1);
        let mut position = ScrubPosition::START;
        let mut visited = Vec::new();
        for step in 10..15 {
            let (parts, next) = store.scrub_step(position).await;
            visited.extend(parts.iter().map(|info| info.part));
            position = ScrubPosition::decode(&next.encode()).unwrap();
            for number in step * 4..step * 4 + 4 {
                put(store, part(number), LENGTH).await.unwrap();
            }
        }
        assert_eq!(visited, [6, 7, 3, 4, 5, 0, 1, 2, 8, 9, 10].map(part));
        assert_eq!(position, ScrubPosition::START);
    });
}
