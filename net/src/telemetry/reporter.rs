//! Finds the consoles, and sends each of them this process's reports. It has its own tasks and connections, and no
//! operation waits for it.

use super::{ReportBuilder, list_consoles};
use crate::hosts::LeaderRoute;
use crate::proto::telemetry::{
    MetricSample, ReportedEvent, ReportingProcess, RoundTrip, TelemetryClient, TelemetryReport,
};
use crate::rpc::liveness::LivenessConfig;
use crate::rpc::{Channel, ChannelConfig};
use futures::future::join;
use mooseng_core::env::{Address, Env, sleep};
use mooseng_core::sync::Mutex;
use mooseng_core::telemetry::{Activity, Counter, Recorder, nanos};
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// A report is dropped after this time, which bounds the memory that a frozen console costs.
const DELIVERY_MAX: Duration = Duration::from_secs(5);
/// How often a process asks for the consoles. A young one asks each second: they may be starting with it.
const LIST_INTERVAL: Duration = Duration::from_secs(5);
const YOUNG_MAX: Duration = Duration::from_secs(15);
/// A console stays known this long after a server last listed it. A server that has just started lists none.
const UNLISTED_MAX: Duration = Duration::from_secs(12);

/// The part of a report that the recorder does not have.
#[derive(Default)]
pub struct ProcessFacts {
    /// Totals since the start.
    pub counters: Vec<MetricSample>,
    pub gauges: Vec<MetricSample>,
    pub process: ReportingProcess,
}

pub trait ReportSource: Send + Sync {
    /// Must return within a second, whatever hangs.
    fn facts(&self) -> impl Future<Output = ProcessFacts> + Send;

    fn take_events(&self) -> Vec<ReportedEvent>;
}

struct KnownConsole {
    client: TelemetryClient,
    listed: Instant,
    has_report: bool,
}

struct Reporter<'a> {
    env: &'a Env,
    recorder: &'a Recorder,
    consoles: Mutex<BTreeMap<String, KnownConsole>>,
}

/// Reports to the consoles that the metadata servers list. Returns only if the `Env` has no recorder.
pub async fn keep_reporting(env: Env, servers: LeaderRoute, source: impl ReportSource) {
    let Some(recorder) = env.recorder() else { return };
    let reporter = Reporter { env: &env, recorder, consoles: Mutex::default() };
    join(reporter.follow_consoles(servers), reporter.report(source)).await;
}

impl Reporter<'_> {
    /// While no metadata server answers, the consoles stay the same.
    async fn follow_consoles(&self, mut servers: LeaderRoute) {
        let started = self.env.clock().now();
        let liveness = LivenessConfig { ping_after: DELIVERY_MAX / 2, silence_max: DELIVERY_MAX };
        let config = ChannelConfig { liveness, connect_max: DELIVERY_MAX, ..ChannelConfig::default() };
        loop {
            let listed = servers.call(list_consoles).await;
            let now = self.env.clock().now();
            if let Ok(listed) = listed {
                let mut consoles = self.consoles.lock();
                let connect = |address: &String| {
                    let channel = Channel::new(self.env, Address::new(address.as_str()), config);
                    KnownConsole { client: TelemetryClient::new(channel), listed: now, has_report: false }
                };
                for console in listed {
                    consoles.entry(console.address).or_insert_with_key(connect).listed = now;
                }
                consoles.retain(|_, console| now.since(console.listed) < UNLISTED_MAX);
            }
            sleep(self.env, if now.since(started) < YOUNG_MAX { INTERVAL } else { LIST_INTERVAL }).await;
        }
    }

    async fn report(&self, source: impl ReportSource) {
        let clock = self.env.clock();
        let started = clock.wall().0;
        let mut builder = ReportBuilder::new(self.env);
        let mut activity = Activity::default();
        let mut sequence = 0;
        let mut session = 0;
        let mut reported = clock.now();
        let mut tick = reported;
        loop {
            tick = (tick + INTERVAL).max(clock.now() + INTERVAL / 4);
            clock.sleep_until(tick).await;
            let is_due = tick.since(reported) >= IDLE_INTERVAL;
            if self.consoles.lock().is_empty() {
                if is_due {
                    builder = ReportBuilder::new(self.env);
                    reported = tick;
                }
                continue;
            }
            let before = std::mem::replace(&mut activity, self.recorder.activity());
            let events = source.take_events();
            let is_idle = activity == before && activity.waiting == 0 && events.is_empty();
            if is_idle && !is_due && self.consoles.lock().values().all(|console| console.has_report) {
                continue;
            }
            let ProcessFacts { counters, gauges, process } = source.facts().await;
            // Session numbers only grow, and a busy mount may not name its own.
            session = process.session.max(session);
            let certificate_end = self.env.net().identity().map_or(0, |own| own.validity.not_after.0);
            let process = Some(ReportingProcess {
                id: self.recorder.process(),
                started,
                certificate_end,
                session,
                ..process
            });
            let round_trips = self.round_trips();
            sequence += 1;
            reported = tick;
            self.send(TelemetryReport {
                process,
                sequence,
                gauges,
                events,
                round_trips,
                ..builder.build(counters)
            });
        }
    }

    fn round_trips(&self) -> Vec<RoundTrip> {
        let own = self.env.net().identity().map(|own| own.principal);
        let all = self.recorder.take_round_trips().into_iter();
        let others = all.filter(|(peer, _)| peer.role().is_server() && Some(peer) != own.as_ref());
        others.map(|(peer, time)| RoundTrip { peer: peer.to_string(), time_ns: nanos(time) }).collect()
    }

    /// One console never waits for another.
    fn send(&self, report: TelemetryReport) {
        let report = Arc::new(report);
        for console in self.consoles.lock().values_mut() {
            console.has_report = true;
            self.env.spawn("report", deliver(self.env.clone(), console.client.clone(), report.clone()));
        }
    }
}

async fn deliver(env: Env, console: TelemetryClient, report: Arc<TelemetryReport>) {
    if console.report(&report, env.clock().now() + DELIVERY_MAX).await.is_err()
        && let Some(recorder) = env.recorder()
    {
        recorder.count(Counter::DroppedReports, 1);
    }
}
