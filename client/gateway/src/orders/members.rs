//! The orders about a volume's members, its home and its settings. Each function is one attempt.

use super::Running;
use crate::election::{is_working_home, next_epoch, voters};
use crate::failure::{Failure, Result};
use crate::link::{CONNECT_MAX, Lane, SILENCE_MAX};
use crate::members::{find_strangers, member_in, other_regions};
use crate::ring::{can_relay, has_forked, has_known};
use crate::volume::Volume;
use futures::future::{join_all, try_join_all};
use mooseng_core::env::timeout;
use mooseng_core::id::RegionId;
use mooseng_core::plant;
use mooseng_volume::{
    Control, Epoch, MemberCommand, MemberStatus, Mode, PeerCall, Phase, Position, Settings, TableEdit,
    Vector, VolumeCommand, VolumeError,
};
use std::collections::BTreeSet;
use std::time::Duration;

/// Within this time, a live member answers on a new connection or on a detour.
const LOST_AFTER: Duration = CONNECT_MAX.saturating_add(SILENCE_MAX);
const LAST_COPY: &str = "the region is the last full member; add another, or remove the caches first";

/// All that any member had when a sync began.
#[derive(Default)]
pub(super) struct SyncTarget {
    vector: Vector,
    position: Position,
}

fn waits(volume: &Volume, region: RegionId, why: impl std::fmt::Display) -> Failure {
    Failure::unavailable(format!("{}: {why}", volume.gateway.view().name(region)))
}

/// A peer may refuse only because it has not heard of this member yet, so the order waits.
async fn peer_status(volume: &Volume, region: RegionId) -> Result<MemberStatus> {
    volume.status_of(region).await.map_err(|failure| waits(volume, region, failure))
}

async fn peer_statuses(volume: &Volume, own: &MemberStatus) -> Result<Vec<MemberStatus>> {
    let calls = Vec::from_iter(other_regions(own).into_iter().map(|region| peer_status(volume, region)));
    try_join_all(calls).await
}

pub(super) fn require_part(volume: &Volume, member: &MemberStatus) -> Result<()> {
    match member.progress.phase {
        Phase::Active | Phase::Leaving => Ok(()),
        Phase::Restored | Phase::Stopped { .. } => {
            let why = waits(volume, member.region, "merges nothing; run `mooseng volume resync` there");
            Err(Failure::refused(why.to_string()))
        }
        _ => Err(waits(volume, member.region, "its resync has not ended")),
    }
}

fn require_data(volume: &Volume, member: &MemberStatus) -> Result<()> {
    if member.progress.lacks_data && member.limits.cache_bytes_max.is_none() {
        let why = "has not fetched all data; if that lasts, its disks may be full";
        return Err(waits(volume, member.region, why));
    }
    Ok(())
}

pub(super) async fn sync(volume: &Volume, target: &mut Option<SyncTarget>) -> Result<()> {
    let own = volume.status().await?;
    let mut members = peer_statuses(volume, &own).await?;
    members.push(own.clone());
    members.iter().try_for_each(|member| require_part(volume, member))?;
    let target = target.get_or_insert_with(|| {
        let mut target = SyncTarget::default();
        for member in &members {
            target.vector.join(&member.progress.vector);
            target.position = target.position.max(member.progress.position);
        }
        target
    });
    let is_behind = |member: &&MemberStatus| match own.mode {
        Mode::Convergent => {
            !member.progress.vector.covers(&target.vector) || has_forked(&own.progress, &member.progress)
        }
        Mode::Home | Mode::Strong => member.progress.position < target.position,
    };
    members.iter().try_for_each(|member| require_data(volume, member))?;
    let Some(behind) = members.iter().find(is_behind) else { return Ok(()) };
    Err(waits(volume, behind.region, "has not merged all changes"))
}

