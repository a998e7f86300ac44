//! Tests that damaged parts are detected, quarantined and reported without affecting other parts. Their
//! intact leaves are still served, and their data stays until they are deleted.

use super::workload::{DIRECTORY, bytes, config, formatted, part, put, with_store};
use crate::error::StorageError;
use crate::store::{Health, Store, StoreError};
use crate::testing::TestMachine;
use mooseng_core::checksum::{leaf, leaves};
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{Body, Machine, sleep};
use std::time::Duration;

const PARTS: u64 = 20;
const LENGTH: usize = 3_000;
const LARGE: u64 = 100;

/// Twenty small parts and a large one, in several segments with tables.
fn filled() -> TestMachine {
    let machine = formatted(1, &config());
    with_store(&machine, async |store| {
        for number in 0..PARTS {
            put(&store, part(number), LENGTH).await.unwrap();
        }
        put(&store, part(LARGE), 10_000).await.unwrap();
        sleep(&machine.env(), Duration::from_secs(1)).await;
    });
    machine
}

/// Opens the store and replaces its bad parts. Returns the counts of good, bad and absent parts, and the
/// damage reported on opening.
fn check_and_repair(machine: &TestMachine) -> ([u64; 3], Vec<String>) {
    machine.finish(async {
        let (store, opened) = Store::open(&machine.env(), DIRECTORY, config()).await.unwrap();
        let mut counts = [0; 3];
        for number in (0..PARTS).chain([LARGE]) {
            let health = store.verify(part(number)).await.unwrap();
            counts[health as usize] += 1;
            if health == Health::Bad {
                assert_eq!(store.read_whole(part(number)).await, Err(StoreError::Damaged));
                let again = put(&store, part(number), if number == LARGE { 10_000 } else { LENGTH }).await;
                assert!(again.is_ok(), "a good copy replaces a bad one");
                assert_eq!(store.verify(part(number)).await, Ok(Health::Good));
            }
        }
        (
            counts,
            opened.damage.into_iter().map(|damage| format!("{}: {}", damage.file, damage.what)).collect(),
        )
    })
}

fn find(machine: &TestMachine, path: &str, number: u64) -> usize {
    let data = bytes(part(number), LENGTH);
    let image = machine.dump()[path].clone();
    image.windows(64).position(|window| window == &data[..64]).unwrap()
}

const FIRST: &str = "store/00000000000000000001.segment";
const TABLE: &str = "store/00000000000000000001.table";

#[test]
fn a_corrupt_part_is_detected_and_others_are_unaffected() {
    let machine = filled();
    let at = find(&machine, FIRST, 1);
    machine.alter(FIRST, |bytes| bytes[at + 7] ^= 4);
    assert_eq!(check_and_repair(&machine), ([PARTS, 1, 0], Vec::new()));
    assert_eq!(check_and_repair(&machine), ([PARTS + 1, 0, 0], Vec::new()), "the bad part was replaced");
}

#[test]
fn an_unreadable_sector_damages_only_its_part() {
    let machine = filled();
    let at = find(&machine, FIRST, 1);
    machine.with_images(|images| images.unreadable.insert((FIRST.to_owned(), at / 512 + 1)));
    let (counts, damage) = check_and_repair(&machine);
    assert_eq!((counts, damage), ([PARTS, 1, 0], Vec::new()));
}

#[test]
fn an_unreadable_part_does_not_block_compaction() {
    let machine = filled();
    let at = find(&machine, FIRST, 1);
    machine.with_images(|images| images.unreadable.insert((FIRST.to_owned(), at / 512 + 1)));
    with_store(&machine, async |store| {
        let before = store.usage().segments;
        let kept = [0, 1, 7, 13, PARTS - 1];
        keep_only(&store, &kept).await;
        let usage = store.usage();
        assert!(usage.segments < before && usage.segments <= 4, "{before} segments, then {usage:?}");
        for number in kept {
            let health = if number == 1 { Health::Bad } else { Health::Good };
            assert_eq!(store.verify(part(number)).await, Ok(health), "part {number}");
        }
    });
}

/// Deletes all small parts except `kept`, then compacts until no candidate remains.
async fn keep_only(store: &Store, kept: &[u64]) {
    let gone = (0..PARTS).filter(|number| !kept.contains(number)).map(|number| (part(number), 0));
    store.delete(&gone.collect::<Vec<_>>()).await.unwrap();
    compact_all(store).await;
}

async fn compact_all(store: &Store) {
    let mut rounds = 0;
    while store.compact().await.unwrap().segments > 0 {
        rounds += 1;
        assert!(rounds <= 20, "the same segments are compacted forever");
    }
}

