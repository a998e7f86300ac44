//! Moves slots between two states by hand, with entries that are late, repeated or malformed.

use super::*;
use crate::command::{BackupCommand, CommandKind, GroupCommand, Reply, SlotCommand};
use crate::fixtures::slots::{
    SESSION, begin, conclude, groups, log, move_slots, prepare, second_group, stage, write,
};
use crate::fixtures::{self, apply_next, with_file};
use crate::{Departure, Field, MoveOutcome, SliceState, check, image};
use bytes::Bytes;
use mooseng_core::id::InodeId;
use mooseng_core::level::Level;
use mooseng_core::namespace::Refusal;
use mooseng_core::visits;

const CONFLICT: Reply = Reply::Refused(Refusal::Conflict);

#[test]
fn a_slot_leaves_and_returns_with_all_its_records() {
    let (mut source, mut target, files) = groups(5);
    let slots = SlotSet::from([files[1].slot(), files[3].slot(), InodeId::ROOT.slot()]);
    let (id, older) = (begin(&mut source, &target, &slots), source.clone());
    stage(&mut target, id, &fixtures::slots::edits(None, &older, &slots));
    let slice = write(&mut source, files[1]);
    log(&mut source, SlotCommand::Freeze(id));
    let (before, edits) = (source.clone(), fixtures::slots::edits(Some(&older), &source, &slots));
    assert!(
        edits.len() < fixtures::slots::edits(None, &source, &slots).len() / 2,
        "only the changes are sent"
    );
    let hash = stage(&mut target, id, &edits);
    assert_eq!(target.attr(files[1]), None);
    log(&mut source, SlotCommand::Release { id, hash, sessions: None });
    conclude(&mut source, &mut target);
    assert_eq!((check(&source), check(&target)), (Ok(()), Ok(())));
    assert_eq!((source.attr(files[1]), target.attr(files[1])), (None, before.attr(files[1])));
    assert_eq!(
        (source.slice_state(slice), target.slice_state(slice)),
        (SliceState::Unknown, SliceState::Live)
    );
    move_slots(&mut target, &mut source, &slots);
    assert_eq!(
        (source.hash_of(&slots), source.data.usage(), target.records_count()),
        (hash, before.data.usage(), 0)
    );
    assert_eq!((source.layout.ownership(files[1].slot()).epoch, check(&source)), (3, Ok(())));
}

#[test]
fn a_change_after_the_last_piece_prevents_the_release() {
    let (mut source, mut target, files) = groups(1);
    let release = prepare(&mut source, &mut target, &[files[0].slot()].into());
    write(&mut source, files[0]);
    assert_eq!(log(&mut source, release), CONFLICT);
}

#[test]
fn an_invalid_edit_of_an_index_prevents_the_release() {
    let (mut source, mut target, files) = groups(1);
    let slots = [files[0].slot()].into();
    let id = begin(&mut source, &target, &slots);
    log(&mut source, SlotCommand::Freeze(id));
    let mut edits = fixtures::slots::edits(None, &source, &slots);
    ((252_u8, files[0].slot()), (false, Bytes::from_static(b"?"))).write(&mut edits);
    let hash = stage(&mut target, id, &edits);
    assert_eq!(log(&mut source, SlotCommand::Release { id, hash, sessions: None }), CONFLICT);
    assert_eq!(check(&target), Ok(()));
}

#[test]
fn slots_move_only_between_equal_levels() {
    let (mut source, mut target, files) = groups(1);
    let slots = [files[0].slot()].into();
    let release = prepare(&mut source, &mut target, &slots);
    apply_next(&mut source, CommandKind::RaiseLevel { level: Level::TEST });
    assert_eq!(log(&mut source, release), CONFLICT);
    conclude(&mut source, &mut target);

    let id = begin(&mut source, &target, &slots);
    let piece = SlotCommand::Stage { id, level: source.level(), number: 0, edits: Bytes::new() };
    assert_eq!(log(&mut target, piece), Reply::Refused(Refusal::Unsupported));
    conclude(&mut source, &mut target);

    apply_next(&mut target, CommandKind::RaiseLevel { level: Level::TEST });
    move_slots(&mut source, &mut target, &slots);
    assert!(target.attr(files[0]).is_some());
}

