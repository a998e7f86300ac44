//! Tests the detection of bit rot and the rebuilding of lost parts.

use crate::fixture::{Caller, Fixture, LEAF, address, bytes, name, part};
use bytes::Bytes;
use futures::future::join_all;
use mooseng_core::class::StorageClass;
use mooseng_core::env::sleep;
use mooseng_core::erasure::{Layout, codec};
use mooseng_core::id::PartId;
use mooseng_core::plant;
use mooseng_net::proto::chunk::*;
use mooseng_sim_machine::{Fault, Spot};
use std::time::Duration;

pub(crate) const LENGTH: u32 = 200_000;

fn rot(server: u64, prefix: &str) -> Fault {
    let spot = Spot { prefix: prefix.into(), from: Some(0), to: Some(40_000), newest: false };
    Fault::BitRot { node: name(server), spot, sectors: 1 }
}

/// The parts of a slice in a class of 2+2.
fn parts(class: StorageClass) -> Vec<Bytes> {
    let layout = Layout::new(class, LENGTH);
    let slice = bytes(part(1, 0), LENGTH as usize);
    let data: Vec<Bytes> = (0..class.data())
        .map(|index| {
            let start = layout.part_start(index) as usize;
            slice.slice(start..start + layout.part_bytes(index) as usize)
        })
        .collect();
    let mut parity = vec![vec![0; layout.part_bytes_max() as usize]; usize::from(class.parity())];
    let views: Vec<&[u8]> = data.iter().map(|part| &part[..]).collect();
    codec(class.data(), class.parity()).encode(&views, &mut parity);
    data.into_iter().chain(parity.into_iter().map(Bytes::from)).collect()
}

pub(crate) fn rebuild_request(
    class: StorageClass,
    server: u64,
    index: u8,
    sources: &[u8],
) -> RebuildPartRequest {
    let source = |index: &u8| PartSource {
        index: u32::from(*index),
        address: address(u64::from(*index) + 1).to_string(),
        server: u64::from(*index) + 1,
        process: u64::from(*index) + 1,
        capability: 0,
    };
    RebuildPartRequest {
        server,
        slice: part(1, 0).slice.raw(),
        index: u32::from(index),
        class: class.to_raw(),
        slice_length: LENGTH,
        sources: sources.iter().map(source).collect(),
        ..Default::default()
    }
}

pub(crate) async fn rebuild(caller: &Caller, server: u64, request: RebuildPartRequest) -> RebuildPartReply {
    caller.client(server).rebuild(&request, caller.deadline()).await.unwrap()
}

/// Whether server 5 correctly rebuilds part 1 from parts 0, 2 and 3 when part 0 is corrupt.
fn rebuilds_correctly() -> bool {
    let class: StorageClass = "ec=2+2".parse().unwrap();
    let mut fixture = Fixture::new(1, 5);
    let encoded = parts(class);
    let expected = encoded[1].clone();
    fixture.run(|caller| async move {
        for (index, data) in (0..).zip(encoded) {
            let outcome = caller.put(u64::from(index) + 1, part(1, index), data).await.unwrap();
            assert_eq!(outcome, PartOutcome::Done);
        }
    });
    fixture.apply(rot(1, "store/parts/"));
    fixture.run(|caller| async move {
        let reply = rebuild(&caller, 5, rebuild_request(class, 5, 1, &[0, 2, 3])).await;
        let read = caller.read(5, part(1, 1), 0, LENGTH as usize).await.unwrap();
        reply.outcome() == PartOutcome::Done && reply.failed == [0] && read == Ok(expected)
    })
}

#[test]
fn a_lost_part_is_rebuilt_from_intact_sources() {
    assert!(rebuilds_correctly());
}

