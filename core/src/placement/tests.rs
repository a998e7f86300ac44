//! Placement tests: distinct servers, distinct racks where possible, shares by weight, and minimal movement.

use super::*;
use crate::class::StorageClass;
use crate::id::Slot;
use std::cell::RefCell;
use std::collections::BTreeSet;

fn slice(number: u64) -> SliceId {
    SliceId::new(0, Slot::new(5).unwrap(), number).unwrap()
}

/// The servers of the parts beside those at `taken`.
fn place(number: u64, class: &str, candidates: &[Candidate], taken: &[ServerId]) -> Vec<ServerId> {
    let unplaced = usize::from(class.parse::<StorageClass>().unwrap().parts()) - taken.len();
    Placer::new(candidates.to_vec()).place(slice(number), taken, |_| true).take(unplaced).collect()
}

/// `racks` racks with `each` servers of equal weight.
fn servers(racks: u64, each: u64) -> Vec<Candidate> {
    (0..racks * each)
        .map(|index| Candidate {
            server: ServerId(index + 1),
            rack: format!("rack {}", index % racks).into(),
            host: format!("host {index}").into(),
            weight: 1 << 40,
        })
        .collect()
}

fn chosen(number: u64, name: &str, candidates: &[Candidate]) -> BTreeSet<ServerId> {
    place(number, name, candidates, &[]).into_iter().collect()
}

fn rack_of(candidates: &[Candidate], server: ServerId) -> &str {
    &candidates.iter().find(|candidate| candidate.server == server).unwrap().rack
}

#[test]
fn parts_use_distinct_servers_and_spread_over_racks() {
    for (racks, each) in [(1, 12), (2, 6), (3, 4), (6, 2), (12, 1), (20, 1)] {
        let candidates = servers(racks, each);
        for (name, parts) in [("copies=1", 1), ("copies=2", 2), ("ec=4+2", 6), ("ec=8+4", 12)] {
            for number in 1..50 {
                let servers = chosen(number, name, &candidates);
                assert_eq!(servers.len(), parts);
                let mut held: BTreeMap<&str, usize> = BTreeMap::new();
                servers.iter().for_each(|one| *held.entry(rack_of(&candidates, *one)).or_default() += 1);
                // As even as it can be: the fullest rack has no more than its share.
                assert_eq!(held.values().max(), Some(&parts.div_ceil(racks as usize)));
            }
        }
    }
}

#[test]
fn unusable_servers_get_no_parts() {
    let mut candidates = servers(2, 2);
    candidates[1].weight = 0;
    let placer = Placer::new(candidates);
    let placed = BTreeSet::from_iter(placer.place(slice(1), &[], |disk| disk.server != ServerId(1)));
    assert_eq!(placed, BTreeSet::from([3, 4].map(ServerId)));
    assert!(place(1, "copies=2", &[], &[]).is_empty());
}

#[test]
fn remaining_parts_avoid_used_racks() {
    let candidates = servers(6, 2);
    for number in 1..50 {
        let taken = [ServerId(1), ServerId(2)];
        let placed = place(number, "ec=4+2", &candidates, &taken);
        assert_eq!(placed.len(), 4);
        let racks: BTreeSet<&str> = placed.iter().map(|one| rack_of(&candidates, *one)).collect();
        assert_eq!(racks.into_iter().collect::<Vec<_>>(), ["rack 2", "rack 3", "rack 4", "rack 5"]);
    }
}

#[test]
fn candidate_order_and_duplicates_do_not_matter() {
    let candidates = servers(4, 3);
    let mut others: Vec<Candidate> = candidates.iter().rev().cloned().collect();
    others.extend(candidates.clone());
    for number in 1..20 {
        let place = |candidates: &[Candidate]| place(number, "ec=8+4", candidates, &[]);
        assert_eq!(place(&candidates), place(&others));
    }
}

/// When a host leaves or joins, no part moves between the other servers.
#[test]
fn at_most_one_part_of_a_slice_moves_when_a_server_comes_or_goes() {
    for (racks, each) in [(1, 9), (3, 3), (4, 5), (9, 1)] {
        let candidates = servers(racks, each);
        for gone in 0..candidates.len() {
            let mut fewer = candidates.clone();
            let server = fewer.remove(gone).server;
            for number in 1..40 {
                for name in ["copies=2", "ec=4+2"] {
                    let before = chosen(number, name, &candidates);
                    let after = chosen(number, name, &fewer);
                    let left = before.difference(&after).count();
                    assert_eq!(
                        left,
                        usize::from(before.contains(&server)),
                        "{racks}x{each} {server} {before:?} {after:?}"
                    );
                }
            }
        }
    }
}

