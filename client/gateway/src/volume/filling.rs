//! Fetches bytes that this region lacks: for a resync, a reader of a cache, a repair, or a deferred payload.

use super::data::Suppliers;
use super::upload::Upload;
use super::{PAUSE, Volume};
use crate::failure::{Failure, Result};
use crate::link::Lane;
use crate::members::is_cache;
use crate::shortage::is_refusal_final;
use futures::stream::{self, StreamExt};
use mooseng_core::env::sleep;
use mooseng_volume::{ByteRange, MemberStatus, Missing, Phase, Source, VolumeCommand, VolumeError};
use std::time::Duration;

const FILLS_MAX: usize = 32;
/// The payloads of further changes queue behind these.
const DEFERRED_FILLS_MAX: usize = 8;
/// A resync starts again after this many rounds in which only bytes were left that no member has.
const GONE_ROUNDS_MAX: u32 = 20;
/// The member counts as stuck for this long after a round that has fetched nothing.
const STUCK_FOR: Duration = Duration::from_secs(3);

/// Why the member fetches bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Resync,
    Deferred {
        is_refusal_final: bool,
    },
    /// For a reader of a cache, or a repair.
    Read,
}

pub(super) async fn run(volume: &Volume) {
    let mut gone_rounds = 0;
    loop {
        volume.work_where(|work| !work.missing.is_empty()).await;
        let Err(failure) = round(volume, &mut gone_rounds).await else {
            volume.state().failed_fill = None;
            continue;
        };
        let was_stuck = volume.is_fill_stuck();
        volume.state().failed_fill = Some(volume.now());
        if !was_stuck {
            volume.changed.notify();
        }
        volume.pause_after("fetch missing data", &failure).await;
    }
}

impl Volume {
    pub(super) fn is_fill_stuck(&self) -> bool {
        let now = self.now();
        self.state().failed_fill.as_ref().is_some_and(|ended| now < *ended + STUCK_FOR)
    }
}

/// Fails only if it fills nothing.
async fn round(volume: &Volume, gone_rounds: &mut u32) -> Result<()> {
    let earlier = std::mem::take(gone_rounds);
    // The watch may still list what the last round has filled.
    let work = volume.watch(0, 0).await?;
    let is_resync = work.status.progress.phase == Phase::Filling;
    let own = &work.status;
    let has_deferred = !is_resync && own.progress.lacks_data && !is_cache(own, own.region);
    let lane = if is_resync || has_deferred { Lane::Bulk } else { Lane::Urgent };
    let mut suppliers = volume.suppliers(own, None, lane);
    suppliers.regions.retain(|region| volume.gateway.link(*region).is_ok());
    let need = match has_deferred {
        true => Need::Deferred { is_refusal_final: is_refusal_final(own, &volume.heard()) },
        false if is_resync => Need::Resync,
        false => Need::Read,
    };
    let fills_max = if has_deferred { DEFERRED_FILLS_MAX } else { FILLS_MAX };
    let mut results: Vec<Result<()>> = Vec::new();
    for ranges in if has_deferred { portions(&work.missing) } else { vec![&work.missing[..]] } {
        let fills = Vec::from_iter(ranges.iter().map(|missing| fill(volume, own, &suppliers, missing, need)));
        results = stream::iter(fills).buffer_unordered(fills_max).collect().await;
        // The next round begins with what programs have asked for meanwhile.
        if results.contains(&Ok(())) {
            break;
        }
    }
    if results.contains(&Ok(())) {
        if is_resync {
            volume.state().setbacks.on_progress();
        }
        return Ok(());
    }
    let Some(result) = results.pop() else {
        sleep(volume.env(), PAUSE / 100).await;
        return Ok(());
    };
    if is_resync && let Err(failure) = &result {
        volume.note_obstacle(failure);
    }
    if is_resync && result == Err(Failure::Volume(VolumeError::Gone)) {
        *gone_rounds = (earlier + 1) % GONE_ROUNDS_MAX;
        if *gone_rounds == 0 && volume.status().await?.progress.phase == Phase::Filling {
            volume.log("gives up its image, because no member has its data any more");
            volume.restart_resync(&work.status).await?;
        }
    }
    result
}

/// The bytes of files also fill the deferred payloads, so no portion has both.
fn portions(missing: &[Missing]) -> Vec<&[Missing]> {
    let is_file = |one: &Missing| matches!(one.source, Source::File { .. });
    let runs = missing.chunk_by(|one, next| is_file(one) == is_file(next));
    runs.flat_map(|alike| alike.chunks(FILLS_MAX)).collect()
}

async fn fill(
    volume: &Volume,
    own: &MemberStatus,
    suppliers: &Suppliers,
    missing: &Missing,
    need: Need,
) -> Result<()> {
    let Missing { source, range, class, has_previous } = *missing;
    // Otherwise each attempt would fetch the bytes again.
    if volume.gateway.store.is_full(class) {
        return Err(Failure::unavailable("the chunk servers are full"));
    }
    let previous = match source {
        Source::File { file, .. } if has_previous => volume.read(Source::Previous(file), range).await.ok(),
        _ => None,
    };
    let reaches_all = || suppliers.regions.iter().all(|region| volume.reaches(*region));
    let asks_all = reaches_all();
    let fetched = volume.fetch_piece(suppliers, source, range, previous).await;
    let lost = match fetched {
        // A newer image would lack these bytes, too.
        Err(Failure::Volume(VolumeError::Lost(lost))) if need == Need::Resync => Some(lost),
        Err(Failure::Volume(VolumeError::Erased(lost))) if need != Need::Read => Some(lost),
        _ => None,
    };
    if let Some(lost) = lost.filter(|lost| contains(range, *lost)) {
        if !asks_all || !reaches_all() {
            return Err(Failure::unavailable(
                "only a silent region may still have some data; if it is lost, run `mooseng region rm`",
            ));
        }
        return volume.command(VolumeCommand::MarkLost { source, range: lost }).await.map(drop);
    }
    // After further changes, the others may have dropped only the version that this round asks for.
    let is_current = volume.any_work().await.status.progress.vector == own.progress.vector;
    let is_final = need == (Need::Deferred { is_refusal_final: true }) && is_current;
    let bytes = match fetched {
        // The region that had the deferred bytes is lost. The repair keeps looking for them.
        Err(failure) if is_final && asks_all && reaches_all() => {
            let range = match failure {
                Failure::Volume(VolumeError::Lost(lost)) if contains(range, lost) => lost,
                Failure::Volume(VolumeError::Gone) => range,
                _ if suppliers.regions.is_empty() => range,
                _ => return Err(failure),
            };
            volume.command(VolumeCommand::MarkLost { source, range }).await?;
            return Err(failure);
        }
        result => result?,
    };
    let upload = Upload::begin(volume).await?;
    let stored = upload.store(class, range.offset, bytes, false).await?;
    match upload.commit(VolumeCommand::Fill { source, stored }).await {
        // The leader has answered at the start of this round. If it keeps failing here, it is full.
        Err(Failure::Unavailable(why)) if matches!(need, Need::Deferred { .. }) => Err(Failure::refused(why)),
        result => result.map(drop),
    }
}

fn contains(outer: ByteRange, inner: ByteRange) -> bool {
    let start = inner.offset.checked_sub(outer.offset);
    start.is_some_and(|start| start.saturating_add(inner.length) <= outer.length)
}
