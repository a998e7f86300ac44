//! Hand-written histories that are not linearizable, or linearizable in only one order.

use super::*;
use crate::history::{CallInput, Ending};
use crate::testing::*;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Query, Refusal};
use mooseng_sim_model::testing::*;

const ROOT: InodeId = InodeId::ROOT;

fn oracle() -> Linearizable {
    Linearizable::new(100, 64)
}

fn lookup(parent: InodeId, child: &str) -> Query {
    Query::Lookup { parent, name: name(child) }
}

fn run_search(script: &Script) -> SearchResult {
    search(&script.history, 100.into(), 10_000)
}

/// Asserts that both checks reject the history. Returns the violation from the witness check.
fn expect_violation(script: &Script) -> Violation {
    assert!(matches!(run_search(script), SearchResult::Unexplained { .. }), "the search missed the bug");
    verdict(oracle(), script, &[]).expect("the witness missed the bug")
}

fn assert_linearizable(script: &Script) {
    assert_eq!(verdict(oracle(), script, &[]), None);
    assert_eq!(run_search(script), SearchResult::Explained);
}

#[test]
fn a_sequential_history_passes() {
    let mut script = Script::new();
    script.change(0, create_in(ROOT, "a"), attr_reply(file(1), 1, 1));
    script.change(1, create_in(ROOT, "a"), Err(Refusal::Exists));
    script.change(0, replace((ROOT, "a"), (ROOT, "b")), Ok(Answer::Done));
    script.query(1, lookup(ROOT, "b"), attr_reply(file(1), 1, 2), 3);
    assert_linearizable(&script);
}

#[test]
fn a_lost_update_is_found() {
    let mut script = Script::new();
    script.change(0, create_in(ROOT, "a"), attr_reply(file(1), 1, 1));
    script.change(1, create_in(ROOT, "a"), attr_reply(file(2), 1, 1));
    let violation = expect_violation(&script);
    assert_eq!((violation.oracle, violation.promise), ("linearizable", Promise(1)));
    assert_eq!(violation.operation, Some(1));
    assert_eq!(violation.expected.unwrap(), "a refusal (already exists)");
}

#[test]
fn a_stale_read_is_found() {
    let mut script = Script::new();
    script.change(0, create_in(ROOT, "a"), attr_reply(file(1), 1, 1));
    script.query(1, lookup(ROOT, "a"), Err(Refusal::NotFound), 0);
    let violation = expect_violation(&script);
    assert!(violation.what.contains("but was called after operation 0"), "{violation}");
}

#[test]
fn a_cached_reply_is_valid_until_the_entry_changes() {
    let mut script = Script::new();
    script.change(0, create_in(ROOT, "a"), attr_reply(file(1), 1, 1));
    script.change(1, create_in(ROOT, "b"), attr_reply(file(2), 1, 1));
    let query = script.call(0, CallInput::Query(lookup(ROOT, "a")));
    script.answer_from_cache(query, attr_reply(file(1), 1, 1), 1);
    script.query(0, lookup(ROOT, "b"), attr_reply(file(2), 1, 1), 2);
    assert_linearizable(&script);
    script.change(1, replace((ROOT, "a"), (ROOT, "c")), Ok(Answer::Done));
    let query = script.call(0, CallInput::Query(lookup(ROOT, "a")));
    script.answer_from_cache(query, attr_reply(file(1), 1, 1), 1);
    assert_eq!(expect_violation(&script).operation, Some(query));
}

#[test]
fn a_read_may_miss_a_concurrent_change() {
    let mut script = Script::new();
    let create = script.call(0, CallInput::Change(create_in(ROOT, "a")));
    script.query(1, lookup(ROOT, "a"), Err(Refusal::NotFound), 0);
    let index = script.commit(create);
    script.answer(create, attr_reply(file(1), 1, 1), index);
    assert_linearizable(&script);
}

#[test]
fn a_rename_seen_half_done_is_found() {
    for (first, second) in [("b", "a"), ("a", "b")] {
        let mut script = Script::new();
        script.change(0, create_in(ROOT, "a"), attr_reply(file(1), 1, 1));
        let renaming = script.call(0, CallInput::Change(replace((ROOT, "a"), (ROOT, "b"))));
        let index = script.commit(renaming);
        // Both lookups run during the rename, and find the file under both names or under neither.
        let both = first == "b";
        let seen = |there: bool| if there { attr_reply(file(1), 1, 1) } else { Err(Refusal::NotFound) };
        script.query(1, lookup(ROOT, first), seen(both), index);
        script.query(1, lookup(ROOT, second), seen(both), index);
        script.answer(renaming, Ok(Answer::Done), index);
        expect_violation(&script);
    }
}

#[test]
fn a_timed_out_change_may_or_may_not_take_effect() {
    for happened in [false, true] {
        let mut script = Script::new();
        let create = script.call(0, CallInput::Change(create_in(ROOT, "a")));
        script.give_up(create);
        let mut index = 0;
        if happened {
            index = script.commit(create);
        }
        let seen = if happened { attr_reply(file(1), 1, 1) } else { Err(Refusal::NotFound) };
        script.query(1, lookup(ROOT, "a"), seen, index);
        assert_linearizable(&script);
    }
}

