//! Readiness and metrics of a metadata server. Both call `Status` on the server's RPC port, so they reflect
//! what clients see.

use crate::cli::status::space_warning;
use crate::http::{Metrics, Monitored};
use crate::machine::RealEnv;
use futures::FutureExt;
use futures::future::BoxFuture;
use mooseng_core::env::{Address, Clock, Env};
use mooseng_net::proto::cluster::{ClusterClient, GroupStatus, StatusReply, StatusRequest};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig};
use std::time::Duration;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct MetaRole {
    env: RealEnv,
    client: ClusterClient<RealEnv>,
}

impl MetaRole {
    pub(super) fn new(env: &RealEnv, address: &Address) -> Self {
        let channel = Channel::new(env, address.clone(), ChannelConfig::default());
        Self { env: env.clone(), client: ClusterClient::new(channel) }
    }

    async fn status(&self) -> Result<StatusReply, CallError> {
        self.client.status(&StatusRequest {}, self.env.clock().now() + STATUS_TIMEOUT).await
    }
}

impl Monitored for MetaRole {
    fn ready(&self) -> BoxFuture<'_, Result<(), String>> {
        async {
            match self.status().await {
                Ok(reply) => ready(&reply),
                Err(error) => Err(format!("the server is not responding: {error}")),
            }
        }
        .boxed()
    }

    fn metrics(&self) -> BoxFuture<'_, String> {
        async { metrics(self.status().await.as_ref().ok()) }.boxed()
    }
}

/// Ready if each of the server's groups has a known leader and enough disk space to grow.
fn ready(reply: &StatusReply) -> Result<(), String> {
    if reply.groups.is_empty() {
        return Err("the server has no replica yet".to_owned());
    }
    match reply.groups.iter().find(|group| group.leader == 0) {
        Some(group) => Err(format!("no known leader for g{}", group.group)),
        None => space_warning(reply).map_or(Ok(()), |warning| Err(warning.to_owned())),
    }
}

type Getter = fn(&GroupStatus) -> u64;

const GAUGES: [(&str, Getter); 7] = [
    ("term", |group| group.term),
    ("is_leader", |group| u64::from(group.leader != 0 && group.leader == group.replica)),
    ("log_last_index", |group| group.last_index),
    ("log_commit_index", |group| group.commit),
    ("log_applied_index", |group| group.applied),
    ("snapshot_index", |group| group.snapshot_index),
    ("sessions", |group| group.sessions),
];

fn metrics(reply: Option<&StatusReply>) -> String {
    let mut metrics = Metrics::default();
    metrics.gauge("mooseng_meta_up", [u64::from(reply.is_some())]);
    metrics.gauge("mooseng_meta_disk_bytes", reply.map(|reply| reply.disk_bytes));
    metrics.gauge("mooseng_meta_disk_free_bytes", reply.map(|reply| reply.disk_bytes_free));
    for (name, get) in GAUGES {
        let groups = reply.iter().flat_map(|reply| &reply.groups);
        let values = groups.map(|group| (format!("{{group=\"{}\"}}", group.group), get(group)));
        metrics.add(&format!("mooseng_group_{name}"), "gauge", values);
    }
    metrics.into_text()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_net::proto::cluster::DiskSpaceLevel;

    fn reply(leader: u64) -> StatusReply {
        let group =
            GroupStatus { group: 1, replica: 3, leader, term: 7, applied: 40, ..GroupStatus::default() };
        StatusReply { server: 3, groups: vec![group], ..StatusReply::default() }
    }

    #[test]
    fn readiness_requires_a_leader_and_disk_space() {
        assert_eq!(ready(&reply(2)), Ok(()));
        assert_eq!(ready(&reply(0)), Err("no known leader for g1".to_owned()));
        assert!(ready(&StatusReply::default()).is_err());
        let mut short = reply(2);
        short.groups[0].space_level = DiskSpaceLevel::NearlyFull as i32;
        assert_eq!(ready(&short), Err("disk nearly full, growth refused".to_owned()));
    }

    #[test]
    fn metrics_are_labeled_by_group() {
        let text = metrics(Some(&reply(3)));
        for line in [
            "mooseng_meta_up 1",
            "mooseng_group_is_leader{group=\"1\"} 1",
            "mooseng_group_log_applied_index{group=\"1\"} 40",
        ] {
            assert!(text.lines().any(|other| other == line), "{line} is not in\n{text}");
        }
        assert!(metrics(None).contains("mooseng_meta_up 0\n"));
    }
}
