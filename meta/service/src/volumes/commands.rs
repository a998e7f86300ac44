//! Admits the commands of gateways, and recalls the leases that they need.

use super::CONTINUE_TIMEOUT;
use crate::leases::{KeptLease, MappedWriter};
use crate::request::{NO_SPACE, STORE_FIRST};
use crate::slots::handover::Handover;
use crate::{ChangeInfo, FileStateMachine};
use mooseng_core::id::{InodeId, SessionId, VolumeId};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::plant;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::data::map_memory::used;
use mooseng_meta_state::volumes::{
    Availability, VolumeStep, changed_inodes, decode_op, ends_all_leases, named_inodes,
};
use mooseng_meta_state::{INLINE_RECORD_BYTES, SlotSet};
use mooseng_net::memory::MemoryLevel;
use mooseng_net::rpc::Code;
use mooseng_volume::{Attribute, BATCH_BYTES_MAX, Effect, ForwardedCall, Stored, VolumeCommand};
use std::collections::{BTreeMap, BTreeSet};

/// A log entry must take a batch or a piece of an image from any other region, with the recalled inodes.
const ENTRY_BYTES_MIN: usize = BATCH_BYTES_MAX * 3 / 2;
const SMALL_ENTRIES: Denied =
    Denied::Refused(Code::Unimplemented, "volumes need journal segments of at least 512 KiB");
const STILL_OPEN: Denied = Denied::Refused(Code::Invalid, "a program may have the file open");

fn new_data(command: &VolumeCommand) -> Vec<&Stored> {
    match command {
        VolumeCommand::Hold(payload) => vec![&payload.stored],
        VolumeCommand::Merge { payloads, .. } => payloads.iter().map(|payload| &payload.stored).collect(),
        VolumeCommand::Execute { stored: Some(stored), .. } | VolumeCommand::Fill { stored, .. } => {
            vec![stored]
        }
        _ => Vec::new(),
    }
}

/// A forwarded removal passes a full home, as a local one does.
pub(super) fn forwards_growth(command: &VolumeCommand) -> bool {
    let VolumeCommand::Execute { forwarded, stored: Some(_), .. } = command else { return false };
    matches!(&forwarded.call, ForwardedCall::Op { op, .. } if decode_op(op).is_ok_and(|op| op.grows()))
}

/// Does the command merge only changes that a full metadata disk would also take from a local client?
fn merges_no_growth(command: &VolumeCommand) -> bool {
    let VolumeCommand::Merge { batch, .. } = command else { return false };
    batch.changes.iter().flat_map(|change| &change.effects).all(|effect| match effect {
        Effect::Create { .. }
        | Effect::AddLink { .. }
        | Effect::Set { value: Attribute::Xattr { value: Some(_), .. }, .. } => false,
        Effect::Write { write, .. } => write.ranges.is_empty(),
        _ => true,
    })
}

fn inline_slices(command: &VolumeCommand) -> impl Iterator<Item = &SliceInfo> {
    new_data(command).into_iter().flat_map(|stored| &stored.slices).filter(|info| info.is_inline())
}

pub(crate) fn new_inline_memory(command: &VolumeCommand) -> u64 {
    inline_slices(command).map(|info| info.inline.len() as u64 + INLINE_RECORD_BYTES).sum()
}

/// Each extent is held, enters its file, and may split another one.
pub(crate) fn new_extents_max(command: &VolumeCommand) -> u64 {
    new_data(command).iter().map(|stored| 3 * stored.extents.len() as u64).sum()
}

impl FileStateMachine {
    /// Why the command must be repeated later, or without inline data.
    pub(crate) fn step_refusal(&self, step: &VolumeStep) -> Option<Denied> {
        let state = &self.group.state;
        let command = &step.command;
        if matches!(command, VolumeCommand::Create(_))
            && self.group.config().group.entry_bytes_max() < ENTRY_BYTES_MIN
        {
            return Some(SMALL_ENTRIES);
        }
        if let VolumeCommand::RemoveDuplicate(duplicate) = command
            && !(self.opens.is_complete() && self.opens.may_collect(duplicate.file))
        {
            return Some(STILL_OPEN);
        }
        let is_draining = Handover::drains(self.handover.as_ref(), step.volume.slot());
        let waits = match command {
            VolumeCommand::Execute { .. } => {
                state.availability(step.volume) == Availability::Writes && !self.may_make_changes(step.volume)
            }
            VolumeCommand::Merge { .. } => is_draining && !state.has_outbox(step.volume.slot()),
            _ => false,
        };
        if waits || !self.group.is_ready_leader() {
            return Some(Denied::Overloaded);
        }
        if self.lacks_space_for(step.volume, command) {
            let waits =
                (forwards_growth(command) && self.group.is_short_of_space() && self.expects_disk_space())
                    || (self.memory_level() == MemoryLevel::Full && self.expects_memory_from_trash());
            return Some(if waits { Denied::Overloaded } else { NO_SPACE });
        }
        let inline = new_inline_memory(command);
        if inline == 0 {
            return None;
        }
        let copies = self.inline_copies() as usize;
        let is_durable =
            inline_slices(command).all(|info| copies > usize::from(info.class.losses_at_commit()));
        let fits = self.inline_taken() + self.inline_in_flight() + inline <= self.config.inline_bytes_max;
        (!is_durable || !fits || self.group.is_short_of_space()).then_some(STORE_FIRST)
    }

