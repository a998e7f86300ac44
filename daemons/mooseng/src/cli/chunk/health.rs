//! Readiness and metrics of a chunk server. Both call `Status` on the server's RPC port, so they reflect what
//! clients see.

use futures::FutureExt;
use futures::future::BoxFuture;
use mooseng_api::http::{Labels, Metrics, Monitored};
use mooseng_core::env::Address;
use mooseng_machine::RealEnv;
use mooseng_net::proto::chunk::{ChunkClient, ChunkStatusReply, ChunkStatusRequest};
use mooseng_net::proto::telemetry::ProcessRole;
use mooseng_net::rpc::{CallError, Channel, ChannelConfig};
use std::time::Duration;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct ChunkRole {
    env: RealEnv,
    client: ChunkClient,
}

impl ChunkRole {
    pub(super) fn new(env: &RealEnv, address: &Address) -> Self {
        let channel = Channel::new(env, address.clone(), ChannelConfig::default());
        Self { env: env.clone(), client: ChunkClient::new(channel) }
    }

    async fn status(&self) -> Result<ChunkStatusReply, CallError> {
        self.client.status(&ChunkStatusRequest {}, self.env.clock().now() + STATUS_TIMEOUT).await
    }
}

impl Monitored for ChunkRole {
    fn role(&self) -> ProcessRole {
        ProcessRole::Chunk
    }

    /// Ready once the server has opened its store and responds.
    fn ready(&self) -> BoxFuture<'_, Result<(), String>> {
        async {
            let status = self.status().await;
            status.map(|_| ()).map_err(|error| format!("the server is not responding: {error}"))
        }
        .boxed()
    }

    fn metrics(&self) -> BoxFuture<'_, Metrics> {
        async { metrics(self.status().await.as_ref().ok()) }.boxed()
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

fn metrics(reply: Option<&ChunkStatusReply>) -> Metrics {
    let mut metrics = Metrics::default();
    metrics.gauge("mooseng_chunk_up", [u64::from(reply.is_some())]);
    for (name, kind, get) in METRICS {
        let values = reply.map(|reply| (Labels::new(), get(reply)));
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
        let text = metrics(Some(&reply)).into_text();
        for line in ["mooseng_chunk_up 1", "mooseng_chunk_parts 7", "mooseng_chunk_damaged_parts 2"] {
            assert!(text.lines().any(|other| other == line), "{line} is not in\n{text}");
        }
        assert!(metrics(None).into_text().contains("mooseng_chunk_up 0\n"));
    }
}
