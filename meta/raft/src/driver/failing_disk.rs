//! Keeps one hung, slow or full disk from stopping the group.
//!
//! Heartbeats do not wait for the disk, so such a leader would never be replaced. It hands over instead, if the other
//! voters can work without it. A replica whose disk stays hung falls silent, and the group treats it as cut off.
//! A replica whose journal waits for space still answers heartbeats, so that reads continue.
//!
//! Time counts in ticks, so that a pause of the process does not look like a stall of its disk.

use super::RaftGroup;
use crate::machine::StateMachine;
use mooseng_core::event::Event;
use mooseng_core::id::ReplicaId;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::time::Duration;

/// A shorter stall or shortage is not worth a change of leader.
const HAND_OVER_AFTER: Duration = Duration::from_secs(1);
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// For how long a full leader lets growth wait for a successor. Enough for two attempts to hand over.
const GROWTH_WAIT_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct DiskDelays {
    /// For how long this group's writes have waited without an answer from the disk.
    wait: Duration,
    /// For how long they had waited before that, while the disk answered only that it has no space.
    space_wait: Duration,
    /// The journal's count at the last tick.
    space_refusals: u64,
    /// For how long the disk has been full while a majority of the voters had space.
    shortage: Duration,
    /// For how long this replica has led during a shortage. Neither a failed handover nor a new term resets it.
    growth_wait: Duration,
}

impl<M: StateMachine> RaftGroup<M> {
    /// Should refused growth be retried, because a voter with disk space is about to lead?
    pub fn expects_leader_with_space(&self) -> bool {
        self.space.is_full_in_minority() && self.disk_delays.growth_wait < GROWTH_WAIT_MAX
    }

    pub(super) fn is_disk_hung(&self) -> bool {
        self.space.disk.stall() >= HAND_OVER_AFTER
    }

    /// Must the replica ignore Raft messages? It could only pile up their entries in memory.
    pub(super) fn is_disk_stalled(&self) -> bool {
        self.space.disk.stall() >= STALLED_AFTER
    }

    /// Must the replica ignore new entries, because its journal has long been waiting for space?
    pub(super) fn is_journal_full(&self) -> bool {
        self.disk_delays.space_wait >= STALLED_AFTER
    }

    pub(super) fn on_disk_progress(&mut self) {
        self.disk_delays.space_wait = Duration::ZERO;
        self.on_disk_answer();
    }

    fn on_disk_answer(&mut self) {
        self.disk_delays.wait = Duration::ZERO;
        let stays = self.is_disk_stalled() && plant!("stalled-replica-stays-silent", false, true);
        if !stays && self.space.disk.end_stall() >= STALLED_AFTER {
            self.env.note(Event::DiskStalled { is_stalled: false });
        }
    }

    /// Runs once per tick.
    pub(super) fn watch_disk(&mut self, now: Instant) {
        self.watch_space_refusals();
        self.count_growth_wait(now);
        let (tick, DiskDelays { wait, shortage, .. }) = (self.config.group.tick, &mut self.disk_delays);
        *shortage = if self.space.is_full_in_minority() { *shortage + tick } else { Duration::ZERO };
        if self.persisting.len() > 0 {
            // The wait may have begun just before its first tick.
            self.conditions.lock().on_wait(*wait);
            *wait += tick;
            if self.space.disk.extend_stall(*wait) < STALLED_AFTER && *wait >= STALLED_AFTER {
                probe!("a replica with a hung disk falls silent");
                self.env.note(Event::DiskStalled { is_stalled: true });
            }
        }
        if !self.leads() || self.is_fenced() || self.replica.is_handing_over() {
            return;
        }
        if let Some(reason) = self.write_obstacle()
            && self.replica.commits_ahead_of_disk()
            && plant!("leader-with-hung-disk-stays", true, false)
        {
            // Even a voter with a full disk does better.
            let successor = self.ready_successor().or_else(|| self.replica.successor());
            self.hand_over_because(reason, successor, now);
        } else if self.is_slow_leader() && plant!("leader-with-slow-disk-stays", true, false) {
            self.hand_over_because("its disk is slow", self.ready_successor(), now);
        } else if self.disk_delays.shortage >= HAND_OVER_AFTER {
            self.hand_over_because("its disk is nearly full", self.ready_successor(), now);
        } else if self.is_leader_without_keys() {
            let is_fit = |voter: &ReplicaId| self.has_keys(*voter) && self.replica.has_committed_log(*voter);
            let successor = self.successors().into_iter().find(is_fit);
            self.hand_over_because("its master key does not open all keys", successor, now);
        }
    }

    fn count_growth_wait(&mut self, now: Instant) {
        let is_successor = |leader: ReplicaId| leader != self.replica.id() && !self.peers.is_full(leader);
        if !self.space.is_full() || self.replica.live_leader(now).is_some_and(is_successor) {
            self.disk_delays.growth_wait = Duration::ZERO;
        } else if self.leads() && self.space.is_full_in_minority() {
            self.disk_delays.growth_wait += self.config.group.tick;
        }
    }

    fn watch_space_refusals(&mut self) {
        let (refusals, delays) = (self.journal.space_refusals(), &mut self.disk_delays);
        let is_refused = std::mem::replace(&mut delays.space_refusals, refusals) != refusals;
        // A refusal from before the wait does not show that the disk still answers.
        if is_refused && !delays.wait.is_zero() {
            delays.space_wait += delays.wait;
            self.on_disk_answer();
        }
    }

    /// Why this leader's writes wait, if that is worth a change of leader.
    fn write_obstacle(&self) -> Option<&'static str> {
        let DiskDelays { wait, space_wait, .. } = self.disk_delays;
        if space_wait.is_zero() {
            return (self.is_disk_hung() && self.are_other_disks_faster())
                .then_some("its disk does not answer");
        }
        // Journals often fill up together. Then no successor can be elected, and an attempt would stop reads.
        let others_keep_up = self.replica.committed() == self.replica.last();
        (others_keep_up && space_wait + wait >= HAND_OVER_AFTER).then_some("its journal waits for space")
    }

    /// A transfer blocks changes, so it must not wait for a voter that is behind.
    fn ready_successor(&self) -> Option<ReplicaId> {
        self.successors().into_iter().find(|voter| self.replica.has_committed_log(*voter))
    }

    fn hand_over_because(&mut self, reason: &str, successor: Option<ReplicaId>, now: Instant) {
        if successor.is_some_and(|successor| self.hand_over_to(successor, now).is_ok()) {
            probe!("a leader with a failing disk hands over");
            self.disk_delays.shortage = Duration::ZERO;
            let group = self.replica.group();
            self.env.note(Event::Note(format!("{group}: this server hands over, because {reason}")));
        }
    }
}
