//! Stories of an operator's snapshots, on three servers with three groups.

use crate::testbed::client::{TIMEOUT, attr, create, file_name, servers};
use crate::testbed::cluster::Cluster;
use crate::testbed::{assert_guards, change, name};
use futures::future::{join, join_all};
use mooseng_core::env::{Env, sleep};
use mooseng_core::history::{Snapshot, SnapshotNumber};
use mooseng_core::id::InodeId;
use mooseng_core::limit;
use mooseng_core::namespace::{Op, RenameMode};
use mooseng_meta_server::MetaServerConfig;
use mooseng_meta_service::BarrierStep;
use mooseng_meta_state::command::{CommandKind, GroupCommand};
use mooseng_meta_state::snapshots::SnapshotCommand;
use mooseng_net::history::{Difference, SnapshotClient, SnapshotError, SnapshotRefusal, SnapshotRoot};
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::rpc::ChannelConfig;
use mooseng_sim_machine::Fault;
use std::collections::BTreeSet;
use std::time::Duration;

fn route(env: &Env) -> LeaderRoute {
    LeaderRoute::new(env, servers(), ChannelConfig::default(), TIMEOUT / 2)
}

fn operator(env: &Env) -> SnapshotClient {
    SnapshotClient::new(route(env))
}

async fn take(env: Env, path: &str, text: &str) -> Result<Snapshot, SnapshotError> {
    operator(&env).create(&SnapshotRoot::at(path), &file_name(text)).await
}

fn refusal(result: Result<Snapshot, SnapshotError>) -> SnapshotRefusal {
    let Err(SnapshotError::Refused(refusal, _)) = result else { panic!("{result:?}") };
    refusal
}

impl Cluster {
    fn restart(&mut self, adjust: fn(&mut MetaServerConfig)) {
        for server in 1..=3 {
            self.testbed.crash(server);
            self.testbed.start_with(server, adjust);
        }
        self.testbed.wait(4);
    }

    /// Makes a directory, and moves it to a group.
    fn mkdir(&mut self, parent: InodeId, text: &str, target: u64) -> InodeId {
        let op = Op::Mkdir { parent, name: file_name(text), mode: 0o755, umasked: 0, uid: 0, gid: 0 };
        let directory = attr(self.change(op)).inode;
        let source = (1..=3).find(|group| self.state(*group).layout.owns(directory)).expect("an owner");
        if source != target {
            self.move_slot(directory, source, target);
        }
        directory
    }

    fn rename(&mut self, source: (InodeId, &str), target: (InodeId, &str)) {
        let op = Op::Rename {
            source_parent: source.0,
            source_name: file_name(source.1),
            target_parent: target.0,
            target_name: file_name(target.1),
            mode: RenameMode::Replace,
            expected: None,
        };
        self.change(op).expect("a rename");
    }

    fn take(&mut self, path: &'static str, text: &'static str) -> Result<Snapshot, SnapshotError> {
        self.run(|env| take(env, path, text))
    }

    fn remove(&mut self, path: &'static str, text: &str) -> Result<Snapshot, SnapshotError> {
        let name = file_name(text);
        self.run(|env| async move { operator(&env).remove(&SnapshotRoot::at(path), &name).await })
    }

    fn list(&mut self, path: &'static str) -> Vec<Snapshot> {
        let listed = self.run(|env| async move { operator(&env).list(Some(&SnapshotRoot::at(path))).await });
        listed.expect("a list").into_iter().map(|listed| listed.snapshot).collect()
    }

    fn diff(&mut self, pair: [&Snapshot; 2]) -> Result<String, SnapshotError> {
        let [first, second] = pair.map(Snapshot::clone);
        let all = self.run(|env| async move { operator(&env).whole_diff(&first, &second).await })?;
        let line = |one: &Difference| {
            let ranges = String::from_iter(one.ranges.iter().map(|range| format!(":{range:?}")));
            format!("{}{}{ranges}", one.kind.sign(), one.path_bytes().escape_ascii())
        };
        Ok(Vec::from_iter(all.iter().map(line)).join(" "))
    }

    /// The inodes that have undo records once the sweep rests.
    fn saved(&mut self) -> BTreeSet<InodeId> {
        self.testbed.wait(3);
        let states = [1, 2, 3].map(|group| self.state(group));
        states.iter().flat_map(|state| state.undo.all_records()).map(|(key, ..)| key.inode).collect()
    }
}

