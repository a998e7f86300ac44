//! Appends whose data go to chunk servers. Each joins the queue at once, and no batch passes it before its upload ends.

use super::{QUEUED_BYTES_MAX, Queue, Queued};
use crate::write_behind::Obstacle;
use futures::channel::oneshot;
use mooseng_core::delegation::{LocalAction, LocalAppend, LocalChange};
use mooseng_core::extent::NewSlice;
use mooseng_core::id::SliceId;
use mooseng_core::time::Instant;
use mooseng_core::{limit, plant};
use std::time::Duration;

/// Max bytes of such appends in a queue.
const UPLOAD_BYTES_MAX: u64 = 32 << 20;
/// How long a change waits for others to share its batch while there are such appends. They arrive slowly.
pub(super) const UPLOAD_BATCH_DELAY: Duration = Duration::from_millis(50);
/// If the queue lags by this much, a growing file leaves it. The group's other changes would wait behind its data.
const LAG_MAX: Duration = Duration::from_millis(500);

fn stored_append(change: &LocalChange) -> Option<&LocalAppend> {
    match &change.action {
        LocalAction::Append(append) if !append.is_inline() => Some(append),
        _ => None,
    }
}

impl Queued {
    pub(super) fn upload_bytes(&self) -> u64 {
        stored_append(&self.change).map_or(0, LocalAppend::length)
    }

    /// Are all its data in the change itself, or on chunk servers?
    pub(super) fn is_ready(&self) -> bool {
        stored_append(&self.change)
            .is_none_or(|append| append.slices.iter().all(|info| !info.parts.is_empty()))
    }

    /// The change for a batch. `None` ends the batch, because a later change may rely on these data.
    pub(super) fn for_batch(&self) -> Option<LocalChange> {
        let Some(append) = stored_append(&self.change) else { return Some(self.change.clone()) };
        let action = LocalAction::Append(append.as_sent());
        plant!("batch-precedes-upload", self.is_ready(), true)
            .then(|| LocalChange { action, ..self.change.clone() })
    }
}

impl Queue {
    /// The bytes that the queue keeps for uploads and late commits.
    pub(crate) fn upload_bytes(&self) -> u64 {
        self.upload_bytes
    }

    fn upload_bytes_max(&self) -> u64 {
        // The queues of all mounts should fit into the margin of an owner's quota.
        if self.near_limit.is_some() { QUEUED_BYTES_MAX as u64 } else { limit!(UPLOAD_BYTES_MAX, 100_000) }
    }

    pub(super) fn uploads_fill_batch(&self) -> bool {
        self.upload_bytes >= self.upload_bytes_max() / 2
    }

    /// Checks the limits on uploads for a new change.
    pub(super) fn admit_upload(&self, change: &LocalChange, now: Instant) -> Result<(), Obstacle> {
        let Some(append) = stored_append(change) else { return Ok(()) };
        let lags = self.changes.front().is_some_and(|head| now >= head.at + LAG_MAX);
        if append.length() > self.upload_bytes_max() || (lags && append.offset > 0) {
            return Err(Obstacle::Synchronous);
        }
        if self.upload_bytes + append.length() > self.upload_bytes_max() {
            return Err(Obstacle::QueueFull);
        }
        Ok(())
    }

    /// Lets an upload wait for others, unless a batch is due. The receiver resolves when all of them start.
    pub(crate) fn hold_upload(&mut self, now: Instant) -> Option<oneshot::Receiver<()>> {
        if self.is_due(now) {
            return None;
        }
        let (start, started) = oneshot::channel();
        self.held_uploads.push(start);
        Some(started)
    }

    pub(crate) fn start_uploads(&mut self) {
        self.held_uploads.clear();
    }

    /// The upload that begins with this slice has ended. `None`: it has failed.
    pub(crate) fn on_uploaded(&mut self, first: SliceId, stored: Option<&[NewSlice]>) {
        for queued in &mut self.changes {
            if let LocalAction::Append(append) = &mut queued.change.action
                && append.slices.first().is_some_and(|info| info.slice == first)
            {
                match stored {
                    Some(slices) => append.slices = slices.to_vec(),
                    None => queued.has_failed = true,
                }
                self.wake = None;
                return;
            }
        }
    }
}