#[test]
fn late_entries_of_an_aborted_move_do_not_affect_the_next() {
    let (mut source, mut target, files) = groups(1);
    let slots = [files[0].slot()].into();
    let old_release = prepare(&mut source, &mut target, &slots);
    let old = conclude(&mut source, &mut target);
    assert_eq!(
        log(&mut target, SlotCommand::Stage { id: old.id, level: old.level, number: 0, edits: Bytes::new() }),
        CONFLICT
    );
    let release = prepare(&mut source, &mut target, &slots);
    assert_eq!(log(&mut source, old_release), CONFLICT);
    log(&mut source, SlotCommand::Forget(old.id));
    log(&mut target, SlotCommand::Finish(old));
    let Reply::SlotsMoved(departure) = log(&mut source, release) else { panic!("the release is refused") };
    log(&mut target, SlotCommand::Learn(departure.lines().collect()));
    conclude(&mut source, &mut target);
    assert!(target.attr(files[0]).is_some());
}

#[test]
fn an_ended_session_leaves_nothing_at_the_target() {
    let (mut source, mut target, files) = groups(1);
    apply_next(
        &mut target,
        CommandKind::Groups(GroupCommand::EndSessions { sessions: vec![SESSION], map_index: 9 }),
    );
    move_slots(&mut source, &mut target, &[files[0].slot()].into());
    assert_eq!(check(&target), Ok(()));
    assert!(!target.sessions.contains(SESSION));
}

#[test]
fn a_damaged_piece_changes_no_record() {
    let (mut source, target, files) = groups(1);
    let slots = [files[0].slot()].into();
    let id = begin(&mut source, &target, &slots);
    log(&mut source, SlotCommand::Freeze(id));
    let edits = fixtures::slots::edits(None, &source, &slots);
    let expected = source.hash_of(&slots);
    for position in 0..edits.len() {
        let (mut edits, mut target) = (edits.clone(), target.clone());
        edits[position] ^= 0x41;
        let hash = stage(&mut target, id, &edits);
        let mut source = source.clone();
        log(&mut source, SlotCommand::Release { id, hash, sessions: None });
        conclude(&mut source, &mut target);
        // The hash does not cover derived values. Frames and the journal have checksums that do.
        assert_eq!((check(&source), check(&restarted(&target))), (Ok(()), Ok(())));
        assert_eq!(source.hash_of(&slots).wrapping_add(target.hash_of(&slots)), expected);
    }
}

fn restarted(state: &State) -> State {
    image::restore(image::ImageChunks::new(state.clone(), 1_024)).unwrap()
}

#[test]
fn the_target_may_restart_from_its_image_after_any_piece() {
    let (mut source, mut target, files) = groups(3);
    let slots = files.iter().map(|file| file.slot()).collect();
    let id = begin(&mut source, &target, &slots);
    let older = source.clone();
    write(&mut source, files[0]);
    log(&mut source, SlotCommand::Freeze(id));
    let rounds =
        [fixtures::slots::edits(None, &older, &slots), fixtures::slots::edits(Some(&older), &source, &slots)];
    let mut hash = 0;
    for piece in rounds.concat().chunks(37) {
        hash = stage(&mut target, id, piece);
        target = restarted(&target);
    }
    log(&mut source, SlotCommand::Release { id, hash, sessions: None });
    conclude(&mut source, &mut target);
    assert_eq!((check(&target), target.data.usage()), (Ok(()), older.data.usage()));
}

