//! Work that may exceed one log entry. What is left is stored, and the volume waits until `Continue` has done it.
//!
//! Every invariant of the state holds between two steps. A step may put further ones in its own place.

use super::clear::{ClearStep, Purpose};
use super::old_copy::OldCopyStep;
use super::pruning::PruneStep;
use super::records::Table;
use super::space::{ALL_BYTES, Space};
use super::unsent::Listing;
use super::{Result, View, Volume};
use crate::fields;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::FileExtent;
use mooseng_volume::Version;
use std::ops::Range;

const STEPS_PER_RECORD: usize = 256;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Step {
    Write {
        file: InodeId,
        version: Version,
    },
    Undo {
        file: InodeId,
        version: Version,
        count: u32,
    },
    Fork {
        source: InodeId,
        copy: InodeId,
    },
    /// Copies the extents of `start..end` by reference, to `offset`.
    Copy {
        source: Space,
        start: u64,
        end: u64,
        target: Space,
        offset: u64,
    },
    Punch {
        file: InodeId,
        start: u64,
        end: u64,
    },
    Resize {
        file: InodeId,
        size: u64,
    },
    Release(Space),
    /// Lists a space for the resync if it has remote bytes.
    Survey {
        space: Space,
        offset: u64,
    },
    Evict {
        file: InodeId,
        offset: u64,
    },
    Clear {
        purpose: Purpose,
        step: ClearStep,
    },
    ListUnsent(Listing),
    /// Continues an unfinished merge.
    Merge,
    OldCopy(OldCopyStep),
    Prune(PruneStep),
    /// Saves all of a file that snapshots need. Other steps do that for the range that they replace.
    Save(InodeId),
    MoveTrash {
        source: InodeId,
        target: InodeId,
    },
}

fields!(enum Step {
    1 => Write { file, version },
    2 => Undo { file, version, count },
    3 => Fork { source, copy },
    4 => Copy { source, start, end, target, offset },
    5 => Punch { file, start, end },
    6 => Resize { file, size },
    7 => Release(space),
    8 => Survey { space, offset },
    9 => Evict { file, offset },
    10 => Clear { purpose, step },
    11 => ListUnsent(listing),
    12 => Merge,
    13 => OldCopy(step),
    14 => Prune(step),
    15 => Save(file),
    16 => MoveTrash { source, target },
});

impl Step {
    /// Copies a range to the same offsets.
    pub(super) fn copy(source: Space, target: Space, range: Range<u64>) -> Self {
        Self::Copy { source, start: range.start, end: range.end, target, offset: range.start }
    }

    pub(super) fn punch(file: InodeId, range: Range<u64>) -> Self {
        Self::Punch { file, start: range.start, end: range.end }
    }

    /// Gives a file the bytes of a space, and no others.
    pub(super) fn assign(file: InodeId, source: Space, size: u64) -> [Self; 3] {
        [
            Self::punch(file, ALL_BYTES),
            Self::Resize { file, size },
            Self::copy(source, Space::File(file), ALL_BYTES),
        ]
    }
}

impl View<'_> {
    pub(super) fn has_steps(self) -> bool {
        self.has(Table::Steps, &[])
    }
}

impl Volume<'_> {
    /// Runs this entry's steps while it may work, and stores the rest before all stored ones. A step that fails is
    /// dropped, and the first error is returned.
    pub(super) fn run_steps(&mut self) -> Result<()> {
        let mut result = Ok(());
        while self.work_left > 0
            && let Some(step) = self.steps.pop_front()
        {
            self.work_left -= 1;
            match self.run_step(step) {
                Ok(next) => next.into_iter().rev().for_each(|step| self.steps.push_front(step)),
                Err(error) => result = result.and(Err(error)),
            }
        }
        if !self.steps.is_empty() {
            let rest = Vec::from(std::mem::take(&mut self.steps));
            let first = self.first_stored_steps().map_or(u64::MAX, |(position, _)| position);
            for (position, steps) in (0..first).rev().zip(rest.rchunks(STEPS_PER_RECORD)) {
                self.set(Table::Steps, &[position], &steps.to_vec());
            }
        }
        result
    }

    pub(super) fn run_stored_steps(&mut self) -> Result<()> {
        while self.work_left > 0
            && let Some((position, steps)) = self.first_stored_steps()
        {
            self.remove(Table::Steps, &[position]);
            self.steps.extend(steps);
            self.run_steps()?;
        }
        Ok(())
    }

    fn first_stored_steps(&self) -> Option<(u64, Vec<Step>)> {
        self.view().scan(Table::Steps, &[], 0).next()
    }

    /// The first extents of a range, as many as this entry may handle. Also returns where any others begin.
    pub(super) fn take_extents(&mut self, space: Space, range: Range<u64>) -> (Vec<FileExtent>, Option<u64>) {
        let count_max = self.work_left + 1;
        let mut extents = Vec::from_iter(self.view().extents(space, range).take(count_max + 1));
        let next = extents.get(count_max).map(|extent| extent.offset);
        extents.truncate(count_max);
        self.work_left = self.work_left.saturating_sub(extents.len());
        (extents, next)
    }

    /// Returns the steps that take its place.
    fn run_step(&mut self, step: Step) -> Result<Vec<Step>> {
        match step {
            _ if !self.save_for(&step) => return Ok(vec![step]),
            Step::Save(_) => {}
            Step::MoveTrash { source, target } => {
                // The rest of a long merge runs first, and may have united the target, too.
                let target = self.state.alias_of(target).unwrap_or(target);
                let has_moved = source != target && self.state.move_removed_name(source, target);
                return Ok(Vec::from_iter(has_moved.then_some(step)));
            }
            Step::Write { file, version } => {
                let size = self.view().size_of(file)?;
                return self.begin_write(file, version, size);
            }
            Step::Undo { file, version, count } => return self.begin_undo(file, version, count),
            Step::Fork { source, copy } => {
                return Ok(Step::assign(copy, Space::File(source), self.view().size_of(source)?).into());
            }
            Step::Copy { source, start, end, target, offset } => {
                let shifted = |position: u64| offset.saturating_add(position - start);
                let (extents, next) = self.take_extents(source, start..end);
                for extent in extents {
                    self.put(target, FileExtent { offset: shifted(extent.offset), ..extent })?;
                }
                let rest =
                    next.map(|next| Step::Copy { source, start: next, end, target, offset: shifted(next) });
                return Ok(Vec::from_iter(rest));
            }
            Step::Punch { file, start, end } => self.punch(file, start..end),
            Step::Resize { file, size } => self.resize(file, size)?,
            Step::Release(space) => {
                return Ok(Vec::from_iter(self.release_run(space).then_some(Step::Release(space))));
            }
            Step::Survey { space, offset } => return Ok(Vec::from_iter(self.survey(space, offset))),
            Step::Evict { file, offset } => return self.evict_from(file, offset),
            Step::Merge => self.resume_merge()?,
            Step::OldCopy(step) => return self.run_old_copy_step(step),
            Step::Prune(step) => return self.prune(step),
            Step::ListUnsent(listing) => return self.list_unsent(listing).map(Vec::from_iter),
            Step::Clear { purpose, step } => return self.clear(purpose, step),
        }
        Ok(Vec::new())
    }
}
