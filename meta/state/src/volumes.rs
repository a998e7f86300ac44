//! Volumes: directory trees that several regions share. Each is one slot.
//!
//! ```text
//! a local operation --> its usual rules --> the edits that it made --> a change in the log
//! a merged change   --> the merge rules --> edits -----------------> the usual tables
//! ```
//!
//! This module knows the visible tree and the bytes of each version. It knows neither the merge rules nor those of
//! membership, and only keeps their records.

#![allow(clippy::result_large_err, reason = "a reply is hardly larger than the outcome in its place")]

mod border;
mod change;
mod clear;
mod command;
mod delegations;
mod duplicates;
mod edits;
mod federation;
mod forward;
mod image;
mod key;
mod load;
mod local;
mod locks;
mod merge;
mod node;
mod observe;
mod old_copy;
mod orphans;
mod pages;
mod pruning;
mod query;
mod queue;
mod records;
mod remote;
mod resolve;
mod snapshots;
mod space;
#[cfg(test)]
mod tests;
mod trash;
mod unsent;
mod upkeep;
mod versions;

pub(crate) use border::{attach, is_held_file, is_unplaced};
pub use border::{border_refusal, is_root};
pub use change::changed_inodes;
pub(crate) use command::apply;
pub use command::{VolumeStep, named_inodes};
pub use delegations::ends_all_leases;
pub(crate) use delegations::{ends_delegations, execute_batched};
pub(crate) use federation::{DecodedFederation, FederationPart};
pub use forward::decode_op;
pub use image::VolumeImage;
pub(crate) use local::mutate;
pub use locks::foreign_session;
pub(crate) use locks::is_foreign;
pub(crate) use orphans::before_collection;
pub(crate) use query::query;
pub(crate) use records::RecordPart;
pub(crate) use space::joined;

use crate::subject::subject;
use crate::{BySlot, SmallTable, State, StateTable};
use mooseng_core::id::{InodeId, RegionId, VolumeId};
use mooseng_core::limit;
use mooseng_core::time::WallTime;
use mooseng_meta_regions::Member;
use mooseng_volume::{
    Change, Federation, MemberStatus, Mode, Phase, Records, VolumeError, malformed, require,
};
use queue::Step;
use records::Number;
use std::collections::VecDeque;

type Result<T, E = mooseng_volume::VolumeError> = std::result::Result<T, E>;

subject! {
    /// The volumes, and the federation of regions that share them.
    pub struct Volumes {
        slot_tables {
            volume_parts: BySlot<StateTable<RecordPart>> => pub(crate) volume_parts,
        }
        tables {
            federation_parts: SmallTable<FederationPart>,
        }
        indexes {
            federation: DecodedFederation,
        }
    }
}

/// Max extents and steps that one log entry handles.
const VOLUME_WORK_MAX: usize = 4_096;

/// What a region does with the calls in a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Availability {
    Absent,
    Waits,
    ReadOnly,
    Forwards,
    Writes,
}

/// Reads one volume of a state.
#[derive(Clone, Copy)]
struct View<'a> {
    state: &'a State,
    id: VolumeId,
}

/// Changes one volume during one log entry.
struct Volume<'a> {
    state: &'a mut State,
    id: VolumeId,
    region: RegionId,
    time: WallTime,
    /// The work that [`Self::run_steps`] has yet to do or to store.
    steps: VecDeque<Step>,
    work_left: usize,
    is_cache: bool,
}

impl<'a> Volume<'a> {
    fn new(state: &'a mut State, member: &Member, time: WallTime) -> Self {
        let work_left = limit!(VOLUME_WORK_MAX, 64);
        let is_cache = member.limits.cache_bytes_max.is_some();
        Self {
            state,
            id: member.volume.id,
            region: member.region,
            time,
            steps: VecDeque::new(),
            work_left,
            is_cache,
        }
    }

    fn view(&self) -> View<'_> {
        self.state.view(self.id)
    }

    fn roll_back(&mut self, before: &State) {
        self.state.clone_from(before);
        self.steps.clear();
    }
}