/// Three hosts with one, two and three disks. A disk's weight follows its number.
fn unequal_hosts() -> Placer {
    Placer::new(servers(1, 6).into_iter().zip(["a", "b", "b", "c", "c", "c"]).map(|(disk, host)| Candidate {
        host: host.into(),
        weight: disk.server.0 << 40,
        ..disk
    }))
}

/// The last usable disk of a host does not inherit the share of the others.
#[test]
fn shares_follow_the_weights_of_the_usable_disks() {
    let placer = unequal_hosts();
    let slices = 20_000;
    for usable in [4, 6] {
        let mut held = [0u64; 6];
        for number in 1..=slices {
            let server = placer.place(slice(number), &[], |disk| disk.server.0 <= usable).next().unwrap();
            held[server.0 as usize - 1] += 1;
        }
        for (held, weight) in held.into_iter().zip(1..=usable) {
            let expected = slices * weight / (1..=usable).sum::<u64>();
            // Five standard deviations are below 350 here.
            assert!(held.abs_diff(expected) < 350, "{held} slices of {slices} at weight {weight}");
        }
    }
}

#[test]
fn an_unusable_disk_changes_only_the_place_of_its_own_part() {
    let placer = unequal_hosts();
    for number in 1..200 {
        let without =
            |gone| BTreeSet::from_iter(placer.place(slice(number), &[], |disk| disk.server != gone).take(2));
        let before = without(ServerId(0));
        for gone in (1..=6).map(ServerId) {
            assert!(before.difference(&without(gone)).all(|server| *server == gone));
        }
    }
}

#[test]
fn only_the_disks_of_the_chosen_hosts_are_visited() {
    let disks = servers(10, 480).into_iter();
    let placer =
        Placer::new(disks.map(|disk| Candidate { host: (disk.server.0 % 200).to_string().into(), ..disk }));
    let visited = RefCell::new(BTreeSet::new());
    let placed = placer.place(slice(1), &[], |disk| {
        visited.borrow_mut().insert(disk.server);
        true
    });
    assert_eq!(placed.take(11).count(), 11);
    assert_eq!(visited.borrow().len(), 11 * 24);
}

/// All machines must rank alike, or a seed would not replay.
#[test]
fn ranking_is_pinned() {
    let placed = place(7, "copies=6", &servers(1, 6), &[]);
    let order: Vec<u64> = placed.into_iter().map(|server| server.0).collect();
    assert_eq!(order, PINNED);
}

const PINNED: [u64; 6] = [1, 3, 6, 5, 2, 4];

#[test]
fn fixed_point_log_matches_floating_point() {
    assert_eq!(negative_log2(u64::MAX), 0);
    assert_eq!(negative_log2(0), 64 << 32);
    assert_eq!(negative_log2((1 << 63) - 1), 1 << 32);
    for word in [3u64, 1 << 20, 0x1234_5678_9abc_def0, u64::MAX - (1 << 50)] {
        let exact = 64.0 - (word as f64 + 1.0).log2();
        let ours = negative_log2(word) as f64 / 4_294_967_296.0;
        assert!((exact - ours).abs() < 1e-6, "{word}: {exact} {ours}");
    }
}

/// Three hosts with four disks each, in one rack.
#[test]
fn parts_share_a_host_only_if_they_must() {
    let mut candidates = servers(1, 12);
    let address = |server: ServerId| format!("[fd00::{}]:{}", server.0 % 3, 9_430 + server.0);
    candidates.iter_mut().for_each(|one| one.host = host_of(&address(one.server)).into());
    for (name, most) in [("copies=2", 1), ("copies=3", 1), ("ec=4+2", 2)] {
        for number in 1..50 {
            let servers = chosen(number, name, &candidates);
            let on_host = |host| servers.iter().filter(|server| server.0 % 3 == host).count();
            assert_eq!((0..3).map(on_host).max(), Some(most), "{name}: {servers:?}");
        }
    }
}
