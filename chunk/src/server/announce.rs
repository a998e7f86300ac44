//! Registers with the metadata leader and sends it heartbeats with the free space. [`crate::presence`]
//! chooses the message and [`Route`] the recipient.

use super::revocations::StoredRevocations;
use super::{ChunkShared, stall};
use crate::presence::{Announcement, Presence};
use mooseng_core::env::{Address, DiskSpace, sleep};
use mooseng_core::event::Event;
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_core::{limit, plant, probe};
use mooseng_net::convert::DAMAGED_MAX;
use mooseng_net::proto::cluster::{
    ChunkHeartbeatRequest, ChunkSettings, ClusterClient, DamagedPart, RegisterChunkServerRequest,
};
use mooseng_net::proto::exports::ServerKeys;
use mooseng_net::rpc::backoff::{RetryBudget, RetryConfig};
use mooseng_net::rpc::route::{Miss, Route};
use mooseng_net::rpc::{CallError, Channel, REMOVED};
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

struct Announcer {
    server: Arc<ChunkShared>,
    presence: Presence,
    route: Route,
    channels: BTreeMap<Address, Channel>,
    budget: RetryBudget,
    rng: ChaCha8Rng,
    /// The last rejection logged, to avoid repeating it.
    rejection: Option<String>,
    /// When calls started to fail, and whether that has been logged.
    failing: Option<(Instant, bool)>,
    /// The length of the last list of revoked principals in this generation. The server may know more: those that
    /// were revoked after a backup that has been restored.
    revoked_count: u64,
    revocations: StoredRevocations,
}

pub(super) async fn announce(server: Arc<ChunkShared>) {
    if server.config.metadata.is_empty() {
        return server.keys().update(&ServerKeys::default(), Instant::ZERO);
    }
    let env = server.env.clone();
    let mut rng = env.rng("announce", server.config.server.0);
    let mut route = Route::new(server.config.metadata.clone(), rng.word());
    route.learn(&server.config.members);
    let budget = RetryBudget::new(RetryConfig::default());
    let (presence, channels) = (Presence::default(), BTreeMap::new());
    let mut announcer = Announcer {
        server,
        presence,
        route,
        channels,
        budget,
        rng,
        rejection: None,
        failing: None,
        revoked_count: 0,
        revocations: StoredRevocations::load(&env).await,
    };
    loop {
        let wait = announcer.send_next().await;
        let late = env.buggify("chunk server is silent for a while");
        sleep(&env, if late { wait * 10 } else { wait }).await;
    }
}

impl Announcer {
    /// Sends the next message and returns the delay until the one after it.
    async fn send_next(&mut self) -> Duration {
        if self.server.is_stalled.load(Ordering::Relaxed) {
            return stall::POLL_PAUSE;
        }
        let target = self.route.current().clone();
        let result = match self.presence.next() {
            Announcement::Register => self.register(&target).await,
            Announcement::Heartbeat { reported } => self.heartbeat(&target, reported).await,
        };
        match result {
            Ok(heartbeat_ms) => {
                self.route.hit();
                self.budget.tried();
                (self.rejection, self.failing) = (None, None);
                Duration::from_millis(heartbeat_ms).clamp(INTERVAL_MIN, INTERVAL_MAX)
            }
            Err(error) => self.on_failure(&target, &error),
        }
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
                self.server.env.note(Event::Note(rejection.clone()));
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
        let now = self.server.env.clock().now();
        let (since, warned) = self.failing.get_or_insert((now, false));
        if !*warned && now.since(*since) >= WARN_AFTER {
            *warned = true;
            let server = self.server.config.server;
            let line = format!("{server}: cannot reach the metadata leader; {target}: {error}");
            self.server.env.note(Event::Note(line));
        }
    }

    async fn register(&mut self, target: &Address) -> Result<u64, CallError> {
        let DiskSpace { total, free } = self.space().await;
        let config = &self.server.config;
        let request = RegisterChunkServerRequest {
            server: config.server.0,
            address: config.address.to_string(),
            rack: config.rack.clone(),
            total,
            free,
            incarnation: self.server.incarnation,
            disk: config.disk,
            path: config.process.data_path.clone(),
            generation: self.server.generation.get(),
            levels: Some(config.process.levels.into()),
        };
        let (client, deadline) = self.client(target);
        let sent_at = self.server.env.clock().now();
        let reply = client.register_chunk_server(&request, deadline).await?;
        self.check_level(reply.level);
        self.server.keys().update(&reply.keys.unwrap_or_default(), sent_at);
        self.follow(reply.settings.unwrap_or_default());
        self.learn_members(&reply.members);
        probe!("chunk server registered");
        self.presence.registered(reply.term);
        Ok(reply.heartbeat_ms)
    }

