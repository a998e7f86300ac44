//! Holds back the proposals of a group for the barrier of a backup or a snapshot. A pause only lets the barrier succeed;
//! a comparison of hashes protects it.

use crate::request::NO_MEMORY;
use crate::{FileStateMachine, Proposal};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::time::Instant;
use mooseng_core::{limit, plant};
use mooseng_meta_raft::handle::{Denied, Responder};
use mooseng_meta_state::command::{CommandKind, GroupCommand, Reply};
use mooseng_meta_state::snapshots::SnapshotCommand;
use mooseng_net::memory::MemoryLevel;
use mooseng_net::rpc::Code;
use std::time::Duration;

/// The pause ends by itself, because the operator's program or the root group's leader may die.
const BARRIER_PAUSE_MAX: Duration = Duration::from_secs(1);

const NO_DISK_SPACE: Denied =
    Denied::Refused(Code::NoSpace, "the metadata servers are low on disk space; see `mooseng status`");

/// What a leader does for a snapshot's barrier, apart from logging it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BarrierStep {
    /// Fails if no barrier should start now.
    Check,
    /// Refuses new `Prepare`s, and replies once the group has no intent.
    Drain(SnapshotNumber),
    /// Ends the pause. Fails unless the records are still those of the barrier's entry.
    End(SnapshotNumber),
}

#[derive(Default)]
pub(crate) struct Barriers {
    /// The latest end of the pause for a backup.
    pub(crate) backup_until: Option<Instant>,
    snapshot: Option<SnapshotBarrier>,
    /// The last barrier of a snapshot that this replica has applied, and the hash of the records right after it.
    applied: Option<(SnapshotNumber, u128)>,
}

struct SnapshotBarrier {
    number: SnapshotNumber,
    until: Instant,
    /// Gets its reply once the group has no intent.
    drain: Option<Responder<()>>,
    is_paused: bool,
}

impl Barriers {
    pub(crate) fn is_idle(&self) -> bool {
        self.backup_until.is_none() && self.snapshot.is_none()
    }

    pub(crate) fn refuses_prepares(&self) -> bool {
        self.snapshot.is_some()
    }
}

fn is_backup_barrier(proposal: &Proposal) -> bool {
    matches!(proposal.kind, CommandKind::Groups(GroupCommand::Barrier { .. }))
}

fn busy(why: &str) -> Result<(), Denied> {
    Err(Denied::Unavailable(why.into()))
}

impl FileStateMachine {
    pub(super) fn is_paused(&self) -> bool {
        let Barriers { backup_until, snapshot, .. } = &self.barriers;
        backup_until.is_some() || snapshot.as_ref().is_some_and(|barrier| barrier.is_paused)
    }

    /// A backup's barrier ends any pause. With a snapshot, each could pause some groups and wait for the others, and only
    /// the snapshot is retried. The pause of a failed backup would fail the next one, whose entry would then pause again.
    pub(super) fn yield_to_backup(&mut self) {
        if self.proposals.iter().any(is_backup_barrier) {
            self.barriers.snapshot = None;
            plant!("barrier-waits-behind-a-pause", self.barriers.backup_until = None, ());
        }
    }

    /// Takes the next batch of proposals. A barrier is its last one, and begins the pause.
    pub(super) fn take_proposals(&mut self) -> Vec<Proposal> {
        self.hold_back_for_move();
        let mut batch = std::mem::take(&mut self.proposals);
        if let Some(position) = batch.iter().position(is_backup_barrier) {
            self.proposals = batch.split_off(position + 1);
            self.barriers.backup_until = Some(self.group.now() + limit!(BARRIER_PAUSE_MAX, Duration::ZERO));
        } else if let Some(barrier) = &mut self.barriers.snapshot
            && let entry = CommandKind::from(SnapshotCommand::Barrier(barrier.number))
            && let Some(position) = batch.iter().position(|proposal| proposal.kind == entry)
            && !self.group.env.buggify("a snapshot's pause ends at once")
        {
            self.proposals = batch.split_off(position + 1);
            barrier.until = self.group.now() + BARRIER_PAUSE_MAX;
            barrier.is_paused = true;
        }
        batch
    }

    /// Ends overdue barriers, and reports the end of a drain.
    pub(super) fn resume_barriers(&mut self) {
        self.barriers
            .backup_until
            .take_if(|until| self.group.now() >= *until && plant!("barrier-waits-for-its-end", true, false));
        let Some(barrier) = &mut self.barriers.snapshot else { return };
        let is_drained =
            self.group.state.transactions.intents_table().is_empty() && !self.transactions.is_preparing();
        let is_drained = plant!("barrier-ignores-intents", is_drained, true);
        let is_overdue = self.group.now() >= barrier.until;
        if let Some(reply) = barrier.drain.take_if(|_| is_drained || is_overdue) {
            let _ =
                reply.send(if is_drained { Ok(()) } else { busy("a change across groups has not ended") });
        }
        if is_overdue {
            self.barriers.snapshot = None;
        }
    }

    pub(super) fn on_barrier_step(&mut self, step: BarrierStep, reply: Responder<()>) {
        let result = match step {
            _ if !self.group.is_ready_leader() => Err(self.group.not_leader()),
            BarrierStep::End(number) => self.end_snapshot_barrier(number),
            _ if self.barriers.backup_until.is_some() => busy("a backup is beginning"),
            BarrierStep::Check if self.memory_level() >= MemoryLevel::NearlyFull => {
                Err(if self.expects_memory_from_trash() { Denied::Overloaded } else { NO_MEMORY })
            }
            BarrierStep::Check if self.group.is_short_of_space() => {
                let waits = self.expects_disk_space();
                Err(if waits { Denied::Overloaded } else { NO_DISK_SPACE })
            }
            BarrierStep::Check if self.is_saving_first() => busy("it is saving a large file for a snapshot"),
            BarrierStep::Check => Ok(()),
            BarrierStep::Drain(number) if number <= self.group.state.undo.snapshot_numbers(None).current => {
                busy("it has passed this barrier")
            }
            BarrierStep::Drain(number) => {
                let until = self.group.now() + BARRIER_PAUSE_MAX;
                let barrier = SnapshotBarrier { number, until, drain: Some(reply), is_paused: false };
                self.barriers.snapshot = Some(barrier);
                return;
            }
        };
        let _ = reply.send(result);
    }

    fn end_snapshot_barrier(&mut self, number: SnapshotNumber) -> Result<(), Denied> {
        self.barriers.snapshot.take_if(|barrier| barrier.number == number);
        let is_unchanged = self.barriers.applied == Some((number, self.group.state.tables_sum()));
        if plant!("barrier-does-not-compare-hashes", is_unchanged, true) {
            return Ok(());
        }
        busy("it did not pause together with the other groups")
    }

    /// Must follow each applied entry.
    pub(super) fn follow_snapshots(&mut self, kind: &CommandKind, reply: &Reply) {
        let (CommandKind::Groups(GroupCommand::Snapshots(command)), Reply::Done) = (kind, reply) else {
            return;
        };
        match command {
            SnapshotCommand::Barrier(number) => {
                self.barriers.applied = Some((*number, self.group.state.tables_sum()))
            }
            _ => self.known_groups.observe(&self.group.state),
        }
    }
}
