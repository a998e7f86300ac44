//! The calls about a volume that need no log entry. None of them keeps the group from quiescing.

use super::safety::Safety;
use super::{HELD_MAX, LostRange};
use crate::FileStateMachine;
use crate::exports::{Gate, Requester};
use mooseng_core::checksum::crc32c;
use mooseng_core::codec::Field;
use mooseng_core::id::{InodeId, SessionId, VolumeId};
use mooseng_meta_raft::handle::{Denied, Responder};
use mooseng_net::convert::volume_of_sequence;
use mooseng_net::rpc::Code;
use mooseng_volume::{Mode, Overdraft, Phase, Progress, VolumeError, VolumeQuery, VolumeReply, Work};
use std::sync::Arc;

/// Max forwarded calls, and max ranges of a resync, in one `Work`.
const WORK_ITEMS_MAX: usize = 128;

const ELSEWHERE: Denied = Denied::Refused(Code::WrongGroup, "another group owns the volume");
const RESYNCED: Denied =
    Denied::Refused(Code::AnswerGone, "the volume was resynced; the outcome of the change is unknown");
const UNKNOWN: VolumeReply = VolumeReply::Failed(VolumeError::Unknown);

pub enum VolumeCall {
    Query {
        query: VolumeQuery,
        requester: Option<Arc<Requester>>,
        reply: Responder<VolumeReply>,
    },
    /// Has no timeout.
    Watch {
        token: u64,
        reply: Responder<VolumeReply>,
    },
    /// Asks for the member's progress, after it has `heard` that of a peer.
    Progress {
        heard: Option<Box<Progress>>,
        reply: Responder<VolumeReply>,
    },
    /// Has no timeout. Succeeds at once unless the mode is `strong`.
    AwaitSafety {
        shown: Shown,
        reply: Responder<()>,
    },
    /// Would `AwaitSafety` succeed at once?
    IsSafe {
        shown: Shown,
        reply: Responder<bool>,
    },
    /// Asks that the next merges may exceed the limits on metadata.
    Overdraw {
        reason: Overdraft,
        reply: Responder<()>,
    },
    /// Sets [`Progress::free_bytes`].
    FreeBytes {
        bytes: Option<u64>,
        reply: Responder<()>,
    },
    /// Has these ranges fetched from other regions.
    Repair {
        ranges: Vec<LostRange>,
        reply: Responder<()>,
    },
}

/// What a reply shows of a volume.
pub struct Shown {
    /// The log index of the reply.
    pub index: u64,
    /// `None`: it may depend on any inode.
    pub inodes: Option<Vec<InodeId>>,
    /// The session and sequence number of a change.
    pub request: Option<(SessionId, u64)>,
}

impl VolumeCall {
    pub(crate) fn refuse(self, denied: Denied) {
        match self {
            Self::Query { reply, .. } | Self::Watch { reply, .. } | Self::Progress { reply, .. } => {
                drop(reply.send(Err(denied)))
            }
            Self::IsSafe { reply, .. } => drop(reply.send(Err(denied))),
            Self::AwaitSafety { reply, .. }
            | Self::Overdraw { reply, .. }
            | Self::FreeBytes { reply, .. }
            | Self::Repair { reply, .. } => drop(reply.send(Err(denied))),
        }
    }
}

/// Adds a caller to a list of waiting ones, from which it removes those that have given up.
fn enqueue<T>(waiting: &mut Vec<(u64, Responder<T>)>, number: u64, reply: Responder<T>) {
    waiting.retain(|(_, reply)| !reply.is_canceled());
    if waiting.len() >= HELD_MAX {
        return drop(reply.send(Err(Denied::Overloaded)));
    }
    waiting.push((number, reply));
}

