//! Registers each disk with the metadata leader, and sends it one heartbeat for all. A [`DiskReporter`] supplies each
//! disk's part, and [`Route`] chooses the recipient.

use super::disk_reporter::DiskReporter;
use super::disks::{DiskPhase, Disks};
use crate::presence::Presence;
use futures::channel::oneshot;
use futures::future::{OptionFuture, join, join_all};
use mooseng_core::env::{Address, sleep, timeout};
use mooseng_core::event::Event;
use mooseng_core::id::ServerId;
use mooseng_core::plant;
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_net::proto::cluster::{
    ChunkHeartbeatReply, ChunkHeartbeatRequest, ClusterClient, DiskReport, DiskState,
    RegisterChunkServerRequest,
};
use mooseng_net::rpc::backoff::{RetryBudget, RetryConfig};
use mooseng_net::rpc::route::{Miss, Route};
use mooseng_net::rpc::{CallError, Channels, REMOVED};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Bounds on the heartbeat interval that a leader can request.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Failures are logged only after this long, which is longer than an election.
const WARN_AFTER: Duration = Duration::from_secs(3);
/// Disks that open within this time are never reported as opening.
const START_MAX: Duration = Duration::from_secs(1);
const START_POLL_PAUSE: Duration = Duration::from_millis(20);

struct Announcer {
    disks: Arc<Disks>,
    /// One for each open disk.
    reporters: BTreeMap<ServerId, DiskReporter>,
    /// The time between heartbeats that the leader has last asked for.
    interval: Duration,
    route: Route,
    channels: Channels,
    budget: RetryBudget,
    rng: ChaCha8Rng,
    /// The last rejection logged, to avoid repeating it.
    rejection: Option<String>,
    /// When calls started to fail, and whether that has been logged.
    failing: Option<(Instant, bool)>,
    /// The length of the last list of revoked principals in this generation. The server may know more: those that
    /// were revoked after a backup that has been restored.
    revoked_count: u64,
}

pub(super) async fn announce(disks: Arc<Disks>, listening: oneshot::Receiver<()>) {
    let env = disks.env.clone();
    let config = &disks.config;
    if config.metadata.is_empty()
        || timeout(&env, START_MAX, has_started(&disks, listening)).await == Ok(false)
    {
        return;
    }
    let mut rng = env.rng("announce", config.server.0);
    let mut route = Route::new(config.metadata.clone(), rng.word());
    route.learn(&config.members);
    let mut announcer = Announcer {
        interval: config.metadata_timeout,
        channels: Channels::new(env.clone(), config.channel),
        disks,
        reporters: BTreeMap::new(),
        route,
        budget: RetryBudget::new(RetryConfig::default()),
        rng,
        rejection: None,
        failing: None,
        revoked_count: 0,
    };
    loop {
        let wait = announcer.send_next().await;
        let late = env.buggify("chunk server is silent for a while");
        sleep(&env, if late { wait * 10 } else { wait }).await;
    }
}

/// Waits until no disk is opening. Returns false if the server cannot start.
async fn has_started(disks: &Disks, listening: oneshot::Receiver<()>) -> bool {
    let listens = listening.await.is_ok();
    while listens && disks.phases().values().any(|phase| phase.state() == DiskState::Opening) {
        sleep(&disks.env, START_POLL_PAUSE).await;
    }
    listens
}

impl Announcer {
    /// Sends the messages of one round, and returns the delay until the next.
    async fn send_next(&mut self) -> Duration {
        let phases = self.disks.phases();
        self.track(&phases);
        self.disks.buckets.follow(&self.disks.env, &self.disks.config, &self.disks.generation);
        let waited = self.measure().await;
        let target = self.route.current().clone();
        match self.send(&target, &phases).await {
            Ok(are_known) => {
                self.route.hit();
                self.budget.tried();
                (self.rejection, self.failing) = (None, None);
                if are_known { self.interval.saturating_sub(waited) } else { INTERVAL_MIN }
            }
            Err(error) => self.on_failure(&target, &error),
        }
    }

    /// Keeps one reporter for each open disk.
    fn track(&mut self, phases: &BTreeMap<ServerId, DiskPhase>) {
        self.reporters.retain(|server, reporter| {
            matches!(phases.get(server), Some(DiskPhase::Open(disk)) if Arc::ptr_eq(disk, &reporter.disk))
        });
        for (server, phase) in phases {
            let DiskPhase::Open(disk) = phase else { continue };
            self.reporters.entry(*server).or_insert_with(|| {
                // The disk has yet to store the whole list.
                self.revoked_count = 0;
                DiskReporter::new(disk.clone())
            });
        }
    }

    /// Lets the disks measure their space. Returns how long it has waited in vain for a slow one.
    async fn measure(&mut self) -> Duration {
        let wait = if self.disks.are_several() { self.interval / 4 } else { self.interval };
        let wait = plant!("heartbeat-waits-for-a-hung-disk", wait, INTERVAL_MAX);
        let mut measurements = Vec::new();
        for reporter in self.reporters.values_mut() {
            measurements.push(reporter.measure());
        }
        timeout(&self.disks.env, wait, join_all(measurements)).await.map_or(wait, |_| Duration::ZERO)
    }

