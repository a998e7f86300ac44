//! Forwards operations to the home, exactly once. Both ends are replicated, so gateways may repeat anything.
//!
//! ```text
//! the caller's region                      the home
//!   Mutate: into the outbox  -------------> Execute: a change with the reply, also for a refusal
//!   Merge: records the reply <-------------
//!   the same Mutate: returns it
//! ```

use super::local::{Call, origin_of};
use super::locks::session_key;
use super::records::Table;
use super::space::{gaps, in_a_row, span};
use super::{Availability, Result, View, Volume, malformed};
use crate::apply::ApplyContext;
use crate::command::{CommandKind, Plan, Reply};
use crate::sessions::{self, SessionRequest};
use crate::{SliceState, State, data, fields};
use bytes::Bytes;
use mooseng_core::export::{Operation, Operations, Squash};
use mooseng_core::extent::{COMMIT_BYTES_MAX, COMMIT_EXTENTS_MAX, SIZE_MAX, total_length};
use mooseng_core::id::{IdKind, InodeId, SessionId, VolumeId};
use mooseng_core::namespace::{
    AclKind, Answer, Attr, FileExtent, FileKind, NewTime, Op, Outcome, Refusal, RenameMode, SET_GID, SET_UID,
    SliceInfo,
};
use mooseng_core::plant;
use mooseng_meta_regions::Member;
use mooseng_net::convert::SEQUENCE_RANGE_BITS;
use mooseng_net::proto::namespace as proto;
use mooseng_volume::{
    Effect, Epoch, Forwarded, ForwardedCall, Mode, Origin, Pages, RequestId, Stored, VolumeError,
};
use prost::Message;
use std::collections::BTreeSet;

/// A request in the outbox. Only `op` has a commit's slices, which stay pending.
pub(super) struct Outgoing {
    forwarded: Forwarded,
    op: Bytes,
}

fields!(struct Outgoing { forwarded, op });

pub(super) fn encode_op(op: &Op) -> Bytes {
    proto::Op::from(op).encode_to_vec().into()
}

pub fn decode_op(bytes: &Bytes) -> Result<Op> {
    let wire = proto::Op::decode(bytes.clone()).map_err(|_| malformed("an operation does not decode"))?;
    Op::try_from(wire).map_err(|error| VolumeError::Malformed(error.to_string()))
}

pub(super) fn encode_outcome(outcome: &Outcome) -> Bytes {
    proto::Outcome::from(outcome).encode_to_vec().into()
}

fn reply_key(request: RequestId) -> [u64; 3] {
    [request.region.get().into(), request.session.0, request.sequence]
}

/// Each window has its own range of sequences, with its own low water mark.
fn low_water_key(request: RequestId) -> [u64; 3] {
    reply_key(RequestId { sequence: request.sequence >> SEQUENCE_RANGE_BITS, ..request })
}

fn payload_bytes(op: &Op) -> u64 {
    let Op::Commit { extents, .. } = op else { return 0 };
    total_length(extents)
}

impl State {
    /// The slices of the commits in all outboxes.
    pub(crate) fn forwarded_slices(&self) -> Vec<SliceInfo> {
        let mut all = Vec::new();
        for volume in self.volumes.ids() {
            for (_, outgoing) in self.view(volume).scan::<Outgoing>(Table::Outbox, &[], 0) {
                if let Ok(Op::Commit { slices, .. }) = decode_op(&outgoing.op) {
                    all.extend(slices);
                }
            }
        }
        all
    }
}

impl<'a> View<'a> {
    pub(super) fn outgoing(self, session: SessionId, sequence: u64) -> Option<Outgoing> {
        self.get(Table::Outbox, &[session.0, sequence])
    }

