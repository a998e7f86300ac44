//! Restrictions on voting.

use super::super::*;
use super::group::Group;
use crate::fixtures::message;
use std::time::Duration;

fn request(kind: MessageType, target: u64, term: u64, (log_term, index): (u64, u64)) -> Message {
    Message { log_term, index, ..message(kind, 3, target, term) }
}

#[test]
fn vote_is_sent_only_once_durable_and_survives_a_restart() {
    let mut t = Group::new(3);
    t.node(2).stalled = true;
    let now = t.now;
    t.step(request(MessageType::MsgRequestVote, 2, 5, (1, 1))).unwrap();
    let output = t.replica(2).take(now).unwrap();
    assert_eq!((output.records.len(), output.send.len()), (1, 0));
    let sent = t.replica(2).persisted(99, now);
    assert_eq!(sent.len(), 1);
    assert!(!sent[0].message.reject);
    let bytes = output.records[0].clone();
    t.node(2).durable.push((99, bytes));
    t.restart(2);
    let later = t.now + Duration::from_secs(1);
    let other = Message { from: 1, ..request(MessageType::MsgRequestVote, 2, 5, (9, 9)) };
    t.replica(2).step(other, 0, 0, later).unwrap();
    let output = t.replica(2).take(later).unwrap();
    assert!(output.send[0].message.reject, "one vote per term, even across a restart");
}

#[test]
fn votes_are_refused_soon_after_a_leader_message() {
    let mut t = Group::with_a_leader(3);
    let term = t.replica(2).term();
    // A pre-vote rejection from a later term makes raft-rs forget its leader.
    let now = t.now;
    let forget =
        Message { reject: true, ..request(MessageType::MsgRequestPreVoteResponse, 2, term + 1, (0, 0)) };
    t.step(forget).unwrap();
    assert_eq!(t.replica(2).leader(), None);
    for kind in [MessageType::MsgRequestVote, MessageType::MsgRequestPreVote] {
        let vote_request = request(kind, 2, term + 2, (99, 99));
        assert_eq!(t.step(vote_request), Err("promised not to vote yet"));
    }
    let vote_request = request(MessageType::MsgRequestVote, 2, term + 2, (99, 99));
    assert!(t.replica(2).step(vote_request, 0, 0, now + Duration::from_millis(344)).is_ok());
}

#[test]
fn a_restarted_voter_waits_before_it_votes() {
    let mut t = Group::new(3);
    let leader = t.elect();
    let voter = leader % 3 + 1;
    t.restart(voter);
    let term = t.replica(voter).term() + 5;
    let (early, late) = (t.now + Duration::from_millis(699), t.now + Duration::from_millis(700));
    let from_leader = Message { from: leader, ..request(MessageType::MsgRequestVote, voter, term, (99, 99)) };
    assert!(t.replica(voter).step(from_leader.clone(), 0, 0, early).is_err());
    assert!(t.replica(voter).step(from_leader, 0, 0, late).is_ok());
}

/// An entry of an earlier term is committed only by one of the leader's own (Raft, figure 8).
#[test]
fn entries_of_earlier_terms_are_not_counted() {
    let mut t = Group::with_a_leader(3);
    t.isolate(1);
    t.put(1, "lonely");
    let index = t.replica(1).last();
    t.crash(3);
    t.restart(1);
    t.heal();
    t.lost = Some((2, MessageType::MsgAppendResponse));
    t.lead(1);
    let acknowledge = |t: &mut Group, index| {
        let term = t.replica(1).term();
        t.step(Message { index, ..message(MessageType::MsgAppendResponse, 2, 1, term) }).unwrap();
        t.run_until_idle();
        t.replica(1).committed()
    };
    assert!(acknowledge(&mut t, index) < index, "a majority has the entry, but of an earlier term");
    assert_eq!(acknowledge(&mut t, index + 1), index + 1);
    assert_eq!(t.state(1), "lonely");
}

#[test]
fn unsolicited_votes_are_rejected() {
    let mut t = Group::new(3);
    for from in [1, 3] {
        let vote = message(MessageType::MsgRequestVoteResponse, from, 2, 1);
        assert_eq!(t.step(vote), Err("unsolicited vote"));
    }
    assert_eq!(t.replica(2).leads(), None);
}

/// A resigning leader sends `MsgTimeoutNow` to one follower while the other is requesting pre-votes.
#[test]
fn timeout_now_is_ignored_right_after_granting_a_pre_vote() {
    let mut t = Group::with_a_leader(3);
    t.put(1, "a");
    let (tick, term) = (t.config.tick, t.replica(1).term());
    // The election timeouts differ, so one of the two is still a follower when the promises expire.
    let mut later = t.now;
    for _ in 0..t.config.election_ticks_min {
        later = later + tick;
        [2, 3].into_iter().for_each(|voter| t.replica(voter).tick(later));
    }
    let waits = |t: &mut Group, voter: u64| t.replica(voter).node.raft.state == StateRole::Follower;
    let voter = [2, 3].into_iter().find(|voter| waits(&mut t, *voter)).expect("one waits longer");
    let end = t.replica(voter).end();
    let pre_vote = request(MessageType::MsgRequestPreVote, voter, term + 1, (end.term, end.index));
    let vote_request = Message { from: 5 - voter, ..pre_vote };
    t.replica(voter).step(vote_request, 0, 0, later).unwrap();
    let output = t.replica(voter).take(later).unwrap();
    assert!(!output.send[0].message.reject, "the pre-vote is granted");
    let timeout_now = message(MessageType::MsgTimeoutNow, 1, voter, term);
    assert!(t.replica(voter).step(timeout_now.clone(), 0, 0, later).is_err());
    assert!(waits(&mut t, voter));
    t.replica(voter).step(timeout_now, 0, 0, later + tick).unwrap();
    assert!(!waits(&mut t, voter), "it campaigns one tick later");
}
