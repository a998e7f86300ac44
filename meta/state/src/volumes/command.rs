//! The log entries of gateways, operators and the leader for one volume. Each may arrive late or twice.

use super::change::edited_by;
use super::load::Piece;
use super::records::Number;
use super::{Result, Volume, decode_op, stop};
use crate::command::Reply;
use crate::{Inode, SliceState, State, data, fields};
use mooseng_core::extent::SIZE_MAX;
use mooseng_core::id::{InodeId, RegionId, SessionId, SliceId, VolumeId};
use mooseng_core::namespace::FileExtent;
use mooseng_core::time::WallTime;
use mooseng_meta_regions::Member;
use mooseng_volume::{
    Effect, ForwardedCall, MemberCommand, Mode, NewMember, Phase, Stored, VolumeCommand, VolumeError,
};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VolumeStep {
    pub volume: VolumeId,
    /// The owner of the command's pending slices.
    pub session: SessionId,
    /// The inodes on which no client has a lease. The held file stands for all of the volume.
    pub recalled: BTreeSet<InodeId>,
    pub command: VolumeCommand,
}

fields!(struct VolumeStep { volume, session, recalled, command });

/// The slices that a command has made live, with their lengths.
pub(super) struct NewSlices(BTreeMap<SliceId, u32>);

impl NewSlices {
    /// The extents that are in order and within these slices. A repeated command has none.
    pub(super) fn extents(&self, stored: &Stored) -> Vec<FileExtent> {
        let mut usable: Vec<FileExtent> = Vec::new();
        for extent in &stored.extents {
            let fits =
                self.0.get(&extent.slice).is_some_and(|length| extent.slice_end() <= u64::from(*length));
            let is_next = usable.last().is_none_or(|last| last.end() <= extent.offset);
            if fits && is_next && extent.length > 0 && extent.end() <= SIZE_MAX {
                usable.push(*extent);
            }
        }
        usable
    }
}

/// The existing inodes that the leader should recall before it proposes a command.
pub fn named_inodes(state: &State, volume: VolumeId, command: &VolumeCommand) -> BTreeSet<InodeId> {
    let view = state.view(volume);
    let mut inodes = BTreeSet::new();
    if let VolumeCommand::Merge { batch, .. } = command
        && let Some(member) = state.volume_member(volume)
    {
        if view.number(Number::RecallsAll) != 0 {
            return BTreeSet::from([volume.held_file()]);
        }
        let new = batch.changes.iter().filter(|change| !member.vector.has(change.id));
        inodes.extend(new.flat_map(|change| &change.effects).flat_map(edited_by));
    }
    if let VolumeCommand::Execute { forwarded, .. } = command
        && let ForwardedCall::Op { op, .. } = &forwarded.call
        && let Ok(op) = decode_op(op)
    {
        inodes = view.cached_inodes_of(&op);
    }
    let hosts = Vec::from_iter(inodes.iter().filter_map(|inode| state.alias_of(*inode)));
    inodes.into_iter().chain(hosts).filter(|inode| view.inode(*inode).is_ok()).collect()
}

pub(crate) fn apply(state: &mut State, time: WallTime, step: &VolumeStep) -> Reply {
    let slot = step.volume.slot();
    if !state.layout.owns_slot(slot) {
        return Reply::WrongGroup { slot };
    }
    let Some(mut member) = state.volume_member(step.volume) else {
        return Reply::Volume(match &step.command {
            VolumeCommand::Create(new) if new.volume.id == step.volume => create(state, time, new),
            _ => Err(VolumeError::Unknown),
        });
    };
    let is_delegated = !state.delegations_against_step(step).is_empty();
    let before = state.clone();
    let mut volume = Volume::new(state, &member, time);
    let made_changes = member.makes_changes();
    let slices = volume.take_slices(step);
    let mut altered = BTreeSet::new();
    let result = if is_delegated {
        Err(VolumeError::Busy)
    } else {
        volume.execute(&mut member, &step.command, &slices, &mut altered)
    };
    if let Err(recall) = volume.check_recalls(&before, altered, &step.recalled) {
        return recall;
    }
    let result = result.and(volume.run_steps());
    if let Err(error @ VolumeError::Malformed(_)) = &result {
        stop(&mut member, error);
    }
    slices.0.keys().for_each(|slice| volume.state.data.release(&volume.state.backups, *slice));
    // The last step of a drop may have removed the member.
    if volume.state.namespace.inodes().contains(&step.volume.root()) {
        member.save(&mut volume);
        if made_changes && !member.makes_changes() {
            let position = volume.state.layout.ownership(slot).position(volume.state.applied());
            volume.set_number(Number::DeposedAt, position);
        }
    }
    Reply::Volume(result)
}

