//! The leader's side of a slot move: it frees the slots of leases and intents, freezes them, and proposes the release.
//!
//! The pause holds back only the proposals that may reach the frozen slots. Reads continue. If it takes too long, or
//! if an earlier leader began it, the leader aborts the move.

use super::reach::may_reach;
use crate::FileStateMachine;
use crate::leases::leasing::ChangeInfo;
use crate::request::ChangeReply;
use futures::channel::oneshot;
use mooseng_core::id::{InodeId, SessionId, Slot};
use mooseng_core::time::Instant;
use mooseng_core::{limit, plant, probe};
use mooseng_meta_raft::handle::{Denied, Responder};
use mooseng_meta_state::command::{CommandKind, GroupCommand, Reply, SlotCommand};
use mooseng_meta_state::{Departure, Item, MoveId, MoveOutcome, SlotSet, State};
use std::collections::BTreeSet;
use std::time::Duration;

/// Max sessions that a release names. With more, all sessions of the target report their open files.
const SESSIONS_MAX: usize = 32;

/// The steps of a handover, in order.
pub enum HandoverStep {
    /// Changes nothing.
    View(Responder<HandoverView>),
    /// Recalls the directory delegations, then the leases, and grants no more. The reply is `None` while one is left.
    Recall(Responder<Option<HandoverView>>),
    /// The reply comes once the slots are frozen.
    Pause {
        /// Max time for the intents to end, and then for the target to log the last edits.
        timeout: Duration,
        reply: Responder<HandoverView>,
    },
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
    /// No new intents. The existing ones must end.
    Draining {
        until: Instant,
        timeout: Duration,
        reply: Responder<HandoverView>,
    },
    /// The freeze is on its way through the log, behind the last changes of the slots.
    Freezing {
        until: Instant,
        timeout: Duration,
        reply: Responder<HandoverView>,
    },
    Paused {
        until: Instant,
    },
    /// So is the release or the abort.
    Deciding,
}

