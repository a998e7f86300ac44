//! Tests of undo records: what they cost, and how they move. [`histories`] checks what they show.

mod histories;

use super::{UndoCommand, Verdict, query};
use crate::command::CommandKind;
use crate::fixtures::slots::{self, SESSION};
use crate::fixtures::{apply_next, create, mutate, name, overwrite, with_file};
use crate::{SliceMark, State, check};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, AttrChange, Caller, Op, Query, Refusal};
use mooseng_core::time::WallTime;

const FIRST: SnapshotNumber = SnapshotNumber(1);

#[test]
fn temporary_files_and_access_times_save_nothing() {
    let (mut state, file) = with_file();
    state.raise_snapshot_number(None, FIRST);
    state.namespace.inodes.change(&file, |record| record.atime = WallTime(99));
    let temporary = create(&mut state, InodeId::ROOT, "temporary");
    overwrite(&mut state, temporary);
    mutate(
        &mut state,
        SESSION,
        Op::Unlink { parent: InodeId::ROOT, name: name("temporary"), expected: None },
    )
    .unwrap();
    assert_eq!(Vec::from_iter(state.undo.all_records().map(|(key, ..)| key.inode)), [InodeId::ROOT]);
    assert_eq!(state.undo.saved_values.len() + state.undo.saved_ranges.len(), 0);
}

#[test]
fn nothing_is_saved_after_the_last_snapshot() {
    let (mut state, file) = with_file();
    let chmod = Op::SetAttr { inode: file, change: AttrChange::default() };
    state.raise_snapshot_number(None, FIRST);
    assert!(state.grows_by_undo_record(&chmod));
    apply_next(&mut state, CommandKind::Undo(UndoCommand::End { scope: None, through: FIRST }));
    assert!(!state.grows_by_undo_record(&chmod));
    overwrite(&mut state, file);
    assert_eq!(state.undo.all_records().count(), 0);
    state.raise_snapshot_number(None, SnapshotNumber(2));
    assert_eq!(state.attr_at(FIRST, file), Err(Refusal::Stale));
}

#[test]
fn a_slot_moves_with_its_records_and_the_number_at_its_release() {
    let (mut source, mut target, files) = slots::groups(1);
    let file = files[0];
    source.raise_snapshot_number(None, FIRST);
    slots::write(&mut source, file);
    let release = slots::prepare(&mut source, &mut target, &[file.slot()].into());
    source.raise_snapshot_number(None, SnapshotNumber(2));
    let map = Query::Map { inode: file, offset: 0, length: 100 };
    let maps = |state: &State| {
        [1, 2].map(|number| query(state, SnapshotNumber(number), &Caller::ROOT, &map).unwrap())
    };
    let before = maps(&source);
    slots::log(&mut source, release);
    slots::conclude(&mut source, &mut target);
    slots::write(&mut target, file);
    assert_eq!(maps(&target), before);
    assert_eq!(target.undo.records(None, Verdict::Unjudged, None).count(), 2);
    assert_eq!(source.undo.totals().count(), 0);
    assert_eq!([&source, &target].map(check), [Ok(()), Ok(())]);
}

#[test]
#[should_panic(expected = "Stale")]
fn a_move_without_the_number_is_noticed() {
    let test = a_slot_moves_with_its_records_and_the_number_at_its_release;
    mooseng_core::plant::with_bug("slot-moves-without-its-number", test);
}

#[test]
fn an_undo_file_counts_as_its_original_and_no_client_reaches_it() {
    let (mut state, file) = with_file();
    let slice = overwrite(&mut state, file);
    state.data.mark(slice, SliceMark::Mixed { owner: Some(file) });
    state.raise_snapshot_number(None, FIRST);
    overwrite(&mut state, file);
    let inode = state.undo.file_at(FIRST, file, 0);
    assert!(inode != file && !state.is_mixed_for(inode, slice));
    assert_eq!(mutate(&mut state, SESSION, Op::Punch { inode, offset: 0, length: 1 }), Err(Refusal::Stale));
    let map = Query::Map { inode, offset: 0, length: 1 };
    assert_eq!(crate::query::query(&state, &Caller::ROOT, &map), Err(Refusal::Stale));
    let class = "copies=5".parse().unwrap();
    mutate(&mut state, SESSION, Op::SetClass { inode: file, class }).unwrap();
    assert_ne!(state.storage_attr(inode).unwrap().class, class);
}

#[test]
fn a_fragmented_file_is_saved_in_steps_before_its_deletion() {
    let (mut state, inode) = with_file();
    overwrite(&mut state, inode);
    for offset in (1..100).step_by(5) {
        mutate(&mut state, SESSION, Op::Punch { inode, offset, length: 1 }).unwrap();
    }
    state.raise_snapshot_number(None, FIRST);
    let map = Query::Map { inode, offset: 0, length: 100 };
    let before = query(&state, FIRST, &Caller::ROOT, &map).unwrap();
    mutate(&mut state, SESSION, Op::Unlink { parent: InodeId::ROOT, name: name("file"), expected: None })
        .unwrap();
    for _ in 0..6 {
        assert!(state.namespace.is_orphan(inode));
        state.data.deletable = 4;
        crate::namespace::unlink::collect(&mut state, &[inode]);
    }
    assert_eq!(state.attr(inode), None);
    assert_eq!(query(&state, FIRST, &Caller::ROOT, &map), Ok(before));
}

#[test]
fn a_page_skips_a_bounded_number_of_newer_names() {
    let (mut state, file) = with_file();
    state.raise_snapshot_number(None, FIRST);
    for cookie in 1..=9_000 {
        let entry = crate::EntryRecord::new(&name("newer"), file, state.attr(file).unwrap().kind);
        state.namespace.entries.insert(crate::EntryKey { directory: InodeId::ROOT, cookie }, entry);
    }
    state.end_saving();
    let page = |cookie| {
        let list = Query::ReadDir { directory: InodeId::ROOT, cookie, limit: 10 };
        let Ok(Answer::Entries { entries, end }) = query(&state, FIRST, &Caller::ROOT, &list) else {
            panic!()
        };
        let first = entries.iter().next().unwrap();
        (first.inode, first.cookie, end)
    };
    let (inode, cookie, end) = page(0);
    assert_eq!((inode, end), (InodeId::UNUSED, false));
    let (inode, _, end) = page(cookie);
    assert_eq!((inode, end), (file, true));
}
