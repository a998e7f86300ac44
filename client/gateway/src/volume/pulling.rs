//! Keeps a stream of pulls open to each source that the ring names, and merges what arrives.

use super::merging::{Delivery, Merger};
use super::routes::Route;
use super::{PAUSE, TICK, Volume, lane_of_changes};
use crate::copies::is_dispensable;
use crate::election::is_working_home;
use crate::failure::{Failure, Result};
use crate::link::Lane;
use crate::members::{is_established, may_use, member_in};
use crate::ring::{Ring, has_known};
use crate::tasks::race;
use futures::channel::mpsc;
use futures::stream::{FuturesOrdered, FuturesUnordered, Peekable};
use futures::{FutureExt, SinkExt, StreamExt};
use mooseng_core::env::{sleep, timeout};
use mooseng_core::id::RegionId;
use mooseng_core::sync::Mutex;
use mooseng_volume::{MemberStatus, Mode, PeerCall, PeerReply, Phase, Progress, VolumeError};
use std::collections::BTreeSet;
use std::future::pending;
use std::pin::Pin;

/// Pulls in flight in one stream.
const DEPTH: usize = 8;
/// One refusal may be due to a pull that was delayed.
const REFUSALS_MAX: u32 = 3;
/// A delivery takes no further batch once it has this many changes, or bytes of small payloads.
const DELIVERY_CHANGES_MAX: usize = 8_192;
const DELIVERY_BYTES_MAX: usize = 8 << 20;

type Arrivals = Peekable<mpsc::Receiver<Result<Delivery>>>;

#[derive(Default)]
struct Pulling {
    ring: Mutex<Ring>,
    sources: Mutex<BTreeSet<RegionId>>,
    /// The streams take turns, so a payload that several of them name is fetched once.
    merger: futures::lock::Mutex<Merger>,
}

impl Pulling {
    fn wants(&self, source: RegionId) -> bool {
        self.sources.lock().contains(&source)
    }
}

pub(super) async fn run(volume: &Volume) {
    let pulling = Pulling::default();
    let mut running = BTreeSet::new();
    let mut streams = FuturesUnordered::new();
    loop {
        let changed = volume.changed.listen();
        let work = volume.any_work().await;
        let heard = volume.heard();
        let mut sources = pulling.ring.lock().sources(volume.now(), &work.status, &heard);
        sources.retain(|source| route_to(volume, work.status.mode, *source).is_ok());
        pulling.sources.lock().clone_from(&sources);
        for source in sources {
            if running.insert(source) {
                streams.push(follow(volume, &pulling, source));
            }
        }
        let ended = async {
            match streams.next().await {
                Some(source) => running.remove(&source),
                None => pending().await,
            }
        };
        race(ended, timeout(volume.env(), TICK, changed).map(|result| result.is_ok())).await;
    }
}

/// A ring needs no detour, because the relay supplies the same changes itself.
fn route_to(volume: &Volume, mode: Mode, source: RegionId) -> Result<Route> {
    if mode == Mode::Convergent { volume.route_through(source, source) } else { volume.route(source) }
}

/// Pulls while the region is a source, and then returns it.
async fn follow(volume: &Volume, pulling: &Pulling, source: RegionId) -> RegionId {
    let mut refusals = 0;
    while pulling.wants(source) {
        let promised = volume.any_work().await.status.progress.promised;
        // A merge must not wait for the bytes of a former home.
        let deposed = async {
            volume.work_where(|work| work.status.progress.promised != promised).await;
            Ok(())
        };
        match race(deposed, attempt(volume, pulling, source, &mut refusals)).await {
            Ok(()) => {}
            // The source may be about to take over, which its next heartbeat announces.
            Err(Failure::Volume(VolumeError::Busy)) => {
                pulling.ring.lock().on_failure(volume.now(), source);
                sleep(volume.env(), PAUSE / 10).await;
                volume.next_change().await;
            }
            Err(failure) => {
                pulling.ring.lock().on_failure(volume.now(), source);
                let what = format!("pull from {}", volume.gateway.view().name(source));
                volume.pause_after(&what, &failure).await;
            }
        }
    }
    source
}

