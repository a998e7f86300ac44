//! Tests the detection of stray and missing parts.

use super::*;
use crate::repair::tests::Cluster;
use mooseng_meta_state::fixtures::at_second;
use std::time::Duration;

fn part(slice: SliceId, index: u8) -> PartId {
    PartId { slice, index }
}

fn listed(part: PartId) -> ListedPart {
    ListedPart { part, damaged: false }
}

fn page(server: u64, after: Option<PartId>, parts: &[PartId], complete: bool) -> InventoryPage {
    let parts = parts.iter().copied().map(listed).collect();
    InventoryPage { server: ServerId(server), slot: Slot::default(), after, parts, complete }
}

/// Three slices with two copies each: the first two on servers 1 and 2, the third on 3 and 2.
fn cluster() -> (Cluster, [SliceId; 3]) {
    let mut cluster = Cluster::new();
    let slices = [(1, [1, 2]), (2, [1, 2]), (3, [3, 2])];
    let slices = slices.map(|(counter, parts)| cluster.slice(counter, "copies=2", &parts));
    (cluster, slices)
}

#[test]
fn parts_are_classified_as_present_stray_or_absent() {
    let (cluster, [first, second, third]) = cluster();
    let all = page(1, None, &[part(first, 0), part(first, 1), part(third, 0)], true);
    let expected = Findings {
        strays: vec![listed(part(first, 1)), listed(part(third, 0))],
        absent: vec![part(second, 0)],
        present: vec![part(first, 0)],
        ..Findings::default()
    };
    assert_eq!(compare(&cluster.state, &all, 100), expected);
}

/// Is a part still marked as damaged when it is missing from one listing and present in the next?
fn stays_damaged_after_return() -> bool {
    let (mut cluster, [first, second, _]) = cluster();
    for parts in [vec![part(first, 0)], vec![part(first, 0), part(second, 0)]] {
        let found = compare(&cluster.state, &page(1, None, &parts, true), 100);
        let to_verify =
            record_findings(&cluster.state, &mut cluster.registry, cluster.now, ServerId(1), 1, &found);
        assert_eq!(to_verify, []);
        assert!(parts.len() > 1 || cluster.registry.is_damaged(part(second, 0), ServerId(1)));
    }
    cluster.registry.is_damaged(part(second, 0), ServerId(1))
}

#[test]
fn part_that_returns_is_no_longer_marked_damaged() {
    assert!(!stays_damaged_after_return());
}

#[test]
fn part_listed_as_damaged_is_not_present() {
    let (cluster, [first, second, _]) = cluster();
    let mut all = page(1, None, &[part(first, 0), part(second, 0)], true);
    all.parts[1].damaged = true;
    let expected =
        Findings { damaged: vec![part(second, 0)], present: vec![part(first, 0)], ..Findings::default() };
    assert_eq!(compare(&cluster.state, &all, 100), expected);
}

#[test]
fn parts_after_the_end_of_a_page_are_not_reported() {
    let (cluster, [first, second, third]) = cluster();
    let found = compare(&cluster.state, &page(2, None, &[part(first, 1)], false), 100);
    let present = vec![part(first, 1)];
    assert_eq!(found, Findings { next: Some(part(first, 1)), present, ..Findings::default() });
    let found = compare(&cluster.state, &page(2, found.next, &[part(third, 1)], true), 100);
    let (absent, present) = (vec![part(second, 1)], vec![part(third, 1)]);
    assert_eq!(found, Findings { absent, present, ..Findings::default() });
    let nothing = page(2, None, &[], false);
    assert_eq!(compare(&cluster.state, &nothing, 100), Findings::default(), "an empty partial page");
}

#[test]
fn comparison_stops_at_the_slice_limit() {
    let (cluster, [first, second, third]) = cluster();
    let found = compare(&cluster.state, &page(2, None, &[part(third, 1)], true), 2);
    let absent = vec![part(first, 1), part(second, 1)];
    assert_eq!(found, Findings { absent, next: Some(part(second, u8::MAX)), ..Findings::default() });
    let found = compare(&cluster.state, &page(2, found.next, &[part(third, 1)], true), 2);
    assert_eq!(found, Findings { present: vec![part(third, 1)], ..Findings::default() });
}

#[test]
fn stray_part_of_a_degraded_slice_is_kept() {
    let (mut cluster, [first, second, _]) = cluster();
    let can_delete_stray = |cluster: &Cluster, part: PartId, server| {
        can_delete_stray(&cluster.state, &cluster.registry, cluster.now, part, ServerId(server))
    };
    assert!(can_delete_stray(&cluster, part(first, 0), 4) && can_delete_stray(&cluster, part(first, 0), 2));
    assert!(!can_delete_stray(&cluster, part(first, 0), 1), "it is assigned to server 1");
    cluster.registry.mark_damaged(part(first, 1), ServerId(2));
    assert!(!can_delete_stray(&cluster, part(first, 0), 4) && can_delete_stray(&cluster, part(second, 0), 4));
    cluster.wait(4, &[1, 3, 4]);
    assert!(!can_delete_stray(&cluster, part(second, 0), 4), "server 2 is silent");
}

#[test]
fn strays_that_cannot_be_deleted_leave_space_for_others() {
    let mut queue = StrayQueue::default();
    let one = |number: usize| part(SliceId::from_raw(number as u64 + 1).unwrap(), 0);
    (0..strays::STRAYS_MAX).for_each(|number| queue.found(ServerId(1), one(number), at_second(9)));
    for fitting in [0, 1] {
        queue.found(ServerId(2), one(0), at_second(1));
        assert_eq!(queue.due(at_second(1), 9).len(), fitting);
        queue.retry(ServerId(1), one(7), at_second(10));
    }
}

#[test]
fn a_restarted_server_is_compared_at_once_and_the_others_take_turns() {
    let (mut cluster, _) = cluster();
    let mut schedule = Schedule::default();
    let mut round = |cluster: &mut Cluster, restarted: &[u64]| {
        cluster.wait(1, &[1, 2, 3]);
        for server in restarted {
            cluster.registry.record_heartbeat(ServerId(*server), 2, Default::default(), cluster.now);
        }
        let servers = schedule.start(&cluster.state, &cluster.registry, cluster.now);
        for server in &servers {
            let parts = if server.0 == 3 { 100_000 } else { 0 };
            let effort = Effort { parts, is_complete: true, ..Effort::default() };
            schedule.finish(*server, effort, Duration::ZERO, cluster.now);
        }
        Vec::from_iter(servers.iter().map(|server| server.0))
    };
    assert_eq!(round(&mut cluster, &[]), [1, 2, 3, 4, 5, 6]);
    assert_eq!(
        [(); 4].map(|()| round(&mut cluster, &[])),
        [[1], [2], [1], [2]],
        "3 rests after its long list"
    );
    assert_eq!(round(&mut cluster, &[3]), [1, 3]);
}

#[test]
fn comparisons_that_end_after_one_slot_still_reach_all() {
    let mut rng = mooseng_core::random::stream(0, "inventory", 0, 0);
    assert!(listing_order(BTreeSet::new(), &mut rng).is_empty());
    let slots = BTreeSet::from([0, 1, 2, 4_000].map(|number| Slot::new(number).unwrap()));
    let mut reached = BTreeSet::new();
    for _ in 0..100 {
        let order = listing_order(slots.clone(), &mut rng);
        reached.insert(order[0]);
        assert_eq!(BTreeSet::from_iter(order), slots);
    }
    assert_eq!(reached, slots);
}
