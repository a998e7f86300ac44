//! Readiness and metrics of a chunk server. Both call `Status` on the server's RPC port, so they reflect what
//! clients see.

use futures::FutureExt;
use futures::future::{join_all, select_ok};
use mooseng_api::http::{Labels, Metrics, Monitored};
use mooseng_chunk::{ChunkServerConfig, DiskList};
use mooseng_core::env::async_trait;
use mooseng_machine::RealEnv;
use mooseng_net::proto::chunk::{ChunkClient, ChunkStatusReply, ChunkStatusRequest};
use mooseng_net::proto::telemetry::ProcessRole;
use mooseng_net::rpc::{CallError, Channel, ChannelConfig};
use std::time::Duration;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct ChunkRole {
    env: RealEnv,
    client: ChunkClient,
    disks: Option<DiskList>,
}

impl ChunkRole {
    pub(super) fn new(env: &RealEnv, config: &ChunkServerConfig) -> Self {
        let channel = Channel::new(env, config.address.clone(), ChannelConfig::default());
        Self { env: env.clone(), client: ChunkClient::new(channel), disks: config.disks.clone() }
    }

    /// 0 stands for the data directory of a server without a list.
    fn numbers(&self) -> Vec<u64> {
        self.disks.as_ref().map_or(vec![0], |list| list.numbers().iter().map(|disk| disk.0).collect())
    }

    async fn status(&self, server: u64) -> Result<ChunkStatusReply, CallError> {
        self.client.status(&ChunkStatusRequest { server }, self.env.clock().now() + STATUS_TIMEOUT).await
    }
}

#[async_trait]
impl Monitored for ChunkRole {
    fn role(&self) -> ProcessRole {
        ProcessRole::Chunk
    }

    /// Ready once the server has opened a store and responds.
    async fn ready(&self) -> Result<(), String> {
        let calls = Vec::from_iter(self.numbers().into_iter().map(|disk| self.status(disk).boxed()));
        if calls.is_empty() {
            return Err("the server has no disk".to_owned());
        }
        let status = select_ok(calls).await;
        status.map(|_| ()).map_err(|error| format!("the server is not responding: {error}"))
    }

    async fn metrics(&self) -> Metrics {
        let ask = |disk| async move { (disk, self.status(disk).await.ok()) };
        metrics(&join_all(self.numbers().into_iter().map(ask)).await)
    }

    /// The consoles learn of a host's disks from the leader.
    async fn local_metrics(&self) -> Metrics {
        if self.disks.is_some() { Metrics::default() } else { self.metrics().await }
    }
}

type Getter = fn(&ChunkStatusReply) -> u64;

const METRICS: [(&str, &str, Getter); 14] = [
    ("disk_bytes", "gauge", |reply| reply.total),
    ("disk_free_bytes", "gauge", |reply| reply.free),
    ("disk_refuses_writes", "gauge", |reply| u64::from(!reply.write_error.is_empty())),
    ("disk_spinning", "gauge", |reply| u64::from(reply.is_spinning)),
    ("parts", "gauge", |reply| reply.parts),
    ("part_bytes", "gauge", |reply| reply.bytes),
    ("damaged_parts", "gauge", |reply| reply.damaged),
    ("uploads", "gauge", |reply| reply.uploads),
    ("scrubs_total", "counter", |reply| reply.scrubs),
    ("scrubbed_bytes_total", "counter", |reply| reply.scrubbed_bytes),
    ("last_scrub_timestamp_seconds", "gauge", |reply| reply.scrub_ended_seconds),
    ("repair_limit_bytes_per_second", "gauge", |reply| reply.repair_bytes_per_second),
    ("repair_share_percent", "gauge", |reply| 100_u64.saturating_sub(reply.client_share_percent.into())),
    ("scrub_limit_bytes_per_second", "gauge", |reply| reply.scrub_bytes_per_second),
];

fn metrics(disks: &[(u64, Option<ChunkStatusReply>)]) -> Metrics {
    let mut metrics = Metrics::default();
    metrics.gauge("mooseng_chunk_up", [u64::from(disks.iter().any(|(_, reply)| reply.is_some()))]);
    let labels = |disk: u64| Labels::from_iter((disk != 0).then(|| ("disk", disk.to_string())));
    let answers = disks.iter().map(|(disk, reply)| (labels(*disk), u64::from(reply.is_some())));
    metrics.add("mooseng_chunk_disk_up", "gauge", answers);
    for (name, kind, get) in METRICS {
        let values = disks.iter().filter_map(|(disk, reply)| Some((labels(*disk), get(reply.as_ref()?))));
        metrics.add(&format!("mooseng_chunk_{name}"), kind, values);
    }
    metrics
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_exported() {
        let reply = ChunkStatusReply { parts: 7, damaged: 2, ..ChunkStatusReply::default() };
        let text = metrics(&[(0, Some(reply.clone()))]).into_text();
        for line in ["mooseng_chunk_up 1", "mooseng_chunk_parts 7", "mooseng_chunk_damaged_parts 2"] {
            assert!(text.lines().any(|other| other == line), "{line} is not in\n{text}");
        }
        let text = metrics(&[(101, None), (1_001, Some(reply))]).into_text();
        for line in [r#"mooseng_chunk_disk_up{disk="101"} 0"#, r#"mooseng_chunk_parts{disk="1001"} 7"#] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
        assert!(metrics(&[(0, None)]).into_text().contains("mooseng_chunk_up 0\n"));
    }
}
