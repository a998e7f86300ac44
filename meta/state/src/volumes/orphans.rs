//! Files without a name. A removed file is regional, but may come back or be read by another region. A file that never
//! had a name is shared until its opener closes it.

use super::queue::Step;
use super::records::{Number, Table};
use super::space::{ALL_BYTES, Space};
use super::{Availability, Result, View, Volume, stop};
use crate::{Inode, State, fields};
use mooseng_core::id::{InodeId, RegionId, VolumeId};
use mooseng_core::namespace::FileKind;
use mooseng_meta_regions::Member;
use mooseng_volume::{Attribute, ChangeId, Effect, Node, RequestId};
use std::mem::discriminant;

/// An orphan as the other regions know it.
pub(super) struct Original {
    pub(super) node: Node,
    pub(super) size: u64,
}

fields!(struct Original { node, size });

impl View<'_> {
    /// Has this file lost its last name?
    pub(super) fn is_removed(self, file: InodeId) -> bool {
        self.inode(file).is_ok_and(|record| record.links == 0 && !record.is_unnamed())
    }

    pub(super) fn is_unnamed(self, file: InodeId) -> bool {
        self.inode(file).is_ok_and(Inode::is_unnamed)
    }

    pub(super) fn original(self, file: InodeId) -> Option<Original> {
        if self.is_removed(file) { self.get(Table::Originals, &[file.raw()]) } else { None }
    }

    /// The contents of a file as the other regions know them.
    pub(super) fn shared_space(self, file: InodeId) -> Space {
        if self.has(Table::Originals, &[file.raw()]) { Space::Original(file) } else { Space::File(file) }
    }

    fn is_pinned(self, member: &Member, file: InodeId) -> bool {
        let key = [file.raw()];
        let availability = self.availability(member);
        if availability == Availability::Waits {
            return true;
        }
        if !self.is_unnamed(file) {
            return self.has(Table::Pins, &key)
                || self.has(Table::Saved, &key)
                || mooseng_meta_merge::has_history(&self, file);
        }
        let opener = self.get::<RequestId>(Table::Openers, &key);
        let region = opener.map(|opener| opener.region).or(RegionId::new(file.region()));
        if !region.is_some_and(|region| member.has_member_in(region)) {
            // The opener will never close it.
            return availability != Availability::Writes;
        }
        let is_own = region == Some(member.region)
            && opener.is_none_or(|opener| !self.has(Table::Outbox, &[opener.session.0, opener.sequence]));
        let is_forwarded = availability == Availability::Forwards && self.has(Table::Discards, &key);
        !is_own || is_forwarded || availability == Availability::ReadOnly
    }
}

