//! Tells the leader which recalled leases come back, and which still wait for their write-back.

use super::{CacheTable, RETURN_MAX, Recall};
use mooseng_core::lease::{Poll, STORING_MAX};
use mooseng_core::time::Instant;
use std::time::Duration;

/// A write-back counts as moving for this long. It outlasts the pause between two polls.
const STORING_FOR: Duration = Duration::from_secs(3);

impl CacheTable {
    pub(super) fn return_at(&self, recall: &Recall) -> Instant {
        self.stored_at.unwrap_or_default().clamp(recall.at, recall.at + STORING_MAX) + RETURN_MAX
    }

    /// Builds the next poll request, without [`Self::offer_unused`].
    pub fn poll(&self, now: Instant) -> Poll {
        let claims = self.claims.as_ref().filter(|claims| now < claims.until);
        let overdue = self.recalled.iter().filter(|(_, recall)| now >= self.return_at(recall));
        let overdue = overdue.map(|(inode, _)| inode);
        Poll {
            epoch: self.leases.epoch,
            acknowledged: self.leases.acknowledged,
            given_up: self.given_up,
            received: self.received,
            returned: self.returned.iter().chain(overdue).copied().collect(),
            flushing: self.flushing.difference(&self.returned).copied().collect(),
            flushed: self.queue.flushed_for_readers(),
            is_storing: self.stored_at.is_some_and(|at| now < at + STORING_FOR),
            unused: Vec::new(),
            claims: claims.map(|claims| claims.inodes.clone()),
        }
    }
}
