//! The sweep's verdicts on one group, and what they cost.

use super::*;
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{Answer, Op, RenameMode};
use mooseng_core::plant::with_bug;
use mooseng_core::time::WallTime;
use mooseng_core::visits;
use mooseng_meta_state::State;
use mooseng_meta_state::command::Reply;
use mooseng_meta_state::fixtures::{apply_next, create, mutate, name, overwrite, with_file};
use mooseng_meta_state::snapshots::{Catalog, SnapshotCommand, SnapshotRecord, SnapshotRequest};
use std::collections::BTreeMap;

fn mkdir(state: &mut State, parent: InodeId, text: &str) -> InodeId {
    let op = Op::Mkdir { parent, name: name(text), mode: 0o755, umasked: 0, uid: 0, gid: 0 };
    let Ok(Answer::Attr(attr)) = mutate(state, SessionId(1), op) else { panic!("{text} is not made") };
    attr.inode
}

fn take(state: &mut State, root: InodeId) -> SnapshotNumber {
    let after = state.snapshots.catalog().last();
    let number = SnapshotNumber(after.0 + 1);
    let name = name(&number.0.to_string());
    let request = SnapshotRequest { root, name, path: "/".into(), is_scheduled: false, nonce: 1 };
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
    number
}

/// Each inode has one record. The questions about the slot of `silent` get no answer.
fn verdicts(
    state: &State,
    catalog: &Catalog,
    silent: Option<InodeId>,
) -> BTreeMap<InodeId, Option<SnapshotNumber>> {
    let cases = SweepPlan::new(state, catalog).next_cases(state, catalog, usize::MAX);
    let mut ancestry = Ancestry::new(catalog.clone());
    cases.iter().flat_map(|case| &case.directories).for_each(|directory| ancestry.want(*directory));
    loop {
        let mut questions = ancestry.take_questions();
        questions.retain(|question| Some(question.slot()) != silent.map(InodeId::slot));
        if questions.is_empty() {
            return cases
                .iter()
                .filter_map(|case| Some((case.key.inode, case.judge(&mut ancestry)?)))
                .collect();
        }
        let answers = answer_all(state, &questions, usize::MAX);
        questions.into_iter().zip(answers).for_each(|(question, answer)| ancestry.learn(question, answer));
    }
}

#[test]
fn a_record_is_judged_by_all_its_names_at_each_snapshot() {
    let (mut state, linked) = with_file();
    let state = &mut state;
    let tree = mkdir(state, InodeId::ROOT, "tree");
    let moved = mkdir(state, tree, "moved");
    let inside = create(state, moved, "inside");
    let outside = create(state, InodeId::ROOT, "outside");
    mutate(state, SessionId(1), Op::Link { inode: linked, parent: tree, name: name("link") }).unwrap();
    let first = take(state, tree);
    let outdated = state.snapshots.catalog();
    let rename = Op::Rename {
        source_parent: tree,
        source_name: name("moved"),
        target_parent: InodeId::ROOT,
        target_name: name("moved"),
        mode: RenameMode::Keep,
        expected: None,
    };
    mutate(state, SessionId(1), rename).unwrap();
    let second = take(state, tree);
    let files = [inside, linked, outside];
    files.iter().for_each(|file| _ = overwrite(state, *file));
    let judged =
        |catalog: &Catalog, silent| files.map(|file| verdicts(state, catalog, silent).get(&file).copied());

    let expected = [Some(first), Some(second), None].map(Some);
    assert_eq!(judged(&state.snapshots.catalog(), None), expected);
    assert_eq!(judged(&state.snapshots.catalog(), Some(tree)), [None, None, Some(None)]);
    assert_eq!(judged(&outdated, None), [None; 3]);
    for bug in ["sweep-climbs-live-parents", "sweep-climbs-from-one-name"] {
        assert_ne!(with_bug(bug, || judged(&state.snapshots.catalog(), None)), expected, "{bug}");
    }
    assert_ne!(with_bug("sweep-judges-undecided", || judged(&outdated, None)), [None; 3]);
}

#[test]
fn the_cost_of_a_verdict_does_not_grow_with_the_snapshots_that_its_record_serves() {
    let cost = |snapshots: usize| {
        let (mut state, file) = with_file();
        let other = mkdir(&mut state, InodeId::ROOT, "other");
        let oldest = take(&mut state, InodeId::ROOT);
        (0..snapshots).for_each(|_| _ = take(&mut state, other));
        overwrite(&mut state, file);
        visits::take();
        assert_eq!(verdicts(&state, &state.snapshots.catalog(), None), [(file, Some(oldest))].into());
        visits::take()
    };
    assert!(cost(500) < 2 * cost(2));
}