    async fn heartbeat(&mut self, target: &Address, reported: u64) -> Result<u64, CallError> {
        let DiskSpace { total, free } = self.space().await;
        let found = self.server.store.quarantined_since(reported, limit!(DAMAGED_MAX, 1));
        let reported = found.last().map_or(reported, |(number, _)| *number);
        let name = |part: &mooseng_core::id::PartId| DamagedPart {
            slice: part.slice.raw(),
            index: u32::from(part.index),
        };
        let damaged = found.iter().map(|(_, part)| name(part)).collect();
        let (server, incarnation) = (self.server.config.server.0, self.server.incarnation);
        let (disk, generation) = (self.server.config.disk, self.server.generation.get());
        let request = ChunkHeartbeatRequest {
            revoked_count: self.revoked_count,
            earlier_revocations: self.revocations.earlier_than(generation),
            server,
            total,
            free,
            damaged,
            incarnation,
            disk,
            generation,
        };
        let (client, deadline) = self.client(target);
        let sent_at = self.server.env.clock().now();
        let reply = client.chunk_heartbeat(&request, deadline).await?;
        self.check_level(reply.level);
        if reply.known {
            self.server.keys().update(&reply.keys.clone().unwrap_or_default(), sent_at);
            plant!("setting-needs-a-restart", self.follow(reply.settings.unwrap_or_default()), ());
        }
        if !reply.known {
            probe!("chunk server is unknown to the leader");
        }
        if !reply.revoked.is_empty() {
            self.revoked_count = reply.revoked.len() as u64;
        }
        let revoked = reply.revoked.iter().filter_map(|principal| principal.parse().ok());
        plant!("chunk-server-admits-removed-host", self.server.revoked.extend(revoked), drop(revoked));
        self.learn_members(&reply.members);
        self.presence.on_heartbeat_reply(reply.term, reply.known, reported);
        if found.is_empty() {
            self.presence.on_all_reported(reply.damage_round);
        }
        self.revocations.update(&self.server.env, generation, &reply).await;
        if self.server.generation.follow(&self.server.env, reply.generation).await {
            // The new group counts its terms anew, and may know this server at an old address.
            self.presence = Presence::default();
            self.revoked_count = 0;
        }
        Ok(if reply.known { reply.heartbeat_ms } else { 0 })
    }

    fn learn_members(&mut self, members: &[String]) {
        self.server.config.members.set(members);
        self.route.learn(&self.server.config.members);
    }

    fn follow(&self, settings: ChunkSettings) {
        let changes = [
            self.server.repair_gate.rate.follow(settings.repair_bytes_per_second),
            self.server.repair_gate.share().follow(settings.repair_share_percent),
            self.server.scrub_rate.follow(settings.scrub_bytes_per_second),
        ];
        changes.into_iter().flatten().for_each(|line| self.server.env.note(Event::Note(line)));
    }

    fn check_level(&self, level: u32) {
        if let Err(why) = self.server.config.process.check_cluster(level) {
            self.server.env.halt(why);
        }
    }

    /// The space available for parts. Zero if the disk cannot be queried, or refuses writes.
    async fn space(&self) -> DiskSpace {
        let Ok(DiskSpace { total, free }) = self.server.store.space().await else {
            return DiskSpace { total: 0, free: 0 };
        };
        let free = if self.server.write_error().is_some() { 0 } else { free };
        DiskSpace { total, free: free.saturating_sub(self.server.config.store.withheld_bytes()) }
    }

    fn client(&mut self, target: &Address) -> (ClusterClient, Instant) {
        let ChunkShared { env, config, .. } = &*self.server;
        let channel = self.channels.entry(target.clone());
        let channel = channel.or_insert_with(|| Channel::new(env, target.clone(), config.channel)).clone();
        (ClusterClient::new(channel), env.clock().now() + config.metadata_timeout)
    }
}
