//! Applies the edits of the merge rules to the usual tables. No permission or quota is checked.
//!
//! Names and attributes change at once, except in a merge that takes several log entries. Data follow in queued steps.

use super::queue::Step;
use super::records::{Number, Table};
use super::trash::Removals;
use super::{Result, Volume, is_root, is_unplaced, malformed, require};
use crate::deltas::{Delta, DeltaEdit};
use crate::{EntryLookup, Inode, State, SymlinkTarget, hierarchy};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::FileKind;
use mooseng_core::namespace::rules::links::NameChange;
use mooseng_core::time::WallTime;
use mooseng_volume::{Attribute, Node, Place, TreeEdit};
use std::collections::{BTreeMap, BTreeSet};

/// How far above the limit for programs an inode counts its own links. One operation cannot use up this margin.
const LINKS_MARGIN: u32 = 2;
/// Max aliases in a row.
const ALIASES_MAX: usize = 64;

/// What a list of edits has done to one inode.
#[derive(Default)]
struct Edited {
    is_new: bool,
    has_new_data: bool,
    is_replaced: bool,
    has_new_attributes: bool,
    links_gained: i64,
    unlinked_from: Option<InodeId>,
}

impl Edited {
    fn is_only_moved(&self) -> bool {
        let is_altered = self.is_new || self.has_new_data || self.is_replaced || self.has_new_attributes;
        self.unlinked_from.is_some() && self.links_gained == 0 && !is_altered
    }
}

type EditedInodes = BTreeMap<InodeId, Edited>;

