//! The stray parts that wait for their deletion. Pure, and not replicated: a new leader's inventories find them again.
//!
//! A stray is a part of a live slice on a server that it is not assigned to. It has been moved, or is left over from a
//! write, or was just rebuilt and its location is not committed yet. So the leader takes these steps, in this order:
//!
//! 1. It gets the server's *mark*: the number of its replies to rebuilds so far.
//! 2. It skips the slices that it is rebuilding.
//! 3. It confirms its leadership, and skips the parts that the current state assigns to the server.
//! 4. It sends the deletion with the mark. The server keeps each part with which it has replied to a rebuild since.
//!
//! This is safe because only the leader that ordered a rebuild commits the location, in that term and after the reply:
//! - The reply came before the mark: the proposal is in the state or never will be, or step 2 skips the slice.
//! - A later leader ordered the rebuild: it was elected after step 3, so the reply comes after the mark.
//! - The reply comes after the deletion: the server has rebuilt the part again.

use mooseng_core::id::{PartId, ServerId};
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, BTreeSet};

/// A later inventory finds the parts that do not fit.
pub(super) const STRAYS_MAX: usize = 1 << 18;

#[derive(Debug, Default)]
pub struct StrayQueue {
    due: BTreeMap<(ServerId, PartId), Instant>,
    order: BTreeSet<(Instant, ServerId, PartId)>,
}

impl StrayQueue {
    /// Adds a part that an inventory has found, unless it is waiting already.
    pub fn found(&mut self, server: ServerId, part: PartId, due: Instant) {
        if self.due.len() < STRAYS_MAX && !self.due.contains_key(&(server, part)) {
            self.due.insert((server, part), due);
            self.order.insert((due, server, part));
        }
    }

    /// Adds a part that has just lost its assignment. Clients may still read it, so it starts to wait anew.
    pub fn moved(&mut self, server: ServerId, part: PartId, due: Instant) {
        self.remove(server, part);
        self.found(server, part, due);
    }

    /// Puts off a part that cannot be deleted yet. Such parts leave half of the queue to the others.
    pub fn retry(&mut self, server: ServerId, part: PartId, due: Instant) {
        let earliest = self.due.get(&(server, part)).map_or(due, |before| due.max(*before));
        self.remove(server, part);
        if self.due.len() < STRAYS_MAX / 2 {
            self.found(server, part, earliest);
        }
    }

    pub fn remove(&mut self, server: ServerId, part: PartId) {
        if let Some(due) = self.due.remove(&(server, part)) {
            self.order.remove(&(due, server, part));
        }
    }

    /// Up to `parts_max` parts that are due, the oldest first. They stay in the queue.
    pub fn due(&self, now: Instant, parts_max: usize) -> BTreeMap<ServerId, Vec<PartId>> {
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        for (_, server, part) in self.order.iter().take_while(|(due, ..)| *due <= now).take(parts_max) {
            parts.entry(*server).or_default().push(*part);
        }
        parts
    }
}