impl HandoverStep {
    pub(crate) fn refuse(self, denied: Denied) {
        match self {
            Self::View(reply) | Self::Pause { reply, .. } => drop(reply.send(Err(denied))),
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
        // A handover would park the opens that precede a return.
        if self.group.state.delegations.has_any() {
            self.recall_all_directories();
            return match step {
                HandoverStep::Recall(reply) => drop(reply.send(Ok(None))),
                step => step.refuse(too_slow()),
            };
        }
        let phase = self.handover.take().map_or(Phase::Recalling, |handover| handover.phase);
        let is_free = plant!("leases-survive-slot-move", self.leasing.table.recall_slots(&slots, now), true);
        let phase = match (step, phase) {
            (HandoverStep::Recall(reply), phase) => {
                let _ = reply.send(Ok(is_free.then(|| self.handover_view(&slots))));
                phase
            }
            (HandoverStep::Pause { timeout, reply }, Phase::Recalling) if is_free => {
                Phase::Draining { until: now + timeout, timeout, reply }
            }
            (HandoverStep::Release { hash, reply }, Phase::Paused { .. })
                if is_free && self.volumes.may_release(&self.group.state, &slots) =>
            {
                let sessions = Vec::from_iter(self.opens.sessions_in(&slots));
                let sessions = (sessions.len() <= limit!(SESSIONS_MAX, 1)).then_some(sessions);
                let is_proposed = self.propose_step(SlotCommand::Release { id, hash, sessions }, reply);
                if is_proposed { Phase::Deciding } else { Phase::Recalling }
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

    /// Proposes a step ahead of all waiting proposals. Returns whether the log has taken it.
    fn propose_step(&mut self, step: SlotCommand, reply: Responder<ChangeReply>) -> bool {
        let entry = self.stamp(step.into());
        self.group.propose(vec![(entry, (reply, ChangeInfo::default()))]).is_ok()
    }

    /// Begins or ends the pause when that is due. Returns whether it has proposed an entry.
    pub(crate) fn resume_handover(&mut self) -> bool {
        if !self.held_back.is_empty() && !self.is_paused_for_move() {
            self.proposals.splice(..0, self.held_back.drain(..));
        }
        if self.handover.is_none()
            && let Some(departure) = self.frozen_departure()
        {
            self.handover =
                Some(Handover { id: departure.id, slots: departure.slots(), phase: Phase::Recalling });
        }
        let had_entry = self.has_handover_entry();
        let Some(Handover { id, slots, phase }) = self.handover.take() else { return false };
        let now = self.group.now();
        let phase = match phase {
            Phase::Draining { until, reply, .. } if now >= until => {
                let _ = reply.send(Err(too_slow()));
                Phase::Recalling
            }
            Phase::Draining { until, timeout, reply } if self.is_drained(&slots) => {
                match self.propose_step(SlotCommand::Freeze(id), oneshot::channel().0) {
                    true => Phase::Freezing { until, timeout, reply },
                    false => Phase::Draining { until, timeout, reply },
                }
            }
            Phase::Paused { until } if now >= until => self.abort_move(id),
            Phase::Recalling if self.frozen_departure().is_some() => self.abort_move(id),
            phase => phase,
        };
        self.handover = Some(Handover { id, slots, phase });
        self.has_handover_entry() && !had_entry
    }

    fn abort_move(&mut self, id: MoveId) -> Phase {
        probe!("the leader aborts the move of frozen slots");
        let is_proposed = self.propose_step(SlotCommand::Abort(id), oneshot::channel().0);
        if is_proposed { Phase::Deciding } else { Phase::Recalling }
    }

    fn is_drained(&self, slots: &SlotSet) -> bool {
        let state = &self.group.state;
        // An orphan whose open was refused must not appear again at the target.
        let is_collected = |inode: InodeId| slots.contains(&inode.slot()) && state.namespace.is_orphan(inode);
        !state.has_intents_in(slots)
            && !self.opens.collecting().any(is_collected)
            && self.volumes.may_release(state, slots)
    }

    /// The group's move, if its slots are frozen and this replica is responsible for them.
    fn frozen_departure(&self) -> Option<&Departure> {
        let departure = self.group.state.moves.departure(&self.group.state.layout);
        departure.filter(|departure| departure.is_frozen && self.group.is_ready_leader())
    }

    /// Must the changes of the departing slots wait?
    pub(crate) fn is_paused_for_move(&self) -> bool {
        self.has_handover_entry() || self.frozen_departure().is_some()
    }

    /// Sets aside the proposals that must wait for the end of the pause.
    pub(crate) fn hold_back_for_move(&mut self) {
        let state = &self.group.state;
        if self.is_paused_for_move()
            && let Some(slots) = state.moves.departure(&state.layout).map(Departure::slots)
        {
            self.held_back.extend(self.proposals.extract_if(.., |proposal| {
                plant!("move-pauses-the-whole-group", may_reach(state, &proposal.kind, &slots), true)
            }));
        }
    }

    /// Is a step of the handover on its way through the log? No limit on requests applies to it.
    pub(crate) fn has_handover_entry(&self) -> bool {
        matches!(self.handover, Some(Handover { phase: Phase::Freezing { .. } | Phase::Deciding, .. }))
    }

    fn on_freeze_applied(&mut self) {
        let Some(Handover { id, slots, phase }) = self.handover.take() else { return };
        let phase = match phase {
            Phase::Freezing { timeout, reply, .. } if self.frozen_departure().is_some() => {
                let _ = reply.send(Ok(self.handover_view(&slots)));
                Phase::Paused { until: self.group.now() + timeout }
            }
            // An intent was ahead in the log.
            Phase::Freezing { until, timeout, reply } => Phase::Draining { until, timeout, reply },
            phase => phase,
        };
        self.handover = Some(Handover { id, slots, phase });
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
        if let SlotCommand::Freeze(_) = command {
            self.on_freeze_applied();
        }
        let is_over = |handover: &mut Handover| {
            matches!(command, SlotCommand::Release { .. })
                || self.group.state.pending_departure(handover.id).is_none()
        };
        if self.handover.take_if(is_over).is_some() {
            self.reads.unpark();
        }
        let Reply::SlotsMoved(departure) = reply else { return };
        if departure.target != self.group.state.layout.group() {
            self.opens.forget_slots(&departure.slots());
            for reply in self.lock_waits.remove_slots(&departure.slots()) {
                let _ = reply.send(Err(Denied::Overloaded));
            }
        } else if let MoveOutcome::Released { sessions, .. } = &departure.outcome {
            for session in sessions.clone().unwrap_or_else(|| self.group.state.sessions.ids().collect()) {
                self.opens.detach(session);
                self.reply_to_poll(session);
            }
            self.attach_workers();
        }
    }
}

impl Handover {
    /// Is the slot's pause about to begin, or has it begun?
    pub(crate) fn drains(handover: Option<&Self>, slot: Slot) -> bool {
        handover.is_some_and(|handover| {
            !matches!(handover.phase, Phase::Recalling) && handover.slots.contains(&slot)
        })
    }

    /// Is the inode about to move? Then it is neither leased nor collected.
    pub(crate) fn covers(handover: Option<&Self>, inode: InodeId) -> bool {
        handover.is_some_and(|handover| handover.slots.contains(&inode.slot()))
    }
}
