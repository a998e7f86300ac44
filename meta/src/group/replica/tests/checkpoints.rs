//! After a crash right after a checkpoint, the journal must be consistent without the later records.

use super::super::*;
use super::group::{GROUP, Group};
use crate::group::recovery::{Recovery, recover};
use raft::eraftpb::Snapshot;

/// An append of the entry after `end`, already committed by the leader of `term`.
fn committed_entry(source: u64, target: u64, term: u64, end: LogEnd) -> Message {
    let mut entry = Entry::default();
    entry.set_index(end.index + 1);
    entry.set_term(term);
    let mut message = Message::default();
    message.set_msg_type(MessageType::MsgAppend);
    (message.from, message.to, message.term) = (source, target, term);
    (message.log_term, message.index, message.commit) = (end.term, end.index, end.index + 1);
    message.set_entries(vec![entry].into());
    message
}

fn step(t: &mut Group, target: u64, message: Message) -> Stepped {
    let now = t.now;
    t.replica(target).step(message, 0, 0, now).expect("a leader's message is accepted")
}

/// A group in which replica 1 leads and all entries are applied everywhere.
fn idle_group() -> (Group, LogEnd) {
    let mut t = Group::new(3);
    t.lead(1);
    t.put(1, "a");
    t.ticks(4);
    let end = t.replica(2).end();
    assert_eq!(t.replica(2).applied(), end.index);
    (t, end)
}

#[test]
fn checkpoint_does_not_depend_on_unwritten_entries() {
    let (mut t, end) = idle_group();
    step(&mut t, 2, committed_entry(1, 2, end.term, end));
    assert_eq!(t.replica(2).committed(), end.index + 1);
    t.snapshot(2, 0);
    t.restart(2);
    assert_eq!((t.replica(2).end(), t.replica(2).committed()), (end, end.index));
}

#[test]
#[should_panic(expected = "cannot be recovered")]
fn a_checkpoint_that_commits_unwritten_entries_is_caught() {
    mooseng_core::plant::activate(Some("checkpoint-commits-unwritten-entries"));
    checkpoint_does_not_depend_on_unwritten_entries();
}

/// The journal still has a stale entry at the committed index.
#[test]
fn checkpoint_does_not_commit_a_stale_entry() {
    let (mut t, end) = idle_group();
    let mut stale = committed_entry(1, 2, end.term, end);
    stale.commit = end.index;
    step(&mut t, 2, stale);
    t.run_until_idle();
    step(&mut t, 2, committed_entry(3, 2, end.term + 1, end));
    t.snapshot(2, 0);
    t.restart(2);
    let stale = LogEnd { index: end.index + 1, ..end };
    assert_eq!((t.replica(2).end(), t.replica(2).committed()), (stale, end.index));
}

#[test]
fn installed_checkpoint_does_not_depend_on_later_entries() {
    let mut t = Group::new(3);
    t.lead(1);
    t.isolate(3);
    t.put(1, "a");
    let (end, members, now) = (t.replica(1).end(), t.replica(1).members().clone(), t.now);
    let mut snapshot = Snapshot::default();
    let metadata = snapshot.mut_metadata();
    (metadata.index, metadata.term) = (end.index, end.term);
    metadata.set_conf_state(members.conf_state());
    let mut offered = Message::default();
    offered.set_msg_type(MessageType::MsgSnapshot);
    (offered.from, offered.to, offered.term) = (1, 3, end.term);
    offered.set_snapshot(snapshot);
    assert!(matches!(step(&mut t, 3, offered), Stepped::Fetch(_)));
    assert!(t.replica(3).snapshot_ready(end.index, members, now));
    step(&mut t, 3, committed_entry(1, 3, end.term, end));
    let records = t.replica(3).take(now).expect("something to write").records;
    assert_eq!(records.len(), 2, "the checkpoint and the entry");
    let mut durable = t.node(3).durable.clone();
    durable.push((u64::MAX, records[0].clone()));
    let Recovery::Replica(recovered) = recover(GROUP, durable) else { panic!("recovery failed") };
    assert_eq!((recovered.log.last(), recovered.log.hard_state().commit), (end.index, end.index));
}
