//! Ticks, the leader's periodic work, and membership changes.

use super::{ChangeInfo, Driver, Proposal, Waiter};
use crate::command::CommandKind;
use crate::group::handle::{ClientState, Denied, MemberRequest, Responder};
use crate::group::members::Change;
use crate::group::replica::Refusal;
use bytes::Bytes;
use futures::channel::oneshot;
use mooseng_core::env::Env;
use mooseng_core::event::Event;
use mooseng_core::id::ReplicaId;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use raft::eraftpb::ConfChangeTransition;
use std::cell::Cell;

/// Max session or inode ids in one command.
const COMMAND_IDS_MAX: usize = 1_024;
/// Upper bound on the encoded size of one id.
const ID_BYTES_MAX: usize = 16;
/// One command expires no further sessions once their cached replies and slices reach this count.
const SESSION_RECORDS_MAX: usize = 4_096;
/// Housekeeping rounds after which orphans that still exist are proposed for collection again.
const REPROPOSE_ROUNDS: u64 = 32;
/// Buggify skips at most one in this many ticks.
const SKIP_ONE_IN: u64 = 5;
/// Interval at which buggify may force a leadership transfer.
const TRANSFER_TICKS: u64 = 32;

impl<E: Env> Driver<E> {
    pub(super) fn tick(&mut self) {
        self.ticks += 1;
        if self.ticks.is_multiple_of(SKIP_ONE_IN) && self.env.buggify("tick left out") {
            return;
        }
        let now = self.now();
        if now > self.last_tick + self.config.group.pause_threshold() {
            self.contacts.wake(now);
        }
        self.smooth = now.min(self.smooth + self.config.group.tick * 2);
        self.last_tick = now;
        self.replica.tick(now);
        self.inquire();
        self.update_space();
        if self.replica.leads().is_none() {
            return;
        }
        self.report_lease();
        self.tick_leases();
        self.tick_lock_waits();
        if self.ticks.is_multiple_of(self.config.housekeeping_ticks) {
            // Also before the leader can commit: a majority may be waiting for a snapshot.
            self.offer_again();
            // A proposed deletion may have been refused.
            self.deletion.in_flight = self.deletion.in_flight.saturating_sub(1);
            if self.replica.is_ready_leader() {
                self.expire_sessions();
                self.disable_idle_caching();
                self.collect_orphans();
                self.advance_membership();
            }
        }
        let compares = self.ticks.is_multiple_of(self.config.compare_ticks) && !self.is_full();
        if compares && self.compared < self.replica.applied() {
            self.propose_own(CommandKind::Noop);
        }
        let random =
            self.ticks.is_multiple_of(TRANSFER_TICKS) && self.env.buggify("leader hands over for no reason");
        // A leader whose lease is about to expire may already be partitioned.
        let expiring =
            self.replica.lease_expires_soon(now) && self.env.buggify("leader hands over as its lease fades");
        let planted = plant!("needless-leader-transfer", false, self.ticks.is_multiple_of(TRANSFER_TICKS));
        if random || expiring || planted {
            self.hand_over();
        }
    }

    /// Queues an internal command, whose reply is discarded.
    pub(super) fn propose_own(&mut self, kind: CommandKind) {
        let (reply, _) = oneshot::channel();
        let (client, change) = (ClientState::default(), ChangeInfo::UNTRACKED);
        self.proposals.push(Proposal { kind, client, change, reply, arrived: self.now() });
    }

    /// Is the limit of changes in flight reached? Changes may fill only half of the disk queue, so that a
    /// stalled journal does not block requests that need no journal.
    pub(super) fn is_full(&self) -> bool {
        self.in_flight() >= self.config.requests_max || self.persisting.len() > self.config.persisting_max / 2
    }

    pub(super) fn in_flight(&self) -> usize {
        self.waiting.len() + self.proposals.len() + self.leasing.parked()
    }

    /// Max ids that fit in one command.
    pub(super) fn ids_per_command(&self) -> usize {
        (self.config.group.entry_bytes_max() / ID_BYTES_MAX).clamp(1, COMMAND_IDS_MAX)
    }

    fn expire_sessions(&mut self) {
        if self.is_full() {
            return;
        }
        let now = self.now();
        let records = Cell::new(0);
        let sessions = self.contacts.expire(now, self.ids_per_command(), |session| {
            // Skip sessions that may still serve from their cache. Also bound the records that one entry
            // deletes.
            if self.leasing.table.is_alive(session, now) || records.get() >= SESSION_RECORDS_MAX {
                return true;
            }
            records.set(records.get() + self.state.records_of(session));
            false
        });
        if !sessions.is_empty() {
            probe!("sessions expire");
            self.propose_own(CommandKind::ExpireSessions { sessions });
        }
    }