    fn outbox(self) -> impl Iterator<Item = Forwarded> + use<'a> {
        self.scan::<Outgoing>(Table::Outbox, &[], 0).map(|(_, outgoing)| outgoing.forwarded)
    }

    fn with_current_pages(self, mut forwarded: Forwarded) -> Forwarded {
        if let ForwardedCall::Op { op, pages: pages @ Pages::Current(_), .. } = &mut forwarded.call
            && let Ok(op) = decode_op(op)
        {
            *pages = self.pages_of(forwarded.request.session, &op);
        }
        forwarded
    }

    /// The requests in the outbox for which no client waits any more.
    pub(super) fn abandoned_requests(self) -> Vec<RequestId> {
        let requests = self.outbox().map(|forwarded| forwarded.request);
        requests.filter(|request| self.is_abandoned(*request)).collect()
    }

    fn is_abandoned(self, request: RequestId) -> bool {
        sessions::is_abandoned(self.state, request.session, request.sequence)
    }

    /// The home's reply. One that no operation in this volume can have counts as a refusal.
    fn reply(self, request: RequestId) -> Option<Outcome> {
        let wire = proto::Outcome::decode(self.get::<Bytes>(Table::Replies, &reply_key(request))?).ok();
        let fits = |attr: &Attr| {
            self.is_inside(attr.inode)
                && attr.size <= SIZE_MAX
                && (attr.kind == FileKind::Directory) == (attr.inode.kind() == IdKind::Directory)
        };
        Some(match wire.and_then(|wire| Outcome::try_from(wire).ok()) {
            Some(Ok(Answer::Attr(attr))) if fits(&attr) => Ok(Answer::Attr(attr)),
            Some(outcome @ (Ok(Answer::Done) | Err(_))) => outcome,
            _ => Err(Refusal::Invalid),
        })
    }

    fn was_executed(self, request: RequestId) -> bool {
        self.has(Table::Replies, &reply_key(request))
            || self.has(Table::Ended, &session_key(request.region, request.session))
            || self
                .get::<u64>(Table::LowWaters, &low_water_key(request))
                .is_some_and(|low| request.sequence < low)
    }

    /// The payload of a commit in the outbox, while its slices are pending.
    pub(super) fn forwarded_payload(self, request: RequestId) -> Option<Stored> {
        let outgoing = self.outgoing(request.session, request.sequence)?;
        let Op::Commit { slices, extents, .. } = decode_op(&outgoing.op).ok()? else { return None };
        let is_pending = slices
            .iter()
            .all(|info| self.state.slice_state(info.slice) == SliceState::Pending(request.session));
        (is_pending && outgoing.forwarded.request == request)
            .then(|| Stored { slices, extents: in_a_row(&extents) })
    }
}

