//! Keeps the requests of one long append in order.
//!
//! The kernel runs one append to a file at a time, but sends the requests of an asynchronous one in parallel. Their
//! offsets may be outdated, but show their order.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Max wait for an earlier request that another thread may have read, and not registered yet.
const ARRIVAL_MAX: Duration = Duration::from_secs(1);

/// The requests in flight, by file and offset. The value says that the request before it has ended.
#[derive(Clone, Default)]
pub(super) struct AppendOrder(watch::Sender<BTreeMap<(u64, u64), bool>>);

/// Keeps a request in flight.
pub(super) struct AppendPiece {
    order: AppendOrder,
    file: u64,
    bytes: Range<u64>,
}

impl AppendOrder {
    pub(super) fn begin(&self, file: u64, bytes: Range<u64>) -> AppendPiece {
        self.0.send_modify(|pieces| _ = pieces.insert((file, bytes.start), false));
        AppendPiece { order: self.clone(), file, bytes }
    }

    /// Waits until the earlier requests have ended. `follows_gap`: one of them may not have arrived yet.
    pub(super) async fn wait_for_turn(&self, file: u64, offset: u64, follows_gap: bool) {
        let mut pieces = self.0.subscribe();
        if follows_gap {
            let _ =
                timeout(ARRIVAL_MAX, pieces.wait_for(|pieces| pieces.get(&(file, offset)) != Some(&false)))
                    .await;
        }
        let _ = pieces.wait_for(|pieces| pieces.range((file, 0)..(file, offset)).next().is_none()).await;
    }
}

impl Drop for AppendPiece {
    fn drop(&mut self) {
        self.order.0.send_modify(|pieces| {
            pieces.remove(&(self.file, self.bytes.start));
            pieces.entry((self.file, self.bytes.end)).and_modify(|is_next| *is_next = true);
        });
    }
}
