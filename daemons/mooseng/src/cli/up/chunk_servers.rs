//! Waits for the chunk servers of a starting cluster. Until they report, files get fewer parts than their class asks
//! for, and `status` does not know the new ones.

use super::Cluster;
use mooseng_admin::context::ClientSettings;
use mooseng_admin::leader::Leader;
use mooseng_core::id::ServerId;
use mooseng_machine::{RealEnv, stderr};
use mooseng_net::proto::admin::LeaderReport;
use mooseng_net::proto::cluster::ChunkServerLiveness;
use mooseng_net::proto::hosts::HostStatus;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const WAIT_MAX: Duration = Duration::from_secs(30);
const CALL_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns when the leader has heard from all chunk servers. After 30 s, it logs the missing ones instead.
pub(super) async fn wait(env: &RealEnv, cluster: &Cluster) {
    let servers = cluster.servers();
    let mut awaited = Vec::from_iter(cluster.chunks.iter().map(|peer| peer.server));
    let leader = &mut Leader::new(env, ClientSettings { servers, timeout: CALL_MAX, credential: None });
    let poll = async {
        let hosts = leader.hosts().await.unwrap_or_default();
        loop {
            if let Ok(report) = leader.report().await {
                awaited.retain(|server| is_awaited(*server, &hosts, &report));
            }
            if awaited.is_empty() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(WAIT_MAX, poll).await.is_err() {
        for ServerId(server) in awaited {
            stderr::log(format_args!("chunk server {server} has not reported; see chunk-{server}.log"));
        }
    }
}

/// A server that is retired or in maintenance is not awaited. `hosts` must be older than `report`.
fn is_awaited(ServerId(server): ServerId, hosts: &[HostStatus], report: &LeaderReport) -> bool {
    match report.chunk_servers.iter().find(|chunk| chunk.server == server) {
        Some(chunk) => chunk.liveness() != ChunkServerLiveness::Alive && chunk.maintenance_ms_left.is_none(),
        None => {
            hosts.iter().flat_map(|host| &host.disks).all(|disk| disk.server != server || disk.unregistered)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ChunkServerLiveness::{Alive, Silent, Unspecified};
    use mooseng_net::proto::admin::ChunkServerHealth;
    use mooseng_net::proto::hosts::HostDisk;

    #[test]
    fn only_servers_that_can_become_alive_are_awaited() {
        let chunks = [(1, Alive, None), (2, Unspecified, None), (3, Silent, None), (4, Silent, Some(9))];
        let chunks = chunks.map(|(server, liveness, maintenance_ms_left)| ChunkServerHealth {
            server,
            liveness: liveness as i32,
            maintenance_ms_left,
            ..Default::default()
        });
        let report = LeaderReport { chunk_servers: chunks.into(), ..Default::default() };
        // Server 5 is new, 6 is retired, and 7 has no host.
        let disks =
            (1..=6).map(|server| HostDisk { server, unregistered: server == 5, ..Default::default() });
        let hosts = [HostStatus { disks: disks.collect(), ..Default::default() }];
        let awaited = (1..=7).filter(|server| is_awaited(ServerId(*server), &hosts, &report));
        assert_eq!(awaited.collect::<Vec<_>>(), [2, 3, 5, 7]);
    }
}
