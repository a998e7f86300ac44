//! The leader's view of the chunk servers, and the status that each live one reports.

use super::super::client::{ClientSettings, liveness_name};
use super::super::output::{count, escaped, human_size};
use crate::machine::RealEnv;
use futures::future::join_all;
use mooseng_core::env::{Address, Clock, Env};
use mooseng_net::proto::chunk::{ChunkClient, ChunkStatusReply, ChunkStatusRequest};
use mooseng_net::proto::cluster::{
    ChunkServerLiveness, ChunkServerStatus, ChunkServersReply, ChunkServersRequest, ClusterClient,
    SlicesStatus,
};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The leader's view of a chunk server, and the server's own status if it was queried.
type ServerReport = (ChunkServerStatus, Option<Result<ChunkStatusReply, CallError>>);

pub(super) struct StorageReport {
    servers: Vec<ServerReport>,
    slices: Option<SlicesStatus>,
    /// No leader replied.
    leaderless: bool,
}

/// Queries the leader, then each live chunk server. `leaders` are the addresses that the metadata servers
/// reported.
pub(super) async fn fetch(
    env: &RealEnv,
    settings: &ClientSettings,
    leaders: &BTreeSet<Address>,
) -> StorageReport {
    let deadline = || env.clock().now() + settings.timeout;
    let fetch = |server: &Address| {
        let client = ClusterClient::new(Channel::new(env, server.clone(), ChannelConfig::default()));
        async move { client.chunk_servers(&ChunkServersRequest {}, deadline()).await.ok() }
    };
    // Only the leader replies successfully.
    let servers =
        settings.servers.iter().chain(leaders.iter().filter(|leader| !settings.servers.contains(leader)));
    let replies = join_all(servers.map(fetch)).await;
    let Some(ChunkServersReply { servers, slices, .. }) = replies.into_iter().flatten().next() else {
        return StorageReport { servers: Vec::new(), slices: None, leaderless: true };
    };
    let queries = servers.into_iter().map(|status| async move {
        if status.liveness() != ChunkServerLiveness::Alive {
            return (status, None);
        }
        let channel = Channel::new(env, Address::new(status.address.as_str()), ChannelConfig::default());
        let reported = ChunkClient::new(channel).status(&ChunkStatusRequest {}, deadline()).await;
        (status, Some(reported))
    });
    StorageReport { servers: join_all(queries).await, slices, leaderless: false }
}

impl StorageReport {
    pub(super) fn lines(&self) -> Vec<String> {
        if self.leaderless {
            return vec!["chunk servers: unknown, no leader is responding".to_owned()];
        }
        let mut lines: Vec<String> = self.servers.iter().map(line).collect();
        lines.extend(self.shared_disks());
        lines.push(match &self.slices {
            None => "slices: not scanned yet".to_owned(),
            Some(SlicesStatus {
                live,
                under_replicated,
                at_risk,
                unavailable,
                lost,
                garbage,
                repaired,
                bytes,
                bytes_dead,
            }) => format!(
                "slices: {live} live, {under_replicated} under-replicated ({at_risk} at risk), \
                 {unavailable} unavailable, {lost} lost, {garbage} pending deletion; \
                 {repaired} parts repaired; {} of {} reclaimable",
                human_size(*bytes_dead),
                human_size(*bytes)
            ),
        });
        lines
    }

    /// Lists servers that share a disk. They share its capacity and fail together.
    fn shared_disks(&self) -> Vec<String> {
        let mut disks = BTreeMap::<u64, Vec<String>>::new();
        for (status, _) in self.servers.iter().filter(|(status, _)| status.disk != 0) {
            disks.entry(status.disk).or_default().push(status.server.to_string());
        }
        let shared = disks.into_values().filter(|servers| servers.len() > 1);
        shared.map(|servers| format!("chunk servers {} share a disk", servers.join(", "))).collect()
    }

