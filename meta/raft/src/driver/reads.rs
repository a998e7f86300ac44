//! Linearizable reads: served under the leader lease, or after a quorum has confirmed that this replica still
//! leads.

use super::RaftGroup;
use crate::machine::StateMachine;
use crate::read_queue::ReadQueue;
use mooseng_core::event::Event;
use mooseng_core::probe;

/// Max confirmation rounds in flight. Further reads wait for the next round.
const ROUNDS_MAX: usize = 8;

impl<M: StateMachine> RaftGroup<M> {
    /// Starts a confirmation round for the waiting reads, unless the lease covers them.
    pub fn confirm_reads<R>(&mut self, reads: &mut ReadQueue<R>) {
        let needs_round = !reads.waiting.is_empty() && self.leads() && !self.holds_lease();
        if !needs_round || reads.unconfirmed.len() >= ROUNDS_MAX {
            return;
        }
        probe!("lease read refused");
        if let Ok(ticket) = self.replica.read(self.now()) {
            reads.unconfirmed.push_back((ticket, std::mem::take(&mut reads.waiting)));
        }
    }

    /// May the leader reply without a quorum? Call this after reading the state, so that a pause in between
    /// cannot cause a stale reply.
    pub fn holds_lease(&self) -> bool {
        self.replica.holds_lease(self.now())
    }

    /// Reports a valid leader lease as an event, so that oracles can check it even when there are no reads.
    pub(super) fn report_lease(&self) {
        if self.holds_lease() {
            self.note_lease_read();
        }
    }

    /// Reports that the leader serves reads under its lease.
    pub fn note_lease_read(&self) {
        let (group, replica) = (self.replica.group(), self.replica.id());
        let (term, applied) = (self.replica.term(), self.replica.applied());
        self.env.note(Event::LeaseRead { group, replica, term, applied });
    }
}
