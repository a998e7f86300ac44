//! Describes and judges the buckets by the leader's report. Pure.
//!
//! The counts of slices take a bucket for readable, so only this reports its outage.

use crate::classes::definitions;
use crate::stop::numbered;
use crate::verdict::Topic;
use crate::words::{count, human_size, present};
use mooseng_net::proto::admin::LeaderReport;
use mooseng_net::proto::buckets::{BucketAccess, BucketHealth, BucketServerHealth, BucketState};
use serde::Serialize;
use utoipa::ToSchema;

/// The buckets that have data or a live server.
pub fn shown(report: &LeaderReport) -> impl Iterator<Item = &BucketHealth> {
    report.buckets.iter().filter(|bucket| bucket.objects > 0 || !bucket.servers.is_empty())
}

/// Its label, or else its number.
pub fn name(bucket: &BucketHealth) -> String {
    if bucket.label.is_empty() { bucket.bucket.to_string() } else { bucket.label.clone() }
}

/// The chunk servers through which it can be read.
pub fn usable(bucket: &BucketHealth) -> impl Iterator<Item = u64> {
    bucket.servers.iter().filter(|server| server.state().is_usable()).map(|server| server.server)
}

fn remedy(state: BucketState) -> Option<&'static str> {
    Some(match state {
        BucketState::Unspecified | BucketState::Serving => return None,
        BucketState::Failing => "check the secret's permissions, and the bucket's quota",
        BucketState::Unreachable => "check the object store and the network",
        BucketState::Denied => {
            "check the clock there, or run `mooseng disk bucket add` there with a valid secret"
        }
        BucketState::Unidentified => "check that the object store has its data, or restore that object",
    })
}

/// `None` if the cluster neither has a bucket nor needs one.
pub fn judge(report: &LeaderReport) -> Option<Topic> {
    let mut topic = Topic::new("buckets");
    for bucket in shown(report) {
        judge_bucket(&mut topic, bucket);
    }
    for class in definitions(report).0.values() {
        if let Some(label) = class.stages.iter().find(|stage| stage.is_bucket()).and_then(|stage| stage.pool)
            && !shown(report).any(|bucket| bucket.label == label.as_str())
        {
            topic.warn(format!(
                "no chunk server serves the bucket {label} of class {}; run `mooseng disk bucket add`, or define the \
                 class without it",
                class.name
            ));
        }
    }
    if topic.facts.is_empty() {
        topic.facts.push("none".to_owned());
        return (!topic.reasons.is_empty()).then_some(topic);
    }
    Some(topic)
}

fn judge_bucket(topic: &mut Topic, bucket: &BucketHealth) {
    let name = name(bucket);
    let size = human_size(bucket.bytes);
    let serving = usable(bucket).count() as u64;
    let objects = count(bucket.objects, "object");
    topic.facts.push(format!("{name} has {size} in {objects}, served by {}", count(serving, "chunk server")));
    if serving == 0 && bucket.objects > 0 {
        let mut text = format!("reads of the {size} in the bucket {name} wait");
        if bucket.servers.is_empty() {
            text.push_str(
                "; start a chunk server that has its secret, or run `mooseng disk bucket add` on a host",
            );
        }
        topic.error(text);
    }
    if bucket.damaged > 0 {
        topic.error(format!(
            "the bucket {name} has lost or damaged {}; restore them there, or the files that `mooseng file find \
             --unreadable` lists",
            count(bucket.damaged, "object")
        ));
    }
    if bucket.servers.iter().filter_map(|server| server.access.as_ref()).any(|access| access.expires) {
        topic.warn(format!(
            "a lifecycle rule deletes or archives the objects of the bucket {name}; remove that rule"
        ));
    }
    let mut servers = Vec::from_iter(&bucket.servers);
    servers.sort_by_key(|server| server.state());
    for alike in servers.chunk_by(|one, other| one.state() == other.state()) {
        let Some((access, remedy)) = alike[0].access.as_ref().zip(remedy(alike[0].state())) else { continue };
        let who = numbered("chunk server", &Vec::from_iter(alike.iter().map(|server| server.server)));
        topic.warn(format!("the bucket {name} on {who}: {}; {remedy}", access.describe()));
    }
}

