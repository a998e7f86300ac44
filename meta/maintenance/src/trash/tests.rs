//! Whose trash goes, and how much of it.

use super::*;
use crate::registry::ServerSpace;
use mooseng_core::id::{GroupId, InodeId, SessionId};
use mooseng_core::namespace::{Answer, AttrChange, Limit, Op, QuotaLimits};
use mooseng_core::plant::with_bug;
use mooseng_meta_state::StateConfig;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::fixtures::{apply_next, at_second, create, mutate, name, overwrite};
use mooseng_meta_state::trash::PurgeReason;
use std::time::Duration;

/// Has one removed file of 100 bytes for each directory and user. `claim` has a quota.
fn with_trash(files: &[(&str, u32)]) -> State {
    let mut state = State::new(StateConfig { trash_age_min: 0, ..StateConfig::default() });
    apply_next(&mut state, CommandKind::OpenSession { nonce: [1; 16], caches: false });
    let mkdir =
        Op::Mkdir { parent: InodeId::ROOT, name: name("claim"), mode: 0o777, umasked: 0, uid: 0, gid: 0 };
    let Ok(Answer::Attr(claim)) = mutate(&mut state, SessionId(1), mkdir) else { panic!("a directory") };
    let limits = QuotaLimits { inodes: Limit { soft: None, hard: Some(9) }, ..QuotaLimits::default() };
    mutate(&mut state, SessionId(1), Op::SetQuota { directory: claim.inode, limits }).unwrap();
    for &(directory, uid) in files {
        let parent = if directory == "claim" { claim.inode } else { InodeId::ROOT };
        let inode = create(&mut state, parent, "file");
        overwrite(&mut state, inode);
        let change = AttrChange { uid: Some(uid), ..AttrChange::default() };
        for op in [Op::SetAttr { inode, change }, Op::Unlink { parent, name: name("file"), expected: None }] {
            mutate(&mut state, SessionId(1), op).unwrap();
        }
        apply_next(&mut state, CommandKind::Collect { orphans: vec![inode] });
    }
    state
}

/// The records and bytes of each owner.
fn left_after(state: &State, items: Vec<TrashItem>) -> Vec<(u64, u64)> {
    let mut state = state.clone();
    apply_next(&mut state, CommandKind::PurgeTrash { items, reason: PurgeReason::Disks });
    Vec::from_iter(state.trash.by_owner().map(|(_, total)| (total.records, total.bytes)))
}

fn first_for_memory(state: &State) -> Vec<TrashItem> {
    for_memory(state, 9).next().unwrap().items(|_| true)
}

#[test]
fn the_owner_with_the_most_gives_way() {
    let state = &with_trash(&[1, 2, 2, 2, 2].map(|uid| ("/", uid)));
    assert_eq!(left_after(state, for_disks(state, 400, 9)), [(2, 100), (8, 400)]);
    assert_eq!(left_after(state, for_disks(state, 250, 9)), [(2, 100), (6, 200)]);
    assert_eq!(left_after(state, first_for_memory(state)), [(2, 100), (7, 400)]);
}

#[test]
fn a_quota_gives_way_whichever_users_it_names() {
    let files = [
        [1, 1, 1].map(|uid| ("/", uid)),
        [1, 2, 3].map(|uid| ("claim", uid)),
        [3, 4, 4].map(|uid| ("claim", uid)),
    ];
    let state = &with_trash(files.as_flattened());
    assert_eq!(GroupTrash::of(state, state.time()).owner_bytes, 600);
    assert_eq!(
        left_after(state, for_disks(state, 400, 9)),
        [(6, 300), (2, 100), (2, 100), (3, 100), (3, 100)]
    );
    assert_eq!(left_after(state, first_for_memory(state))[..3], [(6, 300), (2, 100), (2, 100)]);

    let state = &with_bug("trash-knows-only-users", || with_trash(files.as_flattened()));
    assert_eq!(left_after(state, for_disks(state, 300, 9))[0], (7, 300), "the neighbour has lost a file");
}

