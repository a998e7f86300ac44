//! Compares a member that has fallen behind with its peers, in case that it lacks space.

use super::Volume;
use crate::failure::Failure;
use crate::members::{other_regions, takes_part};
use crate::shortage::Relief;
use mooseng_core::env::sleep;
use mooseng_volume::{Vector, VolumeRequest};
use std::time::Duration;

/// A member is behind if it lacks changes that a peer has had for this long.
const BEHIND_AFTER: Duration = Duration::from_secs(1);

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
async fn relieve(volume: &Volume) -> Result<Vector, Failure> {
    let own = volume.status().await?;
    let mut relief = Relief::default();
    for region in other_regions(&own) {
        let peer = volume.status_of(region).await?;
        if !takes_part(&peer.progress) || peer.progress.promised != own.progress.promised {
            return Ok(Vector::default());
        }
        relief.add_peer(&own, &peer);
    }
    if relief.overdraws {
        volume.call(VolumeRequest::Overdraw { shrinks: relief.shrinks }).await?;
    }
    Ok(relief.deferrable)
}
