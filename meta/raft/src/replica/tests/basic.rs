//! Elections, replication, snapshots, membership changes and reads in normal operation.

use super::super::*;
use super::group::Group;
use crate::fixtures::newcomer;
use crate::members::{MEMBERS_MAX, MemberChange};
use raft::eraftpb::ConfChangeTransition;
use std::time::Duration;

#[test]
fn group_elects_commits_and_survives_a_leader_crash() {
    let mut t = Group::new(3);
    let first = t.elect();
    t.put(first, "a");
    t.crash(first);
    let second = t.elect();
    assert_ne!(first, second);
    t.put(second, "b");
    t.start(first, false);
    t.ticks(4);
    for id in 1..=3 {
        assert_eq!(t.state(id), "a b", "{id}");
    }
}

#[test]
fn a_lost_leader_is_replaced_within_the_longest_election_timeout() {
    for voters in [3, 5] {
        let mut t = Group::new(voters);
        let leader = t.elect();
        t.ticks(3);
        t.crash(leader);
        t.ticks(15);
        assert!(t.leader().is_some(), "{voters} voters elect at the first attempt");
    }
}

/// The leader can send but not receive. Without a handover, no follower would campaign until one election
/// timeout after it steps down.
#[test]
fn leader_hands_over_after_losing_its_quorum() {
    let mut t = Group::new(3);
    let first = t.elect();
    t.put(first, "a");
    for other in (1..=3).filter(|other| *other != first) {
        t.blocked_links.insert((other, first));
    }
    // Allow two quorum checks: the first may still count replies from just before the partition.
    let resigned = (0..2 * (t.config.election_ticks_min - 1)).any(|_| {
        t.ticks(1);
        t.replica(first).leads().is_none()
    });
    assert!(resigned);
    let second = t.leader().expect("another replica leads at once");
    assert_ne!(first, second);
    t.put(second, "b");
    assert_eq!(t.state(second), "a b");
}

#[test]
fn a_group_of_one_commits_alone() {
    let mut t = Group::with_a_leader(1);
    t.node(1).stalled = true;
    t.put(1, "a");
    assert_eq!(t.state(1), "", "nothing is durable yet");
    t.node(1).stalled = false;
    t.run_until_idle();
    assert_eq!(t.state(1), "a");
    t.restart(1);
    t.lead(1);
    assert_eq!(t.state(1), "a");
}

/// The same inputs give the same outputs, although raft-rs has its own rng.
#[test]
fn replicas_are_deterministic() {
    let script = || {
        let mut t = Group::new(5);
        for round in 0..6 {
            let leader = t.elect();
            t.put(leader, &format!("{round}"));
            t.crash(leader);
            t.elect();
            t.start(leader, false);
            t.ticks(20);
        }
        t.delivered
    };
    let (one, other) = (script(), script());
    assert!(one.len() > 500, "too few messages: {}", one.len());
    assert_eq!(one, other);
}

#[test]
fn a_slow_disk_does_not_stop_heartbeats() {
    let mut t = Group::new(3);
    let leader = t.elect();
    for id in 1..=3 {
        t.node(id).stalled = true;
    }
    t.propose(leader, "a");
    t.ticks(60);
    assert_eq!(t.leader(), Some(leader), "a 3 s disk stall must not cause an election");
    assert_eq!(t.state(leader), "");
    for id in 1..=3 {
        t.node(id).stalled = false;
    }
    t.run_until_idle();
    assert_eq!(t.state(leader), "a");
}

#[test]
fn entries_count_only_where_they_are_durable() {
    let mut t = Group::with_a_leader(3);
    for id in 1..=2 {
        t.node(id).stalled = true;
    }
    t.isolate(3);
    t.put(1, "a");
    assert_eq!(t.state(1), "");
    t.node(1).stalled = false;
    t.run_until_idle();
    assert_eq!(t.state(1), "", "the leader's own disk is one of three");
    t.node(2).stalled = false;
    t.run_until_idle();
    assert_eq!(t.state(1), "a");
}

