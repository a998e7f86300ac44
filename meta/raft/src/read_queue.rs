//! The reads that wait until the leader may serve them. Pure.
//!
//! ```text
//!   waiting ──┬── leader lease ────────────────────────────────────────────> served
//!             └── unconfirmed ── quorum replies ──> confirmed ── applied ──> served
//! ```

use std::collections::VecDeque;

pub struct ReadQueue<R> {
    /// Reads that are in no confirmation round.
    pub waiting: Vec<R>,
    /// Reads that wait for quorum confirmation, by ticket.
    pub(super) unconfirmed: VecDeque<(u64, Vec<R>)>,
    /// Reads that can be served once the index is applied.
    confirmed: VecDeque<(u64, Vec<R>)>,
}

impl<R> Default for ReadQueue<R> {
    fn default() -> Self {
        Self { waiting: Vec::new(), unconfirmed: VecDeque::new(), confirmed: VecDeque::new() }
    }
}

impl<R> ReadQueue<R> {
    fn lists(&self) -> impl Iterator<Item = &Vec<R>> {
        let rounds = self.unconfirmed.iter().chain(&self.confirmed).map(|(_, reads)| reads);
        std::iter::once(&self.waiting).chain(rounds)
    }

    pub fn count(&self) -> usize {
        self.lists().map(Vec::len).sum()
    }

    pub fn iter(&self) -> impl Iterator<Item = &R> {
        self.lists().flatten()
    }

    /// Records that a quorum has confirmed leadership for these (ticket, read index) pairs.
    pub fn confirm(&mut self, rounds: &[(u64, u64)]) {
        for (ticket, index) in rounds {
            // Confirming a round also confirms all earlier ones.
            while let Some((_, reads)) = self.unconfirmed.pop_front_if(|(round, _)| *round <= *ticket) {
                self.confirmed.push_back((*index, reads));
            }
        }
    }

    /// Removes the oldest confirmed round, if the state at `applied` may serve it.
    pub fn take_confirmed(&mut self, applied: u64) -> Option<Vec<R>> {
        self.confirmed.pop_front_if(|(index, _)| *index <= applied).map(|(_, reads)| reads)
    }

    pub fn take_all(&mut self) -> impl Iterator<Item = R> + use<R> {
        let Self { waiting, unconfirmed, confirmed } = std::mem::take(self);
        waiting.into_iter().chain(unconfirmed.into_iter().chain(confirmed).flat_map(|(_, reads)| reads))
    }
}
