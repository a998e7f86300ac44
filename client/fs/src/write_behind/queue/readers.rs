//! Commits a queue for the readers on other mounts, and keeps its delegations.

use super::Queue;
use futures::channel::oneshot;
use mooseng_core::plant;

/// The leader's last request that the queue has taken up.
#[derive(Debug, Default)]
pub(super) struct ReaderFlush {
    number: u64,
    /// The last change when it arrived.
    through: u64,
    /// The request before it, which is complete.
    previous: u64,
}

impl Queue {
    /// Takes up the leader's request, if `number` is not 0. An unfinished one goes first, or a busy queue might finish
    /// none. The receiver resolves when [`Self::flushed_for_readers`] changes.
    pub(crate) fn flush_for_readers(&mut self, number: u64) -> Option<oneshot::Receiver<()>> {
        if number == 0 {
            return None;
        }
        if self.answered >= self.readers.through {
            let through = plant!("reader-overtakes-queue", self.last_number(), self.answered);
            self.readers = ReaderFlush { number, through, previous: self.readers.number };
        }
        if self.answered >= self.readers.through {
            None
        } else {
            self.flush_through(self.readers.through, false)
        }
    }

    /// The last request before whose arrival all changes are committed or lost.
    pub(crate) fn flushed_for_readers(&self) -> u64 {
        if self.answered >= self.readers.through { self.readers.number } else { self.readers.previous }
    }
}
