//! Replicas with an uncertain log tail: tests of the safety argument in [`crate::ambiguity`].

use super::super::*;
use super::group::Group;
use crate::ambiguity::{InquiryAnswer, LogEnd};
use crate::fixtures::{entry, message};
use mooseng_net::proto::raft::ReplicaState;
use raft::eraftpb::EntryType;

#[test]
fn inquiring_replica_sends_no_raft_messages_and_queries_all_voters() {
    let mut t = Group::with_a_leader(3);
    t.put(1, "a");
    t.restart_uncertain(3, 1);
    assert!(t.replica(3).is_inquiring());
    assert_eq!(t.replica(3).inquiries(), [ReplicaId(1), ReplicaId(2)]);
    t.delivered.clear();
    t.ticks(30);
    assert!(t.delivered.iter().all(|(source, _)| *source != 3));
    assert_eq!(t.replica(3).answer().health, ReplicaState::Waiting);
    t.inquire();
    assert!(!t.replica(3).is_inquiring());
    t.ticks(4);
    assert_eq!(t.state(3), "a");
    assert!(t.node(3).notices.iter().any(|notice| matches!(notice, Notice::Cleared { .. })));
}

/// The entry is on 1 and 3. Then 3 loses it and 1 goes down. 3 must not help elect 2.
#[test]
fn acknowledged_entry_survives_an_election() {
    let mut t = Group::with_a_leader(3);
    t.isolate(2);
    t.put(1, "a");
    assert_eq!(t.state(1), "a", "acknowledged by 1 and 3");
    t.restart_uncertain(3, 1);
    t.heal();
    t.blocked_links.insert((1, 2));
    t.inquire();
    assert!(!t.replica(3).is_inquiring(), "1 and 2 have answered");
    t.crash(1);
    t.ticks(100);
    assert_eq!(t.leader(), None, "2 lacks the entry, so 3 must not vote for it");
    t.heal();
    t.start(1, false);
    t.elect();
    t.ticks(6);
    for id in 1..=3 {
        assert_eq!(t.state(id), "a", "{id}");
    }
}

/// A voter that has not replied may be the one that holds the entry.
#[test]
fn replica_keeps_inquiring_until_every_voter_replies() {
    let mut t = Group::with_a_leader(3);
    t.isolate(2);
    t.put(1, "a");
    t.restart_uncertain(3, 1);
    t.crash(1);
    t.heal();
    t.inquire();
    assert_eq!(t.replica(3).inquiries(), [ReplicaId(1)]);
    t.ticks(100);
    assert_eq!(t.leader(), None);
}

/// Five voters commit "a". Leader 1 dies. The `uncertain` voters restart and get three of four replies.
fn five_voters_with_one_dead(uncertain: &[u64]) -> Group {
    let mut t = Group::with_a_leader(5);
    t.put(1, "a");
    t.crash(1);
    for &id in uncertain {
        t.restart_uncertain(id, 0);
    }
    t.delivered.clear();
    t.inquire();
    for &id in uncertain {
        assert_eq!(t.replica(id).inquiries(), [ReplicaId(1)], "{id}");
    }
    t
}

/// Three replies are not enough: 5 may have lost its vote for 1, in a term that only 1 knows.
#[test]
fn three_of_five_voters_commit_while_an_uncertain_one_waits() {
    let mut t = five_voters_with_one_dead(&[5]);
    let leader = t.elect();
    t.put(leader, "b");
    t.ticks(6);
    for id in 2..=4 {
        assert_eq!(t.state(id), "a b", "{id}");
    }
    let was_asked = t.delivered.iter().any(|(_, sent)| {
        sent.target == ReplicaId(5) && sent.message.get_msg_type() == MessageType::MsgRequestVote
    });
    assert!(was_asked, "a candidate requests the vote of 5");
    assert!(t.delivered.iter().all(|(source, _)| *source != 5), "5 must not vote");
    assert!(t.replica(5).is_inquiring());
}