impl View<'_> {
    fn availability(self, member: &Member) -> Availability {
        match member.phase {
            _ if self.has_steps() => Availability::Waits,
            Phase::Joining | Phase::Loading { .. } | Phase::Filling => Availability::Waits,
            Phase::Active if member.makes_changes() => Availability::Writes,
            Phase::Active if member.mode != Mode::Convergent => Availability::Forwards,
            _ => Availability::ReadOnly,
        }
    }

    /// Has the backlog reached a limit? That on held data concerns only a change that writes data.
    fn is_full(self, member: &Member, writes_data: bool) -> bool {
        let held_bytes = if writes_data { self.number(Number::HeldBytes) } else { 0 };
        member.mode == Mode::Convergent
            && member.is_full(mooseng_meta_merge::history_bytes(&self), held_bytes)
    }

    /// May an inode of the volume's tree have this id?
    fn is_inside(self, inode: InodeId) -> bool {
        inode.volume() == Some(self.id) && (inode.counter() > 1 || inode == self.id.root())
    }
}

/// Ends the merges of a member whose input is malformed.
fn stop(member: &mut Member, error: &VolumeError) {
    if member.phase != Phase::Dropped {
        member.phase = Phase::Stopped { reason: error.to_string() };
    }
}

impl Volumes {
    /// Only the root group has it, from the first gateway on.
    pub fn federation(&self) -> Option<&Federation> {
        self.federation.0.as_deref()
    }

    pub fn has_any(&self) -> bool {
        !self.volume_parts.is_empty()
    }

    /// The volumes of which this group has a member.
    pub fn ids(&self) -> Vec<VolumeId> {
        self.volume_parts.partitions().filter_map(|(slot, _)| slot.volume()).collect()
    }
}

impl State {
    fn view(&self, id: VolumeId) -> View<'_> {
        View { state: self, id }
    }

    pub fn volume_member(&self, volume: VolumeId) -> Option<Member> {
        Member::load(&self.view(volume))
    }

    pub fn volume_memory(&self, volume: VolumeId) -> u64 {
        self.slot_summary(Some(volume.slot())).bytes as u64
    }

    pub fn volume_records(&self, volume: VolumeId) -> impl Records + '_ {
        self.view(volume)
    }

    pub fn availability(&self, volume: VolumeId) -> Availability {
        self.volume_member(volume)
            .map_or(Availability::Absent, |member| self.view(volume).availability(&member))
    }

    /// Has a merge edited only a part of the tree? Some directories may then have no name.
    pub fn is_merging(&self, volume: VolumeId) -> bool {
        mooseng_meta_merge::is_unfinished(&self.view(volume))
    }

    pub fn volume_status(&self, volume: VolumeId) -> Option<MemberStatus> {
        let view = self.view(volume);
        let mut status = self.volume_member(volume)?.status(&view);
        status.group_level = self.level();
        status.held_bytes = view.number(Number::HeldBytes);
        status.backlog_bytes = status.backlog_bytes.saturating_add(mooseng_meta_merge::history_bytes(&view));
        status.conflicts =
            mooseng_meta_merge::conflicts_count(&view).saturating_add(view.number(Number::Saved));
        Some(status)
    }

    /// The changes that the last command has made or merged.
    pub fn last_changes(&self) -> &[(VolumeId, Change)] {
        self.current.changes.as_deref().map(Vec::as_slice).unwrap_or_default()
    }

    /// Did a lease on the inode begin, at this position, before its region last stopped making changes?
    pub fn is_lease_deposed(&self, inode: InodeId, since: u64) -> bool {
        inode.volume().is_some_and(|volume| (1..self.view(volume).number(Number::DeposedAt)).contains(&since))
    }

    /// The position in the slot's log at which the volume has last loaded a piece of an image, or 0.
    pub fn resynced_at(&self, volume: VolumeId) -> u64 {
        self.view(volume).number(Number::ResyncedAt)
    }
}
