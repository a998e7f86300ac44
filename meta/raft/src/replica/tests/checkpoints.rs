//! After a crash right after a checkpoint, the journal must be consistent without the later records.

use super::super::*;
use super::group::{GROUP, Group};
use crate::fixtures::{entry, message};
use crate::recovery::{Recovery, recover};

/// An append of the entry after `end`, already committed by the leader of `term`.
fn committed_entry(source: u64, target: u64, term: u64, end: LogEnd) -> Message {
    let entries = vec![entry(end.index + 1, term)].into();
    let append = message(MessageType::MsgAppend, source, target, term);
    Message { log_term: end.term, index: end.index, commit: end.index + 1, entries, ..append }
}

/// A group in which replica 1 leads and all entries are applied everywhere.
fn idle_group() -> (Group, LogEnd) {
    let mut t = Group::with_a_leader(3);
    t.put(1, "a");
    t.ticks(4);
    let end = t.replica(2).end();
    assert_eq!(t.replica(2).applied(), end.index);
    (t, end)
}

#[test]
fn checkpoint_does_not_depend_on_unwritten_entries() {
    let (mut t, end) = idle_group();
    t.step(committed_entry(1, 2, end.term, end)).unwrap();
    assert_eq!(t.replica(2).committed(), end.index + 1);
    t.snapshot(2, 0);
    t.restart(2);
    assert_eq!((t.replica(2).end(), t.replica(2).committed()), (end, end.index));
}

/// The journal still has a stale entry at the committed index.
#[test]
fn checkpoint_does_not_commit_a_stale_entry() {
    let (mut t, end) = idle_group();
    t.step(Message { commit: end.index, ..committed_entry(1, 2, end.term, end) }).unwrap();
    t.run_until_idle();
    t.step(committed_entry(3, 2, end.term + 1, end)).unwrap();
    t.snapshot(2, 0);
    t.restart(2);
    let stale = LogEnd { index: end.index + 1, ..end };
    assert_eq!((t.replica(2).end(), t.replica(2).committed()), (stale, end.index));
}

#[test]
fn installed_checkpoint_does_not_depend_on_later_entries() {
    let mut t = Group::with_a_lagging_replica();
    let (end, members, now) = (t.replica(1).end(), t.replica(1).members().clone(), t.now);
    let mut offered = message(MessageType::MsgSnapshot, 1, 3, end.term);
    let metadata = offered.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (end.index, end.term);
    metadata.set_conf_state(members.conf_state());
    assert!(matches!(t.step(offered), Ok(Stepped::Fetch(_))));
    assert!(t.replica(3).snapshot_ready(end.index, members, now));
    t.step(committed_entry(1, 3, end.term, end)).unwrap();
    let records = t.replica(3).take(now).expect("something to write").records;
    assert_eq!(records.len(), 2, "the checkpoint and the entry");
    let mut durable = t.node(3).durable.clone();
    durable.push((u64::MAX, records[0].clone()));
    let Recovery::Replica(recovered) = recover(GROUP, durable) else { panic!("recovery failed") };
    assert_eq!((recovered.log.last(), recovered.log.hard_state.commit), (end.index, end.index));
}