pub(super) async fn configure(volume: &Volume, settings: &Settings, is_made: &mut bool) -> Result<()> {
    let own = volume.status().await?;
    if own.settings == *settings {
        return Ok(());
    }
    require_part(volume, &own)?;
    if own.settings.invited.difference(&settings.invited).any(|region| member_in(&own, *region).is_some()) {
        return Err(Failure::refused("regions: lacks a member; remove that with `mooseng volume unshare`"));
    }
    if !*is_made {
        volume.request_control(&own, Control::Configure(settings.clone())).await?;
        *is_made = true;
    }
    Err(waits(volume, own.region, "has not merged the new settings"))
}

/// The order that removes a member.
pub(super) struct Removal<'a> {
    pub(super) running: &'a Running,
    /// The order has seen the member leaving.
    pub(super) has_begun: &'a mut bool,
}

impl Removal<'_> {
    /// A member must not become read-only after its operator has given up, or has taken it back.
    fn require_wanted(&self, volume: &Volume) -> Result<()> {
        if *self.has_begun {
            Err(Failure::refused("the region has joined again; to remove it, repeat this command"))
        } else if self.running.is_awaited(volume.now()) {
            Ok(())
        } else {
            Err(Failure::unavailable("the removal has not begun"))
        }
    }
}

pub(super) async fn remove(
    volume: &Volume,
    region: RegionId,
    is_forced: bool,
    removal: Removal<'_>,
) -> Result<()> {
    let own = volume.status().await?;
    if region == own.region {
        return leave(volume, &own, is_forced, removal).await;
    }
    require_part(volume, &own)?;
    if let Some(member) = member_in(&own, region) {
        refuse_last_copy(&own, region)?;
        refuse_home(&own, region)?;
        if !is_forced {
            let leaver = peer_status(volume, region).await?;
            *removal.has_begun |= leaver.progress.phase == Phase::Leaving;
            let mut members = peer_statuses(volume, &own).await?;
            members.push(own.clone());
            if leaver.progress.phase == Phase::Active {
                require_other_copy(&members, region)?;
                removal.require_wanted(volume)?;
                volume.call_peer(region, Lane::Urgent, PeerCall::Leave).await?;
                return Err(waits(volume, region, "still accepts writes"));
            }
            require_stable(volume, &leaver, &members)?;
            if members.iter().any(|peer| peer.region == region && peer.progress.phase == Phase::Active) {
                return Err(waits(volume, region, "still accepts writes"));
            }
        }
        volume.request_control(&own, Control::Remove { member }).await?;
    } else if own.settings.invited.contains(&region) {
        let mut settings = own.settings.clone();
        settings.invited.remove(&region);
        volume.request_control(&own, Control::Configure(settings)).await?;
    }
    // The table grants nothing, so a removal does not depend on its home.
    let mut entry = volume.gateway.view().table()?.volumes.get(&volume.key.id).cloned();
    if let Some(entry) =
        entry.take_if(|entry| entry.nonce == volume.key.nonce && entry.regions.remove(&region))
    {
        let _ = timeout(volume.env(), SILENCE_MAX, volume.gateway.edit(TableEdit::PutVolume(entry))).await;
    }
    Ok(())
}

fn refuse_last_copy(own: &MemberStatus, region: RegionId) -> Result<()> {
    if own.members.values().all(|peer| peer.region == region || peer.is_cache) {
        return Err(Failure::refused(LAST_COPY));
    }
    Ok(())
}

fn is_active_and_full(member: &MemberStatus) -> bool {
    member.limits.cache_bytes_max.is_none()
        && member.progress.phase == Phase::Active
        && !member.progress.lacks_data
}

/// Writes end in the leaver only if its removal can end, too.
fn require_other_copy(members: &[MemberStatus], leaver: RegionId) -> Result<()> {
    if members.iter().any(|member| member.region != leaver && is_active_and_full(member)) {
        Ok(())
    } else {
        Err(Failure::unavailable("no other full member is active"))
    }
}