#[test]
fn lagging_replica_catches_up_from_a_snapshot() {
    let mut t = Group::with_a_lagging_replica();
    t.put(1, "b");
    t.put(1, "c");
    t.snapshot(1, 0);
    t.put(1, "d");
    t.heal();
    t.ticks(6);
    assert_eq!(t.state(3), "a b c d");
    assert!(t.replica(3).checkpoint() > 1, "by a snapshot");
    t.restart(3);
    t.ticks(6);
    assert_eq!(t.state(3), "a b c d", "and it is durable");
}

/// A replica counts as behind from the snapshot offer until it has caught up.
#[test]
fn a_leader_knows_who_is_behind() {
    let mut t = Group::with_a_lagging_replica();
    t.snapshot(1, 0);
    t.put(1, "b");
    let last = t.replica(1).last();
    assert_eq!((t.replica(1).behind(last), t.replica(2).behind(last)), (vec![ReplicaId(3)], vec![]));
    t.heal();
    t.node(3).stalled = true;
    t.ticks(6);
    assert_eq!(t.replica(1).behind(last), [ReplicaId(3)], "its disk has nothing yet");
    t.node(3).stalled = false;
    t.ticks(6);
    assert_eq!(t.replica(1).behind(last), []);
}

#[test]
fn a_crash_before_the_checkpoint_of_a_snapshot_leaves_the_old_log() {
    let mut t = Group::with_a_lagging_replica();
    t.snapshot(1, 0);
    t.put(1, "b");
    t.heal();
    t.node(3).stalled = true;
    t.ticks(4);
    assert_eq!(t.state(3), "a", "installed, not durable");
    t.restart(3);
    assert_eq!(t.replica(3).checkpoint(), 1);
    t.node(3).stalled = false;
    t.give_up_snapshots(1);
    t.ticks(12);
    assert_eq!(t.state(3), "a b");
}

#[test]
fn replica_does_not_campaign_until_its_snapshot_is_durable() {
    let mut t = Group::with_a_lagging_replica();
    t.snapshot(1, 0);
    t.heal();
    t.node(3).stalled = true;
    t.ticks(4);
    t.isolate(3);
    t.ticks(40);
    assert_eq!(t.replica(3).leads(), None);
    t.heal();
    t.node(3).stalled = false;
    t.ticks(20);
    assert_eq!(t.state(3), "a");
}

#[test]
fn a_complete_change_of_voters_survives_a_power_cut_and_the_loss_of_the_leader() {
    let mut t = Group::with_a_learner();
    let change = t.replica(1).next_change(None, |_| ReplicaLiveness::Alive).expect("it has caught up");
    t.change(1, &change);
    for _ in 0..4 {
        if t.replica(1).is_changing_voters() {
            t.ticks(1);
        }
    }
    assert!(!t.replica(1).is_changing_voters());
    t.crash(1);
    t.restart(2);
    t.restart(4);
    t.ticks(100);
    assert!(t.leader().is_some());
}

#[test]
fn lost_server_rejoins_as_a_new_replica() {
    let mut t = Group::with_a_learner();
    assert_eq!(t.state(4), "a");
    let change = t.replica(1).next_change(None, |_| ReplicaLiveness::Alive).expect("it has caught up");
    assert!(matches!(change, MemberChange::Promote { learner: ReplicaId(4), .. }));
    t.change(1, &change);
    t.ticks(4);
    for id in [1, 2, 4] {
        assert_eq!(t.replica(id).members().all_voters(), [ReplicaId(1), ReplicaId(2), ReplicaId(4)]);
    }
    t.crash(2);
    t.put(1, "b");
    assert_eq!(t.state(1), "a b", "the newcomer counts");
    t.ticks(4);
    assert_eq!(t.state(4), "a b");
}

