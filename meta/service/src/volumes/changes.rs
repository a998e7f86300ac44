//! Admits the changes of clients in a volume.
//!
//! A forwarded change passes here twice. The first time, it enters the outbox. The second time, it is held until the
//! home's reply is merged. The lease table does not track it meanwhile, so it delays no merge.

use super::{HELD_MAX, HOLD_MAX, Held, LedVolume, OUTRUN};
use crate::FileStateMachine;
use crate::data::maps::Turn;
use crate::request::{ChangeReply, ClientState, PendingChange};
use crate::slots::handover::Handover;
use futures::channel::oneshot;
use mooseng_core::id::{InodeId, VolumeId};
use mooseng_core::namespace::Op;
use mooseng_core::time::Instant;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::volumes::Availability;
use std::time::Duration;

/// A client that still waits asks again several times within this time.
const CLAIM_WAIT_MAX: Duration = Duration::from_secs(1);

/// What a client has invalidated for a forwarded change. It caches none of that before the reply.
pub(super) struct DroppedInodes {
    pub(super) given_up: u64,
    pub(super) inodes: Vec<InodeId>,
    /// The file whose mapped pages or buffered data the change writes back. Its client keeps the lease until the reply.
    pub(super) mapped_file: Option<InodeId>,
}

/// `None` unless the change is in an outbox. True: the home's reply is here.
fn forward_stage(state: &State, kind: &CommandKind) -> Option<bool> {
    let CommandKind::Mutate { session, sequence, op, .. } = kind else { return None };
    state.forward_stage(op.slot().volume()?, *session, *sequence)
}

impl LedVolume {
    pub(super) fn time_out_changes(&mut self, state: &State, volume: VolumeId, now: Instant) {
        for Held { call, .. } in self.changes.extract_if(.., |held| now >= held.until) {
            let _ = call.reply.send(match forward_stage(state, &call.kind) {
                Some(_) => Ok(ChangeReply::cached(Reply::Forwarded, 0)),
                None => Err(Denied::Overloaded),
            });
        }
        self.dropped
            .retain(|(session, sequence), _| state.forward_stage(volume, *session, *sequence) == Some(false));
    }
}

impl FileStateMachine {
    pub(crate) fn is_forwarded(&self, kind: &CommandKind) -> bool {
        forward_stage(&self.group.state, kind).is_some()
    }

    /// The volume of a client's change, unless it is regional.
    pub(crate) fn changed_volume(&self, kind: &CommandKind) -> Option<VolumeId> {
        let CommandKind::Mutate { op, .. } = kind else { return None };
        let volume = op.shared_volume()?;
        self.group.leads().then_some(volume)
    }

    /// Rewrites a change by the state of its volume, before the gate sees it.
    pub(crate) fn adapt_to_volume(&self, volume: VolumeId, pending: &mut PendingChange) {
        let state = &self.group.state;
        let PendingChange { kind, client, .. } = pending;

        let forwards = state.availability(volume) == Availability::Forwards;
        // Under a lease, the client would put the operation's effects into its cache. These may not be the last ones.
        if forwards || self.is_forwarded(kind) {
            client.epoch = 0;
        }
    }

    /// Must a change that has no cached reply stay out of the log for now?
    pub(crate) fn waits_for_volume(&self, volume: VolumeId, kind: &CommandKind) -> bool {
        let state = &self.group.state;
        let CommandKind::Mutate { op, .. } = kind else { return false };

        if !self.group.is_ready_leader() {
            return true;
        }
        if let Some(has_reply) = forward_stage(state, kind) {
            return !has_reply;
        }
        // A withdrawal frees a place in its client's window.
        if op.inodes()[0] == Some(InodeId::unused_in(volume.slot())) {
            return false;
        }
        match state.availability(volume) {
            // A batch must fail here. It would hold up the rest of its queue until the region makes changes again.
            Availability::Waits | Availability::Forwards if matches!(op, Op::Batch(_)) => {
                state.has_queued_steps(volume)
            }
            Availability::Waits => true,
            Availability::Writes => !self.may_make_changes(volume),
            Availability::Forwards => {
                self.safety(volume).is_some_and(|safety| !safety.hears_any(self.group.now()))
            }
            Availability::Absent | Availability::ReadOnly => false,
        }
    }

    /// Not if they could not become safe, nor while a move waits for the last ones to do so.
    pub(super) fn may_make_changes(&self, volume: VolumeId) -> bool {
        self.safety(volume).is_none_or(|safety| {
            safety.hears_majority(self.group.now())
                && !Handover::drains(self.handover.as_ref(), volume.slot())
        })
    }

    pub(crate) fn hold_change(&mut self, volume: VolumeId, call: PendingChange) {
        let is_forwarded = self.is_forwarded(&call.kind);
        let has_share = |held: &[Held<PendingChange>]| {
            call.has_share(&self.group.state, held.len(), HELD_MAX, held.iter().map(|held| &held.call))
        };
        let Some(led) = self.volumes.led.get_mut(&volume).filter(|led| has_share(&led.changes)) else {
            return drop(call.reply.send(Err(Denied::Overloaded)));
        };
        if led.is_outrun {
            return drop(call.reply.send(Err(OUTRUN)));
        }
        if is_forwarded && let Some(request) = call.kind.request() {
            let mapped_file = match &call.kind {
                CommandKind::Mutate { op: Op::Commit { inode, terms, .. }, .. }
                    if terms.delegated_since != 0 =>
                {
                    Some(*inode)
                }
                _ => None,
            };
            let dropped = || DroppedInodes {
                given_up: call.client.given_up,
                inodes: call.client.inodes.clone(),
                mapped_file,
            };
            led.dropped.entry(request).or_insert_with(dropped);
        }
        led.changes.push(Held { call, until: self.group.now() + HOLD_MAX });
    }

    /// Moves a reply from the outbox to the cached ones if its client has given up. It would keep the volume from moving.
    pub(super) fn claim_overdue_reply(&mut self, volume: VolumeId) {
        let now = self.group.now();
        let Some(led) = self.volumes.led.get_mut(&volume) else { return };
        let Some(kind) = self.group.state.first_unclaimed_reply(volume) else { return };
        let Some(request) = kind.request() else { return };
        led.unclaimed.take_if(|held| held.call != request);
        let held = led.unclaimed.get_or_insert(Held { call: request, until: now + CLAIM_WAIT_MAX });
        if now >= held.until {
            let slot_moves = self.group.state.layout.ownership(volume.slot()).moves();
            let client = ClientState { slot_moves, uncertain: true, ..ClientState::default() };
            let (reply, _) = oneshot::channel();
            self.on_proposal(PendingChange { kind, client, open: None, reply }, Turn::Arrived);
        }
    }

    pub(super) fn resume_held_changes(&mut self, volume: VolumeId) {
        let Some(led) = self.volumes.led.get_mut(&volume) else { return };
        for held in std::mem::take(&mut led.changes) {
            if self.waits_for_volume(volume, &held.call.kind) {
                self.volumes.led.entry(volume).and_modify(|led| led.changes.push(held));
            } else if !held.call.reply.is_canceled() {
                self.on_proposal(held.call, Turn::Arrived);
            }
        }
    }
}
