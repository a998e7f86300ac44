//! Stories of groups that the balancer adds, fills and removes, and of servers that run out of memory.

use crate::testbed::client::{TIMEOUT, attr, connect, create, file_name, mkdir};
use crate::testbed::cluster::Cluster;
use crate::testbed::{assert_guards, name};
use mooseng_client::ClientError;
use mooseng_core::env::sleep;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Op, Query};
use mooseng_meta_server::MetaServerConfig;
use mooseng_net::proto::groups::{AddGroupRequest, LayoutClient, MoveLeaderRequest, RemoveGroupRequest};
use mooseng_net::proto::slot_moves::{GroupSize, SlotBalanceRequest, SlotMovesClient};
use mooseng_sim_machine::Fault;
use std::pin::pin;
use std::sync::mpsc;
use std::time::Duration;

fn start_balanced(groups: u16, adjust: impl Fn(&mut MetaServerConfig)) -> Cluster {
    Cluster::start(groups, |config| {
        config.balance_pause = Some(Duration::from_millis(500));
        config.files.session_lifetime = Duration::from_secs(6);
        adjust(config);
    })
}

impl Cluster {
    fn make(&mut self, op: Op) -> InodeId {
        attr(self.change(op)).inode
    }

    /// Each directory is in the one before.
    fn make_chain(&mut self, length: usize) -> Vec<InodeId> {
        let mut chain = vec![InodeId::ROOT];
        (0..length).for_each(|level| chain.push(self.make(mkdir(chain[level]))));
        chain
    }

    fn balance(&mut self, on: bool) -> Vec<GroupSize> {
        let request = SlotBalanceRequest { on: Some(on) };
        self.call(
            move |channel, end| async move { SlotMovesClient::new(channel).balance(&request, end).await },
        )
        .groups
    }

    /// Returns whether the group is gone.
    fn remove_group(&mut self, group: u64) -> bool {
        let request = RemoveGroupRequest { group };
        self.call(
            move |channel, end| async move { LayoutClient::new(channel).remove_group(&request, end).await },
        )
        .removed
    }

    fn move_leader(&mut self, group: u64, server: u64) {
        let request = MoveLeaderRequest { group, server };
        self.call(
            move |channel, end| async move { LayoutClient::new(channel).move_leader(&request, end).await },
        );
        self.testbed.wait(1);
    }

    /// Adds group 2, with only the slot of the root directory.
    fn add_second_group(&mut self) {
        let request = AddGroupRequest { group: 2, nonce: 1 };
        self.call(
            move |channel, end| async move { LayoutClient::new(channel).add_group(&request, end).await },
        );
        self.testbed.wait(2);
        self.move_slot(InodeId::ROOT, 1, 2);
    }

    fn is_at_rest(&mut self) -> bool {
        self.testbed.seen().notes.clear();
        self.testbed.wait(10);
        !self.testbed.seen().notes.iter().any(|line| line.starts_with("moved "))
    }
}

#[test]
fn groups_are_added_and_filled_unless_the_balancer_is_off() {
    let mut cluster = start_balanced(1, |config| {
        config.balance.split.memory = 1_024;
        config.balance.number_max = 3;
    });
    cluster.balance(false);
    for directory in cluster.make_chain(60) {
        cluster.make(create(directory, "file"));
    }
    assert!(cluster.is_at_rest() && cluster.balance(true).len() == 1);
    cluster.testbed.wait(10);
    let sizes = Vec::from_iter(cluster.balance(true).iter().map(|group| group.memory_bytes));
    let mean = sizes.iter().sum::<u64>() / 3;
    assert!(sizes.len() == 3 && sizes.iter().all(|size| size.abs_diff(mean) <= mean / 10), "{sizes:?}");
    assert!(cluster.is_at_rest());
}

