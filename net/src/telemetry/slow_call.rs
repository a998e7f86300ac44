//! A slow operation as a message, and in words.

use crate::proto::telemetry::{CallStage, SlowCall};
use bytes::Bytes;
use mooseng_core::telemetry::{SlowOperation, TraceId, nanos};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Max causes in an explanation.
const CAUSES_MAX: usize = 3;

/// Leaves the wall time and `hanging` to the caller.
impl From<&SlowOperation> for SlowCall {
    fn from(slow: &SlowOperation) -> Self {
        let bytes = |id: &TraceId| Bytes::copy_from_slice(&id.to_bytes());
        let mut stages = Vec::new();
        let mut offset_ns = 0;
        for wait in &slow.waits {
            stages.push(CallStage {
                stage: wait.stage.as_str().to_owned(),
                peer: wait.callee.as_ref().map(|callee| callee.peer.to_string()).unwrap_or_default(),
                method: wait.callee.as_ref().map_or("", |callee| callee.method).to_owned(),
                offset_ns,
                duration_ns: nanos(wait.duration),
            });
            offset_ns += nanos(wait.duration);
        }
        Self {
            trace: bytes(&slow.id),
            operation: slow.name.to_owned(),
            inode: slow.inode.map_or(0, |inode| inode.raw()),
            duration_ns: nanos(slow.duration),
            stages,
            links: slow.links.iter().map(bytes).collect(),
            ..Self::default()
        }
    }
}

impl SlowCall {
    /// The total time for each peer and stage, longest first.
    pub fn causes(&self) -> Vec<CallStage> {
        let mut sums = BTreeMap::new();
        for stage in &self.stages {
            let first = || CallStage { duration_ns: 0, ..stage.clone() };
            let sum = sums.entry((&stage.peer, &stage.stage)).or_insert_with(first);
            sum.duration_ns = sum.duration_ns.saturating_add(stage.duration_ns);
        }
        let mut causes: Vec<_> = sums.into_values().collect();
        causes.sort_by_key(|cause| Reverse(cause.duration_ns));
        causes
    }

    /// The main causes, such as `chunk server 104: disk 398 ms; metadata server 1: commit 5.2 ms`.
    pub fn explanation(&self) -> String {
        let describe = |cause: CallStage| {
            let place = match cause.peer.split_once('/') {
                Some(("chunk", number)) => format!("chunk server {number}: "),
                Some(("meta", number)) => format!("metadata server {number}: "),
                _ if cause.peer.is_empty() => String::new(),
                _ => format!("{}: ", cause.peer),
            };
            format!("{place}{} {}", cause.stage, human_latency(cause.duration_ns))
        };
        let main = self.causes().into_iter().filter(|cause| cause.duration_ns >= self.duration_ns / 100);
        main.take(CAUSES_MAX).map(describe).collect::<Vec<_>>().join("; ")
    }
}

/// Such as `85 µs`, `5.2 ms` or `12 s`.
pub fn human_latency(nanos: u64) -> String {
    let (value, unit) = match nanos {
        0..999_500 => (nanos as f64 / 1e3, "µs"),
        999_500..999_500_000 => (nanos as f64 / 1e6, "ms"),
        _ => (nanos as f64 / 1e9, "s"),
    };
    format!("{value:.*} {unit}", usize::from(value < 9.95))
}
