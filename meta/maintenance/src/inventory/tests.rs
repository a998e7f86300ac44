//! Tests the detection of stray and missing parts.

use super::*;
use crate::repair::tests::Cluster;
use mooseng_core::id::SliceId;
use mooseng_meta_state::fixtures::at_second;

fn part(slice: SliceId, index: u8) -> PartId {
    PartId { slice, index }
}

fn listed(part: PartId) -> ListedPart {
    ListedPart { part, incarnation: 7, damaged: false }
}

fn page(server: u64, after: Option<PartId>, parts: &[PartId], complete: bool) -> InventoryPage {
    let parts = parts.iter().copied().map(listed).collect();
    InventoryPage { server: ServerId(server), after, parts, complete }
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
            record_findings(&cluster.state, &mut cluster.registry, cluster.now, (ServerId(1), 1), &found);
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
fn part_listed_as_damaged_counts_as_absent() {
    let (cluster, [first, second, _]) = cluster();
    let mut all = page(1, None, &[part(first, 0), part(second, 0)], true);
    all.parts[1].damaged = true;
    let (absent, present) = (vec![part(second, 0)], vec![part(first, 0)]);
    assert_eq!(compare(&cluster.state, &all, 100), Findings { absent, present, ..Findings::default() });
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
fn stray_part_must_be_observed_for_the_grace_period() {
    let mut tracker = StrayTracker::default();
    let (slice, grace) = (cluster().1[0], Duration::from_secs(60));
    let (server, one) = (ServerId(1), listed(part(slice, 0)));
    assert!(
        !tracker.observe(server, one, at_second(0), grace)
            && !tracker.observe(server, one, at_second(59), grace)
    );
    assert!(tracker.observe(server, one, at_second(60), grace));
    let other = ListedPart { incarnation: 8, ..one };
    assert!(!tracker.observe(server, other, at_second(61), grace), "the part has a new incarnation");
    tracker.finish_scan(server, at_second(62));
    assert!(!tracker.observe(server, other, at_second(200), grace), "it was gone in between");
}

/// A server with very many stray parts fails permanently.
#[test]
fn strays_on_dead_servers_do_not_fill_the_tracker() {
    let mut tracker = StrayTracker::default();
    let (at, grace) = (Instant::ZERO, Duration::ZERO);
    let one = |number: usize| listed(part(SliceId::from_raw(number as u64 + 1).unwrap(), 0));
    (0..STRAYS_MAX).for_each(|number| assert!(tracker.observe(ServerId(1), one(number), at, grace)));
    assert!(!tracker.observe(ServerId(2), one(0), at, grace), "the table is full");
    tracker.deleted(ServerId(1), one(7).part);
    assert!(
        tracker.observe(ServerId(2), one(0), at, grace) && !tracker.observe(ServerId(2), one(1), at, grace)
    );
    tracker.retain_servers(&BTreeSet::from([ServerId(2)]));
    assert!(tracker.observe(ServerId(2), one(1), at, grace));
    assert_eq!(tracker.parts.len(), 2);
}
