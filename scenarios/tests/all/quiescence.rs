//! Stories of idle groups, which send no heartbeats of their own.

use crate::testbed::{Testbed, address, name};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::id::{IdKind, InodeId, Slot};
use mooseng_core::namespace::Query;
use mooseng_sim_machine::{Fault, NodeConfig};
use std::time::Duration;

fn idle_cluster(groups: u16) -> Testbed {
    let mut cluster = Testbed::with_groups(0, 3, None, groups);
    (1..=3).for_each(|server| cluster.start_with(server, |config| config.balance_pause = None));
    cluster.wait(5);
    cluster
}

fn led_by(cluster: &Testbed, server: u64) -> Vec<u64> {
    cluster.seen().leaders.iter().filter(|(_, leader)| **leader == server).map(|(group, _)| *group).collect()
}

fn messages_per_second(cluster: &mut Testbed) -> u64 {
    cluster.sim.take_stats();
    cluster.wait(2);
    cluster.sim.take_stats().frames / 2
}

/// With heartbeats of their own, they would send 40,000 messages a second.
#[test]
fn a_thousand_groups_send_few_messages_and_fail_over_within_a_second() {
    let mut cluster = idle_cluster(1_000);
    let rate = messages_per_second(&mut cluster);
    println!("{rate} messages a second");
    assert!(rate < 500 && cluster.seen().leaders.len() == 1_000 && led_by(&cluster, 1).len() > 200);
    cluster.crash(1);
    cluster.wait(1);
    assert_eq!(led_by(&cluster, 1).len(), 0);
    cluster.wait(4);
    assert!(messages_per_second(&mut cluster) < 500);
}

#[test]
fn missing_heartbeats_wake_the_followers_without_delaying_the_election() {
    let mut cluster = idle_cluster(30);
    cluster.crash(1);
    // The longest election timeout, and two ticks.
    cluster.sim.run_for(Duration::from_millis(800));
    assert_eq!(led_by(&cluster, 1).len(), 0);
}

/// No heartbeat is missing, because the server is back at once.
#[test]
fn a_restart_wakes_the_followers() {
    let mut cluster = idle_cluster(30);
    let led = led_by(&cluster, 1);
    cluster.seen().leaders.clear();
    cluster.crash(1);
    cluster.start(1);
    cluster.sim.run_for(Duration::from_millis(450));
    assert!(led.iter().any(|group| *group > 1 && cluster.seen().leaders.contains_key(group)));
}

#[test]
fn an_isolated_leader_steps_down() {
    let mut cluster = idle_cluster(2);
    let leader = cluster.seen().leaders[&2];
    let right = (1..=3).filter(|server| *server != leader).map(name).collect();
    cluster.fault(&Fault::Partition { left: vec![name(leader)], right, for_ms: None });
    cluster.wait(2);
    assert_eq!(cluster.view_of(leader, 2).expect("it runs").leader, None);
}

#[test]
fn a_returning_follower_catches_up() {
    let mut cluster = idle_cluster(2);
    let former = cluster.seen().leaders[&2];
    cluster.crash(former);
    cluster.wait(10);
    cluster.start(former);
    cluster.wait(2);
    let [one, two, three] = [1, 2, 3].map(|server| cluster.view_of(server, 2).expect("it runs").applied);
    assert!(one == two && two == three);
}

#[test]
fn a_client_stops_polling_the_groups_that_it_no_longer_uses() {
    let mut cluster = idle_cluster(64);
    let node = cluster.sim.add_node("client", NodeConfig::default());
    cluster.sim.boot_idle(node);
    let (env, config) = (
        cluster.sim.env(node),
        SessionConfig { cache: Some(Default::default()), ..SessionConfig::new(vec![address(1)]) },
    );
    let _session = cluster.sim.run(node, Duration::from_secs(5), async move {
        let session = Session::open(&env, config).await.expect("a session");
        for inode in (0..64).filter_map(|slot| InodeId::new(0, IdKind::File, Slot::new(slot)?, 1)) {
            session.query(&Query::GetAttr { inode }).await.expect("a reply");
        }
        session
    });
    let polled = messages_per_second(&mut cluster);
    cluster.wait(70);
    assert!(messages_per_second(&mut cluster) < polled / 2);
}
