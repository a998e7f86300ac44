//! Stories of added groups and of their leaders.

use crate::testbed::client::connect;
use crate::testbed::{Testbed, address, assert_guards, name, node};
use mooseng_core::level::LevelRange;
use mooseng_core::time::Instant;
use mooseng_meta_server::survey_question;
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::process::Restart;
use mooseng_net::proto::cluster::{ClusterClient, RemoveReplicaRequest, TransferLeaderRequest};
use mooseng_net::proto::groups::{
    AddGroupRequest, GroupsClient, LayoutClient, MoveLeaderRequest, PlaceGroupRequest,
};
use mooseng_net::proto::metadata::{KeepAliveRequest, MetadataClient};
use mooseng_net::proto::slot_moves::{MoveSlotsRequest, SlotMovesClient};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig, Channels};
use mooseng_sim_machine::{Fault, Simulated};
use std::time::Duration;

/// Calls the leader as an operator on server 1.
fn call<T: Send + 'static, F: Future<Output = Result<T, CallError>> + Send>(
    cluster: &mut Testbed,
    call: impl Fn(Channel, Instant) -> F + Send + Sync + 'static,
) -> Result<T, String> {
    let env = cluster.sim.env(node(1)).acting_as("operator/anna".parse().expect("a principal"));
    let timeout = Duration::from_secs(5);
    let mut route = LeaderRoute::new(&env, vec![address(1)], ChannelConfig::default(), timeout);
    let result = cluster.sim.run(node(1), 2 * timeout, async move { route.call(call).await });
    cluster.wait(1);
    result.expect("in time").map_err(|error| error.to_string())
}

fn add(cluster: &mut Testbed, group: u64) -> Result<bool, String> {
    let request = AddGroupRequest { group, nonce: 1 };
    call(cluster, move |channel, end| async move {
        Ok(LayoutClient::new(channel).add_group(&request, end).await?.ready)
    })
}

fn move_leader(cluster: &mut Testbed, group: u64, server: u64) {
    let request = MoveLeaderRequest { group, server };
    call(
        cluster,
        move |channel, end| async move { LayoutClient::new(channel).move_leader(&request, end).await },
    )
    .expect("a handover");
    assert_eq!(cluster.seen().leaders[&group], server);
}

fn place(cluster: &mut Testbed, group: u64, servers: &'static [u64]) -> Result<bool, String> {
    call(cluster, move |channel, end| async move {
        let request = PlaceGroupRequest { group, servers: servers.into() };
        Ok(LayoutClient::new(channel).place_group(&request, end).await?.done)
    })
}

fn with_groups(count: u64) -> Testbed {
    let mut cluster = Testbed::running(0, 3);
    for group in 2..=count {
        assert_eq!([add(&mut cluster, group), add(&mut cluster, group)], [Ok(false), Ok(true)]);
    }
    cluster
}

/// How many groups each server leads.
fn led(cluster: &Testbed) -> [usize; 3] {
    [1, 2, 3].map(|server| cluster.seen().leaders.values().filter(|leader| **leader == server).count())
}

#[test]
fn a_new_group_waits_for_all_voters() {
    let mut cluster = Testbed::running(0, 3);
    cluster.crash(3);
    cluster.wait(3);
    assert!(add(&mut cluster, 2).unwrap_err().contains("does not answer; start or replace it"));
    cluster.start_with(3, |_| {});
    cluster.wait(3);
    assert_eq!(add(&mut cluster, 2), Ok(false));
    assert!(add(&mut cluster, 4).unwrap_err().contains("add group 3 first"));
}

#[test]
fn leaders_spread_again_once_no_server_waits_to_restart() {
    let (mut cluster, restart) = (with_groups(6), Restart::default());
    cluster.wait(30);
    assert_eq!(led(&cluster), [2, 2, 2]);
    cluster.crash(3);
    cluster.wait(2);
    cluster.start_with(3, |config| config.process.restart = restart.clone());
    restart.request(Some(LevelRange::default()));
    cluster.wait(30);
    assert_eq!(led(&cluster)[2], 0);
    cluster.crash(3);
    cluster.start(3);
    cluster.wait(40);
    assert_eq!(led(&cluster), [2, 2, 2]);
}

#[test]
fn the_balancer_leaves_the_moves_of_an_operator() {
    let mut cluster = with_groups(3);
    [(1, 1), (2, 2), (3, 2), (1, 2)]
        .into_iter()
        .for_each(|(group, server)| move_leader(&mut cluster, group, server));
    cluster.wait(30);
    assert_eq!(led(&cluster), [0, 3, 0]);
}

#[test]
fn a_member_of_the_root_group_replaces_its_removed_replica() {
    let mut cluster = with_groups(2);
    move_leader(&mut cluster, 2, 1);
    let request = RemoveReplicaRequest { group: 2, replica: 3 };
    call(&mut cluster, move |channel, end| async move {
        ClusterClient::new(channel).remove_replica(&request, end).await
    })
    .expect("a removal");
    cluster.wait(10);
    move_leader(&mut cluster, 2, 3);
}

#[test]
fn a_second_caller_learns_that_the_group_is_not_its_own() {
    let mut cluster = with_groups(2);
    let taken = [1, 2].map(|nonce| {
        let request = AddGroupRequest { group: 2, nonce };
        call(&mut cluster, move |channel, end| async move {
            Ok(LayoutClient::new(channel).add_group(&request, end).await?.taken)
        })
    });
    assert_eq!(taken, [Ok(false), Ok(true)]);
}

