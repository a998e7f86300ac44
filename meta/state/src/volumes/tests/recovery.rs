//! Takeovers, restores, removals, slot moves, and resyncs that go wrong.

use super::region::{MOUNT, Region, mkdir, root, volume};
use super::{conflicts, lock, pair};
use crate::backup::regroup::{GroupCopy, regroup};
use crate::command::{CommandKind, Plan, Reply};
use crate::fixtures::slots::{log, move_slots, prepare, second_group};
use crate::fixtures::{apply_next, name, with_file};
use crate::volumes::unsent::FORCED_TAKEOVERS_MAX;
use crate::volumes::{Availability, VolumeImage, VolumeStep};
use crate::{SlotSet, check};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Op};
use mooseng_core::plant::with_bug;
use mooseng_core::time::WallTime;
use mooseng_volume::{
    Ballot, ByteRange, Control, Epoch, MemberCommand, Mode, Phase, VolumeCommand, VolumeError, VolumeQuery,
    VolumeReply,
};
use std::collections::{BTreeMap, BTreeSet};

fn next_epoch(region: &Region) -> Epoch {
    Epoch { number: 1_000, home: region.member().region }
}

pub(super) fn take_over(region: &mut Region) {
    region.order(MemberCommand::TakeOver { epoch: next_epoch(region), removed: BTreeSet::new() });
}

/// The text of each saved file, by its path.
pub(super) fn saved(region: &Region) -> BTreeMap<String, String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    conflicts(region)
        .iter()
        .map(|listed| (text(&listed.path), text(&region.read(listed.conflict.inode))))
        .collect()
}

#[test]
fn a_deposed_home_saves_its_tail_unless_its_successor_was_elected() {
    for is_elected in [false, true] {
        let (mut home, mut other, file) = pair(Mode::Strong, 1);
        home.run(&mkdir(root(), "sent")).unwrap();
        other.pull(&home);
        home.run(&mkdir(root(), "unsent")).unwrap();
        home.write(file, 0, b"O");
        let epoch = next_epoch(&other);
        if is_elected {
            other.order(MemberCommand::Vote(Ballot {
                epoch,
                position: other.member().position,
                is_pre_vote: false,
            }));
        }
        take_over(&mut other);
        home.order(MemberCommand::Follow(epoch));
        home.load_from(&mut other);
        home.fill_from(&other);
        assert_eq!(home.read(file), b"original");
        let expected = if is_elected { vec![] } else { vec!["Original", "mkdir: unsent\n"] };
        assert_eq!(Vec::from_iter(saved(&home).into_values()), expected);
    }
}

#[test]
fn stable_files_that_a_promoted_backup_lacks_are_saved() {
    for mode in [Mode::Convergent, Mode::Home, Mode::Strong] {
        let (mut first, mut second, file) = pair(mode, 1);
        let backup = first.state.clone();
        first.write(file, 0, b"O");
        first.sync(&mut second);
        first.state = backup;
        first.state.mark_members_restored();
        take_over(&mut first);
        first.create(root(), "later", b"its ids are above the lost one");
        second.load_from(&mut first);
        second.fill_from(&first);
        assert_eq!(second.read(file), b"original");
        assert_eq!(saved(&second)["f"], "Original", "{mode:?}");
    }
}

#[test]
fn a_restore_forgets_the_positions_of_the_old_log() {
    let (mut first, mut second, file) = pair(Mode::Home, 1);
    take_over(&mut second);
    first.order(MemberCommand::Follow(next_epoch(&second)));
    first.load_from(&mut second);
    assert!(first.state.resynced_at(volume()) > 0 && first.state.is_lease_deposed(file, 1));
    first.state.mark_members_restored();
    assert!(first.state.resynced_at(volume()) == 0 && !first.state.is_lease_deposed(file, 1));
}

#[test]
fn later_forced_takeovers_hide_no_lost_file() {
    for later_takeovers in [1, FORCED_TAKEOVERS_MAX as u64] {
        let (mut first, mut second, file) = pair(Mode::Home, 1);
        first.create(root(), "common", b"in the backup");
        first.sync(&mut second);
        let backup = first.state.clone();
        first.write(file, 0, b"O");
        first.sync(&mut second);
        first.state = backup;
        first.state.mark_members_restored();
        take_over(&mut first);
        first.create(root(), "later", b"its ids are above the lost one");
        for _ in 0..later_takeovers {
            let mut epoch = first.member().position.epoch;
            epoch.number += 1;
            first.order(MemberCommand::TakeOver { epoch, removed: BTreeSet::new() });
        }
        second.load_from(&mut first);
        second.fill_from(&first);
        assert_eq!(saved(&second)["f"], "Original");
        assert!(!saved(&second).contains_key("common"));
    }
}

