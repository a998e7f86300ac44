//! The border between a volume and its cluster: the root's name, slot moves and restores.

use super::Volume;
use super::records::{Number, Table};
use crate::namespace::plan::{EntryChange, Planned};
use crate::{EntryKey, Inode, SlotSet, State, StateTable};
use mooseng_core::history::View;
use mooseng_core::id::{InodeId, SessionId, Slot, VolumeId};
use mooseng_core::namespace::{Answer, FileKind, Name, Op, Refusal};
use mooseng_core::plant;
use mooseng_meta_regions::Member;
use mooseng_meta_store::by_slot::Partitioned;
use mooseng_volume::Phase;

/// Refuses a rename, a link or a copy that would cross the border of a volume.
pub fn border_refusal(op: &Op) -> Option<Refusal> {
    // Other regions have neither this trash nor these snapshots.
    if let Op::CopyRange { source, source_view: View::Trash | View::Snapshot(_), inode, .. } = op {
        return source.volume().or(inode.volume()).map(|_| Refusal::Unsupported);
    }
    let [Some(first), Some(second)] = op.inodes() else { return None };
    (first.volume() != second.volume()).then_some(Refusal::CrossesVolumes)
}

pub fn is_root(inode: InodeId) -> bool {
    inode.volume().is_some_and(|volume| volume.root() == inode)
}

pub(crate) fn is_held_file(inode: InodeId) -> bool {
    inode.volume().is_some_and(|volume| volume.held_file() == inode)
}

/// Is this a root that is not attached, or a directory that is united with another? Each is its own parent.
pub(crate) fn is_unplaced(id: InodeId, inode: &Inode) -> bool {
    id.volume().is_some() && inode.is_directory() && inode.parent() == id
}

/// Gives a volume's root its name. Its attributes stay, because all regions share them.
pub(crate) fn attach<'a>(state: &State, key: EntryKey, name: &'a Name, root: InodeId) -> Planned<'a> {
    if !is_unplaced(root, state.namespace.linked_inode(root)?) {
        return Err(Refusal::VolumeRoot);
    }
    let answer = Answer::Attr(state.attr(root).ok_or(Refusal::Stale)?);
    Ok((answer, EntryChange { key, name, old: None, new: Some((root, FileKind::Directory)) }.into()))
}

impl State {
    /// Ends a member whose root is being removed. The counters of its slot stay.
    pub(crate) fn forget_volume(&mut self, volume: VolumeId) {
        self.namespace.remove_inode(volume.held_file());
        self.volumes.volume_parts.replace(volume.slot(), StateTable::default());
    }

    /// Such a slot must stay in the group to which the requests were sent.
    pub fn has_outbox(&self, slot: Slot) -> bool {
        slot.volume().is_some_and(|volume| self.view(volume).has(Table::Outbox, &[]))
    }

    /// The sessions whose end the volumes among these slots must learn.
    pub(crate) fn volume_sessions(&self, slots: &SlotSet) -> Vec<SessionId> {
        let volumes = slots.iter().filter_map(|slot| slot.volume());
        volumes.flat_map(|volume| self.view(volume).members(Table::Sessions)).map(SessionId).collect()
    }

    /// Other regions may know of changes and votes that a restored state has lost.
    pub(crate) fn mark_members_restored(&mut self) {
        let time = self.time();
        for id in self.volumes.ids() {
            let Some(mut member) = self.volume_member(id) else { continue };
            if member.phase != Phase::Dropped {
                plant!("restore-keeps-member-id", member.phase = Phase::Restored, ());
            }
            let mut volume = Volume::new(self, &member, time);
            member.save(&mut volume);
            // A restore counts each slot's owners from 1 again, so a moved volume's positions would lie in the future.
            volume.set_number(Number::ResyncedAt, 0);
            volume.set_number(Number::DeposedAt, 0);
        }
    }

    pub(crate) fn change_member(&mut self, volume: VolumeId, change: impl FnOnce(&mut Member)) {
        if let Some(mut member) = self.volume_member(volume) {
            change(&mut member);
            let time = self.time();
            member.save(&mut Volume::new(self, &member, time));
        }
    }

    /// Checks that no name or extent crosses a border, and that each member has its root and its held data.
    pub(crate) fn check_volumes(&self) -> Result<(), String> {
        if !self.volumes.has_any() {
            return Ok(());
        }
        for (directory, _, inode) in self.namespace.names() {
            let expected = if is_root(inode) { None } else { inode.volume() };
            if directory.volume() != expected {
                return Err(format!("the name of {inode} in {directory} crosses the border of a volume"));
            }
        }
        if let Some((inode, _)) =
            self.extents().find(|(inode, extent)| inode.volume() != extent.slice.slot().volume())
        {
            return Err(format!("an extent of {inode} crosses the border of a volume"));
        }
        for volume in self.volumes.ids() {
            let held = self.namespace.inodes().get(&volume.held_file()).map(Inode::covered);
            if self.volume_member(volume).is_none() || !self.namespace.inodes().contains(&volume.root()) {
                return Err(format!("volume {} has no member or no root", volume.get()));
            }
            if held != Some(self.view(volume).bytes_in_runs()) {
                return Err(format!("the held file of volume {} differs from its records", volume.get()));
            }
        }
        Ok(())
    }
}