impl FileStateMachine {
    pub(crate) fn on_volume_call(&mut self, volume: VolumeId, call: VolumeCall) {
        if !self.load_volumes() {
            return call.refuse(if self.group.leads() {
                Denied::Overloaded
            } else {
                self.group.not_leader()
            });
        }
        match call {
            VolumeCall::AwaitSafety { shown, reply } => self.await_safety(volume, &shown, reply),
            VolumeCall::IsSafe { shown, reply } => {
                drop(reply.send(Ok(self.awaited_number(volume, &shown) == Ok(None))))
            }
            call if !self.group.state.layout.owns_slot(volume.slot()) => call.refuse(ELSEWHERE),
            VolumeCall::Query { query, requester, reply } => {
                // The gate gives the requester the keys for its proofs.
                let _gate = requester.as_deref().map(|requester| Gate::new(&self.group.state, requester));
                let _ = reply.send(Ok(self.answer_volume_query(volume, &query)));
            }
            VolumeCall::Watch { token, reply } => {
                match (self.work(volume), self.volumes.led.get_mut(&volume)) {
                    (Some(work), Some(led)) if work.token == token => {
                        enqueue(&mut led.watchers, token, reply)
                    }
                    (work, _) => drop(reply.send(Ok(work.map_or(UNKNOWN, VolumeReply::Work)))),
                }
            }
            VolumeCall::Progress { heard, reply } => {
                drop(reply.send(Ok(self.exchange_progress(volume, heard))))
            }
            VolumeCall::FreeBytes { bytes, reply } => {
                if let Some(led) = self.volumes.led.get_mut(&volume) {
                    led.free_bytes = bytes;
                    self.volumes.changed.insert(volume);
                }
                let _ = reply.send(Ok(()));
            }
            VolumeCall::Overdraw { reason, reply } => {
                self.consider_overdraft(volume, reason);
                let _ = reply.send(Ok(()));
            }
            VolumeCall::Repair { ranges, reply } => {
                if let Some(led) = self.volumes.led.get_mut(&volume) {
                    led.demands.add_lost(&ranges, self.group.now());
                    self.volumes.changed.insert(volume);
                }
                let _ = reply.send(Ok(()));
            }
        }
    }

    pub(super) fn safety(&self, volume: VolumeId) -> Option<&Safety> {
        self.volumes.led.get(&volume)?.safety.as_ref()
    }

    /// Adds what the member's record does not know.
    fn complete_progress(&self, progress: &mut Progress) {
        let volume = progress.volume.id;
        progress.safe = self.safety(volume).map_or(0, Safety::safe);
        progress.lacks_data = self.group.state.is_unfilled(volume) || self.needs_removed_data(volume);
        progress.free_bytes = self.volumes.led.get(&volume).and_then(|led| led.free_bytes);
        progress.is_metadata_full = self.safety(volume).is_some() && self.is_metadata_full();
        progress.expects_metadata_space =
            progress.is_metadata_full && self.group.is_short_of_space() && self.expects_disk_space();
    }

    fn answer_volume_query(&self, volume: VolumeId, query: &VolumeQuery) -> VolumeReply {
        let mut reply = self.group.state.query_volume(volume, query);
        match &mut reply {
            VolumeReply::Status(status) => self.complete_progress(&mut status.progress),
            VolumeReply::Changes { sender, .. } => self.complete_progress(sender),
            _ => {}
        }
        reply
    }

    fn exchange_progress(&mut self, volume: VolumeId, heard: Option<Box<Progress>>) -> VolumeReply {
        let Some(member) = self.group.state.volume_member(volume) else { return UNKNOWN };
        if let Some(heard) = heard.filter(|heard| heard.volume == member.volume)
            && let Some(safety) = self.volumes.led.get_mut(&volume).and_then(|led| led.safety.as_mut())
        {
            safety.hear(*heard, self.group.now());
            self.volumes.changed.insert(volume);
            self.advance_safety(volume);
        }
        let mut progress = member.progress();
        self.complete_progress(&mut progress);
        VolumeReply::Progress(Box::new(progress))
    }