#[test]
fn two_uncertain_voters_of_five_block_elections_until_the_dead_one_is_declared_lost() {
    let mut t = five_voters_with_one_dead(&[4, 5]);
    for _ in 0..200 {
        t.inquire();
        t.ticks(1);
        assert_eq!(t.leader(), None, "only 2 and 3 may vote");
    }
    // The driver supplies this answer for each voter that the operator lists in `dead_replicas`.
    let (now, lost) = (t.now, InquiryAnswer::without_log(Some(ReplicaId(1)), ReplicaState::Damaged));
    for id in [4, 5] {
        t.replica(id).answered(ReplicaId(1), &lost, now);
    }
    t.run_until_idle();
    let leader = t.elect();
    t.put(leader, "b");
    t.ticks(6);
    for id in 2..=5 {
        assert_eq!(t.state(id), "a b", "{id}");
    }
}

#[test]
fn all_replicas_recover_after_a_cluster_wide_power_failure() {
    let mut t = Group::with_a_leader(3);
    t.put(1, "a");
    t.isolate(2);
    t.put(1, "b");
    t.heal();
    // Only 1 loses the entry: 2 never had it and 3 keeps it. None of them knows that.
    t.restart_uncertain(1, 1);
    t.restart_uncertain(2, 0);
    t.restart_uncertain(3, 0);
    t.ticks(30);
    assert_eq!(t.leader(), None);
    t.inquire();
    let leader = t.elect();
    assert_eq!(leader, 3, "only the replica with the full log may campaign");
    t.ticks(6);
    for id in 1..=3 {
        assert_eq!(t.state(id), "a b", "{id}");
        assert!(!t.replica(id).is_inquiring());
    }
}

#[test]
fn possibly_lost_vote_is_not_granted_again() {
    let mut t = Group::with_a_leader(3);
    let term = t.replica(1).term();
    t.restart_uncertain(2, 0);
    let now = t.now;
    for (id, term) in [(1, term + 4), (3, term)] {
        let members = t.replica(1).members().clone();
        let (replica, end) = (Some(ReplicaId(id)), LogEnd { term, index: 2 });
        let health = ReplicaState::Serving;
        let answer = InquiryAnswer { replica, health, term, end, counted: true, commit: 1, members };
        t.replica(2).answered(ReplicaId(id), &answer, now);
    }
    assert_eq!(t.replica(2).term(), term + 4);
    t.run_until_idle();
    t.restart(2);
    assert_eq!(t.replica(2).term(), term + 4, "and that is durable");
    let vote_request =
        Message { log_term: term + 4, index: 99, ..message(MessageType::MsgRequestVote, 3, 2, term + 4) };
    let later = t.now + std::time::Duration::from_secs(2);
    t.replica(2).step(vote_request, 0, 0, later).unwrap();
    let output = t.replica(2).take(later).unwrap();
    assert!(output.send[0].message.reject);
}

#[test]
fn sole_voter_recovers_without_inquiries() {
    let mut t = Group::with_a_leader(1);
    t.put(1, "a");
    t.restart_uncertain(1, 0);
    let now = t.now;
    t.replica(1).conclude(now);
    t.run_until_idle();
    t.lead(1);
    assert_eq!(t.state(1), "a");
}

#[test]
fn fenced_replica_stops_participating() {
    let mut t = Group::with_a_leader(3);
    t.replica(3).fence("its state differs".into());
    t.put(1, "a");
    assert_eq!(t.state(3), "");
    assert_eq!(t.replica(3).answer().health, ReplicaState::Damaged);
    t.crash(2);
    t.put(1, "b");
    assert_eq!(t.state(1), "a", "two of three are gone");
}

/// Only 1 has an entry, which was never acknowledged. 1 reports it to 3 and is then lost permanently.
fn lose_the_only_voter_with_an_entry() -> Group {
    let mut t = Group::with_a_leader(3);
    t.put(1, "a");
    t.ticks(3);
    t.isolate(1);
    t.put(1, "lonely");
    t.heal();
    t.blocked_links.extend([(1, 2), (2, 1), (1, 3)]);
    t.restart_uncertain(3, 0);
    t.inquire();
    assert!(!t.replica(3).is_inquiring());
    t.replica(1).fence("its disk is lost".into());
    t.heal();
    t.ticks(60);
    assert_eq!(t.leader(), None, "3 waits for the entry of 1");
    assert_eq!(t.replica(3).inquiries(), [ReplicaId(1)], "and asks for it");
    t.inquire();
    t
}

