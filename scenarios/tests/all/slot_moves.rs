//! Stories of clients whose slot moves. Their files are in the slot of the root directory.

use crate::testbed::client::{Client, TIMEOUT, attr, connect, create, file_name, mkdir};
use crate::testbed::cluster::Cluster;
use crate::testbed::{address, assert_guards, name};
use mooseng_client::Hold;
use mooseng_core::env::{sleep, timeout};
use mooseng_core::id::{GroupId, InodeId, ServerId, SliceId};
use mooseng_core::limit;
use mooseng_core::namespace::{
    Access, Answer, Attr, Caller, CommitTerms, FileExtent, FileLock, HeldRange, LockKind, LockOwner,
    LockRange, Op, Outcome, Query, Refusal, SliceInfo,
};
use mooseng_meta_service::slots::handover::HandoverStep;
use mooseng_meta_state::MoveId;
use mooseng_meta_state::command::{CommandKind, SlotCommand};
use mooseng_net::proto::metadata::{KeepAliveRequest, MetadataClient, MutateRequest};
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_machine::Fault;
use std::sync::mpsc;
use std::time::Duration;

/// In seconds: every session is renewed within this time.
const RENEWAL: u64 = 30;

impl Cluster {
    fn stat(&mut self, client: Client, inode: InodeId) -> Outcome {
        self.run_as(client, |_, session| async move { session.query(&Query::GetAttr { inode }).await })
            .expect("a reply")
            .outcome
    }

    fn create_file(&mut self) -> Attr {
        attr(self.change_as(self.client(), create(InodeId::ROOT, "file")))
    }

    fn open_file(&mut self) -> Hold {
        let inode = self.create_file().inode;
        let opened = self.run_as(self.client(), |_, session| async move {
            session.open_inode_as(&Caller::ROOT, inode, Access::READ, true).await
        });
        opened.expect("a reply").1.expect("the file is open")
    }

    fn close(&mut self, hold: Hold) {
        self.run_as(self.client(), |_, session| async move { session.release(hold) });
        self.testbed.wait(1);
    }

    /// The operator unlinks the file. Does it outlast a renewal of all sessions?
    fn survives_unlink(&mut self, inode: InodeId) -> bool {
        self.change(Op::Unlink { parent: InodeId::ROOT, name: file_name("file"), expected: None })
            .expect("unlink");
        self.testbed.wait(RENEWAL);
        self.stat(self.operator.clone(), inode).is_ok()
    }

    fn move_to(&mut self, target: u64) {
        self.move_directory_to(InodeId::ROOT, target);
    }

    fn move_directory_to(&mut self, directory: InodeId, target: u64) {
        assert!(self.move_slot(directory, 3 - target, target));
    }

    /// Freezes the root directory's slot, and creates a file. Is the slot still frozen then?
    ///
    /// No task drives this move, so the server aborts it within 100 ms.
    fn creates_during_pause(&mut self, parent: InodeId, number: u64) -> bool {
        self.testbed.sim.run_for(Duration::from_millis(1_030));
        let slot = InodeId::ROOT.slot();
        self.testbed.call(self.leader(1), |handle| async move {
            let begin = SlotCommand::Begin { target: GroupId(2), slots: vec![slot] };
            let (_, index) = handle.propose(begin.into()).await.expect("a leader");
            let pause = |reply| HandoverStep::Pause { timeout: Duration::from_millis(250), reply };
            drop(handle.hand_over(MoveId { source: GroupId::ROOT, index }, pause).await);
        });
        attr(self.change(create(parent, &number.to_string())));
        let copy = self.testbed.call(self.leader(1), |handle| async move { handle.copy().await });
        let (_, state) = copy.expect("in time").expect("a state");
        state.moves.is_frozen(&state.layout, slot)
    }

    /// Does group 2 wait for the operator's list of open files? The session itself does not see the reply.
    fn awaits_operator(&mut self) -> bool {
        let session = self.operator.1.id().0;
        let reply = self.call(move |channel, end| async move {
            let request = KeepAliveRequest { session, group: 2, ..Default::default() };
            MetadataClient::new(channel).keep_alive(&request, end).await
        });
        reply.attach_wanted
    }

