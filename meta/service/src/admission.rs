//! Decides whether the leader accepts a change. The decision changes nothing; `changes` acts on it.

use super::request::{ChangeReply, ClientState, NO_MEMORY, NO_SPACE};
use super::starvation::Claimant;
use crate::FileStateMachine;
use crate::data::maps::Turn;
use crate::slots::redirect::redirect_change;
use mooseng_core::delegation::RECORD_BYTES;
use mooseng_core::id::{GroupId, InodeId, VolumeId};
use mooseng_core::namespace::{Caller, Op};
use mooseng_core::owner::Owner;
use mooseng_core::{plant, probe};
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_raft::machine::StateMachine;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::sessions::answered;
use mooseng_net::memory::MemoryLevel;

/// This many small owners would fill a group.
const SMALL_OWNERS: u64 = 128;

/// What happens to a change.
#[expect(clippy::large_enum_variant, reason = "it is matched at once and never stored")]
pub(crate) enum Admission {
    /// It goes on to the leases, and then into the log.
    Accept(Claimant),
    /// It ends here, with a cached reply, a redirection or a refusal.
    Reply(Result<ChangeReply, Denied>),
    /// Too many changes are in flight.
    Overloaded(Claimant),
    /// It is refused because file maps have used up their memory.
    MapsFull(Denied),
    /// It joins the writes that wait until cuts of this file are deleted.
    Queue { file: InodeId, is_at_limit: bool },
    /// It waits until something changes in this volume.
    Hold(VolumeId),
}

/// The volume for whose merges the operation grants slices.
fn merging_volume(op: &Op) -> Option<VolumeId> {
    let Op::GrantSlices { inode, .. } = op else { return None };
    inode.volume().filter(|volume| *inode == volume.held_file())
}

impl FileStateMachine {
    /// Decides about a change, and narrows `kind` to what the client and this group may do.
    ///
    /// A retry of an applied request gets its cached reply before any limit is checked. Otherwise an
    /// overloaded group could refuse the retry forever. Only the leader does this: a follower may have
    /// applied more than a leader with a slow disk, whose lease reads would then miss an acknowledged change.
    pub(crate) fn admission(&self, kind: &mut CommandKind, client: &ClientState, turn: Turn) -> Admission {
        // No export can be checked while a directory has no name.
        if let Some(volume) = self.changed_volume(kind)
            && self.group.state.is_merging(volume)
            && self.waits_for_volume(volume, kind)
        {
            return Admission::Hold(volume);
        }
        if let Some(reply) =
            self.redirection(kind, client).map(Ok).or_else(|| self.confine_change(kind, client))
        {
            return Admission::Reply(reply);
        }
        self.narrow_to_group(kind);
        let leads = plant!("follower-answers-retries", self.group.leads(), true);
        if leads && let Some(reply) = self.cached_reply(kind) {
            probe!("retry served from the reply cache");
            return Admission::Reply(Ok(reply));
        }
        if let Some(admission) = self.volume_admission(kind) {
            return admission;
        }
        if leads && let Some(denied) = self.disk_refusal(kind) {
            probe!("growth refused for lack of disk space");
            return Admission::Reply(Err(denied));
        }
        // Large attributes end before names do, but only once the trash has given way.
        if leads
            && let CommandKind::Mutate { op: op @ Op::SetXattr { .. }, .. } = &*kind
            && self.known_groups.memory.lock().is_short_without_trash(self.group.now())
            && self.group.state.namespace.sets_large_xattr(op)
        {
            return Admission::Reply(Err(NO_MEMORY));
        }
        if leads && self.exceeds_memory_budget(kind) {
            return Admission::Reply(Err(if self.expects_memory_from_trash() {
                Denied::Overloaded
            } else {
                NO_MEMORY
            }));
        }
        let claimant = self.claimant(kind);
        if self.lacks_capacity(kind, claimant, turn) {
            probe!("too many changes in flight");
            return Admission::Overloaded(claimant);
        }
        // Its budget has paid for a batch, and programs have seen its changes succeed.
        let is_batch = matches!(kind, CommandKind::Mutate { op: Op::Batch(_), .. });
        if self.group.leads() && !is_batch {
            if let Some(objection) = self.write_objection(kind, client, turn) {
                return objection;
            }
            self.limit_inline_retry(kind, client);
        }
        Admission::Accept(claimant)
    }

    fn volume_admission(&self, kind: &CommandKind) -> Option<Admission> {
        if let CommandKind::Volume(step) = kind
            && self.group.leads()
        {
            let refusal = self.step_refusal(step).or_else(|| self.voter_refusal(step.volume, kind));
            return refusal.map(|denied| Admission::Reply(Err(denied)));
        }
        let volume = self.changed_volume(kind)?;
        if self.waits_for_volume(volume, kind) {
            return Some(Admission::Hold(volume));
        }
        if !self.is_forwarded(kind) {
            let refusal = self.voter_refusal(volume, kind).map(Err);
            return refusal.or_else(|| self.refusal_for_orphans(volume, kind)).map(Admission::Reply);
        }
        // The home has executed it, so no limit on space may refuse it.
        let claimant = self.claimant(kind);
        Some(if self.is_full() { Admission::Overloaded(claimant) } else { Admission::Accept(claimant) })
    }

