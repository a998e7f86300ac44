//! The copy that a full member had before its resync. It stays until the new one is whole, because the source may be
//! lost meanwhile, and no other region may have one.
//!
//! It is the member's own image, in records. Each piece holds its data by reference, so no byte is stored twice.

use super::clear::Purpose;
use super::image::{Cursor, Item, first_cursors, next_items};
use super::queue::Step;
use super::records::{Number, Table};
use super::space::Space;
use super::unsent::History;
use super::versions::bounds;
use super::{Result, View, Volume};
use crate::fields;
use bytes::Bytes;
use mooseng_core::plant;
use mooseng_meta_regions::Member;
use mooseng_volume::{Phase, TreeEdit, Vector, VolumeError};
use std::ops::Range;

struct OldMember {
    shared: Bytes,
    history: History,
    /// The changes that the resync has not saved, because its first source had them.
    sent: Vector,
}

/// The volume takes no image while it has steps. So each resync finds a whole old copy or none.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum OldCopyStep {
    Write { piece: u64, cursors: Vec<Cursor> },
    Rebuild { piece: u64 },
    Delete,
}

fields!(struct OldMember { shared, history, sent });
fields!(enum OldCopyStep {
    1 => Write { piece, cursors },
    2 => Rebuild { piece },
    3 => Delete,
});

impl From<OldCopyStep> for Step {
    fn from(step: OldCopyStep) -> Self {
        Self::OldCopy(step)
    }
}

impl View<'_> {
    fn old_member(self) -> Option<OldMember> {
        self.get(Table::OldMember, &[])
    }

    /// Whether a further source lacks changes of the old copy that the first one had. Saving them needs the old tree.
    pub(super) fn has_unsaved_old_changes(self, member: &Member, source: &History) -> bool {
        self.old_member().is_some_and(|old| !old.history.common(source, member.mode).covers(&old.sent))
    }

    /// A member that has never loaded an image has no change, not even its own `Add`.
    fn has_whole_copy(self, member: &Member) -> bool {
        let is_new = member.phase == Phase::Joining && member.vector == Vector::default();
        let is_partial = self.number(Number::IsDataPartial) != 0 || self.state.is_merging(self.id);
        !is_new && !is_partial && member.limits.cache_bytes_max.is_none()
    }
}

impl Volume<'_> {
    /// Must precede the clearing. A resync that starts again keeps the copy of its first attempt.
    pub(super) fn keep_old_copy(&mut self, member: &Member, source: &History) {
        if plant!("resync-deletes-old-copy", self.view().has_whole_copy(member), false) {
            let history = self.view().history(member);
            let sent = history.common(source, member.mode);
            self.set(Table::OldMember, &[], &OldMember { shared: member.shared(), history, sent });
            self.steps.push_back(OldCopyStep::Write { piece: 0, cursors: first_cursors(self.id) }.into());
        }
    }

    pub(super) fn revert(&mut self, member: &mut Member) -> Result<()> {
        if member.phase.takes_part() {
            return Ok(());
        }
        if !self.view().has_whole_copy(member) {
            self.rebuild_old_copy(member)?;
        }
        member.phase = Phase::Restored;
        Ok(())
    }

    /// Replaces all that the resync has loaded. An error changes nothing.
    pub(super) fn rebuild_old_copy(&mut self, member: &mut Member) -> Result<()> {
        let line = "this region has no whole copy of the volume; promote another one";
        let old = self.view().old_member().ok_or_else(|| VolumeError::Refused(line.into()))?;
        member.revert(&old.shared)?;
        self.invalidate_handles();
        self.begin_clearing(Purpose::Resync);
        self.steps.push_back(OldCopyStep::Rebuild { piece: 0 }.into());
        Ok(())
    }

    /// Returns the steps that take its place.
    pub(super) fn run_old_copy_step(&mut self, step: OldCopyStep) -> Result<Vec<Step>> {
        match step {
            OldCopyStep::Write { piece, cursors } => self.write_old_piece(piece, cursors),
            OldCopyStep::Rebuild { piece } => self.rebuild_old_piece(piece),
            OldCopyStep::Delete => Ok(self.delete_old_piece()),
        }
    }

    fn write_old_piece(&mut self, piece: u64, mut cursors: Vec<Cursor>) -> Result<Vec<Step>> {
        let member = self.state.volume_member(self.id).ok_or(VolumeError::Unknown)?;
        let (items, visits) = next_items(self.view(), member, &mut cursors);
        self.work_left = self.work_left.saturating_sub(visits);
        self.set(Table::OldPieces, &[piece], &items);
        let mut steps = Vec::new();
        let mut offset = 0;
        for item in items {
            let Item::Data { space, range } = item else { continue };
            let source = if let Space::File(file) = space { self.view().shared_space(file) } else { space };
            let Range { start, end } = bounds(range);
            steps.push(Step::Copy { source, start, end, target: Space::OldPiece(piece), offset });
            offset += range.length;
        }
        if !cursors.is_empty() {
            steps.push(OldCopyStep::Write { piece: piece + 1, cursors }.into());
        }
        Ok(steps)
    }

    fn rebuild_old_piece(&mut self, piece: u64) -> Result<Vec<Step>> {
        let Some(items) = self.view().get::<Vec<Item>>(Table::OldPieces, &[piece]) else {
            self.set_number(Number::IsTreePartial, 0);
            self.set_number(Number::IsDataPartial, 0);
            self.note_resync();
            return Ok(vec![OldCopyStep::Delete.into()]);
        };
        self.work_left = self.work_left.saturating_sub(items.len());
        let source = Space::OldPiece(piece);
        let mut steps = Vec::new();
        let mut start = 0;
        for item in items {
            match item {
                Item::Part { key, bytes } => self.load_part(key, bytes)?,
                Item::Edits(mut edits) => {
                    let inodes = self.state.namespace.inodes();
                    edits.retain(
                        |edit| !matches!(edit, TreeEdit::Create { inode, .. } if inodes.contains(inode)),
                    );
                    self.load_edits(&edits)?;
                }
                Item::File { file, size, is_unnamed } => self.load_file(file, size, is_unnamed)?,
                Item::Data { space, range } => {
                    let end = start + range.length;
                    steps.push(Step::Copy { source, start, end, target: space, offset: range.offset });
                    start = end;
                }
                // The resync has fenced its holder, which will never unlock it.
                Item::Lock { region, .. } if region == self.region => {}
                Item::Lock { region, session, op } => self.apply_lock(region, session, &op)?,
                Item::Member(_) => {}
            }
        }
        steps.push(OldCopyStep::Rebuild { piece: piece + 1 }.into());
        Ok(steps)
    }

    fn delete_old_piece(&mut self) -> Vec<Step> {
        self.remove(Table::OldMember, &[]);
        let first = self.view().scan::<Vec<Item>>(Table::OldPieces, &[], 0).next();
        let Some((piece, items)) = first else { return Vec::new() };
        self.work_left = self.work_left.saturating_sub(items.len());
        self.remove(Table::OldPieces, &[piece]);
        vec![Step::Release(Space::OldPiece(piece)), OldCopyStep::Delete.into()]
    }
}
