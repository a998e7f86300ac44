//! No single fault stops or empties a metadata group. Each story also fails with its planted bug.

use crate::testbed::{Testbed, address, assert_guards, change, name, node};
use mooseng_core::env::{OpenMode, sleep};
use mooseng_core::id::{GroupId, InodeId, ReplicaId, ServerId, SessionId};
use mooseng_core::namespace::{Caller, Name, Op};
use mooseng_meta_raft::disk_space::SpaceLevel;
use mooseng_meta_raft::handle::{Denied, Input, MemberRequest};
use mooseng_meta_raft::inbox::Lane;
use mooseng_meta_raft::members::Newcomer;
use mooseng_meta_state::command::CommandKind;
use mooseng_net::proto::raft::ReplicaState;
use mooseng_net::rpc::Code;
use mooseng_sim_machine::{Fault, Spot};
use mooseng_storage::snapshot;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Runs a story, which must pass without the bug and fail with it.
fn catches(bug: &'static str, story: fn()) {
    assert_guards(&[bug], || std::panic::catch_unwind(story).is_ok());
}

/// Each server is the wrong one in turn, so one run has a wrong leader.
#[test]
fn only_the_replica_that_differs_from_a_majority_is_fenced() {
    for wrong in 1..=3 {
        let mut group = Testbed::formatted(0, 3, Some(wrong));
        (1..=3).for_each(|server| group.start(server));
        group.wait(3);
        group.commit(1).expect("a leader");
        group.wait(20);
        assert_eq!(group.seen().fenced, [wrong]);
        assert!((1..=3).all(|server| group.has(server, 1)));
        let hashes = [1, 2, 3].map(|server| group.view(server).state_hash);
        assert_eq!(hashes, [hashes[0]; 3]);
    }
}

/// A round of maintenance keeps its handle for seconds. If it hung, the server would never repair again.
#[test]
fn calls_on_the_handle_of_a_fenced_replica_fail() {
    let mut group = Testbed::running(0, 3);
    let old = group.call(3, |handle| async move { handle }).expect("the replica runs");
    old.notify(Input::Fence { replica: ReplicaId(3), reason: "a test".into() });
    group.wait(1);
    assert_eq!(group.call(3, |_| async move { old.copy().await.is_err() }), Some(true));
}

#[test]
fn two_replicas_that_differ_wait_for_the_third() {
    for wrong in 1..=2 {
        let mut group = Testbed::formatted(0, 3, Some(wrong));
        (1..=2).for_each(|server| group.start(server));
        group.wait(20);
        assert_eq!(group.commit(1), None, "the leader may be the wrong one");
        assert!(group.seen().fenced.is_empty());
        assert!((1..=2).all(|server| group.view(server).is_disputed));
        let remedies =
            group.seen().notes.iter().filter(|line| line.contains("`mooseng cluster recover`")).count();
        assert_eq!(remedies, 2, "each server logs the remedy once");
        group.start(3);
        group.wait(20);
        assert_eq!(group.seen().fenced, [wrong]);
        assert!(group.commit(1).is_some());
    }
}

/// Scaled down: replicas keep 4 recent hashes, and the wrong one stays about 15 entries behind.
#[test]
fn a_wrong_follower_is_fenced_although_it_never_catches_up() {
    let mut group = Testbed::formatted(0, 3, Some(3));
    let start =
        |group: &mut Testbed, server| group.start_with(server, |config| config.driver.recent_hashes_max = 4);
    (1..=2).for_each(|server| start(&mut group, server));
    group.wait(3);
    let leader = group.commit(1).expect("a leader");
    let env = group.sim.env(node(leader));
    group.call(leader, |handle| async move {
        env.clone().spawn("writer", async move {
            loop {
                let _ = handle.propose(CommandKind::Noop).await;
                sleep(&env, Duration::from_millis(10)).await;
            }
        });
    });
    let (source, target) = (name(leader), name(3));
    group.fault(&Fault::SlowLink { source, target, extra_us: 100_000, bytes_per_second: None, for_ms: None });
    start(&mut group, 3);
    group.wait(8);
    assert_eq!(group.seen().fenced, [3]);
}

