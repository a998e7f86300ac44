//! Restore points beside an operator's backups.

use super::NOW;
use crate::State;
use crate::apply::apply;
use crate::backup::points::{GroupMark, Point, PointCommand};
use crate::backup::regroup::{GroupCopy, regroup};
use crate::command::{BackupCommand, Command, CommandKind, GroupCommand, Reply};
use crate::fixtures::{apply_next, overwrite, with_file};
use crate::image::{image, restore};
use mooseng_core::id::GroupId;
use mooseng_core::setting::Setting;
use mooseng_core::time::{Stamp, WallTime};

fn at(minute: i64) -> WallTime {
    WallTime(minute * 60_000_000_000)
}

/// Returns the log index, unless the step is refused.
fn step(state: &mut State, minute: i64, step: PointCommand) -> Option<u64> {
    let index = state.applied() + 1;
    let kind = CommandKind::Backup(BackupCommand::Point(step));
    let command = Command {
        time: at(minute),
        elapsed: Default::default(),
        stamp: Stamp(index),
        region: 1,
        deleted_max: u32::MAX,
        kind,
    };
    (apply(state, index, &command).reply == Reply::Done).then_some(index)
}

fn begin(state: &mut State, minute: i64) -> Option<u64> {
    let number = step(state, minute, PointCommand::Begin { is_early: false })?;
    apply_next(state, CommandKind::Groups(GroupCommand::Barrier { backup: Some(number) }));
    Some(number)
}

fn take(state: &mut State, minute: i64) -> Option<u64> {
    let number = begin(state, minute)?;
    let marks = [(GroupId::ROOT, GroupMark { index: state.applied(), hash: state.hash() })].into();
    let point = Point { time: at(minute), contents: state.contents_hash(), marks };
    step(state, minute, PointCommand::Complete { number, point })?;
    *state = restore(image(state)).unwrap();
    Some(number)
}

fn needed_slices(state: &mut State) -> usize {
    let held = state.held_backups();
    apply_next(state, CommandKind::Groups(GroupCommand::EndBackups(held)));
    state.held_from(None).filter(|(_, is_needed)| *is_needed).count()
}

#[test]
fn a_point_begins_only_when_it_is_due_and_changes_no_contents() {
    let (mut state, _) = with_file();
    let contents = state.contents_hash();
    assert_eq!([0, 9, 10].map(|minute| take(&mut state, minute).is_some()), [true, false, true]);
    let running = begin(&mut state, 20).unwrap();
    assert_eq!(step(&mut state, 30, PointCommand::Begin { is_early: true }), None);
    assert_eq!([20, 21].map(|minute| state.backups.abandoned_point(at(minute))), [None, Some(running)]);
    assert_eq!(step(&mut state, 20, PointCommand::Release { before: running }), None);
    assert_eq!((state.backups.points().count(), state.contents_hash()), (2, contents));
}

#[test]
fn points_and_backups_hold_data_apart() {
    let (mut state, file) = with_file();
    overwrite(&mut state, file);
    apply_next(&mut state, CommandKind::Backup(BackupCommand::Begin));
    let index = state.applied();
    apply_next(&mut state, CommandKind::Groups(GroupCommand::Barrier { backup: Some(index) }));
    for minute in (0..120).step_by(10) {
        overwrite(&mut state, file);
        take(&mut state, minute).unwrap();
    }
    assert_eq!((state.backups.running(), state.backups.points().count()), (Some(index), 7));
    overwrite(&mut state, file);
    assert_eq!(needed_slices(&mut state), 8);
    apply_next(&mut state, CommandKind::Backup(BackupCommand::Confirm { index }));
    let mut released = state.clone();
    apply_next(&mut released, CommandKind::Backup(BackupCommand::Release { index: None }));
    assert_eq!(needed_slices(&mut released), 7);
    apply_next(&mut state, CommandKind::set(Setting::PointsKeep, Some(0)));
    assert_eq!((needed_slices(&mut state), begin(&mut state, 500)), (1, None));
}

#[test]
fn a_restored_point_leaves_no_hold_behind() {
    let (mut state, file) = with_file();
    overwrite(&mut state, file);
    take(&mut state, 0).unwrap();
    overwrite(&mut state, file);
    let number = begin(&mut state, 10).unwrap();
    let copy = GroupCopy { state, term: 1, backup: Some((number, at(10))), source: String::new() };
    let root = &regroup(vec![copy], Some(1), WallTime(NOW * 1_000_000_000)).unwrap().states[0];
    assert_eq!((root.data.held_count(), root.held_backups().backups.len()), (0, 0));
    assert!(!root.backups.may_delete_parts());
}
