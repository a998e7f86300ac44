//! Spaces: the sparse runs of bytes that a volume keeps. One kind is a file. The others are packed into the hidden
//! *held file*, so slices need no other kind of reference.
//!
//! ```text
//!   Written(v)   [ a ]        Replaced(v)   ......[ b ]......[ c ]
//!   held file    ....[ a ][ b ][ c ]|  its size is where the next run goes
//! ```

use super::records::{Number, Table};
use super::{Result, View, Volume, malformed, require};
use crate::{Inode, data, fields};
use mooseng_core::extent::SIZE_MAX;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{FileExtent, FileKind};
use mooseng_volume::Version;
use std::ops::Range;

pub(super) const ALL_BYTES: Range<u64> = 0..u64::MAX;
/// The first number in the key of a file's space.
pub(super) const FILE_KIND: u64 = 1;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Space {
    File(InodeId),
    /// The payload of a write.
    Written(Version),
    /// What a write has replaced, at the offsets of its file.
    Replaced(Version),
    /// An orphan before this region changed it.
    Original(InodeId),
    /// A file before the resync. These and the next kind come last in the table.
    Previous(InodeId),
    /// The data of one piece of the old copy, in a row.
    OldPiece(u64),
}

fields!(closed enum Space {
    1 => File(id),
    2 => Written(id),
    3 => Replaced(id),
    4 => Original(id),
    5 => Previous(id),
    6 => OldPiece(number),
});

impl Space {
    pub(super) fn key(self) -> [u64; 2] {
        match self {
            Self::File(id) => [FILE_KIND, id.raw()],
            Self::Written(id) => [2, id.raw()],
            Self::Replaced(id) => [3, id.raw()],
            Self::Original(id) => [4, id.raw()],
            Self::Previous(id) => [5, id.raw()],
            Self::OldPiece(number) => [6, number],
        }
    }

    fn run_key(self, end: u64) -> [u64; 3] {
        let [kind, id] = self.key();
        [kind, id, end]
    }
}

/// The bytes `start..end` of a space are in its file from `position` on.
#[derive(Clone, Copy)]
struct Run {
    space: Space,
    start: u64,
    end: u64,
    position: u64,
}

fields!(struct Run { space, start, end, position });

impl Run {
    fn positions(self) -> Range<u64> {
        self.position..self.position + (self.end - self.start)
    }

    fn clipped(self, range: &Range<u64>) -> Option<Self> {
        let start = self.start.max(range.start);
        let end = self.end.min(range.end);
        (start < end).then(|| Self { start, end, position: self.position + (start - self.start), ..self })
    }
}

/// The parts of `range` outside `covered`, which is sorted.
pub(super) fn gaps(range: Range<u64>, covered: impl IntoIterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut gaps = Vec::new();
    let mut next = range.start;
    for covered in covered {
        gaps.push(next..covered.start.min(range.end));
        next = next.max(covered.end);
    }
    gaps.push(next..range.end);
    gaps.retain(|gap| !gap.is_empty());
    gaps
}

/// Joins the sorted ranges that overlap or touch.
pub(crate) fn joined(ranges: impl IntoIterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut joined: Vec<Range<u64>> = Vec::new();
    for range in ranges {
        match joined.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => joined.push(range),
        }
    }
    joined
}

pub(super) fn span(extent: FileExtent) -> Range<u64> {
    extent.offset..extent.end()
}

/// Moves extents behind each other from offset 0 on, as in a payload.
pub(super) fn in_a_row(extents: &[FileExtent]) -> Vec<FileExtent> {
    let mut row: Vec<FileExtent> = Vec::with_capacity(extents.len());
    for extent in extents {
        let end = row.last().map_or(0, FileExtent::end);
        row.extend(extent.moved(end));
    }
    row
}

impl<'a> View<'a> {
    fn file_of(self, space: Space) -> InodeId {
        if let Space::File(file) = space { file } else { self.id.held_file() }
    }

    fn runs(self, space: Space, range: Range<u64>) -> impl Iterator<Item = Run> + use<'a> {
        let is_file = matches!(space, Space::File(_));
        let whole = is_file.then_some(Run { space, start: 0, end: u64::MAX, position: 0 });
        let held =
            (!is_file).then(|| self.scan::<Run>(Table::Runs, &space.key(), range.start.saturating_add(1)));
        let held = held.into_iter().flatten().map(|(_, run)| run);
        whole.into_iter().chain(held).map_while(move |run| run.clipped(&range))
    }

    /// The extents of a range, clipped to it and at the offsets of the space.
    pub(super) fn extents(
        self,
        space: Space,
        range: Range<u64>,
    ) -> impl Iterator<Item = FileExtent> + use<'a> {
        let state = self.state;
        let file = self.file_of(space);
        self.runs(space, range).flat_map(move |run| {
            let Range { start, end } = run.positions();
            let extents =
                state.extents_in(file, start, end).filter_map(move |extent| extent.clipped(start, end));
            extents.flat_map(move |extent| extent.moved(extent.offset - start + run.start))
        })
    }

    /// The parts of a range that a held space does not have.
    pub(super) fn holes(self, space: Space, range: Range<u64>) -> Vec<Range<u64>> {
        gaps(range.clone(), self.runs(space, range).map(|run| run.start..run.end))
    }

    pub(super) fn first_held_space(self) -> Option<Space> {
        self.scan::<Run>(Table::Runs, &[], 0).next().map(|(_, run)| run.space)
    }

    pub(super) fn bytes_in_runs(self) -> u64 {
        self.scan::<Run>(Table::Runs, &[], 0).map(|(_, run)| run.end - run.start).sum()
    }

    pub(super) fn size_of(self, file: InodeId) -> Result<u64> {
        match self.state.namespace.inodes().get(&file) {
            Some(record) if record.kind == FileKind::Regular && self.is_inside(file) => Ok(record.size()),
            _ => Err(malformed("data for an inode that is no regular file of the volume")),
        }
    }
}