impl Volume<'_> {
    /// Puts a request into the outbox, unless this region refuses it.
    pub(super) fn forward(
        &mut self,
        member: &Member,
        request: &SessionRequest,
        ctx: &ApplyContext<'_>,
        op: &Op,
    ) -> Result<Outcome, Reply> {
        let departure = self.state.moves.pending(&self.state.layout);
        if departure.is_some_and(|departure| departure.epochs.contains_key(&self.id.slot())) {
            return Err(Reply::HasToWait);
        }
        let mut op = op.clone();
        if let Err(refusal) = self.check_commit(ctx, &mut op).and_then(|()| self.check_export(ctx, &mut op)) {
            return Ok(Err(refusal));
        }
        let with_slices = encode_op(&op);
        if let Op::Commit { slices, .. } = &mut op {
            slices.clear();
        }
        let SessionRequest { session, sequence, low_water } = *request;
        self.watch_pages(session, &op);
        let call = ForwardedCall::Op {
            op: encode_op(&op),
            caller: ctx.caller.clone(),
            payload_bytes: payload_bytes(&op),
            known: member.position,
            pages: self.view().pages_of(session, &op),
        };
        let request = RequestId { region: self.region, session, sequence };
        let forwarded = Forwarded { request, low_water, round: self.view().round(self.region), call };
        self.track_session(session);
        self.set(Table::Outbox, &[session.0, sequence], &Outgoing { forwarded, op: with_slices });
        Err(Reply::Forwarded)
    }

    /// Checks the slices and conditions that mean nothing in another region.
    fn check_commit(&self, ctx: &ApplyContext<'_>, op: &mut Op) -> Result<(), Refusal> {
        // No home would take it, so it would stay in the outbox.
        if payload_bytes(op) > COMMIT_BYTES_MAX as u64 {
            return Err(Refusal::Invalid);
        }
        let Op::Commit { inode, slices, extents, terms, .. } = op else { return Ok(()) };
        data::check_file(self.state, *inode)?;
        data::rules::check(self.state, ctx.session, *inode, slices, extents)?;
        if extents.len() > self.state.config.commit_extents_max as usize {
            return Err(Refusal::Invalid);
        }
        let record = self.state.namespace.linked_inode(*inode)?;
        // The new home may have newer data than those that a client of the old one has buffered.
        if self.state.is_lease_deposed(*inode, terms.delegated_since) {
            return Err(Refusal::Conflict);
        }
        if terms.version.take().is_some_and(|version| !record.has_contents_of(version)) {
            return Err(Refusal::Conflict);
        }
        Ok(())
    }

    /// Applies the limits of the session's export that depend on the state. The home does not know the export.
    fn check_export(&self, ctx: &ApplyContext<'_>, op: &mut Op) -> Result<(), Refusal> {
        let Some(rule) = self.state.session_rule(ctx.session) else { return Ok(()) };
        if rule.squash != Squash::None && op.acl_kind() == Some(AclKind::Access) {
            let record = op.inodes()[0].and_then(|inode| self.state.namespace.inodes().get(&inode));
            if record.is_some_and(|record| !record.is_directory() && record.mode & (SET_UID | SET_GID) != 0) {
                return Err(Refusal::NotPermitted);
            }
        }
        if let Op::Rename { source_parent, source_name, target_parent, target_name, mode, .. } = op
            && matches!(mode, RenameMode::Replace | RenameMode::Whiteout)
        {
            let source = self.state.find(*source_parent, source_name).map(|(_, inode)| inode.kind());
            let removals = match source {
                Ok(IdKind::Directory) => Operations::from_iter([Operation::Rmdir]),
                Ok(IdKind::File) => Operations::from_iter([Operation::Unlink]),
                Err(_) => Operations::from_iter([Operation::Rmdir, Operation::Unlink]),
            };
            match rule.permit(removals) {
                Ok(()) => {}
                Err(refusal) if self.state.find(*target_parent, target_name).is_ok() => return Err(refusal),
                Err(_) if mode.leaves_whiteout() => *mode = RenameMode::KeepWhiteout,
                Err(_) => *mode = RenameMode::Keep,
            }
        }
        Ok(())
    }

    /// Ends a request of the outbox if its reply is here, or if this region has become the home.
    pub(super) fn answer(
        &mut self,
        member: &mut Member,
        ctx: &ApplyContext<'_>,
        outgoing: &Outgoing,
        plan: &Plan,
    ) -> Result<Outcome, Reply> {
        let forwarded = &outgoing.forwarded;
        let availability = self.view().availability(member);
        let (Ok(op), ForwardedCall::Op { caller, known, .. }) = (decode_op(&outgoing.op), &forwarded.call)
        else {
            return Ok(Err(Refusal::Invalid));
        };
        let ctx = ApplyContext { caller, ..*ctx };
        let outcome = match self.view().reply(forwarded.request) {
            _ if availability == Availability::Waits => return Err(Reply::Forwarded),
            // The request stays until its client has given up, so that a repetition gets no other answer.
            None if !member.phase.takes_part() => return Err(Reply::AnswerGone),
            None if availability != Availability::Writes => return Err(Reply::Forwarded),
            None if self.view().has_dropped_locks(self.region, *known) => Err(Refusal::LocksLost),
            None | Some(Err(Refusal::Stale)) if self.is_on_removed_file(&op) => {
                self.state.require_recalled(self.view().cached_inodes_of(&op), &plan.recalled)?;
                self.execute_regionally(&ctx, &op)?
            }
            None if self.view().pages_of(ctx.session, &op) == Pages::Outdated => Err(Refusal::Conflict),
            // The change carries the reply, because a late copy of the request may reach a later home.
            None => {
                self.state.require_recalled(self.view().cached_inodes_of(&op), &plan.recalled)?;
                let call = Call { ctx, op: &op, forwarded: Some(forwarded), payload: &[] };
                self.execute_with_recall(member, &call, plan)?
            }
            Some(outcome) => outcome.map(|answer| self.adopt_answer(&ctx, &op, answer)),
        };
        if self.state.current.shortage.is_none() {
            self.remove(Table::Outbox, &[forwarded.request.session.0, forwarded.request.sequence]);
            self.unwatch_pages(ctx.session, &op);
        }
        Ok(outcome)
    }

    /// Does the regional part of an operation whose change is merged.
    fn adopt_answer(&mut self, ctx: &ApplyContext<'_>, op: &Op, answer: Answer) -> Answer {
        let Answer::Attr(recorded) = answer else { return answer };
        if let Op::SetAttr { inode, change } = op
            && let Some(time) = change.atime
        {
            self.state.namespace.change_inode(inode, |record| {
                record.atime = if let NewTime::At(time) = time { time } else { recorded.atime };
                record.changed(record.ctime);
            });
        }
        let mut attr = self.state.attr(recorded.inode).unwrap_or(recorded);
        if let Op::Commit { slices, terms, .. } = op {
            slices.iter().for_each(|info| self.abandon(ctx.session, info.slice));
            if terms.append {
                // The client subtracts its length from this untrusted size.
                attr.size = recorded.size.max(payload_bytes(op));
            }
        }
        Answer::Attr(attr)
    }

    pub(super) fn record_reply(&mut self, origin: &Origin) {
        let request = origin.request;
        if request.region != self.region
            && plant!(
                "replies-not-replicated",
                false,
                self.state.availability(self.id) != Availability::Writes
            )
        {
            return;
        }
        let first = request.sequence >> SEQUENCE_RANGE_BITS << SEQUENCE_RANGE_BITS;
        let before = self.view().get::<u64>(Table::LowWaters, &low_water_key(request)).unwrap_or(first);
        let low_water = origin.low_water.min(request.sequence).max(before);
        self.set(Table::LowWaters, &low_water_key(request), &low_water);
        self.remove_range(Table::Replies, &session_key(request.region, request.session), first..low_water);
        self.set(Table::Replies, &reply_key(request), &origin.outcome);
    }

    /// Executes another region's request, unless a home has done so. Returns the inodes that it has altered.
    pub(super) fn execute_forwarded(
        &mut self,
        member: &mut Member,
        epoch: Epoch,
        forwarded: &Forwarded,
        payload: Option<&[FileExtent]>,
    ) -> Result<BTreeSet<InodeId>> {
        let RequestId { region, session, .. } = forwarded.request;
        self.admit_sender(member, epoch, forwarded)?;
        let local =
            self.local_session(region, session).map_err(|error| VolumeError::Refused(error.to_string()))?;
        let key = session_key(region, session);
        let (op, caller, pages) = match &forwarded.call {
            ForwardedCall::EndSession if !self.view().has(Table::Ended, &key) => {
                let effect = Effect::EndSessions { region, session: Some(session) };
                return self.make_change(member, vec![effect], None);
            }
            ForwardedCall::Discard(file) if self.view().is_unnamed(*file) => {
                return self.make_change(member, vec![Effect::Discard { file: *file }], None);
            }
            ForwardedCall::Op { op, caller, pages, .. }
                if plant!("forward-executed-twice", !self.view().was_executed(forwarded.request), true) =>
            {
                (op, caller, *pages)
            }
            _ => return Ok(BTreeSet::new()),
        };
        let op = match self.admit_op(op, forwarded, local) {
            Ok(op) if !self.view().would_undo_write(&op, pages)? => op,
            refused => {
                let refusal = refused.err().unwrap_or(Refusal::Conflict);
                return self.make_change(member, Vec::new(), Some(origin_of(forwarded, &Err(refusal))));
            }
        };
        let Some(payload) = payload else {
            return self.make_change(member, Vec::new(), Some(origin_of(forwarded, &Err(Refusal::NoSpace))));
        };
        let length = payload_bytes(&op);
        let payload = Vec::from_iter(payload.iter().filter_map(|extent| extent.clipped(0, length)));
        if !gaps(0..length, payload.iter().copied().map(span)).is_empty() {
            return Err(VolumeError::Busy);
        }
        let altered = self.view().cached_inodes_of(&op);
        let ctx = ApplyContext::new(self.time, self.region.get(), local, caller);
        let (outcome, _) =
            self.execute_call(member, &Call { ctx, op: &op, forwarded: Some(forwarded), payload: &payload })?;
        if self.state.current.shortage.take().is_some() {
            return Err(VolumeError::Busy);
        }
        for delta in self.state.current.deltas.iter_mut().flatten() {
            delta.session = None;
            delta.region = Some(region);
        }
        Ok(if outcome.is_ok() { altered } else { BTreeSet::new() })
    }

    fn admit_sender(&self, member: &Member, epoch: Epoch, forwarded: &Forwarded) -> Result<()> {
        let region = forwarded.request.region;
        if member.mode == Mode::Convergent || !member.makes_changes() || epoch != member.position.epoch {
            return Err(VolumeError::NotHome);
        }
        if !member.has_member_in(region) {
            return Err(VolumeError::NotMember);
        }
        // Its session may be ended and forgotten. If not, the region sends it again in a later round.
        if forwarded.round < self.view().oldest_round(region) {
            return Err(VolumeError::Busy);
        }
        Ok(())
    }

    /// Decodes a forwarded operation, and confines it to what the regions share of this volume.
    fn admit_op(&self, op: &Bytes, forwarded: &Forwarded, session: SessionId) -> Result<Op, Refusal> {
        let op = decode_op(op).map_err(|_| Refusal::Invalid)?;
        let is_valid = match &op {
            Op::Commit { slices, extents, .. } => {
                slices.is_empty()
                    && (1..=COMMIT_EXTENTS_MAX).contains(&extents.len())
                    && extents.iter().all(FileExtent::is_valid)
            }
            other => !other.shape().is_regional,
        };
        if !is_valid || !op.inodes().into_iter().flatten().all(|inode| self.view().is_inside(inode)) {
            return Err(Refusal::Invalid);
        }
        let has_ended = !super::is_foreign(session) && !self.state.sessions.contains(session);
        if has_ended || self.is_uninvolved(session) || self.is_on_removed_file(&op) {
            return Err(Refusal::Stale);
        }
        let ForwardedCall::Op { known, .. } = forwarded.call else { return Err(Refusal::Invalid) };
        if self.view().has_dropped_locks(forwarded.request.region, known) {
            return Err(Refusal::LocksLost);
        }
        Ok(op)
    }
}

