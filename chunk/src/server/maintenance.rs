//! Background tasks: rate-limited scrubbing, segment compaction, expiry of idle uploads, and a check that the disk
//! is writable. None of them decides that a part is garbage. Every loop pauses between rounds, regardless of the
//! configuration.

use super::stall::{next_sync, watch};
use super::{ChunkShared, is_fatal};
use futures::future::join;
use mooseng_core::env::{DiskError, DiskSpace, sleep};
use mooseng_core::event::Event;
use mooseng_core::{limit, plant, probe};
use mooseng_storage::store::Health;
use mooseng_storage::{StorageError, StoreError};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Parts per inventory page.
const PAGE: usize = 256;
/// Fixed cost of scrubbing a part, added to its length for rate limiting.
const PART_COST_BYTES: u64 = 4096;
/// Minimum pauses between rounds of any task, and between two segment compactions.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const SEGMENT_PAUSE: Duration = Duration::from_millis(10);
/// The minimum pause after a scrub pass grows by this much per part, up to `PARTS_PAUSE_MAX`.
const PART_PAUSE: Duration = Duration::from_millis(5);
const PARTS_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The pause after a scrub pass over `parts` parts.
fn scrub_pause(pause: Duration, parts: usize) -> Duration {
    let parts = u32::try_from(parts).unwrap_or(u32::MAX);
    pause.max(PAUSE_MIN).max(PART_PAUSE.saturating_mul(parts).min(PARTS_PAUSE_MAX))
}

/// Verifies all parts in a loop. The store quarantines damaged parts and flags them in the inventory. It
/// releases a quarantined part that verifies again, because the disk error may have been transient.
pub(super) async fn scrub(server: Arc<ChunkShared>) {
    loop {
        let (mut after, mut parts) = (None, 0);
        loop {
            let (page, complete) = server.store.inventory(after, limit!(PAGE, 2));
            parts += page.len();
            for info in &page {
                let cost = u64::from(info.length) + PART_COST_BYTES;
                sleep(&server.env, server.scrub_rate.time_for(cost)).await;
                match server.store.verify(info.part).await {
                    Ok(Health::Bad) => {
                        probe!("scrubbing found a bad part");
                    }
                    Ok(Health::Good | Health::Absent) => {}
                    Err(error) if is_fatal(&error) => return,
                    Err(_) => plant!("scrub-ends-at-a-transient-error", (), return),
                }
                server.scrubbed_bytes.fetch_add(u64::from(info.length), Ordering::Relaxed);
            }
            after = page.last().map(|info| info.part);
            if complete {
                break;
            }
        }
        server.scrubs.fetch_add(1, Ordering::Relaxed);
        sleep(&server.env, scrub_pause(server.config.scrub_pause, parts)).await;
    }
}

/// Reclaims the space of deleted parts.
pub(super) async fn compact(server: Arc<ChunkShared>) {
    loop {
        match server.store.compact().await {
            Ok(done) if done.segments > 0 => {
                sleep(&server.env, SEGMENT_PAUSE).await;
                continue;
            }
            Ok(_) => {}
            Err(error) if is_fatal(&error) => return,
            Err(StoreError::NoSpace | StoreError::Busy(_)) => {}
            Err(error) => server.env.note(Event::Note(format!("segment compaction failed: {error}"))),
        }
        sleep(&server.env, server.config.compact_pause.max(PAUSE_MIN)).await;
    }
}

pub(super) async fn expire_uploads(server: Arc<ChunkShared>) {
    let idle_max = server.config.upload_idle_max;
    loop {
        sleep(&server.env, (idle_max / 2).max(PAUSE_MIN)).await;
        let before = server.env.clock().now() - idle_max;
        if server.uploads.expire(before).await.is_err_and(|error| is_fatal(&error)) {
            return;
        }
    }
}

/// Finds out whether the disk refuses new files although it has free space, as when it is read-only or out of inodes.
/// The server then reports no free space, so that it gets no new parts. The same check detects a disk that hangs.
pub(super) async fn check_writes(server: Arc<ChunkShared>, pause: Duration) {
    loop {
        let created = async {
            let upload = watch(&server, server.store.upload()).await?;
            watch(&server, upload.discard()).await
        };
        let error = match created.await {
            Ok(()) => None,
            Err(error) if is_fatal(&error) => return,
            Err(StoreError::NoSpace) => {
                let has_space = |space: DiskSpace| space.free > server.config.store.free_bytes_min;
                let space = watch(&server, server.store.space()).await;
                space.is_ok_and(has_space).then(|| "out of inodes or quota".to_owned())
            }
            // The file's name differs each time.
            Err(StoreError::Storage(StorageError::Disk(DiskError::Io { what, .. }))) => Some(what),
            Err(error) => Some(error.to_string()),
        };
        if std::mem::replace(&mut *server.write_error(), error.clone()) != error {
            server.env.note(Event::Note(match error {
                Some(error) => format!("the disk refuses writes ({error}); this server takes no new parts"),
                None => "the disk no longer refuses writes".to_owned(),
            }));
        }
        join(sleep(&server.env, pause.max(PAUSE_MIN)), watch(&server, next_sync(&server))).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise nothing is scrubbed until the next restart.
    #[test]
    fn a_failed_open_is_not_fatal() {
        let error = DiskError::Io { path: "a.part".into(), what: "input/output error".into() };
        assert!(!is_fatal(&StorageError::from(error).into()));
        assert!(is_fatal(&StorageError::Stopped { why: "a sync failed".into() }.into()));
    }

    #[test]
    fn the_scrub_pause_grows_with_the_part_count() {
        let millis = Duration::from_millis;
        assert_eq!(scrub_pause(Duration::ZERO, 0), millis(100));
        assert_eq!(scrub_pause(millis(1), 60), millis(300));
        assert_eq!(scrub_pause(millis(500), 60), millis(500));
        assert_eq!(scrub_pause(millis(1), usize::MAX), millis(10_000));
    }
}