    fn restart_leader(&mut self) {
        self.testbed.fault(&Fault::Crash { node: name(self.leader(1)), restart_ms: Some(100) });
        self.testbed.wait(1);
    }
}

#[test]
fn the_former_owner_answers_a_change_whose_reply_was_lost() {
    let mut cluster = Cluster::with_client(2);
    cluster.testbed.fault(&Fault::Cut {
        source: name(cluster.leader(1)),
        target: "client".into(),
        for_ms: Some(1_000),
    });
    let waiting = cluster.run_as(cluster.client(), |env, session| async move {
        let mut change = Box::pin(async move { session.mutate(&create(InodeId::ROOT, "file")).await });
        timeout(&env, Duration::from_millis(100), &mut change).await.is_err().then_some(change)
    });
    cluster.restart_leader();
    cluster.move_to(2);
    cluster.stat(cluster.client(), InodeId::ROOT).expect("the client learns of the move");
    let reply =
        cluster.run_as(cluster.client(), |_, _| waiting.expect("the reply is lost")).expect("a reply");
    assert!(reply.outcome.is_ok());
}

#[test]
fn a_late_request_has_no_effect_after_its_slot_has_come_back() {
    assert_guards(&["request-outlives-its-epoch"], || {
        let mut cluster = Cluster::with_client(2);
        [2, 1].into_iter().for_each(|group| cluster.move_to(group));
        let leader = address(cluster.leader(1));
        cluster.run_as(cluster.client(), |env, session| async move {
            let op = Some((&create(InodeId::ROOT, "late")).into());
            let request = MutateRequest {
                session: session.id().0,
                sequence: 1,
                low_water: 1,
                op,
                ..Default::default()
            };
            let client = MetadataClient::new(Channel::new(&env, leader, ChannelConfig::default()));
            client.mutate(&request, env.clock().now() + TIMEOUT).await.is_err()
        })
    });
}

/// Does `event` keep the location of a part that was rebuilt before it out of the log?
fn ends_repair(mut cluster: Cluster, event: fn(&mut Cluster)) -> bool {
    let copy = cluster.testbed.call(cluster.leader(1), |handle| async move { handle.copy().await });
    let (view, state) = copy.expect("in time").expect("a state");
    let (term, slice) = (view.answer.term, SliceId::new(0, InodeId::ROOT.slot(), 1).expect("an id"));
    let is_logged = |cluster: &mut Cluster| {
        let (state, target) = (state.clone(), Some(ServerId(9)));
        let kind = CommandKind::MovePart { slice, index: 0, source: None, target };
        let reply = cluster.testbed.call(cluster.leader(1), |handle| async move {
            handle.propose_planned(kind, term, &state).await
        });
        reply.expect("in time").is_ok()
    };
    assert!(is_logged(&mut cluster));
    event(&mut cluster);
    cluster.testbed.wait(1);
    !is_logged(&mut cluster)
}

#[test]
fn a_late_repair_has_no_effect_after_another_leader_or_owner() {
    assert!(ends_repair(Cluster::with_client(2), Cluster::restart_leader));
    let move_away_and_back =
        |cluster: &mut Cluster| [2, 1].into_iter().for_each(|group| cluster.move_to(group));
    assert!(ends_repair(Cluster::with_client(2), move_away_and_back));
}

#[test]
fn the_file_of_an_idle_client_stays_open() {
    let mut cluster = Cluster::with_client(2);
    let hold = cluster.open_file();
    cluster.move_to(2);
    assert!(cluster.survives_unlink(hold.inode()));
}

#[test]
fn an_idle_session_reports_to_the_new_owner_right_after_its_renewal() {
    assert_guards(&["awaited-session-checks-in-late"], || {
        let mut cluster = Cluster::with_client(2);
        let start = cluster.run(|env| async move { env.clock().now() });
        // The next leader does not know the operator's open files, so the new owner must ask for them.
        cluster.restart_leader();
        cluster.move_to(2);
        cluster.testbed.wait(1);
        assert!(cluster.awaits_operator());
        // The renewal comes 19 s after the start, and a regular check-in 5 s later.
        cluster.run(|env| async move {
            env.clock().sleep_until(start + Duration::from_secs(22)).await;
        });
        !cluster.awaits_operator()
    });
}