fn create(state: &mut State, time: WallTime, new: &NewMember) -> Result<()> {
    let root = new.volume.id.root();
    if state.is_locked(root) || state.namespace.inodes().contains(&root) {
        return Err(VolumeError::Busy);
    }
    let mut held = Inode::file(0, 0, 0, WallTime(0));
    held.add_links(-1);
    state.namespace.insert_inode(new.volume.id.held_file(), held);
    state.namespace.insert_inode(root, Inode::directory(root, 0o755, 0, 0, WallTime(0)));
    for inode in [root, new.volume.id.held_file()] {
        let retention = state.config.root_retention;
        state.namespace.change_inode(&inode, |record| {
            record.set_class(new.class);
            record.set_retention(retention);
        });
    }
    let member = Member::new(new);
    let counter = state.namespace.counters().get(&root.slot().get()).map(|counter| counter.0);
    let mut volume = Volume::new(state, &member, time);
    // An earlier member has left it above all that mounts may remember.
    if let Some(counter) = counter {
        volume.set_number(Number::FirstInodeVersion, counter);
        volume.set_number(Number::ReplacementsMax, counter);
        volume.state.namespace.change_inode(&root, |record| record.raise_version(counter));
    }
    member.save(&mut volume);
    Ok(())
}

impl Volume<'_> {
    /// Rolls a command back if a client may have a lease on an inode that it has altered.
    fn check_recalls(
        &mut self,
        before: &State,
        altered: BTreeSet<InodeId>,
        recalled: &BTreeSet<InodeId>,
    ) -> Result<(), Reply> {
        let all = self.id.held_file();
        if recalled.contains(&all) {
            if !altered.is_empty() {
                self.set_number(Number::RecallsAll, 0);
            }
            return Ok(());
        }
        if altered.contains(&all) {
            self.roll_back(before);
            self.set_number(Number::RecallsAll, 1);
            return Err(Reply::Recall(BTreeSet::from([all])));
        }
        before.require_recalled(altered, recalled).inspect_err(|_| self.roll_back(before))
    }

    /// Makes a command's valid pending slices live, and abandons its others. The caller releases them.
    fn take_slices(&mut self, step: &VolumeStep) -> NewSlices {
        let stored = match &step.command {
            VolumeCommand::Hold(payload) => vec![&payload.stored],
            VolumeCommand::Merge { payloads, .. } => payloads.iter().map(|payload| &payload.stored).collect(),
            VolumeCommand::Execute { stored: Some(stored), .. } | VolumeCommand::Fill { stored, .. } => {
                vec![stored]
            }
            _ => Vec::new(),
        };
        let mut lengths = BTreeMap::new();
        for info in stored.into_iter().flat_map(|stored| &stored.slices) {
            if info.slice.slot() == self.id.slot() && data::rules::is_usable(self.state, step.session, info) {
                self.state.make_live(info);
                lengths.insert(info.slice, info.plain_length);
            } else {
                self.abandon(step.session, info.slice);
            }
        }
        NewSlices(lengths)
    }

    pub(super) fn abandon(&mut self, session: SessionId, slice: SliceId) {
        if slice.slot() == self.id.slot() && self.state.slice_state(slice) == SliceState::Pending(session) {
            self.state.data.take_pending(slice);
        }
    }

    fn execute(
        &mut self,
        member: &mut Member,
        command: &VolumeCommand,
        slices: &NewSlices,
        altered: &mut BTreeSet<InodeId>,
    ) -> Result<()> {
        match command {
            VolumeCommand::Create(new) if new.volume == member.volume && member.phase != Phase::Dropped => {}
            VolumeCommand::Create(_) => {
                return Err(VolumeError::Refused(
                    "an earlier volume still has this number; remove it first".into(),
                ));
            }
            VolumeCommand::Member(command) => self.execute_for_member(member, command)?,
            VolumeCommand::Continue => self.continue_work(member)?,
            _ if member.phase == Phase::Dropped => return Err(VolumeError::Unknown),
            VolumeCommand::Hold(payload) => self.hold_part(member, payload, slices)?,
            _ if self.view().has_steps() => return Err(VolumeError::Busy),
            VolumeCommand::Merge { batch, payloads } => {
                self.merge(member, batch, payloads, slices, altered)?
            }
            VolumeCommand::Execute { epoch, forwarded, stored } => {
                let payload = stored.as_ref().map(|stored| slices.extents(stored));
                *altered = self.atomically(member, |volume, member| {
                    volume.execute_forwarded(member, *epoch, forwarded, payload.as_deref())
                })?;
            }
            VolumeCommand::DropLocks(region) => self.order_lock_drop(member, *region)?,
            VolumeCommand::Resolve { conflict, keep } => {
                *altered = self
                    .atomically(member, |volume, member| volume.resolve_conflict(member, conflict, *keep))?;
            }
            VolumeCommand::RemoveDuplicate(duplicate) => {
                *altered =
                    self.atomically(member, |volume, member| volume.remove_duplicate(member, *duplicate))?;
            }
            VolumeCommand::Load { image, member: id, number, piece, is_last } => {
                let piece =
                    Piece { image: *image, member: *id, number: *number, bytes: piece, is_last: *is_last };
                self.atomically(member, |volume, member| volume.load(member, &piece))?;
                if member.phase == Phase::Joining {
                    return Err(VolumeError::Busy);
                }
            }
            VolumeCommand::Revert => self.revert(member)?,
            VolumeCommand::Prune => self.begin_pruning(member),
            VolumeCommand::Snapshot(number) => self.take_snapshot(member, *number)?,
            VolumeCommand::Fill { source, stored } => {
                let extents = slices.extents(stored);
                self.fill(*source, &extents)?;
                if member.phase != Phase::Filling && self.state.is_unfilled(self.id) {
                    self.fill_payloads(*source, &extents)?;
                }
            }
            VolumeCommand::MarkLost { source, range } => self.mark_lost(member, *source, *range)?,
            VolumeCommand::Evict(files) => self.evict(member, files),
        }
        Ok(())
    }

    /// Changes nothing if `work` fails.
    pub(super) fn atomically<T>(
        &mut self,
        member: &mut Member,
        work: impl FnOnce(&mut Self, &mut Member) -> Result<T>,
    ) -> Result<T> {
        let before = self.state.clone();
        let work_left = self.work_left;
        let mut changed = member.clone();
        let result = work(self, &mut changed);
        if result.is_ok() {
            *member = changed;
        } else {
            self.roll_back(&before);
            self.work_left = work_left;
        }
        result
    }

    fn execute_for_member(&mut self, member: &mut Member, command: &MemberCommand) -> Result<()> {
        let activates = matches!(
            command,
            MemberCommand::TakeOver { .. } | MemberCommand::SetPhase(Phase::Active | Phase::Leaving)
        );
        if activates && self.view().number(Number::IsDataPartial) != 0 {
            // The steps may be rebuilding the old copy.
            if self.view().has_steps() {
                return Err(VolumeError::Busy);
            }
            return Err(VolumeError::Refused("a resync was interrupted; run `mooseng volume resync`".into()));
        }
        if let MemberCommand::SetPhase(Phase::Loading { .. } | Phase::Filling) = command {
            return Err(VolumeError::Refused("only an image starts this phase".into()));
        }
        // The sweep ends the numbers once the catalog has no snapshot of the volume, and can get none.
        if matches!(command, MemberCommand::SetPhase(Phase::Dropped))
            && self.state.undo.snapshot_numbers(Some(self.id)).is_saving()
        {
            return Err(VolumeError::Busy);
        }
        let time = self.time;
        let before = member.vector.clone();
        member.execute(self, time, command)?;
        if member.phase == Phase::Dropped {
            self.state.sessions.lose_replies(self.id, |_| true);
        }
        if member.vector != before
            && let Some(change) = member.last_change(&self.view())
        {
            self.finish_change(member, change)?;
        } else if let MemberCommand::Enter { peer, .. } = command
            && member.mode != Mode::Convergent
            && member.makes_changes()
        {
            // The member keeps its ID, so no `Add` drops the locks that its mounts lose in the resync.
            self.make_change(member, vec![Effect::EndSessions { region: peer.region, session: None }], None)?;
        }
        Ok(())
    }

    fn order_lock_drop(&mut self, member: &mut Member, region: RegionId) -> Result<()> {
        if member.mode == Mode::Convergent || !member.makes_changes() {
            return Err(VolumeError::NotHome);
        }
        if !self.lock_holders(region).is_empty() {
            self.make_change(member, vec![Effect::EndSessions { region, session: None }], None)?;
        }
        Ok(())
    }
}