#[test]
fn a_long_list_of_unsent_changes_is_complete() {
    let (mut first, mut second, _) = pair(Mode::Convergent, 1);
    let long = "n".repeat(255);
    let mut parent = root();
    for _ in 0..12 {
        second.run(&mkdir(parent, &long)).unwrap();
        parent = second.find(parent, &long);
    }
    for number in 0..18 {
        second.run(&mkdir(parent, &number.to_string())).unwrap();
    }
    second.load_from(&mut first);
    let saved = saved(&second);
    let list = saved["unsent-changes.txt"].clone() + &saved["unsent-changes-2.txt"];
    assert_eq!(list.lines().filter(|line| line.starts_with("mkdir: ")).count(), 30);
}

#[test]
fn an_interrupted_resync_saves_each_file_once() {
    let (mut first, mut second, file) = pair(Mode::Convergent, 1);
    second.write(file, 0, b"O");
    second.load_from(&mut first);
    second.load_from(&mut first);
    second.fill_from(&first);
    first.sync(&mut second);
    assert_eq!(second.read(file), b"original");
    assert_eq!(conflicts(&second).len(), 1);
    assert_eq!(saved(&second)["f"], "Original");
}

#[test]
fn two_gateways_that_resync_from_different_regions_stop_no_member() {
    for winner in [0, 1] {
        let (mut first, mut member, file) = pair(Mode::Convergent, 1);
        let mut third = first.invite(3);
        let images = [member.enter_at(&mut first), member.enter_at(&mut third)];
        images[winner].iter().for_each(|load| member.command(load.clone()).unwrap());
        member.fill_from([&first, &third][winner]);
        member.write(file, 0, b"O");
        first.pull(&third);
        member.pull(&first);
        first.pull(&member);
        assert_eq!(member.member().phase, Phase::Active);
        assert_eq!(first.read(file), b"Original");

        assert_ne!(member.choose_id(77), member.member().id);
        assert_eq!(member.command(images[1 - winner][0].clone()), Err(VolumeError::Gone));
    }
}

#[test]
fn a_damaged_image_leaves_a_consistent_state() {
    let (mut first, mut second, file) = pair(Mode::Convergent, 1);
    first.run(&mkdir(root(), "d")).unwrap();
    first.write(file, 0, b"O");
    second.enter_at(&mut first);
    let member = second.member().next_id.unwrap();
    let load = |number, piece| VolumeCommand::Load { image: 1, member, number, piece, is_last: number == 1 };
    let mut pieces = VolumeImage::new(&first.state, volume()).unwrap();
    second.command(load(0, pieces.next_piece().0)).unwrap();
    let (intact, is_last) = pieces.next_piece();
    assert!(is_last);
    let mut phases = Vec::new();
    for position in (0..intact.len()).step_by(7) {
        let mut piece = intact.to_vec();
        piece[position] ^= 1 << (position % 8);
        let mut state = second.state.clone();
        let command = load(1, piece.into());
        let step = VolumeStep { volume: volume(), session: MOUNT, recalled: BTreeSet::new(), command };
        apply_next(&mut state, CommandKind::Volume(Box::new(step)));
        assert_eq!(check(&state), Ok(()), "byte {position}");
        state.missing_for_resync(volume(), 16);
        phases.push(state.volume_status(volume()).unwrap().progress.phase);
    }
    assert!(
        phases.contains(&Phase::Filling) && phases.iter().any(|phase| matches!(phase, Phase::Stopped { .. }))
    );
}

#[test]
fn a_new_home_executes_its_own_outbox() {
    let (_, mut other, _) = pair(Mode::Home, 1);
    let op = mkdir(root(), "d");
    let sequence = other.next_sequence();
    assert_eq!(other.request(MOUNT, sequence, &op, Plan::default()), Reply::Forwarded);
    take_over(&mut other);
    other.run_as(MOUNT, sequence, &op).unwrap();
    assert!(other.state.find(root(), &name("d")).is_ok() && other.state.outbox_of(MOUNT).is_empty());
}

#[test]
fn a_request_is_forwarded_while_its_member_leaves_and_fails_once_that_stops() {
    let (_, mut other, _) = pair(Mode::Home, 1);
    let op = mkdir(root(), "d");
    let sequence = other.next_sequence();
    other.request(MOUNT, sequence, &op, Plan::default());
    other.order(MemberCommand::SetPhase(Phase::Leaving));
    assert_eq!(other.state.forwarded(volume(), 8).len(), 1);
    other.order(MemberCommand::SetPhase(Phase::Stopped { reason: String::new() }));
    assert_eq!(other.state.forward_stage(volume(), MOUNT, sequence), Some(true));
    assert_eq!(other.request(MOUNT, sequence, &op, Plan::default()), Reply::AnswerGone);
}

#[test]
fn a_removed_region_keeps_no_lock_and_no_unnamed_file() {
    let (mut home, mut other, file) = pair(Mode::Home, 1);
    other.forward(&mut home, &lock(file)).unwrap();
    let create = Op::CreateUnnamed { parent: root(), mode: 0o600, umasked: 0, uid: 0, gid: 0 };
    let Ok(Answer::Attr(attr)) = other.forward(&mut home, &create) else { panic!("not created") };
    home.order(MemberCommand::Control(Control::Remove { member: other.member().id }));
    home.run(&lock(file)).unwrap();
    assert!(!home.state.is_pinned(attr.inode));
}