#[test]
fn a_close_counts_wherever_it_arrives() {
    let mut cluster = Cluster::with_client(2);
    let hold = cluster.open_file();
    let inode = hold.inode();
    cluster.move_to(2);
    cluster.close(hold);
    assert!(!cluster.survives_unlink(inode));
}

#[test]
fn a_former_owner_forgets_its_open_files() {
    let mut cluster = Cluster::with_client(2);
    let hold = cluster.open_file();
    let inode = hold.inode();
    cluster.move_to(2);
    cluster.testbed.wait(1);
    cluster.close(hold);
    cluster.move_to(1);
    assert!(!cluster.survives_unlink(inode));
}

#[test]
fn a_new_leader_moves_no_slot_under_the_leases_of_the_old_one() {
    let mut cluster = Cluster::with_client(2);
    let file = cluster.create_file();
    cluster.testbed.fault(&Fault::Isolate { node: "client".into(), for_ms: None });
    cluster.restart_leader();
    cluster.move_to(2);
    let has_expired = cluster.run_as(cluster.client(), |env, session| async move {
        session.cache().expect("a cache").attr_ttl(&file, env.clock().now()).is_zero()
    });
    assert!(has_expired);
}

#[test]
fn a_lease_of_the_new_owner_does_not_vouch_for_older_buffered_data() {
    let mut cluster = Cluster::with_client(2);
    (0..50).for_each(|_| _ = cluster.testbed.commit(0));
    let Attr { inode, version, class, mtime, .. } = cluster.create_file();
    let delegated_since = cluster.testbed.view(cluster.leader(1)).applied;
    cluster.move_to(2);
    cluster.change(Op::Lengthen { inode, size: 1 }).expect("a later change");
    let Ok(Answer::Slices { first: slice, .. }) =
        cluster.change_as(cluster.client(), Op::GrantSlices { inode, count: 1 })
    else {
        panic!("no slice")
    };
    cluster.testbed.wait(2);
    cluster.stat(cluster.client(), inode).expect("a new lease");
    let slices = vec![SliceInfo::stored(
        slice,
        class.plain().unwrap(),
        1,
        vec![Some(ServerId(100)), Some(ServerId(101))],
    )];
    let extents = vec![FileExtent { offset: 0, length: 1, slice, slice_offset: 0 }];
    let terms = CommitTerms { version: Some(version), delegated_since, ..CommitTerms::default() };
    let outcome = cluster.change_as(cluster.client(), Op::Commit { inode, slices, extents, mtime, terms });
    assert_eq!(outcome, Err(Refusal::Conflict));
}

#[test]
fn eight_writers_wait_less_than_50_ms_for_their_moving_slot() {
    let (mut cluster, (sender, creates)) = (Cluster::with_client(2), mpsc::channel());
    for writer in 0..8 {
        let (node, session) = connect(&mut cluster.testbed, &format!("writer{writer}"), true);
        let (env, sender) = (cluster.testbed.sim.env(node), sender.clone());
        cluster.testbed.sim.spawn(node, "writes", async move {
            for number in 0..300 {
                let start = env.clock().now();
                let created = session.mutate(&create(InodeId::ROOT, &format!("{writer}-{number}"))).await;
                sender
                    .send((attr(created.expect("a reply").outcome).inode, env.clock().now().since(start)))
                    .expect("send");
                sleep(&env, Duration::from_millis(5)).await;
            }
        });
    }
    for group in [2, 1, 2, 1] {
        cluster.testbed.sim.run_for(Duration::from_millis(200));
        cluster.move_to(group);
    }
    let mut all = Vec::from_iter(creates.try_iter());
    assert!(all.len() < 2_000, "the writers have outlasted the moves");
    cluster.testbed.wait(3);
    all.extend(creates.try_iter());
    let longest = all.iter().map(|(_, wait)| *wait).max().expect("a create");
    assert!(all.len() == 2_400 && longest < Duration::from_millis(50), "{} creates; {longest:?}", all.len());
    assert!(all.into_iter().all(|(inode, _)| cluster.stat(cluster.operator.clone(), inode).is_ok()));
}

