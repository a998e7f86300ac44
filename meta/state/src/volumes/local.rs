//! Operations in a volume. The usual rules judge each and change its names and attributes. Its data then take the path
//! of a merged write, which holds them for the other regions.

#![deny(clippy::wildcard_enum_match_arm)]

use super::change::context;
use super::forward::{encode_op, encode_outcome};
use super::locks::owner_of;
use super::observe::Observation;
use super::records::Table;
use super::space::{Space, in_a_row};
use super::{Availability, Result, Volume, is_root, malformed, stop};
use crate::apply::{ApplyContext, DataMode, execute};
use crate::command::{Plan, Reply};
use crate::sessions::{self, SessionRequest};
use crate::transaction::footprint::Footprint;
use crate::{COUNTER_MAX, Payer, SliceMark, State, data};
use mooseng_core::id::{IdKind, InodeId, VolumeId};
use mooseng_core::namespace::{Answer, ContentChange, FileExtent, Op, Outcome, Refusal, Shape, Subject};
use mooseng_meta_regions::Member;
use mooseng_volume::{ByteRange, Effect, FileWrite, Forwarded, Mode, Origin, TreeEdit, VolumeStore};
use std::collections::BTreeSet;

/// More ids than one operation takes.
const SPARE_IDS: u64 = 64;

/// An operation that becomes a change.
pub(super) struct Call<'a> {
    pub(super) ctx: ApplyContext<'a>,
    pub(super) op: &'a Op,
    pub(super) forwarded: Option<&'a Forwarded>,
    /// The payload of another region's commit, in live slices.
    pub(super) payload: &'a [FileExtent],
}

/// Executes, forwards or answers a request whose inodes are all in this volume.
pub(crate) fn mutate(
    state: &mut State,
    id: VolumeId,
    request: &SessionRequest,
    ctx: &ApplyContext<'_>,
    op: &Op,
    plan: &Plan,
) -> Reply {
    sessions::execute_or_defer(state, request, |state| {
        let Some(mut member) = state.volume_member(id) else { return Ok(Err(Refusal::Stale)) };
        let mut volume = Volume::new(state, &member, ctx.time);
        let outcome = match volume.view().outgoing(request.session, request.sequence) {
            Some(outgoing) => volume.answer(&mut member, ctx, &outgoing, plan)?,
            None => volume.route(&mut member, request, ctx, op, plan)?,
        };
        if member.mode == Mode::Strong && state.current.shortage.is_none() {
            state.sessions.record_shown(request.session, request.sequence, member.position);
        }
        let Ok(Answer::Attr(mut attr)) = outcome else { return Ok(outcome) };
        // The caller knows a united directory by the id that it has named.
        attr.inode =
            op.inodes()[0].filter(|named| state.alias_of(*named) == Some(attr.inode)).unwrap_or(attr.inode);
        Ok(Ok(Answer::Attr(state.with_replacements(attr))))
    })
}

pub(super) fn is_lock(op: &Op) -> bool {
    matches!(op.shape().subject, Subject::Lock | Subject::Unlock)
}

