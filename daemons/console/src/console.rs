//! The state that the tasks and routes of a console share.

use crate::cluster::{self, Cluster};
use crate::error::Result;
use crate::forecast::{Capacity, CapacityPlan, Kept, Spared, forecast};
use crate::otlp::Collector;
use crate::processes::Processes;
use crate::recorder;
use crate::records::Event;
use crate::routes::{self, bench::Benchmarks};
use crate::service::TelemetryService;
use crate::sign_in::SignIns;
use crate::store::Store;
use crate::views::Snapshot;
use mooseng_admin::timestamp::Timestamp;
use mooseng_api::http::{Https, Limits, serve_router};
use mooseng_core::env::{Address, Listener, Net};
use mooseng_core::identity::{Credential, IdentityError};
use mooseng_core::sync::Mutex;
use mooseng_machine::RealEnv;
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::telemetry::{ConsoleAddress, TelemetryHandler};
use mooseng_net::rpc::route::MemberList;
use mooseng_net::rpc::{self, Admission, ChannelConfig, ServerConfig};
use mooseng_net::telemetry::announce_console;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// How long a request waits for the cluster.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(15);

pub struct ConsoleConfig {
    /// The metadata servers. Never empty.
    pub servers: Vec<Address>,
    /// Where processes and browsers reach this console.
    pub address: ConsoleAddress,
    pub https: Https,
    pub collector: Option<Collector>,
    /// `None`: that of `mooseng bench`.
    pub bench_database: Option<String>,
    /// The absolute path in which operators may start benchmarks.
    pub bench_directory: Option<String>,
}

pub struct Console {
    /// Has the console's own credential, with a reader's rights.
    pub(crate) env: RealEnv,
    pub(crate) config: ConsoleConfig,
    members: MemberList,
    pub(crate) admission: Admission,
    pub(crate) store: Store,
    /// Set while the store cannot be written.
    pub(crate) store_error: Mutex<Option<String>>,
    pub(crate) processes: Mutex<Processes>,
    pub(crate) cluster: Cluster,
    pub(crate) sign_ins: Mutex<SignIns>,
    pub(crate) benchmarks: Benchmarks,
    /// The first viewer of each second builds it.
    pub(crate) snapshot: Mutex<Option<Arc<Snapshot>>>,
    pub(crate) ticks: watch::Sender<()>,
}

impl Console {
    pub fn new(env: RealEnv, config: ConsoleConfig, store: Store) -> Arc<Self> {
        Arc::new(Self {
            env,
            config,
            members: MemberList::default(),
            admission: Admission::new(&ServerConfig::default()),
            store,
            store_error: Mutex::default(),
            processes: Mutex::default(),
            cluster: Cluster::default(),
            sign_ins: Mutex::default(),
            benchmarks: Benchmarks::default(),
            snapshot: Mutex::default(),
            ticks: watch::Sender::default(),
        })
    }

    /// Replaces the console's credential, and ends the sign-ins whose CA is no longer trusted.
    pub fn adopt(&self, credential: &Credential) -> Result<(), IdentityError> {
        self.env.net().adopt(credential)?;
        self.sign_ins.lock().trust_only(&credential.authorities);
        Ok(())
    }

    /// Needs an adopted credential. Never returns.
    pub async fn serve(self: &Arc<Self>, pages: TcpListener, reports: Box<dyn Listener>) {
        let ConsoleConfig { servers, address, https, .. } = &self.config;
        let handler = TelemetryHandler::new(TelemetryService(self.clone()));
        tokio::spawn(rpc::serve(
            self.env.handle(),
            reports,
            handler,
            ServerConfig::default(),
            self.admission.clone(),
        ));
        tokio::spawn(serve_router(pages, routes::router(self), https.clone(), Limits::BROWSER));
        tokio::spawn(recorder::run(self.clone()));
        let revoked = self.admission.revoked.clone();
        tokio::spawn(announce_console(
            self.env.handle(),
            address.clone(),
            servers.clone(),
            self.members.clone(),
            revoked,
        ));
        cluster::watch(self).await;
    }

    /// Gives a running benchmark the time to delete its files.
    pub async fn stop(&self) {
        self.benchmarks.stop().await;
    }

    /// The present metadata servers, or else the configured ones.
    pub(crate) fn servers(&self) -> Vec<Address> {
        let members = self.members.get();
        if members.is_empty() { self.config.servers.clone() } else { members }
    }

    /// A route to the leader, under the credential of `env`.
    pub fn leader(&self, env: &RealEnv) -> LeaderRoute {
        LeaderRoute::new(env, self.servers(), ChannelConfig::default(), TIMEOUT)
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.env.clock().wall().0 / 1_000_000
    }

    /// Seconds since 1970.
    pub(crate) fn now(&self) -> i64 {
        self.now_ms() / 1_000
    }

    /// Readers see the message, so it must name no file.
    pub(crate) fn note(&self, source: &str, level: &str, kind: &str, message: &str) {
        self.processes.lock().note(Event {
            time: Timestamp(self.now_ms()),
            source: source.to_owned(),
            level: level.to_owned(),
            kind: kind.to_owned(),
            message: message.to_owned(),
            ..Event::default()
        });
    }

    /// Does not wait for a server that hangs.
    pub(crate) fn last_snapshot(&self) -> Arc<Snapshot> {
        self.cluster.want();
        let view = self.cluster.last();
        let mut snapshot = self.snapshot.lock();
        snapshot.take_if(|snapshot| snapshot.surveyed_ms != view.time_ms);
        snapshot.get_or_insert_with(|| Arc::new(Snapshot::of(self, &view))).clone()
    }

    pub(crate) async fn recent_snapshot(&self) -> Arc<Snapshot> {
        self.cluster.recent(self.now_ms()).await;
        self.last_snapshot()
    }

    pub(crate) async fn capacity(&self, plan: &CapacityPlan) -> Result<Capacity> {
        let mut history = self.store.spaces(self.now()).await?;
        let view = self.cluster.recent(self.now_ms()).await;
        history.extend(view.complete_space());
        let classes = mooseng_admin::classes::definitions(&view.report);
        Ok(Capacity {
            kept: Kept::of(&view.report),
            spared: Spared::of(&view.report),
            ..forecast(history, plan, &classes)?
        })
    }
}