#[test]
fn rebuilding_a_copy_needs_one_readable_source() {
    let class: StorageClass = "copies=3".parse().unwrap();
    let mut fixture = Fixture::new(2, 3);
    fixture.run(|caller| async move {
        let data = bytes(part(1, 0), LENGTH as usize);
        caller.put(1, part(1, 0), data.clone()).await.unwrap();
        let reply = rebuild(&caller, 2, rebuild_request(class, 2, 1, &[2, 0])).await;
        assert_eq!((reply.outcome(), reply.root.len()), (PartOutcome::Done, 8));
        assert_eq!(caller.read(2, part(1, 1), 0, LENGTH as usize).await.unwrap(), Ok(data));
        let reply = rebuild(&caller, 3, rebuild_request(class, 3, 0, &[2])).await;
        assert_eq!((reply.outcome(), reply.failed), (PartOutcome::TooFewSources, vec![2]));
        assert!(caller.inventory(3).await.is_empty());
    });
}

/// Clients can read such a slice, too.
#[test]
fn a_copy_is_rebuilt_from_copies_damaged_in_different_leaves() {
    let class: StorageClass = "copies=3".parse().unwrap();
    let mut fixture = Fixture::new(12, 3);
    let data = bytes(part(1, 0), LENGTH as usize);
    let whole = data.clone();
    fixture.run(|caller| async move {
        for index in [0, 1] {
            caller.put(u64::from(index) + 1, part(1, index), data.clone()).await.unwrap();
        }
    });
    for (server, leaf) in [(1, 2), (2, 5)] {
        let (from, to) = (Some(leaf * LEAF as u64), Some((leaf + 1) * LEAF as u64));
        let spot = Spot { prefix: "store/parts/".into(), from, to, newest: false };
        fixture.apply(Fault::BitRot { node: name(server), spot, sectors: 1 });
    }
    fixture.run(|caller| async move {
        // Part 0 was at server 1 before.
        let reply = rebuild(&caller, 3, rebuild_request(class, 3, 0, &[0, 1])).await;
        assert_eq!((reply.outcome(), reply.failed), (PartOutcome::Done, vec![0, 1]));
        assert_eq!(caller.read(3, part(1, 0), 0, LENGTH as usize).await.unwrap(), Ok(whole));
    });
}

#[test]
fn rebuilding_an_existing_intact_part_needs_no_source() {
    let class: StorageClass = "copies=2".parse().unwrap();
    let mut fixture = Fixture::new(13, 1);
    fixture.run(|caller| async move {
        caller.store(1, part(1, 0), LENGTH as usize).await;
        let rebuilt = rebuild(&caller, 1, rebuild_request(class, 1, 0, &[])).await;
        assert_eq!(rebuilt.outcome(), PartOutcome::Done);
        assert_eq!(rebuilt.incarnation, caller.inventory(1).await[0].incarnation);
    });
    fixture.apply(rot(1, "store/parts/"));
    fixture.run(|caller| async move {
        let rebuilt = rebuild(&caller, 1, rebuild_request(class, 1, 0, &[])).await;
        assert_eq!((rebuilt.outcome(), caller.inventory(1).await.len()), (PartOutcome::TooFewSources, 1));
    });
}

#[test]
fn a_source_that_cannot_be_read_is_reported() {
    let class: StorageClass = "copies=2".parse().unwrap();
    let mut fixture = Fixture::new(11, 2);
    fixture.run(|caller| async move { caller.store(1, part(1, 0), LENGTH as usize).await });
    let spot = Spot { prefix: "store/parts/".into(), from: Some(0), to: Some(200_000), newest: false };
    fixture.apply(Fault::LatentError { node: name(1), spot, sectors: 1 });
    fixture.run(|caller| async move {
        let reply = rebuild(&caller, 2, rebuild_request(class, 2, 1, &[0])).await;
        assert_eq!(reply.outcome(), PartOutcome::TooFewSources);
        sleep(&caller.env, Duration::from_secs(1)).await;
        assert!(caller.inventory(1).await[0].damaged);
    });
}

