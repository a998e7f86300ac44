//! Gives the consoles what `/metrics` and the log of this process show.

use crate::http::{Metrics, Monitored};
use mooseng_core::env::{Address, timeout};
use mooseng_machine::RealEnv;
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::telemetry::{ReportedEvent, ReportingProcess};
use mooseng_net::rpc::ChannelConfig;
use mooseng_net::rpc::route::MemberList;
use mooseng_net::telemetry::{ProcessFacts, ReportSource, keep_reporting};
use std::sync::Arc;
use std::time::Duration;

/// A server whose disk hangs must still report.
const GAUGES_TIMEOUT: Duration = Duration::from_millis(500);
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

struct Source {
    env: RealEnv,
    role: Arc<dyn Monitored>,
    host: String,
}

/// Reports for as long as the process runs. `servers` and `members` are the metadata servers.
pub fn start(
    env: &RealEnv,
    role: Arc<dyn Monitored>,
    host: String,
    servers: &[Address],
    members: &MemberList,
) {
    let route = LeaderRoute::new(env, servers.to_vec(), ChannelConfig::default(), LIST_TIMEOUT);
    let source = Source { env: env.clone(), role, host };
    tokio::spawn(keep_reporting(env.handle(), route.following(members.clone()), source));
}

impl ReportSource for Source {
    async fn facts(&self) -> ProcessFacts {
        let own = timeout(&self.env, GAUGES_TIMEOUT, self.role.local_metrics()).await.unwrap_or_default();
        let (counters, gauges) = own.and(Metrics::of_process()).into_samples();
        let process = ReportingProcess {
            role: self.role.role().into(),
            host: self.host.clone(),
            pid: std::process::id(),
            build: env!("CARGO_PKG_VERSION").to_owned(),
            session: self.role.session().map_or(0, |session| session.0),
            ..ReportingProcess::default()
        };
        ProcessFacts { counters, gauges, process }
    }

    fn take_events(&self) -> Vec<ReportedEvent> {
        self.env.take_events()
    }
}
