//! The leader's side of a slot move: it frees the slots of leases and intents, pauses, and proposes the release.
//!
//! The pause holds back all proposals of the group, because any of them might change the slots. Reads continue. Nothing
//! of this is logged, so the next leader simply serves the slots.

use crate::FileStateMachine;
use crate::leases::leasing::ChangeInfo;
use crate::request::ChangeReply;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::time::Instant;
use mooseng_core::{limit, plant};
use mooseng_meta_raft::handle::{Denied, Responder};
use mooseng_meta_state::command::{CommandKind, GroupCommand, Reply, SlotCommand};
use mooseng_meta_state::{Item, MoveId, MoveOutcome, SlotSet, State};
use std::collections::BTreeSet;
use std::time::Duration;

/// Max time for the intents to end and for the target to log the last edits. A client's attempt lasts a little longer.
pub const PAUSE_MAX: Duration = Duration::from_millis(250);
/// Max sessions that a release names. With more, all sessions of the target report their open files.
const SESSIONS_MAX: usize = 32;

/// The steps of a handover, in order.
pub enum HandoverStep {
    /// Changes nothing.
    View(Responder<HandoverView>),
    /// Recalls the leases, and grants no more. The reply is `None` while a client still has one.
    Recall(Responder<Option<HandoverView>>),
    /// The reply comes once the state no longer changes.
    Pause(Responder<HandoverView>),
    Release {
        hash: u128,
        reply: Responder<ChangeReply>,
    },
}

pub struct HandoverView {
    pub state: State,
    /// The sessions that have locks or pending slices in the slots, or may have files open there.
    pub sessions: BTreeSet<SessionId>,
}

pub(crate) struct Handover {
    id: MoveId,
    slots: SlotSet,
    phase: Phase,
}

enum Phase {
    Recalling,
    /// No new intents. Proposals are held back unless the slots have intents, which need the log to end.
    Draining {
        until: Instant,
        reply: Responder<HandoverView>,
    },
    Paused {
        until: Instant,
    },
    Releasing,
}

impl HandoverStep {
    pub(crate) fn refuse(self, denied: Denied) {
        match self {
            Self::View(reply) | Self::Pause(reply) => drop(reply.send(Err(denied))),
            Self::Recall(reply) => drop(reply.send(Err(denied))),
            Self::Release { reply, .. } => drop(reply.send(Err(denied))),
        }
    }
}

fn too_slow() -> Denied {
    Denied::Unavailable("the slots could not be handed over within the pause".into())
}

impl FileStateMachine {
    pub(crate) fn hand_over(&mut self, id: MoveId, step: HandoverStep) {
        let Some(departure) = self.group.state.pending_departure(id).filter(|_| self.group.is_ready_leader())
        else {
            return step.refuse(Denied::Uncertain);
        };
        let (slots, now) = (departure.slots(), self.group.now());
        if let HandoverStep::View(reply) = step {
            return drop(reply.send(Ok(self.handover_view(&slots))));
        }
        let phase = self.handover.take().map_or(Phase::Recalling, |handover| handover.phase);
        let is_free = plant!("leases-survive-slot-move", self.leasing.table.recall_slots(&slots, now), true);
        let phase = match (step, phase) {
            (HandoverStep::Recall(reply), phase) => {
                let _ = reply.send(Ok(is_free.then(|| self.handover_view(&slots))));
                phase
            }
            (HandoverStep::Pause(reply), Phase::Recalling) if is_free => {
                Phase::Draining { until: now + PAUSE_MAX, reply }
            }
            (HandoverStep::Release { hash, reply }, Phase::Paused { .. }) if is_free => {
                let sessions = Vec::from_iter(self.opens.sessions_in(&slots));
                let sessions = (sessions.len() <= limit!(SESSIONS_MAX, 1)).then_some(sessions);
                let entry = self.stamp(SlotCommand::Release { id, hash, sessions }.into());
                let proposed = self.group.propose(vec![(entry, (reply, ChangeInfo::default()))]);
                if proposed.is_ok() { Phase::Releasing } else { Phase::Recalling }
            }
            (step, phase) => {
                step.refuse(too_slow());
                phase
            }
        };
        self.handover = Some(Handover { id, slots, phase });
    }

