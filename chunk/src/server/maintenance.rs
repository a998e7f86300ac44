//! Background tasks: segment compaction, expiry of idle uploads, and a check that the disk
//! is writable. None of them decides that a part is garbage. Every loop pauses between rounds, regardless of the
//! configuration.

use super::stall::{next_sync, watch};
use super::{ChunkShared, is_fatal};
use futures::future::join;
use mooseng_core::env::{DiskError, DiskSpace, sleep};
use mooseng_core::event::Event;
use mooseng_storage::{StorageError, StoreError};
use std::sync::Arc;
use std::time::Duration;

/// Minimum pauses between rounds of any task, and between two segment compactions.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(100);
const SEGMENT_PAUSE: Duration = Duration::from_millis(10);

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
        if std::mem::replace(&mut *server.write_error.lock(), error.clone()) != error {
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
}