impl State {
    /// The calls that a gateway must take to the home.
    pub fn forwarded(&self, volume: VolumeId, limit: usize) -> Vec<Forwarded> {
        let view = self.view(volume);
        let member = self.volume_member(volume).filter(|member| {
            member.phase.takes_part() && !member.makes_changes() && member.mode != Mode::Convergent
        });
        let Some(Member { region, .. }) = member else { return Vec::new() };
        let round = view.round(region);
        let notice = |session: u64, sequence: u64, call: ForwardedCall| {
            let request = RequestId { region, session: SessionId(session), sequence };
            Forwarded { request, low_water: 0, round, call }
        };
        let ends = view.members(Table::Closed).map(|session| notice(session, 0, ForwardedCall::EndSession));
        let files = view.members(Table::Discards).filter_map(InodeId::from_raw);
        let discards = files.map(|file| notice(0, file.raw(), ForwardedCall::Discard(file)));
        let open =
            view.outbox().filter(|call| !view.was_executed(call.request) && !view.is_abandoned(call.request));
        let open = open.map(|call| view.with_current_pages(Forwarded { round, ..call }));
        ends.chain(open).chain(discards).take(limit).collect()
    }

    /// `None` unless the request is in the outbox. True if its `Mutate` would now end it.
    pub fn forward_stage(&self, volume: VolumeId, session: SessionId, sequence: u64) -> Option<bool> {
        let view = self.view(volume);
        if !view.has(Table::Outbox, &[session.0, sequence]) {
            return None;
        }
        let member = self.volume_member(volume)?;
        Some(match view.availability(&member) {
            Availability::Waits => false,
            Availability::Writes => true,
            _ if !member.phase.takes_part() => true,
            _ => view.reply(RequestId { region: member.region, session, sequence }).is_some(),
        })
    }