/// Runs one stream. Only the refusal of its first pull counts, because later ones carry an old progress.
async fn attempt(volume: &Volume, pulling: &Pulling, source: RegionId, refusals: &mut u32) -> Result<()> {
    let earlier = std::mem::take(refusals);
    let status = volume.status().await?;
    let must_know_member = knows_member(volume, &status, source);
    let route = route_to(volume, status.mode, source)?;
    let stream = Stream { route, lane: lane_of_changes(status.mode), id: volume.gateway.random_id() };
    let error = match stream.pull(volume, status.progress.clone(), 0).await {
        Ok(first) => match receive(volume, pulling, &stream, first).await {
            Err(Failure::Volume(error @ VolumeError::Diverged)) => error,
            other => return other,
        },
        Err(Failure::Volume(error)) => error,
        Err(failure) => return Err(failure),
    };
    let is_final = match &error {
        VolumeError::Diverged | VolumeError::Gone | VolumeError::NotMember => true,
        VolumeError::Uninvited => must_know_member,
        _ => false,
    };
    if is_final && status.progress.phase == Phase::Active {
        *refusals = earlier + 1;
        if *refusals >= REFUSALS_MAX {
            give_up(volume, source, &status.progress, &error).await?;
        }
    }
    // This error advises an operator's resync, which would not wait for the other voters.
    if status.mode == Mode::Strong && error == VolumeError::Diverged {
        return Err(Failure::unavailable("the members have different histories"));
    }
    Err(error.into())
}

fn knows_member(volume: &Volume, status: &MemberStatus, source: RegionId) -> bool {
    let own = &status.progress;
    let acknowledged = member_in(status, source).and_then(|member| own.acknowledged.get(&member));
    status.mode != Mode::Convergent
        || acknowledged.is_some_and(|vector| has_known(own, vector))
        || volume.heard().get(&source).is_some_and(|seen| has_known(own, &seen.progress.vector))
}

/// With a home, the member resyncs by itself. Otherwise an operator must choose the side that gives way.
async fn give_up(volume: &Volume, source: RegionId, refused: &Progress, error: &VolumeError) -> Result<()> {
    let status = volume.status().await?;
    let own = &status.progress;
    let has_home = status.mode != Mode::Convergent;
    let decides = if has_home {
        own.promised.home == source && own.position == refused.position
    } else {
        member_in(&status, source).is_some()
    };
    if !decides || own.phase != Phase::Active || own.member != refused.member {
        return Ok(());
    }
    let reason = format!("{} refuses to send changes: {error}", volume.gateway.view().name(source));
    // An `Add` of an earlier resync has arrived late, with a higher stamp. Another resync loses nothing.
    if !has_home && *error == VolumeError::NotMember && own.vector.get(own.member) == 0 {
        let peer = volume.status_of(source).await?;
        if member_in(&peer, status.region).is_some_and(|member| member != own.member)
            && peer.progress.vector.covers(&own.vector)
        {
            volume.log("resyncs, because this region has entered twice");
            return volume.set_phase(Phase::Joining).await.map(drop);
        }
    }
    if !has_home || *error == VolumeError::Uninvited {
        return volume.stop(reason).await.map(drop);
    }
    let home = volume.status_of(source).await?;
    // A home that is behind its follower has lost its own changes. It stops, and the follower keeps them.
    let is_level = home.progress.promised == own.promised && home.progress.position >= own.position;
    if is_working_home(&home) && is_level {
        if !is_dispensable(&status, &home, &volume.heard()) {
            let failure = Failure::unavailable(format!(
                "more regions must catch up with {} before this copy is replaced; if they are lost, run \
                 `mooseng volume promote --force` in that home",
                volume.gateway.view().name(source)
            ));
            volume.note_obstacle(&failure);
            return Err(failure);
        }
        volume.log(&format!("resyncs, because {reason}"));
        if *error == VolumeError::Gone {
            return volume.restart_resync(&status).await;
        }
        volume.begin_resync(own).await?;
    }
    Ok(())
}