/// Lists a part on server 2, rebuilds it there while it still exists, and deletes it using the stale listing.
/// Returns the outcomes of that delete, of one with a current count but another process's mark, and of one that uses
/// a fresh listing.
fn delete_after_rebuild() -> (PartOutcome, PartOutcome, PartOutcome) {
    let class: StorageClass = "copies=2".parse().unwrap();
    let mut fixture = Fixture::new(4, 2);
    fixture.run(|caller| async move {
        let data = bytes(part(1, 0), LENGTH as usize);
        caller.put(1, part(1, 1), data.clone()).await.unwrap();
        caller.put(2, part(1, 0), data).await.unwrap();
        let list = async || {
            let reply =
                caller.client(2).inventory(&InventoryRequest::default(), caller.deadline()).await.unwrap();
            (reply.parts.first().map_or(0, |entry| entry.incarnation), reply.mark)
        };
        let delete = async |(incarnation, mark)| {
            let name = PartName { slice: part(1, 0).slice.raw(), index: 0, incarnation };
            let request = DeletePartsRequest { server: 2, parts: vec![name], mark, generation: 0 };
            let reply = caller.client(2).delete(&request, caller.deadline()).await.unwrap();
            reply.outcomes().next().unwrap()
        };
        let before = list().await;
        let source =
            PartSource { index: 1, address: address(1).to_string(), server: 1, process: 1, capability: 0 };
        let request = RebuildPartRequest { sources: vec![source], ..rebuild_request(class, 2, 0, &[]) };
        let rebuilt = rebuild(&caller, 2, request).await;
        assert_eq!((rebuilt.outcome(), rebuilt.incarnation), (PartOutcome::Done, before.0), "unchanged");
        let first = delete(before).await;
        let other_incarnation =
            list().await.1.map(|mark| RebuildMark { incarnation: mark.incarnation ^ 1, ..mark });
        let second = delete((before.0, other_incarnation)).await;
        (first, second, delete(list().await).await)
    })
}

#[test]
fn a_stale_delete_does_not_remove_a_rebuilt_part() {
    assert_eq!(delete_after_rebuild(), (PartOutcome::Conflict, PartOutcome::Conflict, PartOutcome::Done));
}

/// Counts the leaves of a damaged part that are not served, and checks the contents of the others.
async fn leaves_lost(caller: &Caller, part: PartId, length: usize) -> usize {
    let data = bytes(part, length);
    let mut lost = 0;
    for at in (0..length).step_by(LEAF) {
        match caller.read(1, part, at, 1).await.unwrap() {
            Ok(leaf) => assert_eq!(leaf, data.slice(at..length.min(at + LEAF))),
            Err(outcome) => {
                assert_eq!(outcome, PartOutcome::Damaged);
                lost += 1;
            }
        }
    }
    lost
}

#[test]
fn scrubbing_finds_bit_rot_without_client_reads() {
    for (length, prefix) in [(8_000, "store/0"), (36_000, "store/parts/")] {
        let mut fixture = Fixture::new(length as u64, 1);
        fixture.run(|caller| async move {
            for number in 1..=4 {
                caller.store(1, part(number, 0), length).await;
            }
        });
        for _ in 0..3 {
            fixture.apply(rot(1, prefix));
        }
        fixture.run(|caller| async move {
            sleep(&caller.env, Duration::from_secs(30)).await;
            let damaged: Vec<_> =
                caller.inventory(1).await.into_iter().filter(|entry| entry.damaged).collect();
            assert!((1..=3).contains(&damaged.len()), "{damaged:?}");
            for entry in damaged {
                let slice = mooseng_core::id::SliceId::from_raw(entry.slice).unwrap();
                let part = part(slice.counter(), 0);
                let lost = leaves_lost(&caller, part, length).await;
                assert!(lost <= 3, "{lost} leaves are lost to three flipped bits");
                caller.store(1, part, length).await;
                assert_eq!(caller.read(1, part, 0, length).await.unwrap(), Ok(bytes(part, length)));
            }
            let status = caller.status(1).await;
            assert!(status.damaged == 0 && status.scrubs > 1, "{status:?}");
        });
    }
}