impl Volume<'_> {
    /// Returns the inodes that it has altered. After an error, the caller must roll back.
    pub(super) fn apply_edits(&mut self, edits: &[TreeEdit]) -> Result<BTreeSet<InodeId>> {
        let mut edited = EditedInodes::new();
        let mut removals = Removals::of(edits);
        self.state.begin_delta(|| Delta { time: self.time, ..Delta::default() });
        for edit in edits {
            if let Some((inode, place)) = removals.before(edit) {
                self.trash(inode, place);
            }
            self.apply_edit(edit, &mut edited)?;
            self.report_edit(edit);
        }
        // A union can move more files than a log entry can list as recalled. That alters only their directories.
        edited.retain(|id, edited| id.kind() == IdKind::Directory || !edited.is_only_moved());
        edited.iter().try_for_each(|(id, edited)| self.finish_inode(*id, edited))?;
        Ok(edited.into_keys().collect())
    }

    fn apply_edit(&mut self, edit: &TreeEdit, edited: &mut EditedInodes) -> Result<()> {
        match edit {
            TreeEdit::Create { inode, node } => {
                self.create(*inode, node)?;
                edited.entry(*inode).or_default().is_new = true;
            }
            TreeEdit::Link { inode, place } => {
                let linked = self.share_again(*inode, edited)?;
                self.link(*inode, place, linked.is_new)?;
                if linked.unlinked_from != Some(place.directory) {
                    self.note_move(*inode, linked);
                }
                edited.entry(*inode).or_default().links_gained += 1;
                edited.entry(place.directory).or_default();
            }
            TreeEdit::Unlink { inode, place } => {
                self.unlink(*inode, place)?;
                let unlinked = edited.entry(*inode).or_default();
                unlinked.links_gained -= 1;
                unlinked.unlinked_from = Some(place.directory);
                edited.entry(place.directory).or_default();
            }
            TreeEdit::RemoveDirectory { directory, .. } => {
                self.require_unused(*directory)?;
                self.remove_inode(*directory);
                edited.entry(*directory).or_default();
            }
            TreeEdit::Set { inode, value, .. } => {
                self.set_attribute(*inode, value)?;
                self.set_original_attribute(*inode, value);
                edited.entry(*inode).or_default().has_new_attributes = true;
            }
            TreeEdit::Write(write) => {
                self.view().size_of(write.file)?;
                self.share_again(write.file, edited)?.has_new_data = true;
                self.steps.push_back(Step::Write { file: write.file, version: write.version });
            }
            &TreeEdit::Undo { file, version, count } => {
                // The versions of a forged image may form a cycle.
                let records = self.state.volumes.volume_parts.summary_of(self.id.slot()).records;
                require(count as usize <= records, "more writes are taken back than exist")?;
                self.view().size_of(file)?;
                self.share_again(file, edited)?.is_replaced = true;
                self.steps.push_back(Step::Undo { file, version, count });
            }
            &TreeEdit::Fork { source, copy } => {
                require(source != copy, "a file is its own conflict copy")?;
                for file in [source, copy] {
                    self.view().size_of(file)?;
                    self.share_again(file, edited)?.has_new_data |= file == copy;
                }
                self.steps.push_back(Step::Fork { source, copy });
            }
            TreeEdit::Alias { directory, into } => {
                self.require_unused(*directory)?;
                match into {
                    Some(into) => {
                        self.set(Table::Aliases, &[directory.raw()], into);
                        self.unite_trash(*directory, *into);
                    }
                    None => self.remove(Table::Aliases, &[directory.raw()]),
                }
                let united = edited.entry(*directory).or_default();
                if let Some(into) = *into {
                    self.note_union(*directory, into, united);
                    self.note_foreign_trash([*directory, into], edited);
                }
            }
        }
        Ok(())
    }

    /// Names are reported where they change.
    fn report_edit(&mut self, edit: &TreeEdit) {
        let reported = match *edit {
            TreeEdit::Create { inode, .. } => DeltaEdit::Created(inode),
            TreeEdit::Set { inode, value: Attribute::Mtime(_) | Attribute::Ctime(_), .. } => {
                DeltaEdit::Touched(inode)
            }
            TreeEdit::Set { inode, .. } => DeltaEdit::Altered(inode),
            TreeEdit::Write(ref write) => DeltaEdit::Written(write.file),
            TreeEdit::Undo { file, .. } | TreeEdit::Fork { copy: file, .. } => DeltaEdit::Written(file),
            TreeEdit::Link { .. }
            | TreeEdit::Unlink { .. }
            | TreeEdit::RemoveDirectory { .. }
            | TreeEdit::Alias { .. } => return,
        };
        self.state.add_to_delta(|| reported);
    }

    pub(super) fn report_rebuild(&mut self) {
        self.state.add_to_delta(|| DeltaEdit::Rebuilt(self.id));
    }

    /// If `target` gets trash from another place, it counts as moved, too.
    fn note_union(&mut self, source: InodeId, target: InodeId, united: &Edited) {
        let is_from_elsewhere = united.unlinked_from != self.state.namespace.recorded_parent(target)
            || self.state.last_moves.records().contains(&source);
        if is_from_elsewhere && !self.state.has_empty_trash(source) && self.view().is_inside(target) {
            self.note_move(target, &Edited::default());
        }
        self.note_move(source, united);
    }

    /// A new directory is the root of no export.
    fn note_foreign_trash(&mut self, [source, target]: [InodeId; 2], edited: &EditedInodes) {
        for (one, other) in [(source, target), (target, source)] {
            if self.view().is_inside(one) && !edited.get(&one).is_some_and(|edits| edits.is_new) {
                self.state.note_foreign_trash(one, other, self.time);
            }
        }
    }

    /// If these edits do not show where a directory comes from, it may have been anywhere in the volume.
    fn note_move(&mut self, id: InodeId, edited: &Edited) {
        let has_past = || {
            self.state.undo.has_past(id)
                || !self.state.has_empty_trash(id)
                || (self.state.undo.snapshot_numbers(Some(self.id)).is_saving()
                    && self.view().previous(id).is_some())
        };
        if id.kind() == IdKind::Directory && (!edited.is_new || has_past()) {
            let source = edited.unlinked_from.unwrap_or(self.id.root());
            self.state.last_moves.note(&self.state.undo, &self.state.namespace, id, source, self.time);
        }
    }

    /// Takes back what this region alone has done to an orphan.
    fn share_again<'e>(&mut self, inode: InodeId, edited: &'e mut EditedInodes) -> Result<&'e mut Edited> {
        let edited = edited.entry(inode).or_default();
        edited.is_replaced |= self.restore_original(inode)?;
        Ok(edited)
    }

    fn require_unused(&self, directory: InodeId) -> Result<()> {
        let has_no_place = is_unplaced(directory, self.view().inode(directory)?) && !is_root(directory);
        let is_unused = has_no_place && self.state.namespace.is_empty_directory(directory);
        require(is_unused, "a directory still has a name or entries")
    }

    fn finish_inode(&mut self, id: InodeId, edited: &Edited) -> Result<()> {
        let changed = self.state.namespace.change_inode(&id, |record| {
            match edited.has_new_data || edited.is_replaced {
                true => record.contents_changed(record.ctime),
                false => record.changed(record.ctime),
            }
        });
        let Some(record) = changed else { return Ok(()) };
        if is_unplaced(id, &record) && !is_root(id) {
            let is_alias = self.state.alias_of(id).is_some() && self.state.namespace.is_empty_directory(id);
            return require(is_alias || self.state.is_merging(self.id), "a directory is left without a name");
        }
        if record.links == 0 {
            self.state.namespace.add_orphan(id);
            if let Some(directory) = edited.unlinked_from {
                self.state.quotas.limit_orphan(hierarchy!(self.state), &self.state.scalars, id, directory);
            }
        }
        if edited.is_replaced && !edited.is_new {
            self.count_replacement(id);
        }
        Ok(())
    }

    fn create(&mut self, id: InodeId, node: &Node) -> Result<()> {
        let hidden = self.drop_from_trash(id, node.kind);
        let is_free = self.view().is_inside(id) && !self.state.namespace.inodes().contains(&id);
        require(is_free, "a new inode has an unusable id")?;
        let time = WallTime(0);
        let record = match (id.kind(), node.kind, &node.target) {
            (IdKind::Directory, FileKind::Directory, None) => Some(Inode::directory(id, 0, 0, 0, time)),
            (IdKind::File, FileKind::Symlink, Some(target)) => Some(Inode::symlink(target, 0, 0, time)),
            (IdKind::File, kind, None) => Inode::node(kind, node.rdev, Inode::file(0, 0, 0, time)),
            _ => None,
        };
        let mut record = record.ok_or_else(|| malformed("a new inode has the wrong kind"))?;
        if !record.is_directory() {
            record.add_links(-1);
        }
        let view = self.view();
        record.atime = self.time;
        record.raise_version(view.number(Number::FirstInodeVersion));
        record.set_class(view.previous(id).map_or_else(|| view.class_of(id), |previous| previous.class));
        match view.previous(id) {
            Some(previous) => record.set_retention(previous.retention),
            None => record.set_birth(self.time),
        }
        if let Some(hidden) = hidden {
            record.set_size(hidden.size());
            record.set_covered(hidden.covered());
            self.steps.push_back(Step::Resize { file: id, size: 0 });
        }
        self.skip_past(id);
        self.state.namespace.insert_inode(id, record);
        if let Some(target) = &node.target {
            self.state.namespace.insert_target(id, SymlinkTarget::new(target));
        }
        node.attributes.iter().try_for_each(|value| self.set_attribute(id, value))
    }

    fn link(&mut self, id: InodeId, place: &Place, is_new: bool) -> Result<()> {
        let record = self.view().inode(id)?.clone();
        let parent = self.view().inode(place.directory)?.clone();
        require(parent.is_directory(), "a name in a file")?;
        let EntryLookup::Free(key) = self.state.lookup_entry(place.directory, &place.name) else {
            return Err(malformed("a name is not free"));
        };
        if record.is_directory() {
            require(is_unplaced(id, &record) && !is_root(id), "a directory gets a second name")?;
            require(!self.is_at_or_below(place.directory, id), "a directory is moved into itself")?;
            self.state.quotas.before_subtree_change(hierarchy!(self.state), place.directory);
            self.state.namespace.change_inode(&id, |record| record.set_parent(place.directory));
        }
        if is_new && self.view().previous(id).is_none() {
            self.state.namespace.change_inode(&id, |record| {
                record.set_class(parent.class());
                record.set_retention(parent.retention());
                record.set_last_quota(parent.last_quota());
            });
        }
        if self.state.namespace.is_orphan(id) {
            self.state.take_out_of_trash(id);
        }
        self.state.forget_orphan(id);
        self.state.add_entry(key, &place.name, id, record.kind);
        self.state.add_to_delta(|| DeltaEdit::Linked(id, record.kind, place.clone()));
        self.count_links(NameChange::added(place.directory, id).counted_in(), 1);
        Ok(())
    }

    fn is_at_or_below(&self, directory: InodeId, top: InodeId) -> bool {
        if self.state.namespace.is_empty_directory(top) {
            return directory == top;
        }
        let parent = |at: &InodeId| {
            self.state.namespace.recorded_parent(*at).filter(|parent| parent != at && !is_root(*at))
        };
        std::iter::successors(Some(directory), parent).any(|at| at == top)
    }

    pub(super) fn unlink(&mut self, id: InodeId, place: &Place) -> Result<()> {
        let is_directory = self.view().inode(id)?.is_directory();
        let entry = self.state.find(place.directory, &place.name).ok();
        let Some((key, _)) = entry.filter(|(_, found)| *found == id && !is_root(id)) else {
            return Err(malformed("a removed name does not exist"));
        };
        self.state.remove_entry(key);
        self.state.add_to_delta(|| DeltaEdit::Unlinked(id, place.clone()));
        if is_directory {
            self.state.quotas.before_subtree_change(hierarchy!(self.state), place.directory);
            self.state.namespace.change_inode(&id, |record| record.set_parent(id));
        }
        self.count_links(NameChange::removed(place.directory, id).counted_in(), -1);
        Ok(())
    }

    /// No limit refuses a merge, so the links that an inode cannot count are in a record of their own.
    pub(super) fn count_links(&mut self, id: InodeId, gained: i32) {
        let Some(before) = self.state.namespace.inodes().get(&id).map(|record| record.links) else { return };
        let surplus = self.state.surplus_links(id);
        let total = surplus.saturating_add(before.into()).saturating_add_signed(gained);
        let links = total.min(self.state.config.links_max + LINKS_MARGIN);
        if links != u32::from(before) {
            self.state
                .namespace
                .change_inode(&id, |record| record.add_links(links as i32 - i32::from(before)));
        }
        if total > links {
            self.set(Table::SurplusLinks, &[id.raw()], &(total - links));
        } else if surplus > 0 {
            self.remove(Table::SurplusLinks, &[id.raw()]);
        }
    }

    /// Removes an inode that has no name and no extent.
    pub(super) fn remove_inode(&mut self, id: InodeId) {
        let version = self.state.namespace.inodes().get(&id).map_or(0, Inode::version);
        self.note_removed_version(version);
        self.remove(Table::Aliases, &[id.raw()]);
        self.state.forget_orphan(id);
        self.state.remove_inode(id);
    }

    /// An inode may return with its old id, and caches compare its versions.
    pub(super) fn note_removed_version(&mut self, version: u64) {
        self.change_number(Number::FirstInodeVersion, |first| first.max(version + 1));
    }
}

impl State {
    /// The links or subdirectories that merges have added beyond an inode's own count.
    pub(crate) fn surplus_links(&self, id: InodeId) -> u32 {
        let Some(volume) = id.volume() else { return 0 };
        let record = self.namespace.inodes().get(&id);
        let is_full = record.is_some_and(|record| u32::from(record.links) >= self.config.links_max);
        if is_full { self.view(volume).get(Table::SurplusLinks, &[id.raw()]).unwrap_or(0) } else { 0 }
    }

    /// The directory that takes the calls for this one, because a merge has united them.
    pub fn alias_of(&self, directory: InodeId) -> Option<InodeId> {
        let view = self.view(directory.volume()?);
        let is_alias = |id: InodeId| !is_root(id) && self.namespace.recorded_parent(id) == Some(id);
        if !is_alias(directory) {
            return None;
        }
        let mut target = view.get::<InodeId>(Table::Aliases, &[directory.raw()])?;
        for _ in 0..ALIASES_MAX {
            if view.is_inside(target) && target.kind() == IdKind::Directory && !is_alias(target) {
                return Some(target);
            }
            target = view.get(Table::Aliases, &[target.raw()]).unwrap_or(target);
        }
        Some(InodeId::unused_in(view.id.slot()))
    }
}
