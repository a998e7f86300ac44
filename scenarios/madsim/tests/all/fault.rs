//! The faults that stories inject while the clients work.

use crate::cluster::Cluster;
use mooseng_core::random::Rng;
use mooseng_madsim::Host;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    Nothing,
    /// The leader loses power and restarts, twice.
    LeaderDies,
    /// The leader is unreachable for 3 s.
    LeaderIsIsolated,
    /// The leader is partitioned from the other servers, but not from the clients.
    LeaderLosesItsPeers,
    /// The leader's replies to clients are blocked, three times. Each time it is at first also partitioned
    /// from its peers.
    RepliesAreLost,
    /// All servers lose power at once, twice.
    Blackout,
    /// The servers lose power in turn, each shortly after the previous one restarts.
    RollingCrashes,
}

impl Fault {
    pub(crate) async fn inject(self, cluster: &Cluster, clients: &[Host]) {
        match self {
            Fault::Nothing => {}
            Fault::LeaderDies => leader_dies(cluster).await,
            Fault::LeaderIsIsolated => leader_is_isolated(cluster).await,
            Fault::LeaderLosesItsPeers => leader_loses_its_peers(cluster).await,
            Fault::RepliesAreLost => replies_are_lost(cluster, clients).await,
            Fault::Blackout => blackout(cluster).await,
            Fault::RollingCrashes => rolling_crashes(cluster).await,
        }
    }
}

async fn random_pause(cluster: &Cluster, purpose: &str) {
    let wait = cluster.world.rng(purpose).between(200, 2_500);
    cluster.world.sleep(Duration::from_millis(wait)).await;
}

/// Waits up to 500 ms for a server to have several unsynced sectors.
async fn wait_for_unsynced_write(cluster: &Cluster) {
    for _ in 0..500 {
        if cluster.numbers().any(|number| cluster.server(number).unsynced_sectors() > 1) {
            return;
        }
        cluster.world.sleep(Duration::from_millis(1)).await;
    }
}

async fn leader_dies(cluster: &Cluster) {
    for death in ["first death", "second death"] {
        random_pause(cluster, death).await;
        let leader = cluster.wait_for_leader().await;
        cluster.server(leader).kill();
        random_pause(cluster, "rest").await;
        cluster.boot(leader);
    }
}

async fn leader_is_isolated(cluster: &Cluster) {
    random_pause(cluster, "before").await;
    let leader = cluster.wait_for_leader().await;
    cluster.server(leader).isolate();
    cluster.world.sleep(Duration::from_secs(3)).await;
    cluster.server(leader).reconnect();
}

async fn leader_loses_its_peers(cluster: &Cluster) {
    for cut in ["first cut", "second cut"] {
        random_pause(cluster, cut).await;
        let leader = cluster.wait_for_leader().await;
        let peers: Vec<u64> = cluster.numbers().filter(|number| *number != leader).collect();
        for peer in &peers {
            cluster.world.partition(cluster.server(leader), cluster.server(*peer));
        }
        cluster.world.sleep(Duration::from_secs(3)).await;
        for peer in &peers {
            cluster.world.heal(cluster.server(leader), cluster.server(*peer));
        }
    }
}

async fn replies_are_lost(cluster: &Cluster, clients: &[Host]) {
    for silence in ["first silence", "second silence", "third silence"] {
        random_pause(cluster, silence).await;
        let leader = cluster.wait_for_leader().await;
        let peers: Vec<u64> = cluster.numbers().filter(|number| *number != leader).collect();
        for client in clients {
            cluster.world.block_one_way(cluster.server(leader), client);
        }
        // Nothing commits during the partition, so a retried request is in flight twice.
        for peer in &peers {
            cluster.world.partition(cluster.server(leader), cluster.server(*peer));
        }
        cluster.world.sleep(Duration::from_millis(450)).await;
        for peer in &peers {
            cluster.world.heal(cluster.server(leader), cluster.server(*peer));
        }
        cluster.world.sleep(Duration::from_millis(250)).await;
        for client in clients {
            cluster.world.heal(cluster.server(leader), client);
        }
    }
}

async fn blackout(cluster: &Cluster) {
    for blackout in ["first blackout", "second blackout"] {
        cluster.wait_for_leader().await;
        random_pause(cluster, blackout).await;
        wait_for_unsynced_write(cluster).await;
        cluster.numbers().for_each(|number| cluster.server(number).kill());
        cluster.world.sleep(Duration::from_millis(500)).await;
        cluster.numbers().for_each(|number| cluster.boot(number));
    }
}

async fn rolling_crashes(cluster: &Cluster) {
    for _ in 0..2 {
        for number in cluster.numbers() {
            cluster.server(number).kill();
            cluster.world.sleep(Duration::from_millis(100)).await;
            cluster.boot(number);
            cluster.world.sleep(Duration::from_millis(400)).await;
        }
    }
}