impl Volume<'_> {
    /// Call this before this region alone changes an orphan.
    pub(super) fn keep_original(&mut self, file: InodeId) -> Result<()> {
        if !self.view().has(Table::Originals, &[file.raw()])
            && let Some(node) = self.view().node(file)
        {
            let size = self.view().inode(file)?.size();
            self.set(Table::Originals, &[file.raw()], &Original { node, size });
            self.steps.push_back(Step::copy(Space::File(file), Space::Original(file), ALL_BYTES));
            self.steps.push_back(Step::Save(file));
        }
        self.run_steps()
    }

    pub(super) fn set_original_attribute(&mut self, file: InodeId, value: &Attribute) {
        let Some(mut original) = self.view().original(file) else { return };
        original.node.attributes.retain(|old| match (old, value) {
            (Attribute::Xattr { name: old, .. }, Attribute::Xattr { name, .. }) => old != name,
            _ => discriminant(old) != discriminant(value),
        });
        if !matches!(value, Attribute::Xattr { value: None, .. }) {
            original.node.attributes.push(value.clone());
        }
        self.set(Table::Originals, &[file.raw()], &original);
    }

    /// Returns whether this region had changed the file.
    pub(super) fn restore_original(&mut self, file: InodeId) -> Result<bool> {
        let Some(Original { node, size }) = self.view().original(file) else { return Ok(false) };
        self.remove(Table::Originals, &[file.raw()]);
        self.remove_xattrs(file);
        node.attributes.iter().try_for_each(|value| self.set_attribute(file, value))?;
        if node.kind == FileKind::Regular {
            self.steps.extend(Step::assign(file, Space::Original(file), size));
            self.steps.push_back(Step::Release(Space::Original(file)));
        }
        Ok(true)
    }

    /// Keeps a removed file for the members that have not merged its removal. A cache or a resync may still read it.
    pub(super) fn pin(&mut self, file: InodeId, change: ChangeId) {
        if !self.view().has(Table::Pins, &[file.raw()]) {
            let bytes = self.state.namespace.inodes().get(&file).map_or(0, Inode::covered);
            self.set(Table::Pins, &[file.raw()], &(change, bytes));
            self.change_number(Number::HeldBytes, |held| held.saturating_add(bytes));
            self.change_number(Number::RemovedBytes, |removed| removed.saturating_add(bytes));
        }
    }

    pub(super) fn unpin(&mut self, file: InodeId, change: ChangeId) {
        let pin = self.view().get::<(ChangeId, u64)>(Table::Pins, &[file.raw()]);
        if let Some((_, bytes)) = pin.filter(|(pinned_by, _)| *pinned_by == change) {
            self.remove(Table::Pins, &[file.raw()]);
            self.change_number(Number::HeldBytes, |held| held.saturating_sub(bytes));
            self.change_number(Number::RemovedBytes, |removed| removed.saturating_sub(bytes));
        }
    }

    fn forget_file(&mut self, file: InodeId) -> Result<()> {
        mooseng_meta_merge::on_collected(self, file);
        self.remove(Table::Replacements, &[file.raw()]);
        self.remove(Table::LateCreates, &[file.raw()]);
        self.remove(Table::Duplicates, &[file.raw()]);
        self.remove(Table::Originals, &[file.raw()]);
        self.steps.push_back(Step::Release(Space::Original(file)));
        self.run_steps()
    }
}

/// Handles an orphan that no client has open. Returns whether it may be deleted now.
pub(crate) fn before_collection(state: &mut State, file: InodeId) -> bool {
    let Some(mut member) = file.volume().and_then(|volume| state.volume_member(volume)) else { return true };
    if !state.namespace.is_orphan(file) || state.view(member.volume.id).is_pinned(&member, file) {
        return false;
    }
    if state.is_hidden(file) {
        return true;
    }
    // No region offers the bytes that it lacks any more. The next command deletes it, after saving for snapshots.
    let view = state.view(member.volume.id);
    if state.trash.is_trashed(file) && view.has(Table::Unfilled, &view.unfilled_key(Space::File(file))) {
        state.take_out_of_trash(file);
        return false;
    }
    let time = state.time();
    let mut volume = Volume::new(state, &member, time);
    let is_removed = volume.view().is_removed(file);
    let result = if is_removed {
        volume.forget_file(file)
    } else if member.makes_changes() {
        volume.make_change(&mut member, vec![Effect::Discard { file }], None).map(drop)
    } else {
        volume.set(Table::Discards, &[file.raw()], &());
        Ok(())
    };
    if let Err(error) = result {
        stop(&mut member, &error);
    }
    member.save(&mut volume);
    is_removed
}

impl State {
    pub fn orphans_count(&self, volume: VolumeId) -> usize {
        self.namespace.orphans().summary_of(volume.slot()).records
    }

    /// Would `Collect` leave this orphan as it is?
    pub fn is_pinned(&self, orphan: InodeId) -> bool {
        let member = orphan.volume().and_then(|volume| self.volume_member(volume));
        member.is_some_and(|member| self.view(member.volume.id).is_pinned(&member, orphan))
    }
}