/// The founders restart after their journals have dropped the group's records. They must not found it again.
#[test]
fn a_group_leaves_all_its_founders_and_returns() {
    let mut cluster = with_groups(2);
    (4..=6).for_each(|server| cluster.start(server));
    cluster.wait(5);
    for (group, servers, why) in [
        (1, &[1, 2, 3][..], "name another"),
        (3, &[1, 2, 3], "no group 3"),
        (2, &[1, 1, 2], "different"),
        (2, &[1, 2, 7], "server 7"),
    ] {
        assert!(place(&mut cluster, group, servers).unwrap_err().contains(why));
    }
    assert_eq!(place(&mut cluster, 2, &[4, 5, 6]), Ok(false));
    cluster.wait(3);
    let restart = |cluster: &mut Testbed| {
        for server in 1..=3 {
            cluster.crash(server);
            cluster.start_with(server, |config| config.driver.snapshot_every_entries = 100);
        }
        cluster.wait(5);
    };
    restart(&mut cluster);
    (0..1_500).for_each(|number| assert!(cluster.commit(number % 10).is_some()));
    cluster.seen().fenced.clear();
    restart(&mut cluster);
    assert_eq!((cluster.list(1, "group-2"), cluster.seen().fenced.len()), (vec!["dropped".to_owned()], 0));
    assert_eq!(place(&mut cluster, 2, &[1, 2, 3]), Ok(false));
    cluster.wait(3);
    assert_eq!(place(&mut cluster, 2, &[1, 2, 3]), Ok(true));
}

#[test]
fn one_address_reaches_a_group_that_has_left_that_server() {
    let mut cluster = with_groups(2);
    cluster.start(4);
    cluster.wait(5);
    place(&mut cluster, 2, &[2, 3, 4]).expect("a placement");
    // The replica is first fenced, and then deleted.
    for _ in 0..5 {
        call(&mut cluster, |channel, end| async move {
            let request = MoveSlotsRequest { source: 2, target: 2, slots: vec![0] };
            SlotMovesClient::new(channel).move_slots(&request, end).await
        })
        .expect("a reply from the group's leader");
    }
    assert_eq!(cluster.list(1, "group-2"), ["dropped"]);
    let replica = if cluster.seen().leaders[&2] == 2 { 3 } else { 2 };
    let request = TransferLeaderRequest { group: 2, replica };
    call(&mut cluster, move |channel, end| async move {
        ClusterClient::new(channel).transfer_leader(&request, end).await
    })
    .expect("a handover");
}

#[test]
fn a_voter_returns_after_all_its_peers_have_left() {
    let mut cluster = with_groups(2);
    (4..=5).for_each(|server| cluster.start(server));
    cluster.wait(5);
    place(&mut cluster, 2, &[1, 2, 3]).expect("a placement");
    [1, 2].into_iter().for_each(|group| move_leader(&mut cluster, group, 1));
    cluster.crash(3);
    place(&mut cluster, 2, &[3, 4, 5]).expect("a placement");
    cluster.wait(5);
    cluster.start(3);
    cluster.wait(3);
    move_leader(&mut cluster, 2, 3);
}

#[test]
fn servers_with_old_groups_stop_after_a_restore() {
    let mut cluster = with_groups(2);
    cluster.restore(1);
    cluster.start(1);
    cluster.wait(5);
    assert_eq!([1, 2, 3].map(|server| cluster.sim.is_up(node(server))), [true, false, false]);
    // The restored cluster can get new servers and groups.
    (4..=5).for_each(|server| {
        cluster.start(server);
        cluster.wait(10);
        assert_eq!([add(&mut cluster, server - 2), add(&mut cluster, server - 2)], [Ok(false), Ok(true)]);
    });
    assert!((2..=3).all(|group| cluster.view_of(5, group).is_some_and(|view| view.leader.is_some())));
}

#[test]
fn a_leader_answers_no_server_of_another_generation() {
    assert_guards(&["generations-hear-each-other"], || {
        let mut cluster = Testbed::running(0, 3);
        let leader = cluster.commit(1).expect("a leader");
        let peer = node(leader % 3 + 1);
        let timeout = Duration::from_secs(1);
        let answered = [0, 1].map(|generation| {
            let env = cluster.sim.env(peer);
            let request = survey_question(1, generation);
            cluster.sim.run(peer, 2 * timeout, async move {
                let deadline = env.clock().now() + timeout;
                let channels = Channels::new(env, ChannelConfig::default());
                let client = GroupsClient::new(channels.to(&address(leader)));
                client.ask_leader(&request, deadline).await.is_ok()
            })
        });
        answered == [Some(true), Some(false)]
    });
}

#[test]
fn a_replaced_group_ends_no_session_of_its_successor() {
    let (mut old, mut new) = (Testbed::running(0, 3), with_groups(2));
    (2..=3).for_each(|server| new.fault(&Fault::Isolate { node: name(server), for_ms: None }));
    new.restore(1);
    new.start(1);
    new.wait(5);
    let session = connect(&mut new, "client", false).1.id().0;
    let [own, later] = [9, session].map(|session| {
        call(&mut old, move |channel, end| async move {
            MetadataClient::new(channel)
                .keep_alive(&KeepAliveRequest { session, ..Default::default() }, end)
                .await
        })
        .is_err_and(|error| error.contains("no such session"))
    });
    assert!(own && !later);
}
