//! Which snapshots outlast a recovery, and that those do not change.

use super::{NOW, divide, mkdir, rebuild, rename};
use crate::State;
use crate::command::{CommandKind, Reply};
use crate::fixtures::{apply_next, create, name, overwrite, with_file};
use crate::snapshots::{SnapshotCommand, SnapshotRecord, SnapshotRequest};
use crate::undo::{self, UndoCommand, UndoKey, Verdict};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Query};
use mooseng_core::plant::with_bug;
use mooseng_core::time::WallTime;

fn take(state: &mut State) {
    let after = state.snapshots.catalog().last();
    let number = SnapshotNumber(after.0 + 1);
    let name = name(&number.0.to_string());
    let request =
        SnapshotRequest { root: InodeId::ROOT, name, path: "/".into(), is_scheduled: false, nonce: 0 };
    for command in [
        SnapshotCommand::Begin { after, last: number },
        SnapshotCommand::Barrier(number),
        SnapshotCommand::Commit {
            number,
            record: Box::new(SnapshotRecord { request, time: WallTime(1), ancestors: Default::default() }),
        },
        SnapshotCommand::Decide(number),
    ] {
        assert_eq!(apply_next(state, command.into()), Reply::Done);
    }
}

/// A state with `/outer/inner`, and snapshot 1 of all.
fn with_snapshot() -> (State, InodeId, InodeId) {
    let (mut state, _) = with_file();
    let outer = mkdir(&mut state, InodeId::ROOT, "outer");
    let inner = create(&mut state, outer, "inner");
    take(&mut state);
    (state, outer, inner)
}

/// Takes the slot of `outer` from one state, and all else from another.
fn recover(root: &State, other: &State, outer: InodeId) -> State {
    let [root, _] = divide(root.clone(), &[outer.slot()].into());
    let [_, other] = divide(other.clone(), &[outer.slot()].into());
    let (mut new, _) = rebuild(&[&root, &other], 1, NOW + 1);
    assert_eq!(
        new.dropped_snapshots.len() + new.states[0].snapshots.catalog().count(),
        root.snapshots.catalog().count()
    );
    new.states.remove(0)
}

fn numbers(state: &State) -> Vec<u32> {
    state.snapshots.catalog().all().map(|snapshot| snapshot.number.0).collect()
}

#[test]
fn an_older_group_costs_the_later_snapshots_and_changes_no_other() {
    let (old, outer, inner) = with_snapshot();
    let mut state = old.clone();
    rename(&mut state, "inner", outer, InodeId::ROOT);
    rename(&mut state, "file", InodeId::ROOT, outer);
    take(&mut state);
    let shown = |state: &State| {
        [Query::GetAttr { inode: inner }, Query::ReadDir { directory: InodeId::ROOT, cookie: 0, limit: 9 }]
            .map(|query| undo::query(state, SnapshotNumber(1), &Caller::ROOT, &query))
    };
    let recovered = || recover(&state, &old, outer);
    assert_eq!((numbers(&recovered()), shown(&recovered())), (vec![1], shown(&old)));
    assert_eq!(numbers(&with_bug("recovery-keeps-later-snapshots", recovered)), [1, 2]);
    assert_ne!(shown(&with_bug("recovery-changes-snapshots", recovered)), shown(&old));
}

#[test]
fn an_older_catalog_loses_what_a_group_has_swept_and_repeats_no_number() {
    let (mut state, outer, inner) = with_snapshot();
    overwrite(&mut state, inner);
    take(&mut state);
    let old = state.clone();
    overwrite(&mut state, inner);
    take(&mut state);
    let verdicts = [(1, None), (2, Some(SnapshotNumber(2)))]
        .map(|(until, needed_by)| (UndoKey { inode: inner, until: SnapshotNumber(until) }, needed_by));
    apply_next(&mut state, CommandKind::Undo(UndoCommand::Judge(verdicts.into())));
    let mut new = recover(&old, &state, outer);
    assert_eq!(Vec::from_iter(new.undo.all_records().map(|(.., verdict)| verdict)), [Verdict::Unjudged]);
    take(&mut new);
    assert_eq!(numbers(&new), [2, 4]);
}

#[test]
fn a_missing_slot_or_one_of_another_generation_costs_its_snapshots() {
    let (old, outer, _) = with_snapshot();
    let [root, other] = divide(old.clone(), &[outer.slot()].into());
    assert_eq!(rebuild(&[&root], 1, NOW).0.dropped_snapshots.len(), 1);
    let (new, _) = rebuild(&[&root, &other], 3, NOW);
    assert_eq!(numbers(&new.states[0]), [1]);
    assert!(
        new.states.iter().all(|group| group.undo.snapshot_numbers(None) == old.undo.snapshot_numbers(None))
    );
    assert_eq!(rebuild(&[&new.states[0], &root, &other], 1, NOW + 1).0.dropped_snapshots.len(), 1);
}