    /// The list of chunk servers, and the slices.
    pub(super) fn json(&self) -> (Value, Value) {
        let slices = self.slices.as_ref().map(|slices| {
            json!({
                "live": slices.live,
                "under_replicated": slices.under_replicated,
                "at_risk": slices.at_risk,
                "unavailable": slices.unavailable,
                "lost": slices.lost,
                "garbage": slices.garbage,
                "repaired": slices.repaired,
                "bytes": slices.bytes,
                "dead_bytes": slices.bytes_dead,
            })
        });
        (self.servers.iter().map(entry).collect::<Vec<_>>().into(), slices.into())
    }
}

fn line((status, reported): &ServerReport) -> String {
    let ChunkServerStatus { server, address, rack, total, free, .. } = status;
    let (address, rack) = (escaped(address), escaped(rack));
    let location = if rack.is_empty() { String::new() } else { format!(" in rack {rack}") };
    // The total is 0 until this leader receives a heartbeat from the server.
    let space = if *total == 0 {
        "no heartbeat yet".to_owned()
    } else {
        format!("{} of {} free", human_size(*free), human_size(*total))
    };
    let summary =
        format!("{address}  chunk server {server}{location} {}; {space}", liveness_name(status.liveness()));
    match reported {
        None => summary,
        Some(Err(error)) => format!("{summary}; not responding: {error}"),
        Some(Ok(ChunkStatusReply { parts, bytes, damaged, scrubs, .. })) => format!(
            "{summary}; {} ({}), {damaged} damaged; {} completed",
            count(*parts, "part"),
            human_size(*bytes),
            count(*scrubs, "scrub")
        ),
    }
}

fn entry((status, reported): &ServerReport) -> Value {
    let mut entry = json!({
        "server": status.server,
        "address": status.address,
        "rack": status.rack,
        "liveness": liveness_name(status.liveness()),
        "disk_bytes": status.total,
        "disk_free_bytes": status.free,
        "disk": (status.disk != 0).then(|| format!("{:016x}", status.disk)),
    });
    match reported {
        None => {}
        Some(Err(error)) => entry["error"] = error.to_string().into(),
        Some(Ok(reply)) => {
            entry["cluster"] = reply.cluster.to_string().into();
            entry["build"] = reply.build.as_str().into();
            entry["parts"] = reply.parts.into();
            entry["bytes"] = reply.bytes.into();
            entry["damaged"] = reply.damaged.into();
            entry["uploads"] = reply.uploads.into();
            entry["scrubs"] = reply.scrubs.into();
            entry["scrubbed_bytes"] = reply.scrubbed_bytes.into();
        }
    }
    entry
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status() -> ChunkServerStatus {
        let (address, rack) = ("127.0.0.1:9431".to_owned(), "a\nb".to_owned());
        ChunkServerStatus { server: 101, address, rack, total: 10, free: 5, ..ChunkServerStatus::default() }
    }

    #[test]
    fn each_chunk_server_prints_as_one_line() {
        let reported = ChunkStatusReply { parts: 1, bytes: 7, scrubs: 1, ..ChunkStatusReply::default() };
        assert_eq!(
            line(&(status(), Some(Ok(reported)))),
            "127.0.0.1:9431  chunk server 101 in rack a\\nb unknown; 5 B of 10 B free; 1 part (7 B), \
             0 damaged; 1 scrub completed"
        );
        let at = |server, disk| (ChunkServerStatus { server, disk, ..status() }, None);
        let servers = vec![at(101, 7), at(102, 0), at(103, 7), at(104, 0), at(105, 8)];
        let report = StorageReport { servers, slices: None, leaderless: false };
        assert_eq!(report.shared_disks(), ["chunk servers 101, 103 share a disk"]);
        let silent = ChunkServerStatus { total: 0, free: 0, ..status() };
        assert!(line(&(silent, None)).ends_with(" unknown; no heartbeat yet"));
    }
}