/// One user has all the trash. `free` is what each disk of 10,000 bytes can still take.
fn limit(pressure: &mut DiskPressure, second: u64, bytes: u64, free: [i64; 3]) -> Option<u64> {
    let servers = free.map(|free| ServerSpace {
        total: 10_000,
        free: disks::RESERVE_BYTES.saturating_add_signed(free),
        disk: 0,
    });
    pressure.report(
        GroupId(2),
        GroupTrash { bytes, owner_bytes: bytes, is_deleting: false },
        at_second(second),
    );
    pressure.update(&servers, 2, Duration::from_secs(10), at_second(second));
    pressure.owner_bytes_max
}

#[test]
fn restore_points_give_way_by_halves_except_the_last() {
    let pressure = &mut DiskPressure::default();
    let mut released = |second, points, free| {
        limit(pressure, second, 0, [free; 3]);
        pressure.points_to_release(points, Duration::from_secs(10), at_second(second))
    };
    assert_eq!([released(0, 30, 1_000), released(1, 30, 900), released(2, 15, 900)], [0, 15, 0]);
    assert_eq!([released(11, 15, 900), released(21, 1, 0)], [7, 0]);
    pressure.demand(at_second(22));
    assert_eq!(pressure.points_to_release(8, Duration::from_secs(10), at_second(22)), 7);
}

#[test]
fn the_limit_waits_for_purged_space_and_spares_a_small_trash() {
    let pressure = &mut DiskPressure::default();
    assert_eq!(limit(pressure, 0, 5_000, [1_000; 3]), None);
    assert_eq!(limit(pressure, 1, 5_000, [900; 3]), Some(4_800));
    assert_eq!(limit(pressure, 10, 4_800, [900; 3]), Some(4_800));
    assert_eq!(limit(pressure, 11, 4_800, [900; 3]), Some(4_400));
    assert_eq!(limit(pressure, 12, 100, [200; 3]), None);
}

#[test]
fn one_full_server_counts_once_a_writer_needs_it() {
    let pressure = &mut DiskPressure::default();
    assert_eq!(limit(pressure, 0, 500, [-1, 5_000, 5_000]), None);
    pressure.demand(at_second(1));
    assert_eq!(limit(pressure, 1, 500, [-1, 5_000, 5_000]), Some(0));
}

#[test]
fn no_writer_waits_for_ever() {
    // Removals go on but free nothing, or the disks refuse parts although they report space.
    for free in [-1, 5_000] {
        let pressure = &mut DiskPressure::default();
        let waits = Vec::from_iter((0..99).map(|second| {
            pressure.demand(at_second(second));
            limit(pressure, second, 500, [free; 3]);
            pressure.reclaimable().is_some()
        }));
        assert!(waits[4] && !waits[30..].contains(&true), "{waits:?}");
    }
}

#[test]
fn a_writer_waits_for_what_was_removed_on_full_disks_until_that_is_deleted() {
    for (deleted_at, rises_until, ends_at) in [(0, 0, 11), (15, 0, 19), (0, 20, 25), (99, 0, 31)] {
        let pressure = &mut DiskPressure::default();
        for second in 0..40 {
            let other = GroupTrash { is_deleting: second < deleted_at, ..GroupTrash::default() };
            pressure.report(GroupId(3), other, at_second(second));
            let free = second.min(rises_until) as i64 - 99;
            assert_eq!(limit(pressure, second, u64::from(second == 1), [free; 3]), Some(0));
            assert_eq!(
                pressure.reclaimable().is_some(),
                (1..ends_at).contains(&second),
                "{second} of {ends_at}"
            );
        }
    }
}

#[test]
fn under_a_new_leader_a_writer_waits_only_while_data_are_deleted() {
    for (deleted_at, ends_at) in [(0, 5), (15, 19), (99, 30)] {
        let pressure = &mut DiskPressure::of_new_leader(at_second(0));
        assert_eq!(pressure.reclaimable(), Some(0));
        for second in 0..40 {
            let other = GroupTrash { is_deleting: second < deleted_at, ..GroupTrash::default() };
            pressure.report(GroupId(3), other, at_second(second));
            pressure.demand(at_second(second));
            limit(pressure, second, 0, [-1; 3]);
            assert_eq!(pressure.reclaimable().is_some(), second < ends_at, "{second} of {ends_at}");
        }
    }
}