#[test]
fn a_lost_replica_keeps_its_snapshot_until_it_has_a_new_one() {
    let mut group = Testbed::running(0, 3);
    let snapshots = |group: &mut Testbed| {
        let env = group.sim.env(node(3));
        let list = async move { snapshot::list(&env, "group-1").await.unwrap() };
        group.sim.run(node(3), Duration::from_secs(1), list).unwrap()
    };
    let spot = Spot { prefix: "group-1/".to_owned(), ..Spot::default() };
    group.fault(&Fault::LatentError { node: name(3), spot, sectors: 8 });
    group.crash(3);
    // No fetch can meet this timeout.
    group.start_with(3, |config| config.driver.fetch_timeout = Duration::ZERO);
    group.wait(20);
    assert_eq!((group.view(3).applied, snapshots(&mut group)), (0, vec![1]));
    group.crash(3);
    group.start(3);
    group.wait(20);
    let newest = group.view(3).snapshot;
    assert!(newest > 1 && snapshots(&mut group) == [newest]);
}

#[test]
fn new_servers_take_the_places_of_dead_voters() {
    let mut group = Testbed::running(0, 3);
    for old in 1..=3 {
        group.commit(old).expect("a leader");
        group.crash(old);
        group.wait(3);
        group.start(old + 3);
        for _ in 0..70 {
            group.wait(1);
            assert!(group.view(if old == 1 { 2 } else { 4 }).answer.members.voters().len() == 3);
        }
    }
    group.crash(4);
    group.wait(3);
    let leader = group.commit(4).expect("two of three voters are a majority");
    assert!((1..=4).all(|number| group.has(leader, number)));
}

#[test]
fn a_voter_that_stops_after_its_replacement_has_joined_is_removed() {
    let mut group = Testbed::running(0, 3);
    group.start(4);
    group.wait(20);
    group.crash(1);
    group.wait(50);
    assert_eq!(group.view(4).answer.members.voters().len(), 4);
    group.wait(20);
    assert_eq!(group.view(4).answer.members.voters().len(), 3);
}

#[test]
fn an_idle_group_stops_writing() {
    let mut group = Testbed::running(0, 3);
    let leader = group.commit(1).expect("a leader");
    let changed = group.view(leader).applied;
    group.wait(60);
    assert_eq!(group.view(leader).applied, changed + 1, "one entry carries the state hash");
}