/// A misdirected read can be transient.
#[test]
fn scrubbing_releases_an_intact_part_from_quarantine() {
    let mut fixture = Fixture::new(10, 1);
    let part = part(1, 0);
    fixture.run(|caller| async move { caller.store(1, part, 36_000).await });
    fixture.apply(Fault::MisdirectedRead { node: name(1), prefix: "store/parts/".into() });
    fixture.run(|caller| async move {
        let report =
            ReportBadRequest { server: 0, slice: part.slice.raw(), index: 0, leaf: 0, capability: 0 };
        let reply = caller.client(1).report_bad(&report, caller.deadline()).await.unwrap();
        assert_eq!(reply.outcome(), PartOutcome::Damaged);
        assert!(caller.inventory(1).await[0].damaged);
        assert_eq!(leaves_lost(&caller, part, 36_000).await, 0);
        sleep(&caller.env, Duration::from_secs(30)).await;
        assert!(!caller.inventory(1).await[0].damaged, "the part is still quarantined");
    });
}

#[test]
fn a_damage_report_is_verified() {
    let mut fixture = Fixture::new(9, 1);
    let report =
        |leaf| ReportBadRequest { server: 0, slice: part(1, 0).slice.raw(), index: 0, leaf, capability: 0 };
    fixture.run(move |caller| async move {
        caller.store(1, part(1, 0), 36_000).await;
        let reply = caller.client(1).report_bad(&report(3), caller.deadline()).await.unwrap();
        assert_eq!(reply.outcome(), PartOutcome::Done);
    });
    fixture.apply(rot(1, "store/parts/"));
    fixture.run(move |caller| async move {
        let reply = caller.client(1).report_bad(&report(0), caller.deadline()).await.unwrap();
        assert_eq!(reply.outcome(), PartOutcome::Damaged);
        assert!(leaves_lost(&caller, part(1, 0), 36_000).await <= 1);
    });
}

/// 100 slices of 4 MiB take 4 s at the default rate, even if their sources turn out to be missing.
#[test]
fn rebuilds_keep_to_the_repair_rate() {
    let elapsed = Fixture::new(1, 1).run(|caller| async move {
        let request = rebuild_request(StorageClass::default(), 1, 0, &[]);
        let request = RebuildPartRequest { slice_length: 4 << 20, ..request };
        let start = caller.env.clock().now();
        join_all((0..100).map(|_| rebuild(&caller, 1, request.clone()))).await;
        caller.env.clock().now().since(start).as_millis()
    });
    assert!((3_900..4_100).contains(&elapsed));
}

/// A slice of 64 MiB takes a turn of 640 ms at the default rate. The first waiter gives up before its turn.
#[test]
fn rebuilds_start_by_urgency_and_then_by_arrival() {
    let turns = || {
        Fixture::new(1, 1).run(|caller| async move {
            let (caller, start) = (&caller, caller.env.clock().now());
            let mut calls = Vec::new();
            for (after_ms, urgency, wait_ms_max) in
                [(0, 9, 1), (50, 0, 300), (100, 7, 0), (150, 7, 4_000), (200, 1, 4_000)]
            {
                let request = rebuild_request(StorageClass::default(), 1, 0, &[]);
                let request = RebuildPartRequest { slice_length: 64 << 20, urgency, wait_ms_max, ..request };
                calls.push(async move {
                    sleep(&caller.env, Duration::from_millis(after_ms)).await;
                    let outcome = rebuild(caller, 1, request).await.outcome();
                    let turn = (caller.env.clock().now().since(start).as_millis() + 320) / 640;
                    (outcome != PartOutcome::Busy).then_some(turn)
                });
            }
            join_all(calls).await
        })
    };
    assert_eq!(turns(), [Some(0), None, Some(2), Some(3), Some(1)]);
    assert_eq!(plant::with_bug("repair-urgency-ignored", turns), [Some(0), None, Some(1), Some(2), Some(3)]);
}