    fn requests(
        &mut self,
        phases: &BTreeMap<ServerId, DiskPhase>,
    ) -> (Vec<RegisterChunkServerRequest>, ChunkHeartbeatRequest) {
        let process = self.disks.config.server.0;
        let now = self.disks.env.clock().now();
        let mut registrations = Vec::new();
        let mut disks = Vec::new();
        for (server, phase) in phases {
            let condition = phase.condition();
            let report = match self.reporters.get_mut(server) {
                Some(reporter) if condition.state() == DiskState::Serving => {
                    registrations.extend(reporter.registration(process, now));
                    reporter.report()
                }
                _ => Some(DiskReport { server: server.0, ..DiskReport::default() }),
            };
            disks.extend(report.map(|report| DiskReport { condition: Some(condition), ..report }));
        }
        let generation = self.disks.generation.load(Ordering::Relaxed);
        let earlier = |reporter: &DiskReporter| reporter.disk.revocations.lock().earlier_than(generation);
        let heartbeat = ChunkHeartbeatRequest {
            process,
            disks,
            buckets: self.disks.buckets.reports(now),
            generation,
            revoked_count: self.revoked_count,
            earlier_revocations: self.reporters.values().find_map(earlier),
        };
        (registrations, heartbeat)
    }

    /// Fails if no call has succeeded. Returns false if a disk must register again.
    async fn send(
        &mut self,
        target: &Address,
        phases: &BTreeMap<ServerId, DiskPhase>,
    ) -> Result<bool, CallError> {
        let (registrations, heartbeat) = self.requests(phases);
        let client = ClusterClient::new(self.channels.to(target));
        let sent_at = self.disks.env.clock().now();
        let deadline = sent_at + self.disks.config.metadata_timeout;
        let mut calls = Vec::new();
        for request in &registrations {
            calls.push(client.register_chunk_server(request, deadline));
        }
        // A registration counts as a heartbeat of its disk.
        let is_needed = phases.is_empty() || registrations.len() < phases.len();
        let beating = OptionFuture::from(is_needed.then(|| client.chunk_heartbeat(&heartbeat, deadline)));
        let (reply, registered) = join(beating, join_all(calls)).await;
        let is_heard = matches!(reply, Some(Ok(_))) || registered.iter().any(Result::is_ok);
        for (request, result) in registrations.iter().zip(registered) {
            if let Ok(reply) = &result {
                self.on_reply(reply.level, &reply.members, reply.heartbeat_ms);
            }
            let Some(reporter) = self.reporters.get_mut(&ServerId(request.server)) else { continue };
            match result {
                Ok(reply) => reporter.on_registered(reply, sent_at),
                Err(error) if !is_heard => return Err(error),
                Err(error) if Miss::of(&error).is_none() => reporter.on_refused(error.to_string(), sent_at),
                Err(_) => {}
            }
        }
        match reply {
            Some(reply) => Ok(self.on_heartbeat_reply(&heartbeat, &reply?, sent_at)),
            None => Ok(true),
        }
    }

    /// Returns false if a disk must register again.
    fn on_heartbeat_reply(
        &mut self,
        request: &ChunkHeartbeatRequest,
        reply: &ChunkHeartbeatReply,
        sent_at: Instant,
    ) -> bool {
        self.on_reply(reply.level, &reply.members, reply.heartbeat_ms);
        if !reply.revoked.is_empty() {
            self.revoked_count = reply.revoked.len() as u64;
        }
        let revoked = reply.revoked.iter().filter_map(|principal| principal.parse().ok());
        plant!("chunk-server-admits-removed-host", self.disks.revoked.extend(revoked), drop(revoked));
        self.disks.buckets.on_reported(reply, sent_at);
        let mut are_known = true;
        for report in request.disks.iter().filter(|report| report.is_serving()) {
            if let Some(reporter) = self.reporters.get_mut(&ServerId(report.server)) {
                are_known &= reporter.on_reported(report, reply, sent_at);
            }
        }
        self.disks.generation.fetch_max(reply.generation, Ordering::Relaxed);
        if request.generation < reply.generation {
            let line = format!("the metadata were restored; following generation {}", reply.generation);
            self.disks.env.note(Event::Note(line));
            // The new group counts its terms anew, and may know this server at an old address.
            self.reporters.values_mut().for_each(|reporter| reporter.presence = Presence::default());
            self.revoked_count = 0;
        }
        self.reporters.values_mut().for_each(|reporter| reporter.save(request, reply));
        are_known
    }

    /// Takes what every reply of the leader has.
    fn on_reply(&mut self, level: u32, members: &[String], heartbeat_ms: u64) {
        let Disks { env, config, .. } = &*self.disks;
        if let Err(why) = config.process.check_cluster(level) {
            env.halt(why);
        }
        config.members.set(members);
        self.route.learn(&config.members);
        self.interval = Duration::from_millis(heartbeat_ms).clamp(INTERVAL_MIN, INTERVAL_MAX);
    }

    fn on_failure(&mut self, target: &Address, error: &CallError) -> Duration {
        // A removed host's own metadata server still answers, and would otherwise get the only warning.
        let is_removed = error.is_removed();
        let Some(miss) = Miss::of(error).filter(|_| !is_removed) else {
            let rejection = if is_removed {
                format!("{REMOVED}; stop this chunk server")
            } else {
                format!("{target} rejected this chunk server: {error}")
            };
            if self.rejection.as_ref() != Some(&rejection) {
                self.disks.env.note(Event::Note(rejection.clone()));
                self.rejection = Some(rejection);
            }
            self.route.miss(target, Miss::Silent, &mut self.rng);
            return self.route.long_wait(&mut self.rng);
        };
        self.warn_once(target, error);
        self.route.pause(target, miss, &mut self.budget, &mut self.rng)
    }

    /// Logs one warning once calls have been failing for `WARN_AFTER`.
    fn warn_once(&mut self, target: &Address, error: &CallError) {
        let now = self.disks.env.clock().now();
        let (since, warned) = self.failing.get_or_insert((now, false));
        if !*warned && now.since(*since) >= WARN_AFTER {
            *warned = true;
            let server = self.disks.config.server;
            let line = format!("{server}: cannot reach the metadata leader; {target}: {error}");
            self.disks.env.note(Event::Note(line));
        }
    }
}