/// Why these disks must not all be down: their chunk servers are the last of a bucket.
pub(crate) fn stop_obstacles(report: &LeaderReport, stopping: &[u64], away: &[u64]) -> Vec<String> {
    let disks = |process| report.chunk_servers.iter().filter(move |disk| disk.process == process);
    let is_down =
        |process| disks(process).all(|disk| stopping.contains(&disk.server) || away.contains(&disk.server));
    let is_stopping = |process| disks(process).any(|disk| stopping.contains(&disk.server));
    let used = report.buckets.iter().filter(|bucket| bucket.objects > 0);
    let cut_off = used.filter(|bucket| usable(bucket).all(is_down) && usable(bucket).any(is_stopping));
    cut_off.map(|bucket| format!("no chunk server would serve the bucket {}", name(bucket))).collect()
}

#[derive(Clone, Serialize, ToSchema)]
pub struct BucketUse {
    bucket: u64,
    label: String,
    url: String,
    objects: Option<u64>,
    bytes: Option<u64>,
    damaged: u64,
    servers: Vec<BucketServer>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct BucketServer {
    server: u64,
    address: String,
    state: &'static str,
    error: Option<String>,
    requests: u64,
    errors: u64,
}

pub fn list(report: &LeaderReport) -> Vec<BucketUse> {
    let total = |value: u64| report.silent_groups.is_empty().then_some(value);
    let server = |server: &BucketServerHealth| {
        let BucketAccess { error, requests, errors, .. } = server.access.clone().unwrap_or_default();
        BucketServer {
            server: server.server,
            address: server.address.clone(),
            state: server.state().name(),
            error: present(&error),
            requests,
            errors,
        }
    };
    let bucket = |bucket: &BucketHealth| BucketUse {
        bucket: bucket.bucket,
        label: bucket.label.clone(),
        url: bucket.url.clone(),
        objects: total(bucket.objects),
        bytes: total(bucket.bytes),
        damaged: bucket.damaged,
        servers: bucket.servers.iter().map(server).collect(),
    };
    shown(report).map(bucket).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::Level;
    use BucketState::{Denied, Serving, Unreachable};
    use mooseng_net::proto::admin::ChunkServerHealth;

    /// Chunk servers 1, 2 and so on, with one disk each.
    fn report(objects: u64, states: &[BucketState]) -> LeaderReport {
        let mut report = LeaderReport::default();
        let mut bucket = BucketHealth { label: "cloud".to_owned(), objects, ..Default::default() };
        for (server, state) in (1..).zip(states) {
            let access = Some(BucketAccess { state: (*state).into(), ..Default::default() });
            bucket.servers.push(BucketServerHealth { server, access, ..Default::default() });
            report.chunk_servers.push(ChunkServerHealth { server, process: server, ..Default::default() });
        }
        LeaderReport { buckets: vec![bucket], ..report }
    }

    fn levels(report: &LeaderReport) -> Vec<Level> {
        judge(report).unwrap().reasons.into_iter().map(|(level, _)| level).collect()
    }

    #[test]
    fn an_outage_is_an_error_only_if_data_cannot_be_read() {
        assert!(judge(&report(0, &[])).is_none());
        assert_eq!(levels(&report(9, &[Serving])), []);
        assert_eq!(levels(&report(9, &[Denied, Serving, Denied])), [Level::Warning]);
        assert_eq!(levels(&report(0, &[Unreachable])), [Level::Warning]);
        assert_eq!(levels(&report(9, &[Unreachable])), [Level::Error, Level::Warning]);
        assert_eq!(levels(&report(9, &[])), [Level::Error]);
    }

    #[test]
    fn the_last_server_of_a_bucket_must_not_stop() {
        let report = report(9, &[Serving, Serving, Denied]);
        let may_stop = |stopping: &[u64], away: &[u64]| stop_obstacles(&report, stopping, away).is_empty();
        assert!(may_stop(&[1, 3], &[]) && may_stop(&[3], &[1, 2]));
        assert!(!may_stop(&[1, 2], &[]) && !may_stop(&[1], &[2]));
    }
}