#[test]
fn a_timed_out_change_cannot_appear_and_then_vanish() {
    let mut script = Script::new();
    let create = script.call(0, CallInput::Change(create_in(ROOT, "a")));
    script.give_up(create);
    let index = script.commit(create);
    script.query(1, lookup(ROOT, "a"), attr_reply(file(1), 1, 1), index);
    script.query(1, lookup(ROOT, "a"), Err(Refusal::NotFound), index);
    assert_eq!(expect_violation(&script).operation, Some(2));
}

#[test]
fn an_id_used_twice_is_found() {
    let mut script = Script::new();
    script.change(0, create_in(ROOT, "a"), attr_reply(file(1), 1, 1));
    script.change(0, unlink(ROOT, "a"), Ok(Answer::Done));
    script.change(0, create_in(ROOT, "b"), attr_reply(file(1), 1, 1));
    assert_eq!(expect_violation(&script).expected.unwrap(), "an inode id never used before, not f1");
}

#[test]
fn a_commit_order_that_contradicts_real_time_is_found() {
    let mut script = Script::new();
    let early = script.call(0, CallInput::Change(create_in(ROOT, "a")));
    script.answer(early, attr_reply(file(1), 1, 1), 2);
    let late = script.call(0, CallInput::Change(create_in(ROOT, "b")));
    script.answer(late, attr_reply(file(2), 1, 1), 1);
    script.commit(late);
    script.commit(early);
    let violation = verdict(oracle(), &script, &[]).unwrap();
    assert!(violation.what.contains("was called after"), "{violation}");
}

#[test]
fn an_unrequested_or_rejected_change_in_the_log_is_found() {
    let mut script = Script::new();
    let number = script.call(0, CallInput::Change(create_in(ROOT, "a")));
    script.commit(number);
    script.history.end(number, Ending::NotExecuted { at: script.now });
    assert!(verdict(oracle(), &script, &[]).unwrap().what.contains("reported as not executed"));
    let mut other = Script::new();
    std::mem::swap(&mut other.log, &mut script.log);
    assert!(verdict(oracle(), &other, &[]).unwrap().what.contains("no client sent it"));
}

#[test]
fn a_hole_in_the_order_is_found() {
    let mut script = Script::new();
    let created = script.mkdir(0, "a");
    script.mkdir(0, "b");
    script.log.record(9, &crate::history::Committed { term: 1, request: None, outcome: None }).unwrap();
    assert!(verdict(oracle(), &script, &[]).unwrap().what.contains("index 3"), "{}", created.number);
}

/// Stable directories are searched separately. A combined search would be far too large.
#[test]
fn independent_directories_are_searched_separately() {
    let mut script = Script::new();
    let homes: Vec<InodeId> = (0..8)
        .map(|client| {
            let number = script.call_mkdir(client, &format!("home{client}"));
            script.answer_mkdir(number)
        })
        .collect();
    let mut calls = Vec::new();
    for (client, home) in homes.iter().enumerate() {
        for child in ["a", "b", "c"] {
            calls.push((client, script.call(client, CallInput::Change(create_in(*home, child)))));
        }
    }
    for (_, call) in &calls {
        let index = script.commit(*call);
        script.answer(*call, attr_reply(file(*call as u64), 1, 1), index);
    }
    let parts = partition::partition(&script.history);
    assert_eq!(parts.len(), 9, "the root, and eight homes");
    assert!(parts.iter().filter(|part| part.initial.len() == 1).count() == 8);
    assert_linearizable(&script);
}

/// Whether a directory may move depends on its whole subtree, so the subtree must stay in one partition.
#[test]
fn a_directory_moved_deep_into_its_own_subtree_is_found() {
    let mut script = Script::new();
    let mut above = ROOT;
    let mut homes = Vec::new();
    for depth in 0..3 {
        let id = directory(depth + 2);
        script.change(0, mkdir_in(above, "d"), attr_reply(id, 2, 1));
        homes.push(id);
        above = id;
    }
    let moves = replace((ROOT, "d"), (homes[2], "x"));
    script.change(0, moves.clone(), Err(Refusal::Invalid));
    assert_linearizable(&script);
    script.change(0, moves, Ok(Answer::Done));
    assert!(expect_violation(&script).expected.unwrap().contains("invalid argument"));
}

#[test]
fn a_stale_parent_after_a_move_is_found() {
    let mut script = Script::new();
    let [old, new, moved] = [2, 3, 4].map(directory);
    for (parent, child, id) in [(ROOT, "old", old), (ROOT, "new", new), (old, "moved", moved)] {
        script.change(0, mkdir_in(parent, child), attr_reply(id, 2, 1));
    }
    script.change(0, replace((old, "moved"), (new, "moved")), Ok(Answer::Done));
    let query_parent = |script: &mut Script, parent| {
        script.query(1, Query::Parent { directory: moved }, Ok(Answer::Parent(parent)), 4)
    };
    query_parent(&mut script, new);
    assert_linearizable(&script);
    let wrong = query_parent(&mut script, old);
    assert_eq!(expect_violation(&script).operation, Some(wrong));
}

#[test]
fn a_search_without_steps_gives_up() {
    let mut script = Script::new();
    script.mkdir(0, "a");
    assert_eq!(search(&script.history, 100.into(), 0), SearchResult::GaveUp);
}
