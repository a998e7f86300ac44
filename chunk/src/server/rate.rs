//! A limit in bytes per second. A cluster-wide setting overrides the server's own value while it is set.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

pub(super) struct Rate {
    name: &'static str,
    own: u64,
    /// The cluster's setting in the leader's last reply; 0 if it is not set.
    cluster: AtomicU64,
}

impl Rate {
    pub(super) fn new(name: &'static str, own: u64) -> Self {
        assert!(own > 0, "the configuration is checked");
        Self { name, own, cluster: AtomicU64::new(0) }
    }

    pub(super) fn bytes_per_second(&self) -> u64 {
        Some(self.cluster.load(Ordering::Relaxed)).filter(|rate| *rate > 0).unwrap_or(self.own)
    }

    /// The time that this many bytes take.
    pub(super) fn time_for(&self, bytes: u64) -> Duration {
        Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / self.bytes_per_second())
    }

    /// Adopts the cluster's setting. Returns a line for the log if it has changed.
    pub(super) fn follow(&self, cluster: u64) -> Option<String> {
        let origin = if cluster == 0 { "this server's own value" } else { "the cluster's setting" };
        (self.cluster.swap(cluster, Ordering::Relaxed) != cluster)
            .then(|| format!("{} is now {} bytes per second, {origin}", self.name, self.bytes_per_second()))
    }
}
