//! Proposes entries, and tracks their proposers until the entries are applied.

use super::RaftGroup;
use crate::handle::{Denied, Responder};
use crate::machine::StateMachine;
use bytes::Bytes;

pub(super) enum Waiter<P> {
    Command(P),
    Membership(Responder<u64>),
}

impl<M: StateMachine> RaftGroup<M> {
    /// Appends all entries to the log, or returns their proposers. There must be at least one entry, and
    /// none may exceed `entry_bytes_max`.
    pub fn propose(&mut self, entries: Vec<(Bytes, M::Proposer)>) -> Result<(), (Denied, Vec<M::Proposer>)> {
        let (data, proposers): (Vec<Bytes>, Vec<M::Proposer>) = entries.into_iter().unzip();
        // The first entry carries the state hash.
        let mut context = Bytes::from(self.recent_hashes.context());
        let entries = data.into_iter().map(|data| (std::mem::take(&mut context), data)).collect();
        let (now, term) = (self.now(), self.replica.term());
        let first = match self.replica.propose(entries, now) {
            Ok(first) => first,
            Err(refusal) => return Err((self.denied(refusal), proposers)),
        };
        self.compared = self.replica.applied();
        self.waiting
            .extend((first..).zip(proposers).map(|(index, next)| (index, term, Waiter::Command(next))));
        Ok(())
    }

    /// Proposes a no-op that carries the state hash, so that followers check the last entries of an idle group.
    pub(super) fn propose_comparison(&mut self, noop: Bytes) {
        let (applied, context) = (self.replica.applied(), self.recent_hashes.context().into());
        let Ok(index) = self.replica.propose(vec![(context, noop)], self.now()) else { return };
        // The no-op itself needs no comparison.
        let covers_log = index == applied + 1;
        self.compared = if covers_log { index } else { applied };
    }

    /// The proposers whose entries are in the log and not applied yet.
    pub fn proposers(&self) -> impl Iterator<Item = &M::Proposer> {
        self.waiting.iter().filter_map(|(.., waiter)| match waiter {
            Waiter::Command(proposer) => Some(proposer),
            Waiter::Membership(_) => None,
        })
    }

    /// The number of changes in flight, if the state machine has `queued` of them.
    pub fn in_flight(&self, queued: usize) -> usize {
        self.waiting.len() + queued
    }

    /// Is the limit of changes in flight reached? Changes may fill only half of the disk queue, so that a
    /// stalled journal does not block requests that need no journal.
    pub fn is_full(&self, queued: usize) -> bool {
        self.is_full_with_reserve(queued, 0)
    }

    /// Like [`Self::is_full`], but keeps capacity for `reserved` changes free, up to half of each limit.
    pub fn is_full_with_reserve(&self, queued: usize, reserved: usize) -> bool {
        let lower = |limit: usize| limit - reserved.min(limit / 2);
        self.in_flight(queued) >= lower(self.config.requests_max)
            || self.persisting.len() > lower(self.config.persisting_max / 2)
    }
}