/// A read error can be transient.
#[test]
fn a_part_that_verifies_again_leaves_quarantine() {
    for by_compaction in [false, true] {
        let machine = filled();
        let sector = (FIRST.to_owned(), find(&machine, FIRST, 1) / 512 + 1);
        with_store(&machine, async |store| {
            machine.with_images(|images| images.unreadable.insert(sector.clone()));
            assert_eq!(store.verify(part(1)).await, Ok(Health::Bad));
            assert_eq!((store.usage().damaged, store.quarantined_since(0, 9)), (1, vec![(1, part(1))]));
            machine.with_images(|images| images.unreadable.remove(&sector));
            if by_compaction {
                keep_only(&store, &[1, 3]).await;
            } else {
                assert_eq!(store.verify(part(1)).await, Ok(Health::Good));
            }
            assert_eq!((store.usage().damaged, store.quarantined_since(0, 9)), (0, Vec::new()));
            assert_eq!(store.read_whole(part(1)).await.unwrap().0, bytes(part(1), LENGTH));
        });
        let is_there = machine.dump().contains_key(FIRST);
        assert_eq!(is_there, !by_compaction, "compaction moves a part that verifies");
    }
}

#[test]
fn a_disk_that_cannot_be_read_for_a_while_loses_nothing() {
    let machine = filled();
    with_store(&machine, async |store| {
        let sectors = (0..32).map(|sector| (FIRST.to_owned(), sector));
        machine.with_images(|images| images.unreadable.extend(sectors));
        keep_only(&store, &[1, 3, 9]).await;
        assert_eq!(store.usage().damaged, 2);
        machine.with_images(|images| images.unreadable.clear());
        for number in [1, 3, 9] {
            assert_eq!(store.verify(part(number)).await, Ok(Health::Good), "part {number}");
        }
        compact_all(&store).await;
        for number in [1, 3, 9] {
            assert_eq!(store.read_whole(part(number)).await.unwrap().0, bytes(part(number), LENGTH));
        }
    });
    assert!(!machine.dump().contains_key(FIRST), "the segment is compacted");
}

/// Other copies may be damaged elsewhere, so this one may hold the only intact copy of a leaf.
#[test]
fn leaves_of_a_damaged_part_that_verify_are_served() {
    for (length, is_readable) in [(6_000, true), (6_000, false), (10_000, true), (10_000, false)] {
        let machine = formatted(1, &config());
        with_store(&machine, async |store| {
            put(&store, part(1), length).await.unwrap();
            let data = bytes(part(1), length);
            let position = |image: &Vec<u8>| image.windows(64).position(|window| window == &data[..64]);
            let files = machine.dump();
            let (path, at) =
                files.iter().find_map(|(path, image)| Some((path.clone(), position(image)?))).unwrap();
            let bad = at + 5_000;
            machine.with_images(|images| match is_readable {
                true => images.alter(&path, |bytes| bytes[bad] ^= 1),
                false => assert!(images.unreadable.insert((path.clone(), bad / 512))),
            });
            assert_eq!(store.verify(part(1)).await, Ok(Health::Bad));
            let found = store.read(part(1), 0, length as u32).await.unwrap();
            let Body::Bytes(served) = found.data else { panic!("a damaged part is read by the store") };
            assert_eq!(served.len(), length);
            for (number, bytes) in served.chunks(4_096).enumerate() {
                let verifies = leaf(part(1), number as u64, bytes) == found.sums[number];
                assert_eq!(verifies, number != 1, "leaf {number} of {length} bytes");
                assert!(!verifies || bytes == &data[number * 4_096..][..bytes.len()]);
            }
            assert_eq!(store.read(part(1), 4_096, 1).await.map(drop), Err(StoreError::Damaged));
            assert_eq!(store.read_whole(part(1)).await, Err(StoreError::Damaged));
        });
    }
}

#[test]
fn compaction_does_not_move_a_corrupt_part() {
    let machine = filled();
    let at = find(&machine, FIRST, 1);
    machine.alter(FIRST, |bytes| bytes[at + 7] ^= 4);
    with_store(&machine, async |store| {
        store.delete(&[(part(0), 0), (part(2), 0)]).await.unwrap();
        compact_all(&store).await;
        assert_eq!(store.verify(part(1)).await, Ok(Health::Bad));
        assert_eq!(store.usage().damaged, 1);
        assert_eq!(store.verify(part(3)).await, Ok(Health::Good));
        let image = machine.dump()[FIRST].clone();
        let stays = image[at + 64..at + LENGTH] == bytes(part(1), LENGTH)[64..];
        assert!(stays, "its bytes stay until it is deleted");
        store.delete(&[(part(1), 0)]).await.unwrap();
        assert_eq!((store.usage().damaged, store.verify(part(1)).await), (0, Ok(Health::Absent)));
        compact_all(&store).await;
    });
    let names = machine.dump();
    assert!(!names.contains_key(FIRST) && !names.contains_key(TABLE));
}

#[test]
fn a_segment_without_a_valid_table_is_scanned() {
    for lose in [true, false] {
        let machine = filled();
        machine.with_images(|images| {
            if lose { images.lose(TABLE) } else { images.alter(TABLE, |bytes| bytes[60] ^= 1) }
        });
        let (counts, damage) = check_and_repair(&machine);
        assert_eq!(counts, [PARTS + 1, 0, 0]);
        let expected = format!("{TABLE}: corrupt table; scanning its segment instead");
        assert_eq!(damage, if lose { Vec::new() } else { vec![expected] });
    }
}