    fn disable_idle_caching(&mut self) {
        if self.is_full() {
            return;
        }
        let sessions = self.leasing.table.begin_disable(self.now(), self.ids_per_command());
        if plant!("caching-never-disabled", !sessions.is_empty(), false) {
            probe!("caching disabled for idle sessions");
            self.propose_own(CommandKind::SetCaching { sessions, caches: false });
        }
    }

    fn collect_orphans(&mut self) {
        if self.is_full() {
            return;
        }
        let now = self.now();
        let ids_max = self.ids_per_command();
        let (state, leases) = (&self.state, &mut self.leasing.table);
        self.opens.forget_collected(|inode| state.is_orphan(inode));
        let orphans = plant!("orphan-kept-for-ever", state.orphans_from(None), {
            state.orphans_from(state.orphans_from(None).next())
        });
        // Clients may serve an orphan from their cache until its leases are recalled.
        let orphans = orphans.filter(|orphan| leases.is_idle() || leases.is_free(*orphan, now));
        let mut free = self.opens.begin_collect(orphans, ids_max);
        if free.is_empty() && self.ticks.is_multiple_of(self.config.housekeeping_ticks * REPROPOSE_ROUNDS) {
            // The proposal may have been refused. Applying it twice is harmless.
            free.extend(self.opens.collecting().take(ids_max));
        }
        if !free.is_empty() {
            self.propose_own(CommandKind::Collect { orphans: free });
        }
    }

    fn advance_membership(&mut self) {
        let Some(change) = self.replica.next_change() else { return };
        let now = self.now();
        // Exercises the rare case in which another leader has to leave the joint configuration.
        let explicit = change != Change::LeaveJoint && self.env.buggify("joint configuration left by hand");
        let leave = if explicit { ConfChangeTransition::Explicit } else { ConfChangeTransition::Auto };
        let proposed = self.replica.propose_change_with(&change, leave, now).is_ok();
        if proposed && matches!(change, Change::Promote { .. }) {
            probe!("learner promoted");
        }
        if proposed && change == Change::LeaveJoint {
            probe!("leaving the joint configuration proposed");
        }
    }

    fn hand_over(&mut self) {
        let now = self.now();
        if let Some(successor) = self.replica.successor()
            && self.hand_over_to(successor, now).is_ok()
        {
            probe!("leadership handed over");
        }
    }

    pub(super) fn hand_over_to(&mut self, target: ReplicaId, now: Instant) -> Result<(), Refusal> {
        self.replica.transfer(target, now)?;
        let (group, replica, term) = (self.replica.group(), self.replica.id(), self.replica.term());
        self.env.note(Event::HandingOver { group, replica, term, target });
        Ok(())
    }

    pub(super) fn change_members(&mut self, request: MemberRequest, reply: Responder<u64>) {
        if self.is_full() {
            return drop(reply.send(Err(Denied::Overloaded)));
        }
        let change = match request {
            MemberRequest::Admit(newcomer) => match self.replica.members().admit(newcomer) {
                Some(change) => change,
                None => return self.confirm(reply),
            },
            MemberRequest::Remove(replica) if self.replica.members().get(replica).is_none() => {
                return self.confirm(reply);
            }
            MemberRequest::Remove(replica) => Change::Remove(replica),
        };
        let (now, term) = (self.now(), self.replica.term());
        if !self.replica.is_ready_leader() && self.replica.leads().is_some() {
            return drop(reply.send(Err(Denied::Overloaded)));
        }
        match self.replica.propose_change(&change, now) {
            Ok(index) => self.waiting.push_back((index, term, Waiter::Membership(reply))),
            Err(refusal) => drop(reply.send(Err(self.denied(refusal)))),
        }
    }

    /// Confirms that the membership is already as requested. Committing a no-op proves that this leader's
    /// view was current.
    fn confirm(&mut self, reply: Responder<u64>) {
        let entry = (Bytes::new(), self.stamp(CommandKind::Noop));
        let (now, term) = (self.now(), self.replica.term());
        match self.replica.propose(vec![entry], now) {
            Ok(index) => self.waiting.push_back((index, term, Waiter::Membership(reply))),
            Err(refusal) => drop(reply.send(Err(self.denied(refusal)))),
        }
    }
}