fn refuse_home(own: &MemberStatus, region: RegionId) -> Result<()> {
    if own.mode != Mode::Convergent && own.progress.promised.home == region {
        // `promote` may end before this member hears of the takeover.
        if own.successor.is_some() {
            return Err(Failure::unavailable("the next home has not taken over yet"));
        }
        return Err(Failure::refused("the region is the home; run `mooseng volume promote` in another one"));
    }
    Ok(())
}

/// Waits until nothing is lost with the leaver.
fn require_stable(volume: &Volume, leaver: &MemberStatus, members: &[MemberStatus]) -> Result<()> {
    let own = &leaver.progress;
    let others = || members.iter().filter(|member| member.region != leaver.region);
    if let Some(member) =
        others().find(|member| member.progress.vector.get(own.member) < own.vector.get(own.member))
    {
        return Err(waits(volume, member.region, "lacks changes of the leaving region"));
    }
    // The leaver may have relayed changes of a lost region, with the only copy of their bytes.
    let has_all =
        |member: &MemberStatus| is_active_and_full(member) && member.progress.vector.covers(&own.vector);
    if others().any(has_all) {
        Ok(())
    } else {
        Err(Failure::unavailable("no other full member has all changes"))
    }
}

/// Whether a region that refuses this member has known it before.
fn is_removed_by(own: &MemberStatus, region: RegionId) -> bool {
    let progress = &own.progress;
    let acknowledged = member_in(own, region).and_then(|member| progress.acknowledged.get(&member));
    match progress.phase {
        Phase::Active => false,
        Phase::Leaving if own.mode == Mode::Convergent => {
            acknowledged.is_some_and(|vector| has_known(progress, vector))
        }
        _ => true,
    }
}

/// Removes this region's own member. Another member makes that change.
async fn leave(volume: &Volume, own: &MemberStatus, is_forced: bool, removal: Removal<'_>) -> Result<()> {
    *removal.has_begun |= own.progress.phase == Phase::Leaving;
    let mut members = Vec::new();
    let mut regions = other_regions(own);
    // A member knows the others only from its first image.
    if regions.is_empty() && !own.progress.phase.takes_part() {
        regions.extend(own.settings.invited.iter().filter(|region| **region != own.region));
    }
    for region in regions {
        match volume.status_of(region).await {
            Ok(peer) => members.push(peer),
            Err(Failure::Volume(VolumeError::Uninvited)) if is_removed_by(own, region) => {
                return Ok(());
            }
            Err(Failure::Volume(VolumeError::Unknown)) => {}
            Err(_) if is_forced || member_in(own, region).is_none() => {}
            Err(failure) => return Err(waits(volume, region, failure)),
        }
    }
    if members.is_empty() {
        return Ok(());
    }
    if own.progress.phase.takes_part() {
        refuse_last_copy(own, own.region)?;
    }
    if own.progress.phase == Phase::Active {
        refuse_home(own, own.region)?;
        if !is_forced {
            require_other_copy(&members, own.region)?;
        }
        removal.require_wanted(volume)?;
        volume.set_phase(Phase::Leaving).await?;
        return Err(waits(volume, own.region, "still accepts writes"));
    }
    if !is_forced && own.progress.phase.takes_part() {
        require_stable(volume, own, &members)?;
    } else if !is_forced
        && !members
            .iter()
            .any(|peer| !peer.progress.lacks_data && peer.progress.vector.covers(&own.progress.vector))
    {
        return Err(Failure::refused(
            "only this region has some changes; save them with `mooseng volume resync` first",
        ));
    }
    members.retain(|peer| {
        peer.progress.phase == Phase::Active && (own.mode == Mode::Convergent || is_working_home(peer))
    });
    let maker = members.first().ok_or_else(|| Failure::unavailable("no other member can make changes"))?;
    let Some(member) = member_in(maker, own.region) else { return Ok(()) };
    let removal = PeerCall::Control(Control::Remove { member });
    volume.call_peer(maker.region, Lane::Urgent, removal).await.map(drop)
}