#[test]
fn a_corrupt_batch_loses_only_its_own_parts() {
    let machine = filled();
    machine.with_images(|images| {
        images.lose(TABLE);
        images.alter(FIRST, |bytes| bytes[512 + 50] ^= 1);
    });
    let ([good, bad, absent], damage) = check_and_repair(&machine);
    assert!(good >= PARTS - 2 && bad == 0 && absent >= 1, "{good} {bad} {absent}");
    assert_eq!(damage.len(), 1, "{damage:?}");
    assert!(damage[0].contains("bytes 512 to") && damage[0].ends_with("are corrupt; their parts are lost"));
}

#[test]
fn a_lost_segment_is_reported_and_others_stay_readable() {
    for (lost, line) in [
        (FIRST, "missing; its parts are lost on this server"),
        (TABLE, "corrupt header; its parts are lost on this server"),
    ] {
        let machine = filled();
        machine.with_images(|images| {
            images.lose(lost);
            if lost == TABLE {
                images.alter(FIRST, |bytes| bytes[20] ^= 1);
            }
        });
        let ([good, bad, absent], damage) = check_and_repair(&machine);
        assert!(good > 10 && bad == 0 && absent > 2, "{good} {bad} {absent}");
        assert_eq!(damage, [format!("{FIRST}: {line}")]);
    }
}

#[test]
fn a_truncated_or_corrupt_large_part_is_quarantined() {
    let machine = filled();
    let path = machine.dump().into_keys().find(|path| path.ends_with(".part")).unwrap();
    let whole = machine.dump()[&path].clone();
    for at in (0..whole.len()).step_by(97).chain([10_000, whole.len() - 1]) {
        if (10_000..12_288).contains(&at) {
            continue;
        }
        let machine = machine.copy(1);
        machine.alter(&path, |bytes| bytes[at] ^= 0x20);
        assert_eq!(check_and_repair(&machine).0, [PARTS, 1, 0], "byte {at}");
    }
    for length in [0, 5_000, 12_288, whole.len() - 1] {
        let machine = machine.copy(1);
        machine.alter(&path, |bytes| bytes.truncate(length));
        assert_eq!(check_and_repair(&machine).0, [PARTS, 1, 0], "truncated to {length}");
    }
    machine.with_images(|images| images.lose(&path));
    assert_eq!(check_and_repair(&machine).0, [PARTS, 0, 1]);
}

#[test]
fn another_stores_segment_is_refused() {
    let (machine, other) = (filled(), formatted(9, &config()));
    let foreign = other.dump()[FIRST].clone();
    machine.with_images(|images| {
        images.lose(TABLE);
        images.alter(FIRST, |bytes| bytes.clone_from(&foreign));
    });
    let error = machine
        .finish(async { Store::open(&machine.env(), DIRECTORY, config()).await.map(drop) })
        .unwrap_err();
    assert!(matches!(error, StorageError::Refused { .. }), "{error}");
    assert!(error.to_string().contains("belongs to another chunk store"), "{error}");
}

/// Without a readable segment, the store's ID is unknown.
#[test]
fn an_unreadable_store_is_refused_with_a_remedy() {
    let machine = formatted(1, &config());
    machine.alter(FIRST, |bytes| bytes.fill(0));
    let error = machine
        .finish(async { Store::open(&machine.env(), DIRECTORY, config()).await.map(drop) })
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        format!(
            "{FIRST}: no segment of this chunk store is readable; empty the data directory so that its parts \
             are rebuilt from other servers"
        )
    );
}

#[test]
fn checksums_depend_on_the_part_id() {
    let data = bytes(part(1), 5_000);
    assert_ne!(leaves(part(1), 0, &data), leaves(part(2), 0, &data));
}

/// XOR with the polynomial of CRC-32C changes no checksum.
#[test]
fn an_unreadable_leaf_with_the_checksum_of_zeros_does_not_verify() {
    let machine = formatted(1, &config());
    with_store(&machine, async |store| {
        let mut data = vec![0; 10_000];
        data[..5].copy_from_slice(&[0xf1, 0x76, 0xec, 0x05, 0x01]);
        let sums = leaves(part(1), 0, &data);
        assert_eq!(sums[0], leaf(part(1), 0, &[0; 4_096]));
        store.put(part(1), ContentId::TRUSTED, sums, data.into()).await.unwrap();
        let path = machine.dump().into_keys().find(|path| path.ends_with(".part")).unwrap();
        machine.with_images(|images| assert!(images.unreadable.insert((path.clone(), 0))));
        assert_eq!(store.verify(part(1)).await, Ok(Health::Bad));
        let found = store.read(part(1), 0, 10_000).await.unwrap();
        let Body::Bytes(served) = found.data else { panic!("a damaged part is read by the store") };
        assert_ne!(leaf(part(1), 0, &served[..4_096]), found.sums[0]);
    });
}
