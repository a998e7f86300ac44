//! Fault stories for a group of three servers, each run with many seeds. No acknowledged change may be lost,
//! duplicated or altered.

use crate::cluster::Cluster;
use crate::fault::Fault;
use crate::oracle::{EventCounts, check_trace};
use crate::work::{Client, Model};
use futures::future::{Either, select};
use mooseng_madsim::{Ambient, MadWorld, run, seeds};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const SEEDS: u64 = 20;
pub(crate) const LIMIT: Duration = Duration::from_secs(300);
const CLIENTS: u64 = 2;
pub(crate) const ROUNDS: u32 = 60;

/// Runs a story and checks its trace every second, so that a violation is reported before it causes a
/// timeout.
pub(crate) async fn story(world: MadWorld, fault: Fault, rounds: u32) -> EventCounts {
    let checker = async {
        loop {
            world.sleep(Duration::from_secs(1)).await;
            world.trace(check_trace);
        }
    };
    match select(pin!(run_workload(&world, fault, rounds)), pin!(checker)).await {
        Either::Left(((), _)) => world.trace(check_trace),
        Either::Right((never, _)) => never,
    }
}

/// Runs two writers and a reader during the fault, then verifies the namespace.
async fn run_workload(world: &MadWorld, fault: Fault, rounds: u32) {
    let cluster = Cluster::start(world).await;
    let model = Model::default();
    let (mut hosts, mut clients) = (Vec::new(), Vec::new());
    for number in 1..=CLIENTS {
        let host = world.host(&format!("client-{number}"));
        let (cluster, model, env) = (cluster.clone(), model.clone(), host.start());
        clients.push(host.spawn(async move {
            let client = Client::open(&cluster, env, model).await;
            client.work(&format!("own-{number}"), rounds, fault == Fault::RepliesAreLost).await;
        }));
        hosts.push(host);
    }
    let is_done = Arc::new(AtomicBool::new(false));
    let watcher = world.host("watcher");
    let (watched, watching, env, end) = (cluster.clone(), model.clone(), watcher.start(), is_done.clone());
    let watching = watcher.spawn(async move {
        let client = Client::open(&watched, env, watching).await;
        client.watch(|| end.load(Ordering::Relaxed)).await;
    });
    hosts.push(watcher);
    fault.inject(&cluster, &hosts).await;
    for client in clients {
        client.await.expect("a client finishes");
    }
    is_done.store(true, Ordering::Relaxed);
    watching.await.expect("the watcher finishes");
    let acknowledged = model.acknowledged();
    let min = (CLIENTS + 1) as usize * rounds as usize;
    assert!(acknowledged > min, "only {acknowledged} entries were acknowledged");
    assert!(cluster.all_up(), "a server stopped unexpectedly");
    let host = world.host("witness");
    let env = host.start();
    let witness = async move { Client::open(&cluster, env, model).await.check_everything().await };
    host.spawn(witness).await.expect("the witness finishes");
    world.note(format!("{acknowledged} entries were acknowledged"));
}

fn run_seeds(fault: Fault) -> Vec<EventCounts> {
    let counts =
        seeds(SEEDS).map(|seed| run(seed, Ambient::Seeded, LIMIT, move |world| story(world, fault, ROUNDS)));
    counts.collect()
}

#[test]
fn three_servers_elect_and_serve() {
    let counts = run_seeds(Fault::Nothing);
    assert!(counts.iter().all(|counts| counts.elections == 1), "unexpected election: {counts:?}");
    assert!(counts.iter().all(|counts| counts.snapshots >= 3), "every server takes snapshots: {counts:?}");
}

#[test]
fn a_leader_crash_loses_nothing() {
    let counts = run_seeds(Fault::LeaderDies);
    assert!(counts.iter().all(|counts| counts.elections >= 2), "{counts:?}");
}

#[test]
fn an_isolated_leader_is_replaced_and_rejoins() {
    let counts = run_seeds(Fault::LeaderIsIsolated);
    assert!(counts.iter().all(|counts| counts.elections >= 2), "{counts:?}");
}

#[test]
fn a_leader_without_its_peers_serves_no_stale_reads() {
    let counts = run_seeds(Fault::LeaderLosesItsPeers);
    assert!(counts.iter().all(|counts| counts.elections >= 3), "{counts:?}");
}

#[test]
fn a_change_whose_reply_was_lost_takes_effect_once() {
    run_seeds(Fault::RepliesAreLost);
}

#[test]
fn a_power_cut_of_all_three_loses_nothing() {
    let counts = run_seeds(Fault::Blackout);
    assert!(counts.iter().all(|counts| counts.waits == 0), "a torn write made a voter wait: {counts:?}");
    assert!(counts.iter().all(|counts| counts.elections >= 2), "{counts:?}");
}

#[test]
fn rolling_crashes_lose_nothing() {
    run_seeds(Fault::RollingCrashes);
}
