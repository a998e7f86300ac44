//! What the leader has done and heard. The model ticks off the calls and commits that it expects.

use super::Checked;
use mooseng_core::id::{PartId, ServerId};
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{BackupCommand, CommandKind, ModeChange, RebalanceChange, Reply};
use mooseng_net::proto::chunk::{
    DeletePartsRequest, InventoryReply, InventoryRequest, PartOutcome, RebuildPartRequest,
};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const HALF_MILLISECOND: Duration = Duration::from_micros(500);

/// Drops the nanoseconds with which the simulator keeps packets and syncs in order.
pub(super) fn rounded(time: Instant) -> Instant {
    Instant::from_nanos(time.as_nanos() - time.as_nanos() % HALF_MILLISECOND.as_nanos() as u64)
}

#[derive(PartialEq, Debug)]
pub(super) enum Request {
    Inventory(InventoryRequest),
    Delete(DeletePartsRequest),
    Verify(ServerId, PartId),
    Rebuild(RebuildPartRequest),
    Commit(CommandKind),
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) request: Request,
    pub(super) start: Instant,
    pub(super) end: Instant,
    /// `None` after an error, a timeout or a refusal.
    pub(super) outcome: Option<PartOutcome>,
    pub(super) page: InventoryReply,
}

impl Entry {
    pub(super) fn is_done(&self) -> bool {
        self.outcome == Some(PartOutcome::Done)
    }
}

#[derive(Default)]
pub(super) struct Transcript {
    pub(super) entries: Vec<Entry>,
    /// The incarnation that sent each heartbeat.
    pub(super) heartbeats: BTreeMap<(ServerId, Instant), u64>,
    states: BTreeMap<Instant, State>,
}

impl Transcript {
    pub(super) fn start_term(&mut self) {
        self.entries.clear();
        self.heartbeats.clear();
    }

    /// Returns false if a restarted server replays the command.
    pub(super) fn record_command(
        &mut self,
        now: Instant,
        kind: &CommandKind,
        reply: &Reply,
        state: &State,
    ) -> bool {
        if self.states.last_key_value().is_some_and(|(_, last)| last.applied() >= state.applied()) {
            return false;
        }
        self.states.insert(now, state.clone());
        if let CommandKind::ForgetSlices { .. }
        | CommandKind::MovePart { .. }
        | CommandKind::ServerMode { change: ModeChange::CountDown(_), .. }
        | CommandKind::Rebalance(RebalanceChange::Finish { .. })
        | CommandKind::Backup(BackupCommand::Abort { .. } | BackupCommand::Free { .. }) = kind
        {
            let (request, outcome) =
                (Request::Commit(kind.clone()), (*reply == Reply::Done).then_some(PartOutcome::Done));
            self.entries.push(Entry {
                request,
                start: now,
                end: now,
                outcome,
                page: InventoryReply::default(),
            });
        }
        true
    }

    pub(super) fn state_at(&self, time: Instant) -> &State {
        self.states.range(..=time).next_back().expect("a command was applied").1
    }

    /// The time and the incarnation of the server's last heartbeat before `time`.
    pub(super) fn heartbeat(&self, server: ServerId, time: Instant) -> Option<(Instant, u64)> {
        let ((_, at), incarnation) =
            self.heartbeats.range((server, Instant::ZERO)..=(server, time)).next_back()?;
        Some((*at, *incarnation))
    }

    pub(super) fn find(&self, time: Instant, request: &Request) -> Option<usize> {
        self.entries.iter().position(|entry| entry.start == time && entry.request == *request)
    }

    pub(super) fn take(&mut self, time: Instant, request: &Request) -> Checked<Entry> {
        let missing =
            || format!("the model expects {request:?} at {time:?}, but next is {:?}", self.entries.first());
        let at = self.find(time, request).ok_or_else(missing)?;
        Ok(self.entries.remove(at))
    }
}
