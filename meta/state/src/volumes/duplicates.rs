//! Two files with one name are no conflict if they are equal. A gateway compares their bytes, and this removes one.

use super::change::context;
use super::{Result, View, Volume};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::FileKind;
use mooseng_meta_merge::{conflict_of, conflicts, describe, has_lost_against, needs_version, version};
use mooseng_meta_regions::Member;
use mooseng_volume::{
    Attribute, Conflict, ConflictKind, Duplicate, Effect, Node, TreeEdit, VolumeError, VolumeReply,
};
use std::collections::BTreeSet;

/// Max conflicts that one query examines.
const EXAMINED_MAX: usize = 256;

impl View<'_> {
    pub(super) fn duplicates(self, member: &Member, after: Option<InodeId>) -> VolumeReply {
        let page = conflicts(&self, after, EXAMINED_MAX);
        VolumeReply::Duplicates {
            found: page.iter().filter_map(|conflict| self.duplicate(member, conflict)).collect(),
            last: page.get(EXAMINED_MAX - 1).map(|conflict| conflict.inode),
        }
    }

    /// Only the file's own region decides, because it knows whether the creator still has it open.
    fn duplicate(self, member: &Member, conflict: &Conflict) -> Option<Duplicate> {
        let file = conflict.inode;
        if conflict.kind != ConflictKind::DisplacedName || file.region() != member.region.get() {
            return None;
        }
        let holder = self.lookup(&conflict.wanted)?;
        let record = self.inode(file).ok()?;
        let size = record.size();
        let duplicate = Duplicate {
            file,
            version: version(&self, file),
            holder,
            holder_version: version(&self, holder),
            // The node of a symbolic link has its target.
            size: if record.kind == FileKind::Regular { size } else { 0 },
        };
        // Until then, a change may be under way that has overwritten the holder without knowing the file.
        let is_stable = conflict.stamp <= member.horizon && !needs_version(&self, duplicate.version);
        let is_candidate = is_stable
            && record.links == 1
            && holder != file
            && self.lookup(&conflict.place) == Some(file)
            && has_lost_against(&self, file, holder)
            && self.inode(holder).ok()?.size() == size
            && self.compared_node(file)? == self.compared_node(holder)?;
        is_candidate.then_some(duplicate)
    }

    fn compared_node(self, file: InodeId) -> Option<Node> {
        let mut node =
            self.node(file).filter(|node| matches!(node.kind, FileKind::Regular | FileKind::Symlink))?;
        node.attributes.retain(|value| !matches!(value, Attribute::Mtime(_) | Attribute::Ctime(_)));
        Some(node)
    }
}

impl Volume<'_> {
    /// Returns the altered inodes.
    pub(super) fn remove_duplicate(
        &mut self,
        member: &mut Member,
        duplicate: Duplicate,
    ) -> Result<BTreeSet<InodeId>> {
        if !member.makes_changes() {
            return Err(VolumeError::Busy);
        }
        let view = self.view();
        let Duplicate { file, holder, .. } = duplicate;
        let conflict =
            conflict_of(&view, file).filter(|conflict| view.duplicate(member, conflict) == Some(duplicate));
        let Some(conflict) = conflict else { return Ok(BTreeSet::new()) };
        let steps = [TreeEdit::Unlink { inode: file, place: conflict.place }];
        let mut altered = self.apply_edits(&steps)?;
        let mut effects = describe(self, &context(member), &steps)?;
        // A user may remove the holder meanwhile, and rely on the duplicate.
        effects.extend([Effect::Discard { file }, Effect::Keep { file: holder }]);
        altered.extend(self.make_change(member, effects, None)?);
        Ok(altered)
    }
}