    /// The command with which a client would take the first reply out of a volume's outbox.
    pub fn first_unclaimed_reply(&self, volume: VolumeId) -> Option<CommandKind> {
        let view = self.view(volume);
        let (_, Outgoing { forwarded, op }) = view.scan::<Outgoing>(Table::Outbox, &[], 0).next()?;
        let RequestId { session, sequence, .. } = forwarded.request;
        let ForwardedCall::Op { caller, .. } = forwarded.call else { return None };
        let op = decode_op(&op).ok()?;
        let plan = Some(Box::new(Plan { recalled: view.cached_inodes_of(&op), ..Plan::default() }));
        let low_water = forwarded.low_water;
        let kind = CommandKind::Mutate { session, sequence, low_water, slot: op.slot(), op, caller, plan };
        (self.volume_member(volume)?.phase.takes_part() && self.forward_stage(volume, session, sequence)?)
            .then_some(kind)
    }

    /// The sequences of a session's requests in all outboxes.
    pub fn outbox_of(&self, session: SessionId) -> Vec<u64> {
        let of_volume = |volume| self.view(volume).scan::<Outgoing>(Table::Outbox, &[session.0], 0);
        self.volumes.ids().into_iter().flat_map(of_volume).map(|(sequence, _)| sequence).collect()
    }
}