    fn handover_view(&self, slots: &SlotSet) -> HandoverView {
        let (state, mut sessions) = (self.group.state.clone(), self.opens.sessions_in(slots));
        plant!("locks-do-not-move", sessions.extend(state.sessions_in(slots)), ());
        HandoverView { state, sessions }
    }

    /// Completes the pause once the log is applied, or ends one that takes too long.
    pub(crate) fn resume_handover(&mut self) {
        let is_still =
            self.is_paused_for_move() && self.group.replica().applied() == self.group.replica().last();
        let Some(mut handover) = self.handover.take() else { return };
        let now = self.group.now();
        handover.phase = match handover.phase {
            Phase::Draining { until, reply } if now >= until => {
                let _ = reply.send(Err(too_slow()));
                Phase::Recalling
            }
            Phase::Draining { until, reply } if is_still => {
                let _ = reply.send(Ok(self.handover_view(&handover.slots)));
                Phase::Paused { until }
            }
            Phase::Paused { until } if now >= until => Phase::Recalling,
            phase => phase,
        };
        self.handover = Some(handover);
    }

    /// Must proposals wait?
    pub(crate) fn is_paused_for_move(&self) -> bool {
        let (Some(Handover { slots, phase, .. }), state) = (&self.handover, &self.group.state) else {
            return false;
        };
        // An orphan whose open was refused must not appear again at the target.
        let is_collected = |inode: InodeId| slots.contains(&inode.slot()) && state.is_orphan(inode);
        match phase {
            Phase::Recalling => false,
            Phase::Draining { .. } => {
                !state.has_intents_in(slots) && !self.opens.collecting().any(is_collected)
            }
            Phase::Paused { .. } | Phase::Releasing => true,
        }
    }

    /// The release is on its way through the log. No limit on requests applies to it.
    pub(crate) fn is_releasing(&self) -> bool {
        matches!(self.handover, Some(Handover { phase: Phase::Releasing, .. }))
    }

    /// Would an intent on one of these items hold up the move?
    pub(crate) fn is_leaving(&self, items: &[Item]) -> bool {
        let handover = self.handover.as_ref().filter(|handover| !matches!(handover.phase, Phase::Recalling));
        handover.is_some_and(|handover| {
            items.iter().any(|item| self.group.state.relies_on(item, &handover.slots))
        })
    }

    /// Updates the leader's tables after a command was applied.
    pub(crate) fn follow_slots(&mut self, kind: &CommandKind, reply: &Reply) {
        let CommandKind::Groups(GroupCommand::Slots(command)) = kind else { return };
        let is_over = |handover: &mut Handover| {
            matches!(command, SlotCommand::Release { .. })
                || self.group.state.pending_departure(handover.id).is_none()
        };
        if self.handover.take_if(is_over).is_some() {
            self.reads.unpark();
        }
        let Reply::SlotsMoved(departure) = reply else { return };
        if departure.target != self.group.state.group() {
            self.opens.forget_slots(&departure.slots());
            for reply in self.lock_waits.remove_slots(&departure.slots()) {
                let _ = reply.send(Err(Denied::Overloaded));
            }
        } else if let MoveOutcome::Released { sessions, .. } = &departure.outcome {
            for session in sessions.clone().unwrap_or_else(|| self.group.state.sessions().collect()) {
                self.opens.detach(session);
                self.reply_to_poll(session);
            }
        }
    }
}

impl Handover {
    /// Is the inode about to move? Then it is neither leased nor collected.
    pub(crate) fn covers(handover: Option<&Self>, inode: InodeId) -> bool {
        handover.is_some_and(|handover| handover.slots.contains(&inode.slot()))
    }
}
