//! Lets removals free disk space during a resync that does not fit.
//!
//! The member deletes its data of the files that users have removed. The old copy keeps every other file, and also one
//! whose name, or the name of a directory above it, is in use again.
//! The resync then ends once all files with a name are whole. The history follows like
//! deferred payloads, or is deleted first: the source keeps it until this member takes part again.

use super::clear::Previous;
use super::image::Item;
use super::queue::Step;
use super::records::{Number, Table};
use super::space::{FILE_KIND, Space};
use super::{Result, View, Volume};
use crate::fields;
use mooseng_core::id::InodeId;
use mooseng_meta_regions::Member;
use mooseng_volume::{Phase, TreeEdit};

/// In [`Table::Unfilled`], it replaces [`FILE_KIND`] for the removed files of a pruned resync.
const REMOVED_KIND: u64 = u64::MAX;

/// The walks, in their order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum PruneStep {
    OldCopy { piece: u64 },
    Previous { first: u64 },
    NewCopy { after: Option<InodeId> },
}

fields!(enum PruneStep {
    1 => OldCopy { piece },
    2 => Previous { first },
    3 => NewCopy { after },
});

impl View<'_> {
    /// The prefix of the keys in [`Table::Unfilled`] whose bytes the member fetches now.
    pub(super) fn needed_spaces(self) -> &'static [u64] {
        if self.number(Number::IsPruned) == 0 { &[] } else { &[FILE_KIND] }
    }

    pub(super) fn unfilled_key(self, space: Space) -> [u64; 2] {
        match space {
            Space::File(file) if self.has(Table::Unfilled, &[REMOVED_KIND, file.raw()]) => {
                [REMOVED_KIND, file.raw()]
            }
            _ => space.key(),
        }
    }

    /// If the source never had the file, the resync has saved it under another ID.
    fn is_gone(self, file: InodeId) -> bool {
        self.inode(file).is_err() || self.is_removed(file)
    }
}

impl Volume<'_> {
    pub(super) fn begin_pruning(&mut self, member: &Member) {
        if member.phase == Phase::Filling && !self.is_cache && self.view().number(Number::IsPruned) == 0 {
            self.set_number(Number::IsPruned, 1);
            let steps = [
                PruneStep::OldCopy { piece: 0 },
                PruneStep::Previous { first: 0 },
                PruneStep::NewCopy { after: None },
            ];
            self.steps.extend(steps.map(Step::Prune));
        }
    }

    /// Returns the steps that take its place.
    pub(super) fn prune(&mut self, step: PruneStep) -> Result<Vec<Step>> {
        let mut steps = Vec::new();
        let next = match step {
            PruneStep::OldCopy { piece } => {
                let Some(items) = self.view().get::<Vec<Item>>(Table::OldPieces, &[piece]) else {
                    return Ok(steps);
                };
                self.prune_piece(piece, items)?;
                PruneStep::OldCopy { piece: piece + 1 }
            }
            PruneStep::Previous { first } => {
                let next = self.view().scan::<Previous>(Table::Previous, &[], first).next();
                let Some((number, previous)) = next else { return Ok(steps) };
                self.remove(Table::Superseded, &[number]);
                if let Some(file) = InodeId::from_raw(number).filter(|file| self.view().is_gone(*file)) {
                    self.set(Table::Previous, &[number], &Previous { contents: None, ..previous });
                    steps.push(Step::Release(Space::Previous(file)));
                }
                let Some(first) = number.checked_add(1) else { return Ok(steps) };
                PruneStep::Previous { first }
            }
            PruneStep::NewCopy { after } => {
                let view = self.view();
                let Some((file, _)) = view.inodes_after(after).next() else { return Ok(steps) };
                if view.is_removed(file)
                    && view.size_of(file).is_ok()
                    && !view.has(Table::Saved, &[file.raw()])
                {
                    let space = Space::File(file);
                    self.remove(Table::Unfilled, &space.key());
                    self.set(Table::Unfilled, &[REMOVED_KIND, file.raw()], &(space, 0_u64));
                    steps.extend([Step::Evict { file, offset: 0 }, Step::Survey { space, offset: 0 }]);
                }
                PruneStep::NewCopy { after: Some(file) }
            }
        };
        steps.push(Step::Prune(next));
        Ok(steps)
    }

    /// The bytes become remote, because a hole would read as zeros. An image has all names before any data.
    fn prune_piece(&mut self, piece: u64, items: Vec<Item>) -> Result<()> {
        self.work_left = self.work_left.saturating_sub(items.len());
        let mut start = 0;
        for item in items {
            if let Item::Edits(edits) = &item
                && let Some(TreeEdit::Link { inode, place }) = edits.last()
                && self.view().is_gone(*inode)
                && (self.view().lookup(place).is_some()
                    || self.view().has(Table::Superseded, &[place.directory.raw()]))
            {
                self.set(Table::Superseded, &[inode.raw()], &());
            }
            let Item::Data { space, range } = item else { continue };
            if let Space::File(file) = space
                && self.view().is_gone(file)
                && !self.view().has(Table::Superseded, &[file.raw()])
            {
                self.for_remote_extents(start..start + range.length, |volume, extent| {
                    volume.replace(Space::OldPiece(piece), extent);
                    Ok(())
                })?;
            }
            start += range.length;
        }
        Ok(())
    }
}