/// Takes a leaving member back. It may not have heard of its removal, so it asks all that could have made that.
pub(super) async fn stay(volume: &Volume) -> Result<()> {
    let own = volume.status().await?;
    if own.progress.phase != Phase::Leaving {
        return Ok(());
    }
    let mut is_removed = !own.members.contains_key(&own.progress.member);
    let mut regions = other_regions(&own);
    regions.retain(|region| volume.gateway.view().peer(*region).is_some());
    for region in regions {
        is_removed |= match volume.status_of(region).await {
            Ok(peer) => peer.progress.phase.takes_part() && !peer.members.contains_key(&own.progress.member),
            Err(Failure::Volume(VolumeError::Uninvited)) => true,
            Err(Failure::Volume(VolumeError::Unknown)) => false,
            Err(failure) => return Err(waits(volume, region, failure)),
        };
    }
    if is_removed {
        return Err(Failure::refused(
            "this region is removed already; run `mooseng volume rm`, and then join",
        ));
    }
    volume.set_phase(Phase::Active).await.map(drop)
}

pub(super) async fn promote(volume: &Volume, is_forced: bool, target: &mut Option<Position>) -> Result<()> {
    let mut own = volume.status().await?;
    if own.limits.cache_bytes_max.is_some() {
        return Err(Failure::refused("this region has only a cache of the volume; promote a full member"));
    }
    if is_forced && !own.progress.phase.takes_part() {
        if own.progress.phase.is_resync() {
            require_no_source(volume, &own).await?;
        }
        volume.command(VolumeCommand::Revert).await?;
        own = volume.status().await?;
    }
    if own.mode == Mode::Convergent {
        return match own.progress.phase {
            _ if !is_forced => Err(Failure::refused("a convergent volume has no home")),
            Phase::Active => Ok(()),
            _ => {
                let epoch = Epoch { number: volume.gateway.random_id(), home: own.region };
                volume.step(MemberCommand::TakeOver { epoch, removed: BTreeSet::new() }).await.map(drop)
            }
        };
    }
    if is_forced {
        return force(volume, &own).await;
    }
    require_part(volume, &own)?;
    if is_working_home(&own) {
        return Ok(());
    }
    // The manager or the election does the rest, also if this order ends.
    if own.successor != Some(own.region) {
        require_data(volume, &own)?;
        // Writes pause from the handover on, so the backlog travels before it.
        let home = peer_status(volume, own.progress.promised.home).await?;
        if own.progress.position < *target.get_or_insert(home.progress.position) {
            return Err(waits(volume, own.region, "has not merged all changes"));
        }
        volume.request_control(&own, Control::HandOver { successor: own.region }).await?;
    }
    Err(waits(volume, own.region, "has not taken over yet"))
}

async fn answering_peers(volume: &Volume, own: &MemberStatus) -> Vec<MemberStatus> {
    let calls = Vec::from_iter(other_regions(own).into_iter().map(|region| volume.status_of(region)));
    join_all(calls).await.into_iter().flatten().collect()
}

/// The members that a forced promotion must not take for lost.
async fn surviving_peers(volume: &Volume, own: &MemberStatus) -> Result<Vec<MemberStatus>> {
    // A gateway that has just started would take all peers for silent.
    if volume.now() < volume.gateway.started_at + LOST_AFTER {
        return Err(Failure::unavailable("the gateway has just started"));
    }
    let peers = answering_peers(volume, own).await;
    if peers.len() == other_regions(own).len() {
        return Ok(peers);
    }
    // A link may have failed just now.
    volume.find_detours(own).await;
    let peers = answering_peers(volume, own).await;
    let heard = volume.heard();
    let may_live = |region: &RegionId| {
        peers.iter().all(|peer| peer.region != *region)
            && heard.get(region).is_some_and(|seen| seen.is_vouched_within(LOST_AFTER, volume.now()))
    };
    match plant!("short-silence-taken-for-a-loss", other_regions(own).into_iter().find(may_live), None) {
        Some(region) => Err(waits(volume, region, "was alive a few seconds ago, and may still answer")),
        None => Ok(peers),
    }
}