#[test]
fn a_snapshot_is_listed_and_removed_after_its_root_has_moved_or_gone() {
    let mut cluster = Cluster::start(3, |_| {});
    cluster.mkdir(InodeId::ROOT, "old", 2);
    let began = cluster.run(|env| async move { env.clock().now() });
    let taken =
        cluster.run(|env| join_all(["a", "b", "c", "d"].map(|text| take(env.clone(), "/old/", text))));
    let took = cluster.run(|env| async move { env.clock().now().since(began) });
    assert!(took < Duration::from_secs(6), "the requests share at most two barriers");
    assert_eq!(refusal(cluster.take("/old", "a")), SnapshotRefusal::NameTaken);
    assert_eq!(refusal(cluster.take("/new", "a")), SnapshotRefusal::NoDirectory);
    assert_eq!(refusal(cluster.take("old", "a")), SnapshotRefusal::Invalid);

    cluster.rename((InodeId::ROOT, "old"), (InodeId::ROOT, "new"));
    assert_eq!(cluster.remove("/new", "a"), taken[0]);
    assert_eq!(refusal(cluster.remove("/new", "a")), SnapshotRefusal::NoSnapshot);
    cluster.change(Op::Rmdir { parent: InodeId::ROOT, name: file_name("new") }).expect("rmdir");
    assert_eq!(cluster.list("/old").len(), 3);
    assert_eq!(cluster.remove("/old", "b"), taken[1]);

    cluster.mkdir(InodeId::ROOT, "old", 1);
    let namesake = cluster.take("/old", "c");
    assert_eq!(refusal(cluster.remove("/old", "c")), SnapshotRefusal::Invalid);
    let numbered = format!("c@{}", namesake.as_ref().expect("a snapshot").number.0);
    assert_eq!(cluster.remove("/old", &numbered), namesake);
    assert_eq!(refusal(cluster.remove("/old", &numbered)), SnapshotRefusal::NoSnapshot);
    assert_eq!(cluster.remove("/old", "c"), taken[2]);
}

fn diffs_and_sweeps_across_groups() -> bool {
    let mut cluster = Cluster::start(3, |_| {});
    let tree = cluster.mkdir(InodeId::ROOT, "tree", 2);
    let upper = cluster.mkdir(tree, "a", 3);
    let lower = cluster.mkdir(upper, "b", 1);
    let moved = cluster.mkdir(tree, "from", 3);
    let places = [(lower, "file"), (InodeId::ROOT, "outside"), (moved, "x"), (lower, "same")];
    let [file, outside, ..] = places.map(|(parent, text)| attr(cluster.change(create(parent, text))).inode);
    cluster.change(Op::Link { inode: file, parent: tree, name: file_name("link") }).expect("a link");
    let first = cluster.take("/tree", "first").expect("a snapshot");
    for inode in [file, outside] {
        attr(cluster.change(Op::Lengthen { inode, size: 9 }));
    }
    cluster.rename((tree, "from"), (tree, "to"));
    let second = cluster.take("/tree", "second").expect("a snapshot");
    assert_eq!(cluster.saved(), [tree, moved, file].into());

    let forward = cluster.diff([&first, &second]).expect("a diff");
    let backward = cluster.diff([&second, &first]).expect("a diff");
    assert_eq!(cluster.diff([&first, &first]).as_deref(), Ok(""));
    cluster.remove("/tree", "first").expect("a removal");
    assert!(matches!(
        cluster.diff([&first, &second]),
        Err(SnapshotError::Refused(SnapshotRefusal::NoSnapshot, _))
    ));
    cluster.remove("/tree", "second").expect("a removal");
    forward == "M. Ma/b/file:0..9 -from -from/x Mlink:0..9 +to +to/x"
        && backward == "M. Ma/b/file +from +from/x Mlink -to -to/x"
        && cluster.saved().is_empty()
        && (1..=3).all(|group| cluster.state(group).undo.saving_scopes().is_empty())
}

#[test]
fn diffs_and_the_sweep_follow_a_tree_through_all_groups() {
    assert_guards(&["diff-climbs-one-level", "sweep-ignores-removals"], diffs_and_sweeps_across_groups);
    limit::shrink(0, 1_000_000);
    assert!(diffs_and_sweeps_across_groups());
}

#[test]
fn a_request_takes_one_snapshot_whenever_the_leader_dies() {
    assert_guards(&["retried-snapshot-is-refused"], || {
        let mut cluster = Cluster::start(3, |_| {});
        cluster.restart(|config| config.maintenance.barrier_spacing = Duration::ZERO);
        let took = cluster.run(|env| async move {
            let began = env.clock().now();
            take(env.clone(), "/", "0").await.expect("a snapshot");
            env.clock().now().since(began)
        });
        let all_succeed = (1..8).all(|step| {
            let control = cluster.testbed.sim.control().clone();
            let fault = Fault::Crash { node: name(cluster.leader(1)), restart_ms: Some(100) };
            let (taken, ()) = cluster.run(|env| async move {
                let crash = async {
                    sleep(&env, took * step / 8).await;
                    control.apply(&fault).expect("the node exists");
                };
                join(take(env.clone(), "/", &step.to_string()), crash).await
            });
            cluster.testbed.wait(3);
            taken.is_ok()
        });
        let catalog = cluster.state(1).snapshots.catalog();
        all_succeed && catalog.count() == 8 && catalog.decided() == catalog.last()
    });
}