impl Volume<'_> {
    /// Adds an extent of a live slice. It overwrites a file, but fills only the holes of a held space.
    pub(super) fn put(&mut self, space: Space, extent: FileExtent) -> Result<()> {
        if !self.is_cache && self.state.is_remote(extent.slice) {
            self.list_unfilled(space, extent.offset);
        }
        if let Space::File(file) = space {
            require(extent.end() <= self.view().size_of(file)?, "data beyond the end of a file")?;
            if !self.state.is_remote(extent.slice) || !self.view().has(Table::Saved, &[file.raw()]) {
                self.overwrite(file, extent);
            }
            return Ok(());
        }
        require(extent.end() <= SIZE_MAX, "data beyond the largest file")?;
        let holes = self.view().holes(space, span(extent));
        let mut parts = holes.iter().filter_map(|hole| extent.clipped(hole.start, hole.end));
        parts.try_for_each(|part| self.hold(space, part))
    }

    fn hold(&mut self, space: Space, extent: FileExtent) -> Result<()> {
        let file = self.id.held_file();
        let position = self.state.namespace.inodes().get(&file).map_or(SIZE_MAX, Inode::size);
        let held = FileExtent { offset: position, ..extent };
        require(held.end() <= SIZE_MAX, "more data than the held file can address")?;
        self.state.namespace.change_inode(&file, |record| record.set_size(held.end()));
        self.overwrite(file, held);
        let mut run = Run { space, start: extent.offset, end: extent.end(), position };
        let before = self.view().get::<Run>(Table::Runs, &space.run_key(run.start));
        if let Some(before) = before.filter(|before| before.positions().end == position) {
            self.remove(Table::Runs, &space.run_key(before.end));
            run = Run { end: run.end, ..before };
        }
        self.set(Table::Runs, &space.run_key(run.end), &run);
        if let Space::Replaced(_) = space {
            self.change_number(Number::HeldBytes, |bytes| bytes.saturating_add(extent.length.into()));
        }
        Ok(())
    }

    /// Points the bytes that a space has in the extent's range to the extent's slice. Holes stay.
    pub(super) fn replace(&mut self, space: Space, extent: FileExtent) {
        let file = self.view().file_of(space);
        let ranges = joined(self.view().extents(space, span(extent)).map(span));
        let runs = Vec::from_iter(ranges.into_iter().flat_map(|range| self.view().runs(space, range)));
        for run in runs {
            if let Some(part) = extent.clipped(run.start, run.end) {
                self.overwrite(file, FileExtent { offset: run.position, ..part });
            }
        }
    }

    /// The slice must have a reference outside the overwritten range.
    fn overwrite(&mut self, file: InodeId, extent: FileExtent) {
        self.punch(file, span(extent));
        for part in extent.moved(extent.offset) {
            self.state.insert_extent(file, &part);
        }
        self.state
            .namespace
            .change_inode(&file, |record| record.set_covered(record.covered() + u64::from(extent.length)));
    }

    /// Saves nothing for snapshots: a step has done that before, and a repair keeps the bytes.
    pub(super) fn punch(&mut self, file: InodeId, range: Range<u64>) {
        let cleared = data::clear_unsaved(self.state, file, range.start, range.end);
        if cleared > 0 {
            self.state
                .namespace
                .change_inode(&file, |record| record.set_covered(record.covered().saturating_sub(cleared)));
        }
    }

    pub(super) fn resize(&mut self, file: InodeId, size: u64) -> Result<()> {
        require(size <= SIZE_MAX, "a size beyond the largest file")?;
        if self.view().size_of(file)? != size {
            self.punch(file, size..u64::MAX);
            self.state.change_inode(file, |record| record.set_size(size));
        }
        Ok(())
    }

    /// Frees the first run of a held space. Returns whether it has another.
    pub(super) fn release_run(&mut self, space: Space) -> bool {
        assert!(!matches!(space, Space::File(_)), "a file is not held");
        let Some(run) = self.view().runs(space, ALL_BYTES).next() else { return false };
        let file = self.id.held_file();
        self.punch(file, run.positions());
        self.remove(Table::Runs, &space.run_key(run.end));
        if let Space::Replaced(_) = space {
            self.change_number(Number::HeldBytes, |bytes| bytes.saturating_sub(run.end - run.start));
        }
        if self.state.namespace.inodes().get(&file).is_some_and(|record| record.covered() == 0) {
            self.state.namespace.change_inode(&file, |record| record.set_size(0));
        }
        self.view().has(Table::Runs, &space.key())
    }
}
