//! Readiness and metrics. No label names a key, a bucket or an object.

use crate::exchange::State;
use crate::keys::Keys;
use hyper::header::CONTENT_LENGTH;
use mooseng_api::http::{Metrics, Monitored};
use mooseng_core::env::async_trait;
use mooseng_core::sync::Mutex;
use mooseng_core::telemetry::Histogram;
use mooseng_net::proto::telemetry::ProcessRole;
use s3s::HttpResponse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(crate) struct Monitor {
    keys: Arc<Keys>,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    operations: BTreeMap<String, Operation>,
    received_bytes: u64,
    served_bytes: u64,
}

#[derive(Default)]
struct Operation {
    by_status: BTreeMap<u16, u64>,
    times: Histogram,
}

impl Monitor {
    pub(crate) fn new(keys: Arc<Keys>) -> Self {
        Self { keys, counts: Mutex::default() }
    }

    /// `time` ends with the head of the reply.
    pub(crate) fn record(&self, request: &State, reply: &HttpResponse, time: Duration) {
        let name = request.operation.as_deref().unwrap_or("Unauthenticated");
        let mut counts = self.counts.lock();
        counts.received_bytes += request.received_bytes;
        if name == "GetObject" {
            let length = reply.headers().get(CONTENT_LENGTH).and_then(|value| value.to_str().ok());
            let length = length.and_then(|text| text.parse().ok()).unwrap_or(0);
            counts.served_bytes = counts.served_bytes.wrapping_add(length);
        }
        let operation = counts.operations.entry(name.to_owned()).or_default();
        *operation.by_status.entry(reply.status().as_u16()).or_default() += 1;
        operation.times.record(time);
    }
}

#[async_trait]
impl Monitored for Monitor {
    fn role(&self) -> ProcessRole {
        ProcessRole::Mount
    }

    async fn ready(&self) -> Result<(), String> {
        self.keys.ready()
    }

    async fn metrics(&self) -> Metrics {
        let mut metrics = self.keys.metrics();
        let counts = self.counts.lock();
        metrics.add("mooseng_s3_received_bytes_total", "counter", [(Vec::new(), counts.received_bytes)]);
        metrics.add("mooseng_s3_served_bytes_total", "counter", [(Vec::new(), counts.served_bytes)]);
        for (name, operation) in &counts.operations {
            let label = ("operation", name.clone());
            for (status, count) in &operation.by_status {
                let labels = vec![label.clone(), ("status", status.to_string())];
                metrics.add("mooseng_s3_requests_total", "counter", [(labels, *count)]);
            }
            metrics.histogram("mooseng_s3_request_seconds", vec![label], operation.times.clone());
        }
        metrics
    }
}
