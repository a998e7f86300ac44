//! The metrics of buckets, from the leader's report.

use mooseng_admin::buckets::{judge, name, shown, usable};
use mooseng_api::http::Metrics;
use mooseng_net::proto::admin::LeaderReport;
use mooseng_net::proto::buckets::{BucketAccess, BucketHealth, BucketState};

pub(super) fn add_metrics(metrics: &mut Metrics, report: &LeaderReport) {
    let levels = judge(report).into_iter().flat_map(|topic| topic.reasons).map(|(level, _)| level as u64);
    metrics.gauge("mooseng_cluster_buckets_trouble", [levels.max().unwrap_or(0)]);
    let labels =
        |bucket: &BucketHealth| vec![("bucket", name(bucket)), ("number", bucket.bucket.to_string())];
    let mut gauge = |name: &str, get: fn(&BucketHealth) -> u64| {
        metrics.add(name, "gauge", shown(report).map(|bucket| (labels(bucket), get(bucket))));
    };
    if report.silent_groups.is_empty() {
        gauge("mooseng_bucket_objects", |bucket| bucket.objects);
        gauge("mooseng_bucket_bytes", |bucket| bucket.bytes);
    }
    gauge("mooseng_bucket_objects_damaged", |bucket| bucket.damaged);
    gauge("mooseng_bucket_servers", |bucket| usable(bucket).count() as u64);
    gauge("mooseng_bucket_servers_failing", |bucket| {
        bucket.servers.iter().filter(|server| server.state() != BucketState::Serving).count() as u64
    });
    let mut counter = |name: &str, get: fn(&BucketAccess) -> u64| {
        let mut samples = Vec::new();
        for bucket in shown(report) {
            for server in &bucket.servers {
                let labels = [labels(bucket), vec![("server", server.server.to_string())]].concat();
                samples.push((labels, server.access.as_ref().map_or(0, get)));
            }
        }
        metrics.add(name, "counter", samples);
    };
    counter("mooseng_bucket_requests_total", |access| access.requests);
    counter("mooseng_bucket_errors_total", |access| access.errors);
}