#[test]
fn the_work_of_the_pause_does_not_grow_with_the_slot() {
    let [small, large] = [50, 500].map(|count| {
        let (mut source, mut target, _) = groups(0);
        let slots = [InodeId::ROOT.slot()].into();
        for number in 0..count {
            let file = fixtures::create(&mut source, InodeId::ROOT, &number.to_string());
            let slice = write(&mut source, file);
            source.data.take_pending(slice.plus(1).unwrap());
        }
        let id = begin(&mut source, &target, &slots);
        stage(&mut target, id, &fixtures::slots::edits(None, &source, &slots));
        let older = source.clone();
        fixtures::create(&mut source, InodeId::ROOT, "late");
        visits::take();
        log(&mut source, SlotCommand::Freeze(id));
        let hash = stage(&mut target, id, &fixtures::slots::edits(Some(&older), &source, &slots));
        log(&mut source, SlotCommand::Release { id, hash, sessions: None });
        conclude(&mut source, &mut target);
        assert_eq!(target.inodes_count(), count + 2);
        visits::take()
    });
    // The changed leaves may be more or less full.
    assert!(small > 0 && large < small + 200, "{small} and {large} visits");
}

#[test]
fn a_release_and_an_arrival_neither_copy_nor_free_records() {
    let (mut source, mut target, _) = groups(0);
    let files = Vec::from_iter(
        (0..3_000).map(|number| fixtures::create(&mut source, InodeId::ROOT, &number.to_string())),
    );
    let release = prepare(&mut source, &mut target, &files.iter().map(|file| file.slot()).collect());
    let staged = target.staged.clone();
    let earlier = source.clone();
    log(&mut source, release);
    let discarded = source.take_discarded().unwrap();
    assert!(discarded.is_shared() && discarded.bytes() as u64 == earlier.memory() - source.memory());
    drop(earlier);
    assert!(!discarded.is_shared());
    conclude(&mut source, &mut target);
    assert!(files.iter().all(|file| std::ptr::eq(
        staged.namespace.inodes.get(file).unwrap(),
        target.namespace.inodes.get(file).unwrap()
    )));
}

#[test]
fn a_backup_of_one_group_holds_its_slices_in_other_groups_until_it_ends() {
    let (mut source, file) = with_file();
    let (slice, before) = (write(&mut source, file), source.held_backups());
    apply_next(&mut source, CommandKind::Backup(BackupCommand::Begin));
    let barrier = GroupCommand::Barrier { backup: source.backups.running() };
    apply_next(&mut source, CommandKind::Groups(barrier));
    let mut target = second_group(&source);
    write(&mut source, file);
    move_slots(&mut source, &mut target, &[file.slot()].into());
    assert_eq!((check(&source), check(&target)), (Ok(()), Ok(())));
    let (during, index) = (source.held_backups(), source.backups.running().unwrap());
    apply_next(&mut source, CommandKind::Backup(BackupCommand::Abort { index }));
    let needed = [before, during, source.held_backups()].map(|held| {
        apply_next(&mut target, CommandKind::Groups(GroupCommand::EndBackups(held)));
        target.held_from(None).eq([(slice, true)])
    });
    assert_eq!(needed, [true, true, false]);
}

#[test]
fn staged_records_of_other_slots_are_dropped() {
    let (mut source, mut target, files) = groups(2);
    let [first, second] = [0, 1].map(|number| SlotSet::from([files[number].slot()]));
    let (edits, release) =
        (fixtures::slots::edits(None, &source, &second), prepare(&mut source, &mut target, &first));
    let Reply::SlotsMoved(departure) = log(&mut source, release) else { panic!("not released") };
    let outcome = MoveOutcome::Released { hash: stage(&mut target, departure.id, &edits), sessions: None };
    log(&mut target, SlotCommand::Finish(Departure { outcome, ..*departure }));
    conclude(&mut source, &mut target);
    assert!(target.attr(files[0]).is_some() && target.slot_records(&second).summary().records == 0);
    move_slots(&mut source, &mut target, &second);
    check(&target).unwrap();
}