    fn lacks_space_for(&self, volume: VolumeId, command: &VolumeCommand) -> bool {
        let extents = new_extents_max(command);
        let lacks_maps = extents > 0
            && used(&self.group.state) + self.extents_in_flight() + extents > self.extents_limit();
        let lacks_memory = self.memory_level() == MemoryLevel::Full;
        let lacks_disk = self.group.is_short_of_space();
        if let VolumeCommand::Execute { .. } = command {
            return (lacks_maps || lacks_memory || lacks_disk) && (extents > 0 || forwards_growth(command));
        }
        if extents == 0 && !matches!(command, VolumeCommand::Merge { .. } | VolumeCommand::Load { .. }) {
            return false;
        }
        (lacks_memory && !self.may_overdraw(volume))
            || (lacks_maps && !self.may_exceed_maps(volume))
            || (lacks_disk && !merges_no_growth(command) && !self.may_use_disk_reserve(volume))
    }

    /// Starts the recalls that a command needs, and lists them in it. Returns whether they have ended.
    pub(crate) fn recall_for_step(&mut self, step: &mut VolumeStep, change: &mut ChangeInfo) -> bool {
        let now = self.group.now();
        let volume = step.volume;
        step.recalled.extend(named_inodes(&self.group.state, volume, &step.command));
        let ends_all = ends_all_leases(&step.command) || step.recalled.contains(&volume.held_file());
        // A vote must not wait for the leases of an earlier leader.
        if !ends_all && plant!("merge-without-recall", step.recalled.is_empty(), true) {
            return true;
        }
        if change.number == 0 {
            change.number = self.leasing.table.track_merge();
        }
        if ends_all {
            self.leasing.table.touch_volume(change.number, volume);
            return self.leasing.table.recall_slots(&SlotSet::from([volume.slot()]), now);
        }
        let kept = self.leases_of_requesters(step);
        let inodes = step.recalled.iter().map(|inode| (*inode, kept.get(inode).copied().flatten()));
        let writers = self.mapped_writers(step);
        self.leasing.table.may_merge(change.number, &Vec::from_iter(inodes), &writers, now)
    }

    fn mapped_writers(&self, step: &VolumeStep) -> Vec<MappedWriter> {
        let forwarded = self.volumes.led.get(&step.volume).into_iter().flat_map(|led| &led.dropped);
        let writers = forwarded.filter_map(|(&(session, sequence), dropped)| {
            let file = dropped.mapped_file?;
            // After the reply, the state may no longer record what the pages miss.
            if self.group.state.forward_stage(step.volume, session, sequence) != Some(false) {
                return None;
            }
            Some(MappedWriter { session, file, has_old_pages: !self.alters_only_for(step, file, session) })
        });
        writers.collect()
    }

    /// Has the session requested all new changes of the file in this merge?
    fn alters_only_for(&self, step: &VolumeStep, file: InodeId, session: SessionId) -> bool {
        let VolumeCommand::Merge { batch, .. } = &step.command else { return false };
        let Some(member) = self.group.state.volume_member(step.volume) else { return false };
        batch.changes.iter().all(|change| {
            let request = change.origin.as_ref().map(|origin| origin.request);
            let is_own =
                request.is_some_and(|request| request.region == member.region && request.session == session);
            is_own || member.vector.has(change.id) || !changed_inodes(change).contains(&file)
        })
    }

    /// The inodes that a merge alters only for one session, which has invalidated them and waits for its replies. Its
    /// kernel keeps them locked until then, so it could not return these leases.
    fn leases_of_requesters(&self, step: &VolumeStep) -> BTreeMap<InodeId, Option<KeptLease>> {
        let mut kept = BTreeMap::new();
        let VolumeCommand::Merge { batch, .. } = &step.command else { return kept };
        let Some(led) = self.volumes.led.get(&step.volume).filter(|led| !led.dropped.is_empty()) else {
            return kept;
        };
        let Some(member) = self.group.state.volume_member(step.volume) else { return kept };
        for change in batch.changes.iter().filter(|change| !member.vector.has(change.id)) {
            let request = change.origin.as_ref().map(|origin| origin.request);
            let request = request.filter(|request| request.region == member.region);
            for inode in changed_inodes(change) {
                let lease = request.and_then(|request| {
                    let dropped = led.dropped.get(&(request.session, request.sequence))?;
                    let kept = KeptLease { session: request.session, given_up: dropped.given_up };
                    dropped.inodes.contains(&inode).then_some(kept)
                });
                kept.entry(inode).or_insert(lease).take_if(|earlier| Some(*earlier) != lease);
            }
        }
        kept
    }

    pub(super) fn continue_volume(&mut self, volume: VolumeId) {
        if self.may_propose_upkeep()
            && let Some(led) = self.volumes.led.get_mut(&volume)
            && self.group.now() >= led.continue_at
            && self.group.state.volume_has_work(volume)
        {
            led.continued_at = self.group.now();
            led.continue_at = led.continued_at + CONTINUE_TIMEOUT;
            self.propose_upkeep(volume, VolumeCommand::Continue);
        }
    }

    pub(super) fn evict_files(&mut self, volume: VolumeId) {
        let files_max = self.ids_per_command().div_ceil(2);
        if self.may_propose_upkeep()
            && let Some(eviction) = self.volumes.led.get_mut(&volume).and_then(|led| led.eviction.as_mut())
        {
            let files = eviction.next_files(&self.group.state, volume, files_max, self.group.now());
            if !files.is_empty() {
                self.propose_upkeep(volume, VolumeCommand::Evict(files));
            }
        }
    }

    fn may_propose_upkeep(&self) -> bool {
        !self.is_full() && !self.is_paused() && !self.is_paused_for_move()
    }

    fn propose_upkeep(&mut self, volume: VolumeId, command: VolumeCommand) {
        let step = VolumeStep { volume, session: SessionId(0), recalled: BTreeSet::new(), command };
        self.propose_own(CommandKind::Volume(Box::new(step)));
    }
}