#[test]
fn busy_directories_are_spread_over_two_groups() {
    let mut cluster = start_balanced(1, |config| config.balance.split.load = 15);
    for inode in cluster.make_chain(3) {
        let (node, session) = cluster.operator.clone();
        let env = cluster.testbed.sim.env(node);
        cluster.testbed.sim.spawn(node, "reader", async move {
            while session.query(&Query::GetAttr { inode }).await.is_ok() {
                sleep(&env, Duration::from_millis(40)).await;
            }
        });
    }
    cluster.testbed.wait(15);
    let loads = Vec::from_iter(cluster.balance(true).iter().map(|group| group.load));
    assert!(matches!(loads[..], [10..=14, 10..=14]), "{loads:?}");
    assert!(cluster.is_at_rest());
}

#[test]
fn a_server_that_has_missed_a_removal_deletes_its_replica() {
    let mut cluster = start_balanced(1, |_| {});
    cluster.add_second_group();
    let chain = cluster.make_chain(2);
    cluster.testbed.crash(3);
    cluster.remove_group(2);
    cluster.testbed.wait(6);
    assert!(cluster.remove_group(2));
    cluster.testbed.start(3);
    cluster.testbed.wait(4);
    (1..=3).for_each(|server| assert_eq!(cluster.testbed.list(server, "group-2"), ["dropped"]));
    chain.into_iter().for_each(|directory| _ = cluster.make(create(directory, "file")));
}

/// The reply to a create is lost, and its client retries only long after the group has given up its slot.
#[test]
fn a_group_stays_until_it_has_answered_its_last_retry() {
    assert_guards(&["group-left-with-a-change-in-flight", "group-removed-before-its-clients-leave"], || {
        let mut cluster = start_balanced(1, |_| {});
        cluster.add_second_group();
        cluster.move_leader(2, 2);
        let (node, session) = connect(&mut cluster.testbed, "client", false);
        let first = session.clone();
        cluster.testbed.sim.run(
            node,
            TIMEOUT,
            async move { first.mutate(&create(InodeId::ROOT, "first")).await },
        );
        cluster.testbed.fault(&Fault::Cut { source: name(2), target: "client".into(), for_ms: Some(1_000) });
        let env = cluster.testbed.sim.env(node);
        let (sender, replies) = mpsc::channel();
        cluster.testbed.sim.spawn(node, "slow program", async move {
            let op = create(InodeId::ROOT, "file");
            let mut change = pin!(session.mutate(&op));
            assert!(
                mooseng_core::env::timeout(&env, Duration::from_millis(500), change.as_mut()).await.is_err()
            );
            sleep(&env, Duration::from_secs(10)).await;
            let _ = sender.send(change.await);
            std::future::pending().await
        });
        cluster.remove_group(2);
        cluster.testbed.wait(15);
        matches!(replies.try_recv(), Ok(Ok(reply)) if reply.outcome.is_ok() && reply.group.0 == 2)
            && cluster.remove_group(2)
    });
}

#[test]
fn a_follower_without_memory_stops_growth_in_all_its_groups_but_no_deletion() {
    let mut cluster = start_balanced(2, |config| {
        config.memory_budget = (config.server.0 == 3).then_some(100_000);
        config.files.remote_directories_percent = Some(100);
    });
    (1..=2).for_each(|group| cluster.move_leader(group, group));
    let chain = cluster.make_chain(1);
    let long_name = |number: usize| format!("{number:0250}");
    let is_refused = |result| matches!(result, Err(ClientError::NoSpace { .. }));
    let count =
        (0..1_000).find(|number| is_refused(cluster.try_change(create(chain[1], &long_name(*number)))));
    assert!(is_refused(cluster.try_change(create(chain[0], "file"))));
    for number in 0..count.expect("the budget ends") {
        let unlink = Op::Unlink { parent: chain[1], name: file_name(&long_name(number)), expected: None };
        assert!(matches!(cluster.try_change(unlink), Ok(Ok(_))));
    }
    cluster.testbed.wait(1);
    chain.into_iter().for_each(|directory| _ = cluster.make(create(directory, "file")));
}