#[test]
fn a_volume_survives_a_slot_move_and_is_read_only_after_a_restore() {
    let (mut first, _, file) = pair(Mode::Convergent, 1);
    first.write(file, 0, b"O");
    let query = VolumeQuery::Digests { after: None };
    let digests = first.ask(&query);
    let mut target = second_group(&first.state);
    move_slots(&mut first.state, &mut target, &SlotSet::from([volume().slot()]));
    assert!(!first.state.volumes.has_any());
    assert_eq!(target.availability(volume()), Availability::Writes);

    let copies =
        [first.state, target].map(|state| GroupCopy { state, term: 1, backup: None, source: String::new() });
    let regrouped = regroup(copies.into(), Some(1), WallTime(1_800_000_000_000_000_000)).unwrap();
    let restored = &regrouped.states[0];
    assert_eq!(check(restored), Ok(()));
    assert_eq!(restored.availability(volume()), Availability::ReadOnly);
    assert_eq!(restored.query_volume(volume(), &query), digests);
}

#[test]
fn a_cache_saves_what_it_has_of_an_unsent_file() {
    let (mut full, mut cache, file) = pair(Mode::Convergent, 2);
    cache.write(file, 2, b"mine");
    cache.load_from(&mut full);
    assert_eq!(saved(&cache)["f.partial"], "\0\0mine\0\0");
}

#[test]
fn a_new_home_repeats_no_request_of_a_third_region() {
    let is_repeated = || {
        let (mut home, mut other, _) = pair(Mode::Home, 1);
        let mut successor = home.invite(3);
        other.request(MOUNT, other.next_sequence(), &mkdir(root(), "d"), Plan::default());
        other.deliver(&mut home);
        successor.pull(&home);
        take_over(&mut successor);
        let before = successor.member().position;
        other.deliver(&mut successor);
        successor.member().position != before
    };
    assert!(!is_repeated());
    assert!(with_bug("replies-not-replicated", is_repeated));
}

#[test]
fn a_slot_is_not_released_without_its_last_merge() {
    let is_released = || {
        let (mut first, mut second, _) = pair(Mode::Convergent, 1);
        let mut target = second_group(&first.state);
        let release = prepare(&mut first.state, &mut target, &SlotSet::from([volume().slot()]));
        second.run(&mkdir(root(), "d")).unwrap();
        first.pull(&second);
        matches!(log(&mut first.state, release), Reply::SlotsMoved(_))
    };
    assert!(!is_released());
    assert!(with_bug("release-ignores-merges", is_released));
}

#[test]
fn versions_keep_rising_when_a_region_leaves_and_joins_again() {
    let (mut first, mut second, file) = pair(Mode::Home, 1);
    first.write(file, 0, b"O");
    first.sync(&mut second);
    let before = second.state.attr(file).unwrap();
    second.order(MemberCommand::SetPhase(Phase::Dropped));
    second.run(&Op::Rmdir { parent: InodeId::ROOT, name: name("shared") }).unwrap();
    let mut second = Region::in_state(second.state, 1, Mode::Home);
    second.load_from(&mut first);
    let after = second.state.attr(file).unwrap();
    assert!(after.version > before.version && after.replacements > before.replacements);
}

#[test]
fn a_resync_ends_without_lost_bytes_and_a_repair_can_still_fetch_them() {
    let mut home = Region::new(0, Mode::Home);
    let file = home.create(root(), "f", b"original");
    home.finish_work();
    let mut other = Region::new(1, Mode::Home);
    other.load_from(&mut home);
    let source = other.state.missing_at(file, 0, &BTreeSet::new())[0].source;
    let range = ByteRange { offset: 2, length: 3 };
    let map = VolumeQuery::Map { source, range };
    assert_eq!(other.ask(&map), VolumeReply::Failed(VolumeError::Gone));
    other.command(VolumeCommand::MarkLost { source, range }).unwrap();
    assert_eq!(
        other.command(VolumeCommand::MarkLost { source, range }).err(),
        Some(VolumeError::Lost(range))
    );
    other.fill_from(&home);
    assert_eq!(other.ask(&map), VolumeReply::Failed(VolumeError::Lost(range)));
    assert_eq!(other.read_source(source, ByteRange { offset: 5, length: 3 }), b"nal");

    let lost = BTreeSet::from_iter(other.state.extents_in(file, 3, 4).map(|extent| extent.slice));
    let missing = other.state.missing_at(file, 0, &lost);
    other.fetch(&home, &missing);
    assert!(other.command(VolumeCommand::MarkLost { source, range }).is_err());
    assert_eq!(other.read(file), b"original");
}

#[test]
fn the_slot_of_a_volume_moves_before_it_has_a_member() {
    let mut source = with_file().0;
    let mut target = second_group(&source);
    let slot = volume().slot();
    move_slots(&mut source, &mut target, &SlotSet::from([slot]));
    assert!(target.layout.owns_slot(slot) && !source.layout.owns_slot(slot));
    assert_eq!(check(&target), Ok(()));
}
