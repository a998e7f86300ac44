//! Verifies all parts in a loop, at a limited rate. A pass over a large disk takes weeks, so it saves its position.
//!
//! The store quarantines damaged parts and flags them in the inventory. It releases a quarantined part that verifies
//! again, because the disk error may have been transient.

use super::maintenance::PAUSE_MIN;
use super::{ChunkShared, is_fatal};
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::{plant, probe};
use mooseng_storage::store::{Health, PartInfo, ScrubPosition};
use mooseng_storage::{SmallFile, StoreError};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Fixed cost of scrubbing a part, added to its length for rate limiting.
const PART_COST_BYTES: u64 = 4096;
/// The minimum pause after a scrub pass grows by this much per part, up to `PARTS_PAUSE_MAX`.
const PART_PAUSE: Duration = Duration::from_millis(5);
const PARTS_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The pause after a scrub pass over `parts` parts.
fn scrub_pause(pause: Duration, parts: usize) -> Duration {
    let parts = u32::try_from(parts).unwrap_or(u32::MAX);
    pause.max(PAUSE_MIN).max(PART_PAUSE.saturating_mul(parts).min(PARTS_PAUSE_MAX))
}

pub(super) async fn run(server: Arc<ChunkShared>) {
    let clock = server.env.clock();
    let mut saved = load(&server).await;
    let mut saved_at = clock.now();
    let mut position = plant!("scrub-starts-over-at-a-restart", saved, ScrubPosition::START);
    let mut parts = 0;
    loop {
        let (step, next) = server.store.scrub_step(position).await;
        if verify(&server, &step).await.is_err() {
            return;
        }
        parts += step.len();
        position = next;
        let has_ended = position == ScrubPosition::START;
        if has_ended {
            server.scrub_ended_seconds.store(wall_seconds(&server), Ordering::Relaxed);
            server.scrubs.fetch_add(1, Ordering::Relaxed);
        }
        // Restarts during the pause must not repeat only the end of the pass.
        if clock.now() >= saved_at + server.config.scrub_save_interval || (has_ended && saved != position) {
            save(&server, position).await;
            saved = position;
            saved_at = clock.now();
        }
        if has_ended {
            sleep(&server.env, scrub_pause(server.config.scrub_pause, std::mem::take(&mut parts))).await;
        }
    }
}

/// Fails only if the store has stopped.
async fn verify(server: &ChunkShared, parts: &[PartInfo]) -> Result<(), StoreError> {
    for info in parts {
        sleep(&server.env, server.scrub_rate.time_for(u64::from(info.length) + PART_COST_BYTES)).await;
        match server.store.verify(info.part).await {
            Ok(Health::Bad) => {
                probe!("scrubbing found a bad part");
            }
            Err(error) if plant!("scrub-ends-at-a-transient-error", is_fatal(&error), true) => {
                return Err(error);
            }
            Ok(Health::Good | Health::Absent) | Err(_) => {}
        }
        server.scrubbed_bytes.fetch_add(u64::from(info.length), Ordering::Relaxed);
    }
    Ok(())
}

fn wall_seconds(server: &ChunkShared) -> u64 {
    u64::try_from(server.env.clock().wall().0 / 1_000_000_000).unwrap_or(0)
}

/// Without a readable file, a first pass begins.
async fn load(server: &ChunkShared) -> ScrubPosition {
    let saved = SmallFile::SCRUB.read(&server.env, decode).await.ok().flatten();
    let (began_seconds, ended_seconds, position) =
        saved.unwrap_or((wall_seconds(server), 0, ScrubPosition::START));
    server.scrub_began_seconds.store(began_seconds, Ordering::Relaxed);
    server.scrub_ended_seconds.store(ended_seconds, Ordering::Relaxed);
    // Frequent restarts must not keep that pass from becoming overdue. On an empty disk, it ends at once.
    if saved.is_none() && server.store.usage().parts > 0 {
        save(server, position).await;
    }
    position
}

fn decode(body: &[u8]) -> Option<(u64, u64, ScrubPosition)> {
    let (began_seconds, rest) = body.split_first_chunk()?;
    let (ended_seconds, position) = rest.split_first_chunk()?;
    Some((
        u64::from_le_bytes(*began_seconds),
        u64::from_le_bytes(*ended_seconds),
        ScrubPosition::decode(position)?,
    ))
}

async fn save(server: &ChunkShared, position: ScrubPosition) {
    let mut body = server.scrub_began_seconds.load(Ordering::Relaxed).to_le_bytes().to_vec();
    body.extend(server.scrub_ended_seconds.load(Ordering::Relaxed).to_le_bytes());
    body.extend(position.encode());
    if let Err(error) = SmallFile::SCRUB.write(&server.env, &body).await {
        server.env.note(Event::Note(format!("cannot save the position of the scrub: {error}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scrub_pause_grows_with_the_part_count() {
        let millis = Duration::from_millis;
        assert_eq!(scrub_pause(Duration::ZERO, 0), millis(100));
        assert_eq!(scrub_pause(millis(1), 60), millis(300));
        assert_eq!(scrub_pause(millis(500), 60), millis(500));
        assert_eq!(scrub_pause(millis(1), usize::MAX), millis(10_000));
    }
}