/// A resync returns to the old copy only if no active member can complete it.
async fn require_no_source(volume: &Volume, own: &MemberStatus) -> Result<()> {
    let peers = surviving_peers(volume, own).await?;
    peers.iter().find(|peer| is_active_and_full(peer)).map_or(Ok(()), |peer| {
        Err(waits(volume, peer.region, "is active, and this region resyncs; promote that region instead"))
    })
}

async fn force(volume: &Volume, own: &MemberStatus) -> Result<()> {
    let mut peers = surviving_peers(volume, own).await?;
    let mut epoch = next_epoch(own, &volume.heard());
    epoch.number =
        peers.iter().map(|peer| peer.progress.promised.number.saturating_add(1)).fold(epoch.number, u64::max);
    peers.retain(|peer| peer.progress.phase != Phase::Restored);
    let mut silent = voters(own);
    silent.retain(|member, region| {
        own.mode == Mode::Strong
            && *region != own.region
            && peers.iter().all(|peer| peer.progress.member != *member)
    });
    if own.progress.phase == Phase::Active {
        // A home that can still acknowledge changes must stop first. In `strong`, it would not wait for a backlog.
        let has_majority = 2 * silent.len() < voters(own).len();
        let home = peers
            .iter()
            .find(|peer| is_working_home(peer) && peer.progress.promised == own.progress.promised);
        if let Some(home) = home
            && (own.mode == Mode::Home || (has_majority && home.progress.position <= own.progress.position))
        {
            volume.request_control(own, Control::HandOver { successor: own.region }).await?;
            return Err(waits(volume, own.region, "has not taken over yet"));
        }
        let full = peers
            .iter()
            .filter(|peer| peer.progress.phase.takes_part() && peer.limits.cache_bytes_max.is_none());
        if let Some(peer) = full
            .max_by_key(|peer| peer.progress.position)
            .filter(|peer| peer.progress.position > own.progress.position)
        {
            let remedy =
                if can_relay(&own.progress, &peer.progress) { "" } else { "; promote that region instead" };
            return Err(waits(volume, peer.region, format!("has changes that this region lacks{remedy}")));
        }
    }
    if is_working_home(own) && silent.is_empty() {
        return Ok(());
    }
    let removed = BTreeSet::from_iter(silent.keys().copied());
    let mut deposed = BTreeSet::from_iter(silent.into_values().chain([own.progress.position.epoch.home]));
    deposed.remove(&own.region);
    volume.step(MemberCommand::TakeOver { epoch, removed }).await?;
    for region in deposed {
        volume.command(VolumeCommand::DropLocks(region)).await?;
    }
    Ok(())
}

pub(super) async fn resync(volume: &Volume, source: Option<RegionId>, has_begun: &mut bool) -> Result<()> {
    let own = volume.status().await?;
    if !*has_begun {
        if source == Some(own.region) || is_working_home(&own) {
            return Err(Failure::refused("this region is the source; run the command in another one"));
        }
        if source.is_none() && own.mode == Mode::Convergent {
            require_one_history(volume, &own).await?;
        }
        // Calls wait during a resync, so it begins only if it can end.
        volume.find_source(&own, source).await?;
        volume.state().resync_source = source;
        if !own.progress.phase.is_resync() {
            volume.set_phase(Phase::Joining).await?;
        }
        *has_begun = true;
        return Err(waits(volume, own.region, "its resync has not ended"));
    }
    match own.progress.phase {
        Phase::Stopped { reason } => Err(Failure::refused(reason)),
        _ => require_part(volume, &own),
    }
}

/// After a forced promotion, the nearest region may still have the history that the operator has given up.
async fn require_one_history(volume: &Volume, own: &MemberStatus) -> Result<()> {
    let Some(regions) = find_strangers(&answering_peers(volume, own).await) else { return Ok(()) };
    let view = volume.gateway.view();
    let [first, second] = regions.map(|region| view.name(region));
    Err(Failure::refused(format!("{first} and {second} have different histories; choose one with --from")))
}
