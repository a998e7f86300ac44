//! The versions of files above the horizon. Each holds its payload and the bytes that it replaced, so it can be sent,
//! taken back and done again, and the version before it can still be read.

use super::queue::Step;
use super::records::{Number, Table};
use super::space::{Space, gaps, joined};
use super::{Result, View, Volume, malformed, require};
use crate::{State, fields};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, FileKind};
use mooseng_volume::{ByteRange, FileWrite, Source, Version};
use std::collections::BTreeSet;
use std::ops::Range;

/// Max later versions through which an old one is read.
const LATER_VERSIONS_MAX: usize = 65_536;

pub(super) struct VersionRecord {
    pub(super) write: FileWrite,
    pub(super) base: Version,
    /// The size of the base, once the replaced bytes are held.
    size_before: Option<u64>,
}

fields!(struct VersionRecord { write, base, size_before });

/// A range of a source, and the space that has it at the same offsets.
pub(super) type Segment = (Space, Range<u64>);

pub(super) fn bounds(range: ByteRange) -> Range<u64> {
    range.offset..range.offset.saturating_add(range.length)
}

pub(super) fn byte_range(range: Range<u64>) -> ByteRange {
    ByteRange { offset: range.start, length: range.end - range.start }
}

/// The sorted ranges in which a write may differ from its base.
pub(super) fn touched(write: &FileWrite) -> Vec<Range<u64>> {
    let mut ranges = Vec::from_iter(write.ranges.iter().copied().chain(write.hole).map(bounds));
    ranges.push(write.size..u64::MAX);
    ranges.sort_unstable_by_key(|range| range.start);
    joined(ranges)
}

impl View<'_> {
    pub(super) fn version_record(self, version: Version) -> Option<VersionRecord> {
        self.get(Table::Versions, &[version.raw()])
    }

    /// Finds the bytes of a source, in order. `None` if this member does not keep them.
    pub(super) fn locate(self, source: Source, range: Range<u64>) -> Option<Vec<Segment>> {
        let space = match source {
            Source::File { file, version } => return self.locate_version(file, version, range),
            Source::Written(version) => self.version_record(version).and(Some(Space::Written(version))),
            Source::Replaced(version) => {
                self.version_record(version)?.size_before.and(Some(Space::Replaced(version)))
            }
            Source::Previous(file) => {
                self.has(Table::Previous, &[file.raw()]).then_some(Space::Previous(file))
            }
            Source::Forwarded(_) => None,
        };
        Some(vec![(space?, range)])
    }

    /// Each byte is with the first later write that has replaced it, or else still in the file.
    fn locate_version(self, file: InodeId, version: Version, range: Range<u64>) -> Option<Vec<Segment>> {
        self.size_of(file).ok()?;
        let mut later = Vec::new();
        // The versions of a forged image may form a cycle.
        let mut visited = BTreeSet::new();
        let mut current = mooseng_meta_merge::version(&self, file);
        while current != version {
            let record = self.version_record(current)?;
            if record.size_before.is_none() || later.len() == LATER_VERSIONS_MAX || !visited.insert(current) {
                return None;
            }
            later.push((current, touched(&record.write)));
            current = record.base;
        }
        let mut segments: Vec<Segment> = Vec::new();
        let mut unchanged = Vec::from_iter([range]);
        for (version, touched) in later.into_iter().rev() {
            for range in std::mem::take(&mut unchanged) {
                let kept = gaps(range.clone(), touched.iter().cloned());
                let replaced = gaps(range, kept.iter().cloned());
                segments.extend(replaced.into_iter().map(|range| (Space::Replaced(version), range)));
                unchanged.extend(kept);
            }
        }
        let space = self.shared_space(file);
        segments.extend(unchanged.into_iter().map(|range| (space, range)));
        segments.sort_unstable_by_key(|(_, range)| range.start);
        Some(segments)
    }
}

impl Volume<'_> {
    /// Records a version whose payload is held.
    pub(super) fn add_version(&mut self, write: &FileWrite, base: Version) -> Result<()> {
        let key = [write.version.raw()];
        require(!self.view().has(Table::Versions, &key), "two writes make the same version")?;
        self.set(Table::Versions, &key, &VersionRecord { write: write.clone(), base, size_before: None });
        self.remove(Table::Awaited, &key);
        Ok(())
    }

    pub(super) fn free_version(&mut self, version: Version) {
        self.remove(Table::Versions, &[version.raw()]);
        self.remove(Table::Awaited, &[version.raw()]);
        self.steps.extend([Space::Written(version), Space::Replaced(version)].map(Step::Release));
    }

    /// The file has the extents of the version's base, whose size was `size_before`.
    pub(super) fn begin_write(
        &mut self,
        file: InodeId,
        version: Version,
        size_before: u64,
    ) -> Result<Vec<Step>> {
        let mut record =
            self.view().version_record(version).ok_or_else(|| malformed("a write has no payload"))?;
        self.resize(file, size_before.max(record.write.size))?;
        let target = Space::File(file);
        let mut steps = Vec::new();
        if record.size_before.is_none() {
            record.size_before = Some(size_before);
            self.set(Table::Versions, &[version.raw()], &record);
            let replaced = touched(&record.write).into_iter().filter(|range| range.start < size_before);
            steps.extend(replaced.map(|range| Step::copy(target, Space::Replaced(version), range)));
        }
        steps.extend(record.write.hole.map(|hole| Step::punch(file, bounds(hole))));
        let source = Space::Written(version);
        let mut start = 0_u64;
        for range in &record.write.ranges {
            let end = start.saturating_add(range.length);
            steps.push(Step::Copy { source, start, end, target, offset: range.offset });
            start = end;
        }
        steps.push(Step::Resize { file, size: record.write.size });
        Ok(steps)
    }

    pub(super) fn begin_undo(&self, file: InodeId, version: Version, count: u32) -> Result<Vec<Step>> {
        let Some(VersionRecord { write, base, size_before: Some(size) }) =
            self.view().version_record(version)
        else {
            return Err(malformed("a write is taken back whose replaced bytes are not held"));
        };
        let mut steps = Vec::from_iter(touched(&write).into_iter().map(|range| Step::punch(file, range)));
        steps.push(Step::Resize { file, size });
        let replaced = touched(&write).into_iter().filter(|range| range.start < size);
        steps.extend(replaced.map(|range| Step::copy(Space::Replaced(version), Space::File(file), range)));
        if count > 1 {
            steps.push(Step::Undo { file, version: base, count: count - 1 });
        }
        Ok(steps)
    }

    /// Makes the open handles of a file stale.
    pub(super) fn count_replacement(&mut self, file: InodeId) {
        let count = self.change_number(Number::ReplacementsMax, |count| count + 1);
        self.set(Table::Replacements, &[file.raw()], &count);
    }
}

impl State {
    /// Adds the count of replacements, for which an inode has no space.
    #[inline]
    pub(crate) fn with_replacements(&self, mut attr: Attr) -> Attr {
        if let Some(volume) = attr.inode.volume()
            && matches!(attr.kind, FileKind::Regular | FileKind::Directory)
        {
            let view = self.view(volume);
            let own = view.get::<u64>(Table::Replacements, &[attr.inode.raw()]).unwrap_or(0);
            attr.replacements = own.max(view.number(Number::ReplacementsMin)) as u32;
        }
        attr
    }
}