/// Pulls on while it merges. What arrives during one merge goes into the next.
async fn receive(volume: &Volume, pulling: &Pulling, stream: &Stream, first: Delivery) -> Result<()> {
    let source = stream.route.target;
    let (sender, arrived) = mpsc::channel(DEPTH);
    let mut arrived = arrived.peekable();
    let pull = async {
        stream.pull_all(volume, sender).await;
        pending().await
    };
    let merge = async {
        let mut delivery = first;
        loop {
            if !delivery.batch.changes.is_empty() {
                pulling.merger.lock().await.merge(volume, source, delivery).await?;
            }
            volume.forget_setbacks();
            let has_shorter_route = stream.route.is_detour() && volume.reaches_directly(source);
            if !pulling.wants(source) || has_shorter_route {
                return Ok(());
            }
            let next = arrived.next().await.unwrap_or_else(|| Err(Failure::unexpected()));
            delivery = next.map_err(Failure::unavailable)?;
            add_arrived(&mut delivery, &mut arrived);
        }
    };
    race(pull, merge).await
}

/// Adds the batches that have arrived. A failure stays for its turn, so that it ends no merge.
fn add_arrived(delivery: &mut Delivery, arrived: &mut Arrivals) {
    let mut bytes: usize = delivery.payloads.values().map(|payload| payload.len()).sum();
    let origin = (delivery.batch.sender, delivery.batch.epoch);
    let continues = |next: &Result<Delivery>| {
        next.as_ref().is_ok_and(|next| (next.batch.sender, next.batch.epoch) == origin)
    };
    while delivery.batch.changes.len() < DELIVERY_CHANGES_MAX
        && bytes < DELIVERY_BYTES_MAX
        && let Some(Some(Ok(next))) = Pin::new(&mut *arrived).next_if(continues).now_or_never()
    {
        bytes += next.payloads.values().map(|payload| payload.len()).sum::<usize>();
        delivery.batch.changes.extend(next.batch.changes);
        delivery.payloads.extend(next.payloads);
    }
}

struct Stream {
    route: Route,
    lane: Lane,
    id: u64,
}

impl Stream {
    /// Ends with the first failure.
    async fn pull_all(&self, volume: &Volume, mut results: mpsc::Sender<Result<Delivery>>) {
        let mut pulls = FuturesOrdered::new();
        for number in 1_u64.. {
            let work = volume.any_work().await;
            pulls.push_back(self.pull(volume, work.status.progress.clone(), number));
            if pulls.len() == DEPTH
                && let Some(result) = pulls.next().await
            {
                let has_failed = result.is_err();
                if results.send(result).await.is_err() || has_failed {
                    return;
                }
            }
        }
    }

    async fn pull(&self, volume: &Volume, puller: Progress, number: u64) -> Result<Delivery> {
        let call = PeerCall::Pull { puller: Box::new(puller), stream: self.id, number };
        let reply = self.route.call(self.lane, call).await?;
        let PeerReply::Changes { batch, sender, payloads } = reply else { return Err(Failure::unexpected()) };
        let work = volume.any_work().await;
        if batch.sender != sender.member || !may_use(&work.status, self.route.target, batch.sender) {
            return Err(Failure::unavailable("the batch names a member of another region"));
        }
        let is_of_home = batch.epoch == sender.promised && is_established(&sender);
        if work.status.mode != Mode::Convergent && !is_of_home {
            return Err(VolumeError::Busy.into());
        }
        volume.observe(self.route.target, *sender);
        Ok(Delivery { batch, payloads })
    }
}
