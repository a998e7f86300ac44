//! The connections to the gateways of one other region.
//!
//! A link may be slow or limited, so a call has a long deadline. It fails early when heartbeats get no replies.

use crate::failure::{Failure, Result};
use crate::packing::{decode, pack, unpack};
use crate::rate::Rate;
use crate::tasks::{Signal, race};
use futures::future::select_ok;
use mooseng_core::codec::Field;
use mooseng_core::env::{Address, Body, Env};
use mooseng_core::id::{RegionId, VolumeId};
use mooseng_core::identity::Principal;
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::Instant;
use mooseng_net::proto::regions::RegionClient;
use mooseng_net::rpc::liveness::LivenessConfig;
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_volume::{LinkReport, PeerCall, PeerReply, PeerRequest, Position, VolumeReply};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A gateway that has not replied for this long is unreachable.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(2);
/// A connection takes four round trips. A proxy answers the first at once, so the channel cannot add time for them.
/// TCP tries again after 1 s and 3 s, and then only after 7 s. So a higher limit would delay the end of a cut.
pub(crate) const CONNECT_MAX: Duration = Duration::from_secs(5);
/// New calls avoid a gateway whose last reply is older than another one's by this much and a heartbeat.
const LATE_AFTER: Duration = Duration::from_millis(200);
pub(crate) const CALL_MAX: Duration = Duration::from_secs(3_600);
/// Max calls on one connection. The pulls of all volumes wait there.
pub(crate) const CALLS_MAX: usize = 1 << 16;
const ANSWERS_MAX: usize = 512;
/// On a full link, TCP may pause for long. Heartbeats notice a dead gateway earlier.
const DATA_SILENCE_MAX: Duration = Duration::from_secs(20);

/// Under a rate limit, a larger batch of changes waits like bulk data.
const SMALL_BATCH_BYTES_MAX: usize = 128 << 10;

/// Each lane has its own connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Lane {
    /// Heartbeats and votes. No rate limits them.
    Control,
    /// A program waits for the call.
    Urgent,
    /// The pulls that no program waits for. They must not queue behind the payloads of earlier changes.
    Changes,
    Bulk,
}

impl Lane {
    pub(crate) fn config(self) -> ChannelConfig {
        let silence_max = if self == Lane::Control { SILENCE_MAX } else { DATA_SILENCE_MAX };
        let liveness = LivenessConfig { ping_after: SILENCE_MAX / 2, silence_max };
        ChannelConfig { connect_max: CONNECT_MAX, liveness, calls_max: CALLS_MAX, ..ChannelConfig::default() }
    }
}

/// One gateway of the other region.
pub(crate) struct Endpoint {
    env: Env,
    pub(crate) address: Address,
    principal: Principal,
    state: Mutex<EndpointState>,
    /// Makes a heartbeat leave at once.
    pub(crate) urgent: Signal,
}

#[derive(Default)]
struct EndpointState {
    channels: BTreeMap<Lane, Channel>,
    reachable_until: Instant,
    /// The volumes whose leaders it reaches.
    alive: BTreeSet<VolumeId>,
}

impl Endpoint {
    pub(crate) fn new(env: &Env, address: Address, principal: Principal) -> Self {
        Self { env: env.clone(), address, principal, state: Mutex::default(), urgent: Signal::default() }
    }

    pub(crate) fn client(&self, lane: Lane) -> RegionClient {
        let open =
            || Channel::to_principal(&self.env, self.address.clone(), lane.config(), self.principal.clone());
        RegionClient::new(self.state.lock().channels.entry(lane).or_insert_with(open).clone())
    }

    pub(crate) fn on_reply(&self, alive: BTreeSet<VolumeId>) {
        let now = self.env.clock().now();
        let mut state = self.state.lock();
        // After a cut, TCP may wait long before it sends again.
        if state.reachable_until <= now {
            state.channels.retain(|lane, _| *lane == Lane::Control);
        }
        state.reachable_until = now + SILENCE_MAX;
        state.alive = alive;
    }

    /// New calls then prefer another gateway.
    pub(crate) fn on_failure(&self) {
        self.state.lock().alive.clear();
    }

    fn reachable_until(&self) -> Instant {
        self.state.lock().reachable_until
    }

    async fn until_silent(&self) {
        let clock = self.env.clock();
        while clock.now() < self.reachable_until() {
            clock.sleep_until(self.reachable_until()).await;
        }
    }
}

pub(crate) struct Link {
    env: Env,
    pub(crate) region: RegionId,
    pub(crate) name: String,
    state: Mutex<LinkState>,
    /// A heartbeat has had its reply.
    pub(crate) replied: Signal,
    /// Each call that the gateway is answering holds a clone.
    answering: Arc<()>,
}

#[derive(Default)]
pub(crate) struct LinkState {
    pub(crate) endpoints: BTreeMap<Address, Arc<Endpoint>>,
    pub(crate) bytes_per_second_max: Option<u64>,
    rate: Rate,
    /// Each volume reserves time for one bulk message at once, so the volumes take turns.
    turns: BTreeMap<VolumeId, Arc<futures::lock::Mutex<()>>>,
    /// Between two heartbeats.
    pub(crate) interval: Duration,
    pub(crate) replied_at: Instant,
    pub(crate) round_trip: Duration,
    pub(crate) clock_offset_ms: i64,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
    pub(crate) level: u8,
    pub(crate) table: Position,
    pub(crate) description_hash: u64,
}