    fn work(&self, volume: VolumeId) -> Option<Box<Work>> {
        let state = &self.group.state;
        let mut status = state.volume_status(volume)?;
        self.complete_progress(&mut status.progress);
        let mut missing = match status.progress.phase {
            Phase::Filling => Vec::new(),
            _ => self.volumes.led.get(&volume)?.demands.missing(state),
        };
        let mut ahead = state.missing_for_resync(volume, WORK_ITEMS_MAX);
        ahead.extend(self.missing_of_orphans(volume, WORK_ITEMS_MAX));
        ahead.retain(|range| !missing.contains(range));
        missing.extend(ahead);
        let mut work = Work { token: 0, status, forwarded: state.forwarded(volume, WORK_ITEMS_MAX), missing };
        // A collision only delays the work until the watch ends.
        work.token = u64::from(crc32c(&work.to_bytes())) + 1;
        Some(Box::new(work))
    }

    pub(super) fn answer_watchers(&mut self, volume: VolumeId) {
        if self.volumes.led.get(&volume).is_some_and(|led| !led.watchers.is_empty())
            && let Some(work) = self.work(volume)
            && let Some(led) = self.volumes.led.get_mut(&volume)
        {
            for (_, reply) in led.watchers.extract_if(.., |(token, _)| *token != work.token) {
                let _ = reply.send(Ok(VolumeReply::Work(work.clone())));
            }
        }
    }

    pub(super) fn advance_safety(&mut self, volume: VolumeId) {
        let state = &self.group.state;
        let Some(led) = self.volumes.led.get_mut(&volume) else { return };
        let Some(safety) = led.safety.as_mut().filter(|safety| !safety.is_all_safe()) else { return };
        let Some(member) = state.volume_member(volume) else { return };
        let safe = member.safe_number(&state.volume_records(volume), safety.heard());
        safety.advance(safe.min(member.position.number));
        for (_, reply) in led.unsafe_replies.extract_if(.., |(number, _)| *number <= safety.safe()) {
            let _ = reply.send(Ok(()));
        }
    }

    fn await_safety(&mut self, volume: VolumeId, shown: &Shown, reply: Responder<()>) {
        match (self.awaited_number(volume, shown), self.volumes.led.get_mut(&volume)) {
            (Ok(Some(number)), Some(led)) => enqueue(&mut led.unsafe_replies, number, reply),
            (awaited, _) => drop(reply.send(awaited.map(drop))),
        }
    }

    /// The change that a reply has to wait for, if any.
    fn awaited_number(&self, volume: VolumeId, shown: &Shown) -> Result<Option<u64>, Denied> {
        let state = &self.group.state;
        // A resync leaves a reply in a volume's window only if it keeps the changes that this shows.
        let request = shown.request.filter(|(session, sequence)| {
            volume_of_sequence(*sequence) == Some(volume) && state.sessions.contains(*session)
        });
        if request.is_some_and(|(session, sequence)| state.sessions.is_reply_lost(session, sequence)) {
            return Err(RESYNCED);
        }
        let Some(safety) = self.safety(volume) else {
            let is_resyncing = self.volumes.led.get(&volume).is_some_and(|led| led.is_resyncing_strong);
            return if is_resyncing { Err(Denied::Overloaded) } else { Ok(None) };
        };
        if request.is_none()
            && state.layout.ownership(volume.slot()).position(shown.index) < state.resynced_at(volume)
        {
            return Err(RESYNCED);
        }
        let needed = safety.needed(shown.index, shown.inodes.as_deref());
        Ok((needed > safety.safe()).then_some(needed))
    }

    /// Does the reply at this log index still hold? Its session has expired, so no resync has checked it.
    pub(crate) fn is_final_reply(&self, sequence: u64, index: u64) -> bool {
        let Some(volume) = volume_of_sequence(sequence) else { return true };
        let state = &self.group.state;
        let Some(member) = state.volume_member(volume) else { return false };
        let resynced_at = state.resynced_at(volume);
        let is_comparable =
            resynced_at == 0 || state.layout.ownership(volume.slot()).index_at(resynced_at).is_some();
        let shown = Shown { index, inodes: None, request: None };
        member.mode != Mode::Strong
            || (is_comparable
                && self.safety(volume).is_some()
                && self.awaited_number(volume, &shown) == Ok(None))
    }
}