    fn redirection(&self, kind: &CommandKind, client: &ClientState) -> Option<ChangeReply> {
        if !self.group.leads() {
            return None;
        }
        match redirect_change(&self.group.state, kind, client.slot_moves)? {
            // A cached reply is only for a client that passes the checks of its export.
            Reply::Outcome { .. } => None,
            redirect => Some(ChangeReply::cached(redirect, 0)),
        }
    }

    fn narrow_to_group(&self, kind: &mut CommandKind) {
        let state = &self.group.state;
        match kind {
            // Only the root group ends a session. Another group follows soon, unless it has to wait for leases.
            CommandKind::CloseSession { session } if state.layout.group() != GroupId::ROOT => {
                *kind = CommandKind::SetCaching { sessions: vec![*session], caches: false };
            }
            CommandKind::Mutate { op: Op::SetAccessTimes { times }, .. } => {
                times.retain(|time| state.layout.owns(time.inode))
            }
            _ => {}
        }
    }

    fn cached_reply(&self, kind: &CommandKind) -> Option<ChangeReply> {
        let CommandKind::Mutate { session, sequence, .. } = kind else { return None };
        match answered(&self.group.state, *session, *sequence)? {
            known @ Reply::Outcome { index, .. } => Some(ChangeReply::cached(known, index)),
            lost => Some(ChangeReply::cached(lost, 0)),
        }
    }

    /// Checks the limits on cuts, file maps and inline data.
    fn write_objection(&self, kind: &CommandKind, client: &ClientState, turn: Turn) -> Option<Admission> {
        self.queueing(kind, turn)
            .or_else(|| self.map_refusal(kind))
            .or_else(|| self.inline_refusal(kind, client).map(|denied| Admission::Reply(Err(denied))))
    }

    fn claimant(&self, kind: &CommandKind) -> Claimant {
        match kind {
            CommandKind::Mutate { session, .. }
                if self.group.state.sessions.records().get(session).is_some() =>
            {
                Claimant::Session(*session)
            }
            CommandKind::OpenSession { .. } => Claimant::NewSessions,
            CommandKind::Groups(_) => Claimant::OtherGroups,
            _ => Claimant::Others,
        }
    }

    /// Are too many changes in flight, or is the remaining capacity reserved for starving claimants?
    fn lacks_capacity(&self, kind: &CommandKind, claimant: Claimant, turn: Turn) -> bool {
        // Only new requests yield. A resumed write has passed this check before, and requests may wait for other commands.
        let (Some((session, _)), Turn::Arrived) = (kind.request(), turn) else {
            return self.is_full_for(kind);
        };
        let sessions = self.changes_in_flight().filter_map(|change| Some(change.request?.0));
        let capacity = self.group.config().requests_max;
        let reserved = plant!("refused-session-starves", self.starvation.reserved_against(claimant), 0);
        self.group.is_full_with_reserve(self.queued(), reserved)
            || !self.group.state.has_share(session, self.group.in_flight(self.queued()), capacity, sessions)
    }

    fn exceeds_memory_budget(&self, kind: &CommandKind) -> bool {
        match kind {
            CommandKind::Mutate { op: op @ Op::GrantSlices { .. }, .. } => {
                self.memory_level() == MemoryLevel::Full
                    && !merging_volume(op).is_some_and(|volume| self.may_overdraw(volume))
            }
            CommandKind::Mutate { op, caller, .. } => {
                let state = &self.group.state;
                (op.grows() || state.grows_by_undo_record(op))
                    && match self.memory_level() {
                        MemoryLevel::Enough | MemoryLevel::Short => false,
                        MemoryLevel::NearlyFull => {
                            state.namespace.sets_large_xattr(op) || !self.is_small_owner(caller)
                        }
                        MemoryLevel::Full => true,
                    }
            }
            _ => false,
        }
    }

    /// Do the inodes of this user take a very small part of the group's memory? Root owns what the operator makes.
    fn is_small_owner(&self, caller: &Caller) -> bool {
        let state = &self.group.state;
        let inodes = state.namespace.owner_use(Owner::User(caller.uid)).inodes;
        !caller.is_root() && inodes.saturating_mul(RECORD_BYTES * SMALL_OWNERS) < state.memory()
    }

    /// The level of the fullest server with a replica of this group.
    pub(crate) fn memory_level(&self) -> MemoryLevel {
        self.memory_level_after_freeing(0)
    }

    pub(crate) fn memory_level_after_freeing(&self, bytes: u64) -> MemoryLevel {
        let servers = self.group.replica().members().iter().map(|(_, member)| member.server);
        self.known_groups.memory.lock().level_after_freeing(bytes, servers, self.group.now())
    }

    /// The refusal of a change that would use the disk space that the group reserves.
    fn disk_refusal(&self, kind: &CommandKind) -> Option<Denied> {
        let CommandKind::Mutate { op, .. } = kind else { return None };
        let is_refused =
            op.grows() && plant!("growth-taken-on-a-full-disk", self.group.is_short_of_space(), false);
        let waits = is_refused && self.expects_disk_space();
        (is_refused && !merging_volume(op).is_some_and(|volume| self.may_use_disk_reserve(volume)))
            .then_some(if waits { Denied::Overloaded } else { NO_SPACE })
    }
}