impl Link {
    pub(crate) fn new(env: &Env, region: RegionId, name: &str) -> Self {
        let state = Mutex::new(LinkState { replied_at: env.clock().now(), ..LinkState::default() });
        Self {
            env: env.clone(),
            region,
            name: name.to_owned(),
            state,
            replied: Signal::default(),
            answering: Arc::default(),
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, LinkState> {
        self.state.lock()
    }

    /// Makes a heartbeat leave at once for each gateway.
    pub(crate) fn notify_all(&self) {
        self.state().endpoints.values().for_each(|endpoint| endpoint.urgent.notify());
    }

    /// Makes a heartbeat leave at once for the gateway that gets the volume's calls. It informs the volume's leader.
    pub(crate) fn notify_leader(&self, volume: VolumeId) {
        match self.endpoint(Some(volume)) {
            Ok(endpoint) => endpoint.urgent.notify(),
            Err(_) => self.notify_all(),
        }
    }

    /// Bounds the memory for the replies to one region. The call counts until the result is dropped.
    pub(crate) fn admit(&self) -> Option<Arc<()>> {
        (Arc::strong_count(&self.answering) <= ANSWERS_MAX).then(|| self.answering.clone())
    }

    pub(crate) fn report(&self) -> LinkReport {
        let now = self.env.clock().now();
        let state = self.state();
        LinkReport {
            region: self.region,
            silent_ms: now.since(state.replied_at).as_millis() as u64,
            round_trip_us: state.round_trip.as_micros() as u64,
            clock_offset_ms: state.clock_offset_ms,
            bytes_sent: state.bytes_sent,
            bytes_received: state.bytes_received,
        }
    }

    fn silent(&self) -> Failure {
        Failure::unavailable(format!("no gateway of {} answers", self.name))
    }

    pub(crate) fn reachable(&self) -> Vec<Arc<Endpoint>> {
        let now = self.env.clock().now();
        self.state().endpoints.values().filter(|endpoint| now < endpoint.reachable_until()).cloned().collect()
    }

    /// The first healthy gateway. All callers choose the same one, so its rate limit is that of the link.
    pub(crate) fn endpoint(&self, volume: Option<VolumeId>) -> Result<Arc<Endpoint>> {
        let reachable = self.reachable();
        let latest = reachable.iter().map(|endpoint| endpoint.reachable_until()).max().unwrap_or_default();
        let late_after = self.state().interval + LATE_AFTER;
        let best = reachable.into_iter().min_by_key(|endpoint| {
            let state = endpoint.state.lock();
            let serves = volume.map_or(!state.alive.is_empty(), |volume| state.alive.contains(&volume));
            (!serves, state.reachable_until + late_after < latest)
        });
        best.ok_or_else(|| self.silent())
    }

    pub(crate) async fn call(&self, lane: Lane, request: &PeerRequest) -> Result<PeerReply> {
        let endpoint = self.endpoint(volume_call(request).map(|(volume, _)| volume))?;
        self.call_at(&endpoint, lane, request).await
    }

    /// Asks all gateways at once, and returns the first success.
    pub(crate) async fn call_any(&self, request: &PeerRequest) -> Result<PeerReply> {
        let endpoints = self.reachable();
        let calls = endpoints.iter().map(|endpoint| self.call_at(endpoint, Lane::Control, request));
        let calls = Vec::from_iter(calls.map(Box::pin));
        if calls.is_empty() {
            return Err(self.silent());
        }
        let (reply, _) = select_ok(calls).await?;
        Ok(reply)
    }

    pub(crate) async fn call_at(
        &self,
        endpoint: &Endpoint,
        lane: Lane,
        request: &PeerRequest,
    ) -> Result<PeerReply> {
        let (head, body) = pack(&self.env, request.to_bytes()).await;
        // Bulk requests are small. They must not wait behind the data that the other region fetches.
        self.pace(lane.min(Lane::Urgent), None, body.len()).await;
        let client = endpoint.client(lane);
        let deadline = self.env.clock().now() + CALL_MAX;
        let call =
            async { client.call_peer(&head, Body::Bytes(body), deadline).await.map_err(Failure::from) };
        let silence = async {
            endpoint.until_silent().await;
            Err(self.silent())
        };
        let (head, body) = race(call, silence).await?;
        self.state().bytes_received += body.len() as u64;
        let bytes = unpack(&self.env, head, body).await.map_err(Failure::unavailable)?;
        match decode::<PeerReply>(&bytes).map_err(Failure::unavailable)? {
            PeerReply::Volume(VolumeReply::Failed(error)) => Err(Failure::of_peer(error)),
            reply => Ok(reply),
        }
    }

    /// Waits until the rate limit lets a message leave, and counts it.
    pub(crate) async fn pace(&self, lane: Lane, volume: Option<VolumeId>, bytes: usize) {
        let lane = match lane {
            Lane::Changes if bytes <= SMALL_BATCH_BYTES_MAX => Lane::Urgent,
            Lane::Changes => Lane::Bulk,
            other => other,
        };
        let limit = if lane == Lane::Control { None } else { self.state().bytes_per_second_max };
        if let Some(limit) = limit {
            let turn = volume.map(|volume| self.state().turns.entry(volume).or_default().clone());
            let _turn = match turn {
                Some(turn) if lane == Lane::Bulk => Some(turn.lock_owned().await),
                _ => None,
            };
            let now = self.env.clock().now();
            let start = self.state().rate.reserve(now, limit, bytes, lane == Lane::Urgent);
            self.env.clock().sleep_until(start).await;
        }
        self.state().bytes_sent += bytes as u64;
    }
}

pub(crate) fn volume_call(request: &PeerRequest) -> Option<(VolumeId, &PeerCall)> {
    match request {
        PeerRequest::Volume { volume, call }
        | PeerRequest::Relay { volume, call, .. }
        | PeerRequest::Relayed { volume, call, .. } => Some((volume.id, call)),
        _ => None,
    }
}
