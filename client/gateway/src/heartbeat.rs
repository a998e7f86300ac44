//! Heartbeats between gateways, and the descriptions of regions that they announce.
//!
//! Only a reply shows that a peer is alive. A peer that can call but cannot be called supplies nothing.

use crate::cadence;
use crate::failure::{Failure, Result};
use crate::gateway::Gateway;
use crate::link::{Endpoint, Lane, Link, SILENCE_MAX};
use crate::members::admits;
use crate::packing::{decode_report, plain};
use crate::tasks::race;
use crate::view::description_hash;
use futures::stream::{FuturesUnordered, StreamExt};
use mooseng_core::env::{Address, sleep, timeout, timeout_at};
use mooseng_core::id::{RegionId, VolumeId};
use mooseng_core::time::Instant;
use mooseng_net::proto::regions::BodyOnly;
use mooseng_volume::{FederationCommand, Heartbeat, KnownRegion, PeerReply, PeerRequest, Progress};
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

/// Unchanged progress is repeated this often, for a peer that has just started.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
const IN_FLIGHT_MAX: usize = 64;
const DESCRIBE_PAUSE: Duration = Duration::from_millis(200);
const DESCRIBE_MAX: Duration = Duration::from_secs(10);

/// Sends heartbeats to one gateway. None waits for the reply to the one before.
pub(crate) async fn send(gateway: Arc<Gateway>, link: Arc<Link>, endpoint: Arc<Endpoint>) {
    let mut sent = BTreeMap::<VolumeId, Progress>::new();
    let mut repeat_at = Instant::ZERO;
    let mut calls = FuturesUnordered::new();
    loop {
        let now = gateway.now();
        if now >= repeat_at {
            repeat_at = now + REPEAT_INTERVAL;
            sent.clear();
            // A failover has no time for a handshake.
            endpoint.client(Lane::Urgent).channel().keep_open();
        }
        let urgent = endpoint.urgent.listen();
        let interval = interval(&gateway, link.region);
        link.state().interval = interval;
        let heartbeat =
            compose(&gateway, link.region, |progress| sent.get(&progress.volume.id) != Some(progress));
        sent.extend(heartbeat.changed.iter().map(|progress| (progress.volume.id, progress.clone())));
        calls.push(exchange(gateway.clone(), link.clone(), endpoint.clone(), heartbeat));
        let mut failure: Option<Failure> = None;
        if calls.len() >= IN_FLIGHT_MAX {
            failure = calls.next().await.and_then(Result::err);
        }
        let replies = async {
            while let Some(result) = calls.next().await {
                failure = result.err().or(failure.take());
            }
            pending().await
        };
        let _ = race(replies, timeout_at(&gateway.env, now + interval, urgent)).await;
        if let Some(failure) = failure {
            sent.clear();
            gateway.warn(format!("the gateway of {} at {}", link.name, endpoint.address), &failure);
        }
    }
}

fn interval(gateway: &Gateway, target: RegionId) -> Duration {
    let volumes = gateway.all_volumes().into_iter().filter_map(|volume| volume.recent_work());
    volumes.map(|work| cadence::interval(&work.status, target)).min().unwrap_or(cadence::INTERVAL_MAX)
}

async fn exchange(
    gateway: Arc<Gateway>,
    link: Arc<Link>,
    endpoint: Arc<Endpoint>,
    heartbeat: Heartbeat,
) -> Result<()> {
    let sent_at = gateway.now();
    let body = plain(&heartbeat);
    let bytes_sent = body.len();
    let client = endpoint.client(Lane::Control);
    let result = client.heartbeat(&BodyOnly {}, body, sent_at + SILENCE_MAX).await;
    let (_, body) = result.inspect_err(|_| endpoint.on_failure())?;
    let reply: Heartbeat = decode_report(&body).map_err(Failure::unavailable)?;
    let now = gateway.now();
    {
        let mut state = link.state();
        state.replied_at = now;
        state.round_trip = now.since(sent_at);
        let ahead_ms = reply.time.0.saturating_sub(heartbeat.time.0) / 1_000_000;
        state.clock_offset_ms = ahead_ms - state.round_trip.as_millis() as i64 / 2;
        state.bytes_sent += bytes_sent;
        state.bytes_received += body.len() as u64;
        state.level = reply.level;
        state.table = reply.table;
        state.description_hash = reply.description_hash;
    }
    endpoint.on_reply(reply.alive.clone());
    observe(&gateway, link.region, reply.changed);
    for volume in gateway.all_volumes().iter().filter(|volume| reply.alive.contains(&volume.key.id)) {
        volume.on_vouched(link.region);
    }
    link.replied.notify();
    Ok(())
}

