//! Detects a disk that hangs. Heartbeats then report that, so the leader treats it as silent and later as
//! lost. It refuses no request: a client without other servers keeps waiting for this one.

use super::ChunkShared;
use mooseng_core::env::{sleep, timeout};
use mooseng_core::event::Event;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The disk is stalled after this many ticks without progress. A pause of the process counts as only one tick.
const STALL_TICKS: u64 = 10;
const TICK: Duration = Duration::from_secs(1);
/// The pause between two checks whether a wait for the disk is over.
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// Runs a disk operation, and reports a stall while neither it nor any sync ends. Only one may run at a time.
pub(super) async fn watch<T>(server: &ChunkShared, operation: impl Future<Output = T>) -> T {
    let mut operation = pin!(operation);
    let mut ticks = 0;
    loop {
        let ended = server.store.syncs().ended;
        if let Ok(result) = timeout(&server.env, TICK, operation.as_mut()).await {
            report(server, false);
            return result;
        }
        ticks = if server.store.syncs().ended == ended { ticks + 1 } else { 0 };
        report(server, ticks >= STALL_TICKS);
    }
}

/// Waits until a sync ends, if a write needs one. On a hung disk, the kernel's cache may still serve all other calls.
pub(super) async fn next_sync(server: &ChunkShared) {
    let before = server.store.syncs();
    while server.store.syncs().is_waiting() && server.store.syncs().ended == before.ended {
        sleep(&server.env, POLL_PAUSE).await;
    }
}

fn report(server: &ChunkShared, is_stalled: bool) {
    if server.is_stalled.swap(is_stalled, Ordering::Relaxed) != is_stalled {
        server.env.note(Event::DiskStalled { is_stalled });
    }
}
