//! Readiness and metrics, for the probes of the driver's pods. No label names a claim.

use crate::server::Part;
use mooseng_api::http::{Metrics, Monitored};
use mooseng_core::env::async_trait;
use mooseng_core::sync::Mutex;
use mooseng_net::proto::telemetry::ProcessRole;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;
use tonic::Code;

const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Monitor {
    part: OnceLock<Part>,
    /// By the operation and the name of its code.
    counts: Mutex<BTreeMap<(String, String), u64>>,
}

impl Monitor {
    /// Until this call, the process is alive but not ready.
    pub fn follow(&self, part: Part) {
        self.part.get_or_init(|| part);
    }

    pub(crate) fn record(&self, operation: &str, code: Code) {
        let mut counts = self.counts.lock();
        *counts.entry((operation.to_owned(), format!("{code:?}"))).or_default() += 1;
    }
}

#[async_trait]
impl Monitored for Monitor {
    fn role(&self) -> ProcessRole {
        ProcessRole::Mount
    }

    async fn ready(&self) -> Result<(), String> {
        match self.part.get().ok_or("has not reached the cluster yet")? {
            Part::Node(node) => node.check().map_err(|status| status.message().to_owned()),
            Part::Controller(controller) => {
                let checked = tokio::time::timeout(CHECK_TIMEOUT, controller.check()).await;
                let checked = checked.map_err(|_| "the leader does not answer; see `mooseng status`")?;
                checked.map_err(|error| error.to_string())
            }
        }
    }

    async fn metrics(&self) -> Metrics {
        let mut metrics = Metrics::default();
        for ((operation, code), count) in &*self.counts.lock() {
            let labels = vec![("operation", operation.clone()), ("code", code.clone())];
            metrics.add("mooseng_csi_operations_total", "counter", [(labels, *count)]);
        }
        metrics
    }
}