/// The reply has this region's progress in the volumes that the heartbeat names.
pub(crate) fn answer(gateway: &Gateway, link: &Link, heartbeat: Heartbeat) -> Heartbeat {
    let caller = link.region;
    if heartbeat.table > gateway.view().position() {
        link.notify_all();
    }
    let named = BTreeSet::from_iter(heartbeat.changed.iter().map(|progress| progress.volume));
    observe(gateway, caller, heartbeat.changed);
    compose(gateway, caller, |progress| named.contains(&progress.volume))
}

fn observe(gateway: &Gateway, region: RegionId, changed: Vec<Progress>) {
    for progress in changed {
        if let Ok(volume) = gateway.volume(progress.volume) {
            volume.observe(region, progress);
        }
    }
}

fn compose(gateway: &Gateway, target: RegionId, is_wanted: impl Fn(&Progress) -> bool) -> Heartbeat {
    let view = gateway.view();
    let mut shared = Vec::from_iter(gateway.all_volumes().iter().filter_map(|volume| volume.recent_work()));
    shared.retain(|work| admits(&work.status, target));
    Heartbeat {
        time: gateway.env.clock().wall(),
        level: shared.iter().map(|work| work.status.group_level.get()).min().unwrap_or(0),
        table: view.position(),
        description_hash: description_hash(&view.contact, &view.trusts(target)),
        alive: shared.iter().map(|work| work.status.progress.volume.id).collect(),
        changed: shared
            .iter()
            .map(|work| &work.status.progress)
            .filter(|one| is_wanted(one))
            .cloned()
            .collect(),
    }
}

#[derive(Default)]
struct Exchanged {
    description_hash: u64,
    /// The resulting record. A restore may bring back an older one.
    known: Option<KnownRegion>,
    own_addresses: Vec<Address>,
}

/// Fetches the peer's table and contact when its heartbeats announce new ones, and sends this region's addresses.
pub(crate) async fn exchange_descriptions(gateway: Arc<Gateway>, link: Arc<Link>) {
    let mut exchanged = Exchanged::default();
    let mut replied = link.replied.listen();
    loop {
        let _ = replied.await;
        replied = link.replied.listen();
        let result = timeout(&gateway.env, DESCRIBE_MAX, describe(&gateway, &link, &mut exchanged)).await;
        if let Ok(Err(failure)) = result {
            gateway.warn(format!("cannot exchange tables and CAs with {}", link.name), &failure);
            sleep(&gateway.env, REPEAT_INTERVAL).await;
        }
        sleep(&gateway.env, DESCRIBE_PAUSE).await;
    }
}

async fn describe(gateway: &Gateway, link: &Link, exchanged: &mut Exchanged) -> Result<()> {
    let view = gateway.view();
    if exchanged.own_addresses != view.contact.gateways {
        link.call_any(&PeerRequest::Addresses(view.contact.gateways.clone())).await?;
        exchanged.own_addresses.clone_from(&view.contact.gateways);
    }
    let hash = link.state().description_hash;
    let position = link.state().table;
    let is_current = hash == exchanged.description_hash && position <= view.position();
    if is_current && view.peer(link.region) == exchanged.known.as_ref() {
        return Ok(());
    }
    let PeerReply::Description { table, contact, trusts } = link.call_any(&PeerRequest::Describe).await?
    else {
        return Err(Failure::unexpected());
    };
    let hash = description_hash(&contact, &trusts);
    if view.peer(link.region).is_some_and(|known| known.contact != contact || known.trusts != trusts) {
        gateway.command(FederationCommand::Announce { region: link.region, contact, trusts }).await?;
    }
    exchanged.description_hash = hash;
    exchanged.known = gateway.view().peer(link.region).cloned();
    if table.position > view.position() {
        gateway.adopt(table).await?;
    }
    Ok(())
}
