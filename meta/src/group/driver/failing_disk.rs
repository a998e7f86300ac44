//! Keeps one hung or full disk from stopping the group.
//!
//! Heartbeats do not wait for the disk, so such a leader would never be replaced. It hands over instead, if the other
//! voters can work without it. A replica whose disk stays hung falls silent, and the group treats it as cut off.
//!
//! Time counts in ticks, so that a pause of the process does not look like a stall of its disk.

use super::RaftGroup;
use crate::group::machine::StateMachine;
use mooseng_core::env::Env;
use mooseng_core::event::Event;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::time::Duration;

/// A shorter stall or shortage is not worth a change of leader.
const HAND_OVER_AFTER: Duration = Duration::from_secs(1);
const STALLED_AFTER: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct DiskDelays {
    /// For how long writes have waited without any becoming durable.
    stall: Duration,
    /// For how long the disk has been full while a majority of the voters had space.
    shortage: Duration,
}

impl<M: StateMachine> RaftGroup<M> {
    /// Must the replica ignore Raft messages? It could only pile up their entries in memory.
    pub(super) fn is_disk_stalled(&self) -> bool {
        self.disk_delays.stall >= STALLED_AFTER
    }

    pub(super) fn on_disk_progress(&mut self) {
        if self.is_disk_stalled() {
            self.env.note(Event::DiskStalled { is_stalled: false });
        }
        if plant!("stalled-replica-stays-silent", true, !self.is_disk_stalled()) {
            self.disk_delays.stall = Duration::ZERO;
        }
    }

    /// Runs once per tick.
    pub(super) fn watch_disk(&mut self, now: Instant) {
        let (tick, was_stalled) = (self.config.group.tick, self.is_disk_stalled());
        let DiskDelays { stall, shortage } = &mut self.disk_delays;
        if self.persisting.len() > 0 {
            *stall += tick;
        }
        *shortage = if self.space.is_full_in_minority() { *shortage + tick } else { Duration::ZERO };
        let is_slow = *stall >= HAND_OVER_AFTER && self.replica.commits_ahead_of_disk();
        let is_full = *shortage >= HAND_OVER_AFTER;
        if self.is_disk_stalled() && !was_stalled {
            probe!("a replica with a hung disk falls silent");
            self.env.note(Event::DiskStalled { is_stalled: true });
        }
        if is_slow && plant!("leader-with-hung-disk-stays", true, false) {
            self.hand_over_because("its disk does not answer", now);
        } else if is_full {
            self.hand_over_because("its disk is nearly full", now);
        }
    }

    fn hand_over_because(&mut self, reason: &str, now: Instant) {
        if self.is_fenced() || self.replica.is_handing_over() {
            return;
        }
        // A transfer blocks changes, so it must not wait for a voter that is behind.
        let successor = self.successors().into_iter().find(|voter| self.replica.has_committed_log(*voter));
        if successor.is_some_and(|successor| self.hand_over_to(successor, now).is_ok()) {
            probe!("a leader with a failing disk hands over");
            self.disk_delays.shortage = Duration::ZERO;
            self.env.note(Event::Note(format!(
                "{}: this server hands over, because {reason}",
                self.replica.group()
            )));
        }
    }
}
