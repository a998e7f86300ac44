//! Helps a member that lacks space: compares it with its peers, and warns the home of a `strong` volume.

use super::Volume;
use crate::failure::Result;
use crate::members::other_regions;
use crate::shortage::{Relief, has_shrunk, reported_free_bytes};
use mooseng_core::env::sleep;
use mooseng_core::plant;
use mooseng_volume::{Mode, Phase, Vector, VolumeCommand, VolumeRequest, Work};
use std::time::Duration;

/// A member is behind if it lacks changes that a peer has had for this long.
const BEHIND_AFTER: Duration = Duration::from_secs(1);
/// A resync waits this long for disk space before each attempt to free some.
const FULL_AFTER: Duration = Duration::from_secs(4);
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(volume: &Volume) {
    let mut offered = Vector::default();
    loop {
        let is_behind = !volume.any_work().await.status.progress.vector.covers(&offered);
        let deferrable =
            if is_behind { relieve(volume).await.unwrap_or_default() } else { Vector::default() };
        volume.state().deferrable = deferrable;
        offered = Vector::default();
        for seen in volume.heard().values() {
            offered.join(&seen.progress.vector);
        }
        sleep(volume.env(), BEHIND_AFTER).await;
    }
}

/// Returns the changes whose payloads may be deferred. While a member is away, nothing becomes stable, so none may.
async fn relieve(volume: &Volume) -> Result<Vector> {
    let own = volume.status().await?;
    let mut relief = Relief::default();
    for region in other_regions(&own) {
        let peer = volume.status_of(region).await?;
        if !peer.progress.phase.takes_part() || peer.progress.promised != own.progress.promised {
            return Ok(Vector::default());
        }
        relief.add_peer(&own, &peer);
    }
    if let Some(reason) = relief.overdraft {
        volume.call(VolumeRequest::Overdraw(reason)).await?;
    }
    Ok(relief.deferrable)
}

/// Lets removals help a resync whose data do not fit.
pub(super) async fn watch_resync(volume: &Volume) {
    let is_filling = |work: &Work| work.status.progress.phase == Phase::Filling;
    loop {
        let before = volume.work_where(is_filling).await;
        sleep(volume.env(), FULL_AFTER).await;
        let work = volume.any_work().await;
        let is_stuck = is_filling(&work)
            && work.missing == before.missing
            && work.missing.iter().any(|missing| volume.gateway.store.is_full(missing.class));
        if plant!("resync-waits-for-disks", is_stuck, false)
            && let Err(failure) = relieve_resync(volume).await
        {
            volume.pause_after("free space for its resync", &failure).await;
        }
    }
}

/// Without a source, the old copy stays as it is.
async fn relieve_resync(volume: &Volume) -> Result<()> {
    let own = volume.status().await?;
    let source = volume.find_source(&own, None).await?;
    if own.progress.phase == Phase::Filling && has_shrunk(&own, &source) {
        volume.log("gives up its image, because the disks are full and the next one is smaller");
        return volume.begin_resync(&own.progress).await.map(drop);
    }
    volume.command(VolumeCommand::Prune).await.map(drop)
}

/// Keeps the free bytes in the progress of a `strong` volume's member current.
pub(super) async fn report_space(volume: &Volume) {
    loop {
        let work = volume.work_where(|work| work.status.mode == Mode::Strong).await;
        if let Err(failure) = update_free_bytes(volume, work.status.progress.free_bytes).await {
            volume.pause_after("report its free space", &failure).await;
        }
        sleep(volume.env(), REPORT_INTERVAL).await;
    }
}

async fn update_free_bytes(volume: &Volume, known: Option<u64>) -> Result<()> {
    let store = &volume.gateway.store;
    // The class matters only if a server is short of space.
    let mut bytes = reported_free_bytes(store.free_bytes(None));
    if bytes.is_some() {
        let class =
            volume.classes(vec![volume.key.id.root()]).await?.into_values().next().unwrap_or_default();
        bytes = reported_free_bytes(store.free_bytes(Some(class)));
    }
    if bytes != known {
        volume.call(VolumeRequest::FreeBytes(bytes)).await?;
    }
    Ok(())
}