impl Volume<'_> {
    fn route(
        &mut self,
        member: &mut Member,
        request: &SessionRequest,
        ctx: &ApplyContext<'_>,
        op: &Op,
        plan: &Plan,
    ) -> Result<Outcome, Reply> {
        if matches!(op.shape().subject, Subject::Grant | Subject::Slices) {
            return Ok(self.manage_slices(ctx, op));
        }
        if !op.inodes().into_iter().flatten().all(|inode| self.view().is_inside(inode)) {
            return Ok(Err(Refusal::Stale));
        }
        if plan.new_inode.is_some_and(is_root) {
            return Ok(Err(Refusal::CrossesVolumes));
        }
        let availability = self.view().availability(member);
        if availability == Availability::Waits {
            return Err(Reply::HasToWait);
        }
        if plan.lock_epoch < self.view().lock_epoch(ctx.session) {
            return Ok(Err(Refusal::LocksLost));
        }
        let resolved = self.resolve_aliases(op, plan)?;
        let op = resolved.as_ref().unwrap_or(op);
        if self.is_for_replaced_contents(op, plan) {
            return Ok(Err(Refusal::Stale));
        }
        if let Some(late) = &plan.late
            && let Err(refusal) = self.state.check_late(late, op, self.state.inodes_named(op), &[])
        {
            return Ok(Err(refusal));
        }
        let is_regional_lock = is_lock(op) && member.mode == Mode::Convergent;
        if op.shape().is_regional || self.is_on_removed_file(op) || is_regional_lock {
            return self.execute_regionally(ctx, op);
        }
        // Another region may still run an older build.
        if op.level() > member.settings.level {
            return Ok(Err(Refusal::Unsupported));
        }
        match availability {
            Availability::Writes if self.view().has_missed_write(ctx.session, op) => {
                Ok(Err(Refusal::Conflict))
            }
            Availability::Writes => {
                self.execute_with_recall(member, &Call { ctx: *ctx, op, forwarded: None, payload: &[] }, plan)
            }
            Availability::Forwards => self.forward(member, request, ctx, op),
            _ if op.shape().subject == Subject::Unlock => self.execute_regionally(ctx, op),
            Availability::Absent | Availability::ReadOnly | Availability::Waits => Ok(Err(Refusal::ReadOnly)),
        }
    }

    /// Does the operation come through a handle whose contents a merge or a resync has replaced?
    fn is_for_replaced_contents(&self, op: &Op, plan: &Plan) -> bool {
        let mut expected = op.inodes().into_iter().flatten().zip(&plan.replacements);
        expected.any(|(inode, count)| self.state.attr(inode).is_none_or(|attr| attr.replacements != *count))
    }

    /// These operations change no contents, so they run in every phase, and also for the held file.
    fn manage_slices(&mut self, ctx: &ApplyContext<'_>, op: &Op) -> Outcome {
        let answer = execute(self.state, ctx, op)?;
        if let Op::Compact { inode, slices, .. } = op
            && *inode == self.id.held_file()
        {
            for info in slices {
                if self.state.data.live().contains(&info.slice) {
                    self.state.data.mark(info.slice, SliceMark::Mixed { owner: None });
                }
            }
        }
        Ok(answer)
    }

    /// Returns another operation if this one names an alias. The leader has then recalled the wrong inodes.
    fn resolve_aliases(&self, op: &Op, plan: &Plan) -> Result<Option<Op>, Reply> {
        if op.inodes().into_iter().flatten().all(|inode| self.state.alias_of(inode).is_none()) {
            return Ok(None);
        }
        let resolved = op.clone().map(|inode| self.state.alias_of(inode).unwrap_or(inode));
        self.state.require_recalled(self.view().inodes_of(&resolved), &plan.recalled)?;
        Ok(Some(resolved))
    }

    pub(super) fn is_on_removed_file(&self, op: &Op) -> bool {
        op.inodes()[0].is_some_and(|inode| self.view().is_removed(inode))
    }

    pub(super) fn execute_regionally(&mut self, ctx: &ApplyContext<'_>, op: &Op) -> Result<Outcome, Reply> {
        if let Shape { subject: Subject::Attributes, is_regional: true, inodes: [Some(inode), _], .. } =
            op.shape()
        {
            // All regions must keep the same ctime.
            let time = self.state.namespace.inodes().get(&inode).map_or(ctx.time, |record| record.ctime);
            return Ok(execute(self.state, &ApplyContext { time, ..*ctx }, op));
        }
        if self.copies_remote_bytes(op) {
            return Ok(Err(Refusal::Unsupported));
        }
        if !is_lock(op)
            && let [Some(file), _] = op.inodes()
        {
            // No user has removed a duplicate, so a write to it must not vanish silently.
            if self.view().has(Table::Duplicates, &[file.raw()]) {
                return Ok(Err(Refusal::Stale));
            }
            if self.keep_original(file).is_err() {
                return Ok(Err(Refusal::NoSpace));
            }
            if self.view().has_steps() {
                return Err(Reply::HasToWait);
            }
        }
        Ok(execute(self.state, ctx, op))
    }

    /// A cache cannot supply such bytes, so the caller must read and write them.
    fn copies_remote_bytes(&self, op: &Op) -> bool {
        self.copied_extents(op).iter().any(|extent| self.state.is_remote(extent.slice))
    }

    /// The extents that a copy reads, at their offsets in the target.
    fn copied_extents(&self, op: &Op) -> Vec<FileExtent> {
        let Subject::Contents(ContentChange::Copy { source, source_offset, offset, length, .. }) =
            op.shape().subject
        else {
            return Vec::new();
        };
        let extents = self.state.source_range(source, source_offset, length).extents.into_iter();
        extents
            .flat_map(|extent| extent.moved(offset.saturating_add(extent.offset - source_offset)))
            .collect()
    }

    /// Only a contested operation can alter other inodes than its own, so no other pays for a copy of the state.
    pub(super) fn execute_with_recall(
        &mut self,
        member: &mut Member,
        call: &Call<'_>,
        plan: &Plan,
    ) -> Result<Outcome, Reply> {
        let before = mooseng_meta_merge::has_contested(&self.view()).then(|| self.state.clone());
        let error = match self.execute_call(member, call) {
            Ok((outcome, altered)) => {
                if let Some(before) = &before {
                    before
                        .require_recalled(altered, &plan.recalled)
                        .inspect_err(|_| self.roll_back(before))?;
                }
                member.save(self);
                return Ok(outcome);
            }
            Err(error) => error,
        };
        // The records are damaged. A resync will replace the tree, which must only stay consistent until then.
        let _ = self.run_steps();
        member.save(self);
        if let Some(before) = &before {
            self.roll_back(before);
        }
        self.state.change_member(self.id, |member| stop(member, &error));
        Ok(Err(Refusal::ReadOnly))
    }

    /// Also returns the inodes that the merge rules have altered.
    pub(super) fn execute_call(
        &mut self,
        member: &mut Member,
        call: &Call<'_>,
    ) -> Result<(Outcome, BTreeSet<InodeId>)> {
        let observation = Observation::new(self.view(), call.op);
        let size_before = call.op.inodes()[0]
            .and_then(|inode| self.state.namespace.inodes().get(&inode))
            .map_or(0, |record| record.size());
        let mut outcome = self.judge(member, call);
        let mut effects = Vec::new();
        if outcome.is_ok() && is_lock(call.op) {
            let (region, session) = owner_of(self.region, call.ctx.session);
            if call.forwarded.is_none() {
                self.track_session(session);
            }
            effects.push(Effect::Lock { region, session, op: encode_op(call.op) });
        } else if let Ok(answer) = &outcome {
            let answered = if let Answer::Attr(attr) = answer { Some(attr.inode) } else { None };
            if call.op.removes_names() {
                observation.inodes().for_each(|inode| self.count_links(inode, 0));
            }
            let write = self.write_data(call, size_before)?;
            let directory_version = observation.directory_version;
            let edits = observation.edits(self.view(), answered, write);
            if edits.iter().any(|edit| matches!(edit, TreeEdit::RemoveDirectory { .. })) {
                self.note_removed_version(directory_version);
            }
            effects = mooseng_meta_merge::describe(self, &context(member), &edits)?;
        }
        if self.state.current.shortage.is_some() || (effects.is_empty() && call.forwarded.is_none()) {
            return Ok((outcome, BTreeSet::new()));
        }
        let origin = call.forwarded.map(|forwarded| origin_of(forwarded, &outcome));
        let altered = self.make_change(member, effects, origin)?;
        if let Ok(Answer::Attr(attr)) = &mut outcome
            && let Some(record) = self.state.namespace.inodes().get(&attr.inode)
        {
            // A queued truncation has not reached its size yet.
            let size = attr.size;
            *attr = record.attr(attr.inode);
            attr.size = size;
        }
        Ok((outcome, altered))
    }

    /// Runs the usual rules, which leave the extents as they are.
    fn judge(&mut self, member: &Member, call: &Call<'_>) -> Outcome {
        let view = self.view();
        let next = self.state.next_id(0, IdKind::File, self.id.slot());
        let Shape { subject, inodes, expected, .. } = call.op.shape();
        // During a cut, the condition could hold in two regions.
        if expected.is_some() && member.mode == Mode::Convergent {
            return Err(Refusal::Unsupported);
        }
        let empties = subject == Subject::Contents(ContentChange::Resize(0))
            && inodes[0].is_some_and(|file| view.size_of(file).is_ok_and(|size| size > 0));
        // A full backlog takes no new name, so the removals that pass it are bounded.
        let frees = subject == Subject::Removal || empties;
        let writes_data =
            matches!(subject, Subject::Contents(ContentChange::Write { .. } | ContentChange::Copy { .. }));
        let is_full =
            self.state.current.payer != Payer::Credit && !frees && view.is_full(member, writes_data);
        if is_full || next.is_none_or(|next| next.counter() > COUNTER_MAX - SPARE_IDS) {
            return Err(Refusal::NoSpace);
        }
        if self.copies_remote_bytes(call.op) {
            return Err(Refusal::Unsupported);
        }
        let plan = Plan::default();
        let paths =
            if subject == Subject::Rename { Footprint::new(self.state, call.op, &plan).paths } else { None };
        let data = if call.payload.is_empty() { DataMode::Deferred } else { DataMode::Forwarded };
        let ctx = ApplyContext { region: self.region.get(), paths: paths.as_ref(), data, ..call.ctx };
        execute(self.state, &ctx, call.op)
    }

    /// Holds the payload of an operation that has succeeded, and queues its write.
    fn write_data(&mut self, call: &Call<'_>, size_before: u64) -> Result<Option<FileWrite>> {
        let Shape { subject: Subject::Contents(change), inodes: [Some(file), _], .. } = call.op.shape()
        else {
            return Ok(None);
        };
        let size = self.view().inode(file)?.size();
        let (hole, extents) = match change {
            ContentChange::Write { extents, append } => {
                (None, data::rules::placed(extents, size_before, append).unwrap_or_default())
            }
            ContentChange::Punch { offset, length } | ContentChange::Copy { offset, length, .. } => {
                (Some(ByteRange { offset, length }), self.copied_extents(call.op))
            }
            ContentChange::Resize(_) | ContentChange::Lengthen if size == size_before => return Ok(None),
            ContentChange::Resize(_) | ContentChange::Lengthen => (None, Vec::new()),
        };
        // The extents beyond a truncation are still there.
        self.state.change_inode(file, |record| record.set_size(size.max(size_before)));
        let version = self.allocate().ok_or_else(|| malformed("no id is left"))?;
        let ranges =
            extents.iter().map(|extent| ByteRange { offset: extent.offset, length: extent.length.into() });
        let write = FileWrite { file, version, hole, ranges: ranges.collect(), size };
        let base = mooseng_meta_merge::version(&self.view(), file);
        self.add_version(&write, base)?;
        let payload = if call.payload.is_empty() { in_a_row(&extents) } else { call.payload.to_vec() };
        let slices = if let Op::Commit { slices, .. } = call.op { slices.as_slice() } else { &[] };
        slices.iter().for_each(|info| self.state.make_live(info));
        let held = payload.into_iter().try_for_each(|extent| self.put(Space::Written(version), extent));
        slices.iter().for_each(|info| self.state.data.release(&self.state.backups, info.slice));
        held?;
        let steps = self.begin_write(file, version, size_before)?;
        self.steps.extend(steps);
        Ok(Some(write))
    }
}

pub(super) fn origin_of(forwarded: &Forwarded, outcome: &Outcome) -> Origin {
    Origin { request: forwarded.request, low_water: forwarded.low_water, outcome: encode_outcome(outcome) }
}

impl State {
    /// Only an inode that exists in this state can have a lease.
    pub(super) fn require_recalled(
        &self,
        mut altered: BTreeSet<InodeId>,
        recalled: &BTreeSet<InodeId>,
    ) -> Result<(), Reply> {
        altered.retain(|inode| !recalled.contains(inode) && self.namespace.inodes().contains(inode));
        if altered.is_empty() { Ok(()) } else { Err(Reply::Recall(altered)) }
    }
}