/// raft-rs would silently drop the change, so it must not be reported as proposed.
#[test]
fn admission_is_refused_in_a_joint_configuration() {
    let mut t = Group::with_a_leader(3);
    let (now, removal) = (t.now, MemberChange::Remove(ReplicaId(3)));
    t.replica(1).propose_change_with(&removal, ConfChangeTransition::Explicit, now).unwrap();
    t.run_until_idle();
    assert!(t.replica(1).members().is_joint());
    let admit = t.replica(1).members().admit(newcomer(4, 4)).unwrap();
    assert_eq!(t.replica(1).propose_change(&admit, now), Err(LeaderRefusal::Busy));
    t.change(1, &MemberChange::LeaveJoint);
    t.change(1, &admit);
    assert_eq!(t.replica(1).members().learners(), [ReplicaId(4)]);
}

/// A replica that stored more members than it can decode could never restart.
#[test]
fn member_limit_is_enforced() {
    let mut t = Group::with_a_leader(1);
    let admit = |t: &mut Group, id| t.replica(1).members().admit(newcomer(id, id)).unwrap();
    for id in 2..=MEMBERS_MAX as u64 {
        let change = admit(&mut t, id);
        t.change(1, &change);
    }
    let (now, change) = (t.now, admit(&mut t, 99));
    assert_eq!(t.replica(1).propose_change(&change, now), Err(LeaderRefusal::TooManyMembers));
    let entry = change.conf_change(ConfChangeTransition::Auto);
    t.replica(1).node.propose_conf_change(Vec::new(), entry).expect("bypasses the limit like an old build");
    t.run_until_idle();
    t.put(1, "a");
    assert_eq!((t.replica(1).members().iter().count(), t.state(1)), (MEMBERS_MAX, "a".to_owned()));
    let again = t.replica(1).members().admit(newcomer(99, 2)).unwrap();
    t.change(1, &again);
    assert_eq!(t.replica(1).members().iter().count(), MEMBERS_MAX, "it replaces its server's old learner");
}

#[test]
fn removed_replica_does_not_disrupt_the_group() {
    let mut t = Group::with_a_leader(3);
    t.change(1, &MemberChange::Remove(ReplicaId(3)));
    let term = t.replica(1).term();
    t.ticks(60);
    assert_eq!((t.leader(), t.replica(1).term()), (Some(1), term));
    assert_eq!(
        t.replica(1).propose_change(&MemberChange::Remove(ReplicaId(1)), Instant::MAX),
        Err(LeaderRefusal::Busy),
        "a leader does not remove itself"
    );
}

#[test]
fn reads_need_a_quorum_or_a_lease() {
    let mut t = Group::with_a_leader(3);
    // Only the previous leader forfeited its lease in the transfer.
    t.ticks(2);
    let now = t.now;
    assert!(t.replica(1).holds_lease(now));
    assert!(!t.replica(1).holds_lease(now + Duration::from_millis(337)));
    t.isolate(1);
    let ticket = t.replica(1).read(now).unwrap();
    t.run_until_idle();
    assert_eq!(t.node(1).reads, []);
    t.heal();
    t.ticks(2);
    assert_eq!(t.node(1).reads.first().map(|read| read.0), Some(ticket));
}

#[test]
fn a_deposed_leader_has_no_lease_when_its_successor_is_elected() {
    let mut t = Group::with_a_leader(3);
    t.ticks(4);
    t.isolate(1);
    while t.leader() == Some(1) {
        t.ticks(1);
    }
    let now = t.now;
    assert!(!t.replica(1).holds_lease(now));
}

#[test]
fn a_transfer_forfeits_the_lease_even_if_it_fails() {
    let mut t = Group::with_a_leader(3);
    t.ticks(4);
    t.blocked_links.insert((1, 2));
    let now = t.now;
    assert!(t.replica(1).holds_lease(now));
    t.replica(1).transfer(ReplicaId(2), now).unwrap();
    t.run_until_idle();
    assert!(!t.replica(1).holds_lease(now));
    assert!(t.replica(1).transfer(ReplicaId(9), now).is_err());
}