#[test]
fn a_slot_moves_although_each_commit_takes_300_ms() {
    let mut cluster = Cluster::with_client(2);
    for server in 1..=3 {
        cluster.testbed.fault(&Fault::DiskSlow { node: name(server), factor: 3_000, for_ms: None });
    }
    cluster.move_to(2);
    cluster.stat(cluster.operator.clone(), InodeId::ROOT).expect("the new owner serves the slot");
}

#[test]
fn only_the_changes_of_a_frozen_slot_wait() {
    assert_guards(&["move-pauses-the-whole-group"], || {
        let mut cluster = Cluster::with_client(2);
        let other = attr(cluster.change(mkdir(InodeId::ROOT))).inode;
        cluster.move_directory_to(other, 1);
        let passes = [InodeId::ROOT, other]
            .map(|parent| (0..4).any(|number| cluster.creates_during_pause(parent, number)));
        passes == [false, true]
    });
}

/// Each client locks a file, and waits for the other's. A leader fails meanwhile.
#[test]
fn a_deadlock_across_groups_fails_one_waiter() {
    let mut cluster = Cluster::with_client(2);
    let clients = [cluster.client(), cluster.operator.clone()];
    let directory = attr(cluster.change_as(clients[0].clone(), mkdir(InodeId::ROOT))).inode;
    let files = [InodeId::ROOT, directory]
        .map(|parent| attr(cluster.change_as(clients[0].clone(), create(parent, "file"))).inode);
    cluster.move_directory_to(directory, 2);
    cluster.move_to(1);
    let (owner, range) = (LockOwner { kind: LockKind::Fcntl, number: 1 }, LockRange::ALL);
    let (lock, (sender, outcomes)) =
        (FileLock { owner, held: HeldRange { range, exclusive: true, pid: 1 } }, mpsc::channel());
    for (client, inode) in clients.clone().into_iter().zip(files) {
        cluster.change_as(client, Op::Lock { inode, lock }).expect("a lock");
    }
    for (own, (node, session)) in clients.into_iter().enumerate() {
        assert!(outcomes.try_recv().is_err(), "a long wait alone is no deadlock");
        let sender = sender.clone();
        cluster.testbed.sim.spawn(node, "waits", async move {
            sender
                .send(session.wait_for_lock(1, files[1 - own], &lock).await.expect("a reply"))
                .expect("send");
            session.mutate(&Op::Unlock { inode: files[own], owner, range }).await.expect("a reply");
        });
        cluster.restart_leader();
        cluster.testbed.wait(7);
    }
    assert_eq!(Vec::from_iter(outcomes.try_iter()), [Err(Refusal::Deadlock), Ok(Answer::Done)]);
}

#[test]
fn a_spread_directory_is_counted_and_listed_after_it_has_left_its_files() {
    // Of all limits, this shrinks only the runs of files.
    for seed in 0.. {
        limit::shrink(seed, 100);
        if limit::is_small("RUN_CHANGES") {
            break;
        }
    }
    let mut cluster = Cluster::with_client(2);
    let directory = InodeId::ROOT;
    let creates = (0..60).map(|number| create(directory, &number.to_string()));
    let files = Vec::from_iter(creates.map(|op| attr(cluster.change(op)).inode));
    assert!(files.iter().filter(|file| file.slot() != directory.slot()).count() > 50);
    cluster.move_to(2);
    for &inode in &files {
        cluster.change(Op::Lengthen { inode, size: 10 }).expect("a length");
    }
    cluster.stat(cluster.client(), directory).expect("the directory");
    cluster.testbed.wait(2);
    cluster.run_as(cluster.client(), |_, session| async move {
        let usage = session.query(&Query::Usage { directory }).await.expect("a reply").outcome;
        assert!(
            matches!(usage, Ok(Answer::Usage { totals, .. }) if [totals.files, totals.bytes] == [60, 600])
        );
        let listing = Query::ReadDir { directory, cookie: 0, limit: 100 };
        session.list_as(&Caller::ROOT, &listing).await.expect("a listing");
        for (number, inode) in files.into_iter().enumerate() {
            let lookup = Query::Lookup { parent: directory, name: file_name(&number.to_string()) };
            for query in [lookup, Query::GetAttr { inode }] {
                assert!(session.read_as(&Caller::ROOT, &query).await.expect("a reply").cached, "{query:?}");
            }
        }
    });
    limit::shrink(0, 0);
}