#[test]
fn two_voters_recover_from_a_power_cut_while_the_third_is_dead() {
    catches("torn-write-is-uncertain", || {
        for seed in 0..16 {
            let mut group = Testbed::running(seed, 3);
            group.crash(3);
            group.wait(3);
            let leader = group.commit(0).expect("a leader");
            let (env, acknowledged) = (group.sim.env(node(leader)), Arc::new(AtomicU64::new(0)));
            let count = acknowledged.clone();
            group.call(leader, |handle| async move {
                env.spawn("writer", async move {
                    while handle.propose(change(count.load(Ordering::Relaxed) + 1)).await.is_ok() {
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                });
            });
            group.sim.run_for(Duration::from_micros(30_000 + seed * 137));
            (1..=2).for_each(|server| group.crash(server));
            (1..=2).for_each(|server| group.start(server));
            group.wait(3);
            let leader = group.commit(0).expect("a leader within 3 s");
            assert!((0..=acknowledged.load(Ordering::Relaxed)).all(|number| group.has(leader, number)));
        }
    });
}

/// The numbers of the journal's segments on server 1.
fn segments(group: &mut Testbed) -> Vec<u64> {
    let env = group.sim.env(node(1));
    let list = async move { env.disk().list("journal").await };
    let names = group.sim.run(node(1), Duration::from_secs(1), list).expect("in time").expect("listed");
    names.iter().filter_map(|name| name.strip_suffix(".segment")?.parse().ok()).collect()
}

/// Commits changes in the root group until the journal has this segment.
fn fill_journal(group: &mut Testbed, last: u64) {
    let is_filled = (0..1_000).any(|_| {
        (0..100).for_each(|_| _ = group.commit(0).expect("a leader"));
        group.sim.run_for(Duration::from_millis(100));
        segments(group).iter().any(|number| *number >= last)
    });
    assert!(is_filled, "the journal grows");
}

/// Before and after a restart, the root group fills twelve segments, which the idle group shares.
#[test]
fn an_idle_group_lets_the_journal_free_its_segments() {
    let mut group = Testbed::with_groups(0, 1, None, 2);
    for last in [12, 24] {
        group.start_with(1, |config| {
            (config.groups, config.driver.journal_pinned_bytes_max) = (vec![GroupId(1), GroupId(2)], 0);
        });
        group.wait(2);
        fill_journal(&mut group, last);
        let kept = segments(&mut group);
        assert!(kept.len() <= 7, "{kept:?}");
        group.crash(1);
    }
    assert!(group.seen().fenced.is_empty());
}

/// Six groups of equal size keep changing. Measured against each snapshot alone, a byte of the journal would cause eight.
#[test]
fn snapshots_take_less_than_three_times_the_bytes_of_a_shared_journal() {
    const RECORDS: u64 = 150;
    assert_guards(&["journal-budget-is-one-snapshot"], || {
        let mut group = Testbed::with_groups(0, 1, None, 6);
        group.start_with(1, |config| config.driver.snapshot_every_entries = 1);
        group.wait(2);
        (0..RECORDS).for_each(|number| group.commit_in_all_groups(number));
        let mut snapshots_after_segment = || {
            let last = segments(&mut group).into_iter().max();
            while segments(&mut group).into_iter().max() == last {
                group.commit_in_all_groups(0);
            }
            group.seen().snapshots_taken
        };
        let [before, _, after] = [(); 3].map(|()| snapshots_after_segment());
        let snapshot_bytes = (after - before) * RECORDS * 2 * mooseng_meta_state::LOCATION_BYTES_MAX as u64;
        (1..3 * (2 << 20)).contains(&snapshot_bytes)
    });
}

/// The idle group has no entry after its snapshot, so the shortage causes no new one.
#[test]
fn an_idle_group_ends_a_shortage_that_another_group_has_caused() {
    let mut group = Testbed::with_groups(0, 1, None, 2);
    group.start_with(1, |config| {
        (config.groups, config.driver.snapshot_every_entries) = (vec![GroupId(1), GroupId(2)], 1);
    });
    group.wait(2);
    // The idle group takes its last snapshot meanwhile.
    fill_journal(&mut group, 4);
    group.wait(30);
    fill_journal(&mut group, 24);
    group.fault(&Fault::DiskFull { node: name(1), free_bytes: 4 << 20, for_ms: None });
    group.wait(30);
    assert_eq!(group.view_of(1, 2).expect("the replica runs").space_level, SpaceLevel::Enough);
}

/// Starts three voters. Returns them with the leader and the followers.
fn leader_and_followers() -> (Testbed, u64, [u64; 2]) {
    let mut group = Testbed::running(0, 3);
    let leader = group.commit(1).expect("a leader");
    (group, leader, [leader % 3 + 1, (leader + 1) % 3 + 1])
}

#[test]
fn a_replica_whose_journal_waits_for_space_falls_silent_only_if_its_disk_hangs() {
    let (mut group, leader, followers) = leader_and_followers();
    for server in followers {
        group.fault(&Fault::DiskFull { node: name(server), free_bytes: 0, for_ms: Some(50_000) });
    }
    assert!((0..5_000).any(|_| group.commit(0).is_none()), "the journals fill up");
    group.wait(15);
    assert_eq!(followers.map(|server| group.view(server).is_disk_stalled), [false, false]);
    assert_eq!(followers.map(|server| group.view(server).is_journal_full), [true, true]);
    group.fault(&Fault::DiskStall { node: name(followers[0]), for_ms: 15_000 });
    group.wait(12);
    assert_eq!(followers.map(|server| group.view(server).is_disk_stalled), [true, false]);
    group.wait(5);
    assert!(!group.view(followers[0]).is_disk_stalled, "a refusal is an answer");
    let reads = group.call(leader, |handle| async move { handle.confirm_leadership().await.is_ok() });
    assert_eq!((reads, group.commit(2)), (Some(true), None));
    group.wait(25);
    assert!(followers.iter().all(|server| group.has(*server, 2)), "they catch up once they have space");
    assert_eq!(followers.map(|server| group.view(server).is_journal_full), [false, false]);
}

/// No majority has its reserve, but both followers have space for another segment.
#[test]
fn a_leader_whose_journal_waits_for_space_hands_over() {
    let (mut group, leader, followers) = leader_and_followers();
    for (server, free_bytes) in [(leader, 0), (followers[0], 1 << 20)] {
        group.fault(&Fault::DiskFull { node: name(server), free_bytes, for_ms: None });
    }
    assert!((0..5_000).any(|_| group.commit(0) != Some(leader)), "the journal fills up");
    group.wait(3);
    assert!(group.commit(2).is_some());
    assert!(group.seen().notes.iter().any(|note| note.ends_with("because its journal waits for space")));
}

/// Why the server keeps a change that grows the state out of its log, if it does.
fn growth_refusal(group: &mut Testbed, server: u64) -> Option<Denied> {
    let root = InodeId::ROOT;
    let op = Op::Link { inode: root, parent: root, name: Name::new(b"a".to_vec()).expect("a valid name") };
    let (session, slot, caller) = (SessionId(1), root.slot(), Caller::ROOT);
    let command = CommandKind::Mutate { session, sequence: 1, low_water: 1, slot, op, caller, plan: None };
    group.call(server, |handle| async move { handle.propose(command).await.err() }).expect("a reply")
}

#[test]
fn growth_waits_for_a_full_leader_to_hand_over_but_not_for_ever() {
    let (mut group, leader, followers) = leader_and_followers();
    // Handovers fail until a follower has stored the last entry.
    for server in followers {
        group.fault(&Fault::DiskStall { node: name(server), for_ms: 8_000 });
    }
    assert_eq!(group.commit(2), None);
    group.fault(&Fault::DiskFull { node: name(leader), free_bytes: 0, for_ms: None });
    group.wait(1);
    assert_eq!(growth_refusal(&mut group, leader), Some(Denied::Overloaded));
    group.wait(3);
    assert!(matches!(growth_refusal(&mut group, leader), Some(Denied::Refused(Code::NoSpace, _))));
    group.wait(7);
    let successor = group.commit(3).expect("a leader");
    assert_eq!(growth_refusal(&mut group, successor), None);
}

/// The changes overwrite each other, so the state stays small while the journal grows.
#[test]
fn a_snapshot_ends_a_shortage_that_the_journal_has_caused() {
    let mut group = Testbed::running(0, 1);
    group.fault(&Fault::DiskFull { node: name(1), free_bytes: 4 << 20, for_ms: None });
    let is_refused = (0..200).any(|_| {
        (0..20).for_each(|_| _ = group.commit(0).expect("a leader"));
        group.wait(1);
        growth_refusal(&mut group, 1).is_some()
    });
    assert!(is_refused, "the disk fills up");
    group.wait(12);
    assert_eq!(growth_refusal(&mut group, 1), None);
}

#[test]
fn snapshots_that_keep_failing_are_logged_once() {
    let mut group = Testbed::running(0, 1);
    group.fault(&Fault::DiskFull { node: name(1), free_bytes: 0, for_ms: None });
    for number in 1..4 {
        group.commit(number).expect("a leader");
        group.wait(15);
    }
    assert_eq!(group.seen().notes.iter().filter(|note| note.starts_with("a snapshot could not")).count(), 1);
}

/// Cuts a server's power and damages the unproven end of its journal.
fn damage_tail(group: &mut Testbed, server: u64) {
    group.crash(server);
    group.sim.boot_idle(node(server));
    let env = group.sim.env(node(server));
    let written = group.sim.run(node(server), Duration::from_secs(1), async move {
        let file = env.disk().open(&format!("journal/{:020}.segment", 1), OpenMode::Existing).await?;
        file.write_durably((1 << 20) - 512, vec![1; 512].into()).await
    });
    assert_eq!(written, Some(Ok(())));
    group.crash(server);
}

#[test]
fn only_an_operator_gives_up_on_the_voter_that_could_confirm_a_damaged_tail() {
    let mut group = Testbed::running(0, 3);
    group.commit(1).expect("a leader");
    group.crash(3);
    damage_tail(&mut group, 1);
    group.start(1);
    group.wait(70);
    assert_eq!(group.commit(2), None);
    group.crash(1);
    group.start_with(1, |config| config.driver.dead_replicas = vec![ReplicaId(3)]);
    group.wait(3);
    let leader = group.commit(2).expect("a leader");
    assert!(group.has(leader, 1));
}

/// Starts a group in which server 1 has a damaged tail, and server 3 an empty disk.
fn damaged_and_emptied(voters: u64) -> Testbed {
    let mut group = Testbed::running(0, voters);
    group.commit(1).expect("a leader");
    group.crash(3);
    group.fault(&Fault::Empty { node: name(3), restart_ms: None });
    damage_tail(&mut group, 1);
    group.start_with(3, |config| config.rejoin = false);
    group.start(1);
    group.wait(10);
    group
}

#[test]
fn an_emptied_voter_does_not_confirm_a_damaged_tail() {
    let mut group = damaged_and_emptied(3);
    assert_eq!(group.commit(2), None);
    assert_eq!(group.seen().notes.iter().filter(|note| note.contains("`--dead-replicas 3`")).count(), 1);
    group.crash(1);
    group.start_with(1, |config| config.driver.dead_replicas = vec![ReplicaId(3)]);
    group.wait(10);
    let leader = group.commit(2).expect("a leader");
    assert!(group.has(leader, 1));
}

#[test]
fn a_damaged_tail_and_an_emptied_voter_of_five_need_no_operator() {
    assert_eq!(damaged_and_emptied(5).view(1).answer.health, ReplicaState::Serving);
}

#[test]
fn a_dead_replica_that_is_no_voter_is_reported() {
    let mut group = Testbed::formatted(0, 3, None);
    group.start_with(1, |config| config.driver.dead_replicas = vec![ReplicaId(3), ReplicaId(9)]);
    group.wait(3);
    let mut notes = group.seen().notes.clone();
    notes.retain(|note| note.starts_with("dead-replicas"));
    assert_eq!(
        notes,
        ["dead-replicas: 9 is not among the other known voters of group 1, whose replica IDs are [2, 3]"]
    );
}

#[test]
fn a_replica_with_a_damaged_tail_votes_again_once_the_dead_voter_is_replaced() {
    let mut group = Testbed::running(0, 5);
    group.crash(5);
    damage_tail(&mut group, 1);
    group.start(1);
    group.wait(3);
    group.start(6);
    group.wait(80);
    let answer = group.view(1).answer;
    assert_eq!(answer.health, ReplicaState::Serving);
    assert!(answer.members.votes(ReplicaId(1)) && !answer.members.votes(ReplicaId(5)));
}

/// No quorum is left to replace these replicas, so their snapshots may be the only copies.
#[test]
fn snapshots_are_kept_when_all_journals_are_lost() {
    let mut group = Testbed::formatted(0, 3, None);
    for server in 1..=3 {
        group.sim.boot_idle(node(server));
        let env = group.sim.env(node(server));
        let emptied = group.sim.run(node(server), Duration::from_secs(1), async move {
            for name in env.disk().list("journal").await? {
                env.disk().remove(&format!("journal/{name}")).await?;
            }
            env.disk().sync_dir("journal").await
        });
        assert_eq!(emptied, Some(Ok(())));
        group.crash(server);
        group.start(server);
    }
    group.wait(10);
    (1..=3).for_each(|server| assert_eq!(group.list(server, "group-1"), [format!("{:020}.snapshot", 1)]));
}

/// Otherwise a leader that pauses once a minute would never replace a dead voter.
#[test]
fn a_pause_of_the_leader_neither_ends_nor_prolongs_the_silence_of_a_voter() {
    let mut testbed = Testbed::running(0, 3);
    let leader = testbed.commit(0).expect("a leader");
    let dead = leader % 3 + 1;
    testbed.crash(dead);
    testbed.wait(10);
    for server in (1..=3).filter(|server| *server != dead) {
        testbed.fault(&Fault::Pause { node: name(server), for_ms: Some(5_000) });
    }
    testbed.wait(6);
    let now = testbed.sim.env(node(leader)).clock().now();
    let silence = testbed.view(leader).silence(ReplicaId(dead), now);
    assert!(silence.is_some_and(|silence| (10..12).contains(&silence.as_secs())), "{silence:?}");
}

/// Admits a learner that its server does not run, as if the journal had lost the records of a rejoin.
fn admit_forgotten_learner(group: &mut Testbed, leader: u64, server: u64) {
    let replica = ReplicaId(5_000);
    let newcomer =
        Newcomer { replica, server: ServerId(server), address: address(server), auto_promote: true };
    let request = MemberRequest::Admit(newcomer);
    let admitted = group.call(leader, |handle| async move {
        handle.ask(Lane::Request, |reply| Input::Membership { request, reply }).await.is_ok()
    });
    assert_eq!(admitted, Some(true));
    assert_eq!(group.view(leader).answer.members.learners(), [replica]);
}

#[test]
fn a_server_that_runs_a_replaced_learner_rejoins() {
    let (mut group, leader, _) = leader_and_followers();
    // No fetch can meet this timeout, so the replica stays a learner.
    group.start_with(4, |config| config.driver.fetch_timeout = Duration::ZERO);
    group.wait(20);
    group.crash(4);
    admit_forgotten_learner(&mut group, leader, 4);
    group.start(4);
    group.wait(30);
    assert_eq!(group.seen().fenced, [4]);
    assert!(group.has(4, 1));
}

#[test]
fn a_learner_is_removed_if_its_server_runs_the_old_voter() {
    assert_guards(&["abandoned-learner-stays"], || {
        let (mut group, leader, [follower, _]) = leader_and_followers();
        admit_forgotten_learner(&mut group, leader, follower);
        group.wait(10);
        assert!(group.seen().fenced.is_empty());
        group.view(leader).answer.members.learners().is_empty()
    });
}