#[test]
fn no_barrier_starts_without_memory_or_without_a_group_but_a_removal_works() {
    let mut cluster = Cluster::start(3, |_| {});
    let kept = cluster.take("/", "kept").expect("a snapshot");
    attr(cluster.change(create(InodeId::ROOT, "file")));
    cluster.restart(|config| config.memory_budget = Some(1));
    assert_eq!(refusal(cluster.take("/", "full")), SnapshotRefusal::NoSpace);
    assert_eq!(cluster.remove("/", "kept").as_ref(), Ok(&kept));
    assert_eq!(cluster.saved(), [].into());

    cluster.restart(|_| {});
    (1..=3).for_each(|server| cluster.testbed.fence(server, 3));
    let error = cluster.take("/", "cut").expect_err("group 3 has no replica");
    let line = "no snapshot was taken in time: group 3 has no leader that answers; see `mooseng status`";
    assert_eq!(error.to_string(), line);
    assert_eq!(cluster.state(1).snapshots.catalog().last(), kept.number);
}

#[test]
fn a_pause_yields_to_a_backup_and_its_barrier_then_fails() {
    assert_guards(&["barrier-does-not-compare-hashes"], || {
        let mut cluster = Cluster::start(3, |_| {});
        let number = SnapshotNumber(1);
        // The call must end before the pause would.
        let ended = cluster.testbed.call(cluster.leader(1), |handle| async move {
            handle.barrier(BarrierStep::Drain(number)).await.expect("no intent");
            handle.propose(SnapshotCommand::Barrier(number).into()).await.expect("a leader");
            let backup = CommandKind::Groups(GroupCommand::Barrier { backup: None });
            handle.propose(backup).await.expect("a leader");
            assert!(handle.barrier(BarrierStep::Check).await.is_err());
            handle.end_barrier();
            handle.propose(change(1)).await.expect("a leader");
            handle.barrier(BarrierStep::End(number)).await
        });
        ended.expect("in time").is_err()
    });
}

/// As if the root group's leader had died between two rounds.
#[test]
fn the_pause_of_an_abandoned_backup_ends_by_itself() {
    assert_guards(&["barrier-waits-for-its-end"], || {
        let mut cluster = Cluster::start(3, |_| {});
        let leader = cluster.leader(1);
        let backup = CommandKind::Groups(GroupCommand::Barrier { backup: None });
        let paused = cluster.testbed.call(leader, |handle| async move { handle.propose(backup).await });
        paused.expect("in time").expect("a leader");
        cluster.testbed.wait(1);
        let changed = cluster.testbed.call(leader, |handle| async move { handle.propose(change(1)).await });
        matches!(changed, Some(Ok(_)))
    });
}

#[test]
fn an_rmdir_across_groups_outlasts_abandoned_barriers() {
    let mut cluster = Cluster::start(3, |_| {});
    let other = cluster.mkdir(InodeId::ROOT, "other", 2);
    for (number, parent, group, pauses) in
        [(1, InodeId::ROOT, 2, true), (2, other, 1, true), (3, other, 1, false)]
    {
        cluster.mkdir(parent, "far", group);
        let begun = cluster.testbed.call(cluster.leader(1), move |handle| async move {
            let number = SnapshotNumber(number);
            handle.barrier(BarrierStep::Drain(number)).await.expect("no intent");
            if pauses {
                handle.propose(SnapshotCommand::Barrier(number).into()).await.expect("a leader");
            }
        });
        begun.expect("in time");
        let began = cluster.run(|env| async move { env.clock().now() });
        cluster.change(Op::Rmdir { parent, name: file_name("far") }).expect("rmdir");
        let took = cluster.run(|env| async move { env.clock().now().since(began) });
        assert!((500..2_500).contains(&took.as_millis()), "{took:?}");
    }
}

#[test]
fn a_schedule_reports_that_another_directory_has_its_path() {
    let mut cluster = Cluster::start(3, |_| {});
    cluster.mkdir(InodeId::ROOT, "old", 2);
    let root = SnapshotRoot::at("/old");
    let keep = "30d=1".parse().ok();
    cluster
        .run(|env| async move { operator(&env).set_schedule(&root, keep.as_ref()).await })
        .expect("a leader");
    cluster.testbed.wait(3);
    let fails =
        |env: Env| async move { operator(&env).schedules(None).await.expect("a list")[0].failure.is_some() };
    assert!(!cluster.run(fails));
    cluster.rename((InodeId::ROOT, "old"), (InodeId::ROOT, "moved"));
    cluster.mkdir(InodeId::ROOT, "old", 1);
    assert!(cluster.run(fails));
}