#[test]
fn entry_only_on_a_lost_voter_does_not_block_elections() {
    let mut t = lose_the_only_voter_with_an_entry();
    let leader = t.elect();
    t.put(leader, "b");
    t.ticks(4);
    assert_eq!((t.state(2), t.state(3)), ("a b".into(), "a b".into()));
}

/// Only the learner receives leader 1's last entries: its promotion and, if `more`, one further entry. Then 1
/// restarts with an uncertain tail. Returns the next leader, if one is elected.
fn elect_with_learner_ahead(more: bool) -> Option<u64> {
    let mut t = Group::with_a_learner();
    t.blocked_links.insert((1, 2));
    t.node(1).stalled = true;
    let change = t.replica(1).next_change(None, |_| ReplicaLiveness::Alive).expect("it has caught up");
    t.change(1, &change);
    if more {
        t.put(1, "lonely");
    }
    t.heal();
    t.restart_uncertain(1, 0);
    t.node(1).stalled = false;
    let (now, answer) = (t.now, t.replica(4).answer());
    assert!(answer.end > t.replica(1).end() && !answer.counted);
    t.replica(1).answered(ReplicaId(3), &answer, now);
    t.inquire();
    for _ in 0..60 {
        if let Some(leader) = [1, 2].into_iter().find(|voter| t.replica(*voter).leads().is_some()) {
            t.ticks(6);
            assert!(t.state(2).starts_with('a') && t.state(1) == t.state(2));
            return Some(leader);
        }
        t.ticks(1);
    }
    None
}

#[test]
fn entry_only_on_a_learner_does_not_block_elections() {
    for more in [false, true] {
        assert!(elect_with_learner_ahead(more).is_some());
    }
}

#[test]
fn possibly_promoted_learner_reports_its_log_as_counted() {
    let mut t = Group::with_a_learner();
    let change = t.replica(1).next_change(None, |_| ReplicaLiveness::Alive).expect("it has caught up");
    let (term, end, commit) = (t.replica(1).term(), t.replica(4).end(), t.replica(4).answer().commit);
    let auto = ConfChangeTransition::Auto;
    let data = |change: &MemberChange| protobuf::Message::write_to_bytes(&change.conf_change(auto)).unwrap();
    let [into, out] = [data(&change), data(&MemberChange::LeaveJoint)];
    for (at, (data, counted)) in
        [(Some(into), false), (None, false), (Some(out), false), (None, true)].into_iter().enumerate()
    {
        let mut entry = entry(end.index + 1 + at as u64, term);
        if let Some(data) = data {
            entry.set_entry_type(EntryType::EntryConfChangeV2);
            entry.set_data(data.into());
        }
        let (log_term, index) = (if at == 0 { end.term } else { term }, end.index + at as u64);
        let append = message(MessageType::MsgAppend, 1, 4, term);
        t.step(Message { log_term, index, commit, entries: vec![entry].into(), ..append }).unwrap();
        let answer = t.replica(4).answer();
        assert_eq!((answer.end.index, answer.counted), (end.index + 1 + at as u64, counted));
    }
}

/// Replica 1 has a snapshot from before the promotion of 4, and loses an entry that only it and 4 have.
fn voters_asked_after_a_promotion(is_commit_known: bool) -> Vec<ReplicaId> {
    let mut t = Group::with_a_learner();
    t.change(1, &MemberChange::Promote { learner: ReplicaId(4), replaced: Vec::new() });
    if is_commit_known {
        t.put(1, "b");
    }
    t.put(1, "lost");
    t.restart_uncertain(1, 1);
    t.replica(1).inquiries()
}

#[test]
fn an_inquiry_includes_voters_that_were_promoted_after_the_snapshot() {
    for is_commit_known in [false, true] {
        assert_eq!(voters_asked_after_a_promotion(is_commit_known), [2, 3, 4].map(ReplicaId));
    }
}
