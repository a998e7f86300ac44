//! Bytes that only other regions have. Their extents all refer to one slice of the volume, which has no parts. A cache
//! miss, a repair, a resync and a deferred payload take the same path:
//! `Missing`, a read in another region, `Fill`.

use super::queue::Step;
use super::records::{Number, Table};
use super::space::{ALL_BYTES, Space, gaps, joined, span};
use super::versions::{VersionRecord, bounds, byte_range, touched};
use super::{Result, VOLUME_WORK_MAX, View, Volume, malformed};
use crate::data::slice::REMOTE_DIGEST;
use crate::{Inode, Live, State};
use mooseng_core::class::{FileClass, SLICE_BYTES_MAX, SliceFormat, StorageClass};
use mooseng_core::id::{InodeId, SliceId, VolumeId};
use mooseng_core::namespace::{FileExtent, SliceInfo};
use mooseng_meta_merge::{has_history, version};
use mooseng_meta_regions::Member;
use mooseng_volume::{ByteRange, Missing, Phase, Source, VolumeError};
use std::collections::BTreeSet;
use std::ops::Range;

/// Missing bytes are fetched and compared in aligned blocks of this size.
const BLOCK_BYTES: u64 = 1 << 20;
/// Max ranges that a fill compares with its extents. Older payloads are fetched by themselves.
const PAYLOAD_SEARCH_MAX: usize = 4_096;
/// Max ranges that one cache miss fetches.
const READ_AHEAD_RANGES: usize = 16;

impl View<'_> {
    /// An unknown inode has the class of the root.
    pub(super) fn class_of(self, inode: InodeId) -> FileClass {
        self.inode(inode).or_else(|_| self.inode(self.id.root())).map(Inode::class).unwrap_or_default()
    }

    fn remote_slice(self) -> Option<SliceId> {
        SliceId::from_raw(self.number(Number::RemoteSlice)).filter(|slice| self.state.is_remote(*slice))
    }

    /// Surveys for those of the first unfilled spaces whose listed byte was overwritten or freed.
    pub(super) fn due_surveys(self, count_max: usize) -> Vec<Step> {
        let listed = self.scan::<(Space, u64)>(Table::Unfilled, &[], 0).take(count_max);
        let due = listed.filter(|(_, (space, offset))| {
            let mut extents = self.extents(*space, *offset..offset.saturating_add(1));
            !extents.any(|extent| self.state.is_remote(extent.slice))
        });
        due.map(|(_, (space, offset))| Step::Survey { space, offset }).collect()
    }

    fn missing_ranges(
        self,
        space: Space,
        offset: u64,
        lost: &BTreeSet<SliceId>,
        limit: usize,
    ) -> Vec<Range<u64>> {
        let remote = self.remote_slice();
        let mut ranges: Vec<Range<u64>> = Vec::new();
        let extents = self.extents(space, offset..u64::MAX).take(VOLUME_WORK_MAX);
        for extent in extents.filter(|extent| Some(extent.slice) == remote || lost.contains(&extent.slice)) {
            let mut start = extent.offset;
            while start < extent.end() {
                let end = extent.end().min((start + 1).next_multiple_of(BLOCK_BYTES));
                let is_full = ranges.len() == limit;
                match ranges.last_mut() {
                    Some(last) if last.end == start && last.start / BLOCK_BYTES == start / BLOCK_BYTES => {
                        last.end = end
                    }
                    _ if is_full => return ranges,
                    _ => ranges.push(start..end),
                }
                start = end;
            }
        }
        ranges
    }

    fn missing(self, space: Space, offset: u64, lost: &BTreeSet<SliceId>, limit: usize) -> Vec<Missing> {
        let written = |version| self.version_record(version).map_or(version, |record| record.write.file);
        let (source, file) = match space {
            Space::File(file) => (Source::File { file, version: version(&self, file) }, file),
            Space::Written(version) => (Source::Written(version), written(version)),
            Space::Replaced(version) => (Source::Replaced(version), written(version)),
            Space::Original(_) | Space::Previous(_) | Space::OldPiece(_) => return Vec::new(),
        };
        let class = self.class_of(file);
        let missing = |range: Range<u64>| {
            let has_previous =
                space == Space::File(file) && self.holes(Space::Previous(file), range.clone()).is_empty();
            Missing { source, range: byte_range(range), class, has_previous }
        };
        self.missing_ranges(space, offset, lost, limit).into_iter().map(missing).collect()
    }
}

impl Volume<'_> {
    /// Returns the remote slice with a reference that the caller must release.
    fn reference_remote_slice(&mut self) -> Result<SliceId> {
        if let Some(slice) = self.view().remote_slice() {
            self.state.data.count_extent(self.id.held_file(), slice);
            return Ok(slice);
        }
        let slice = self.allocate_slice()?;
        let class = StorageClass::default();
        let stored = SliceInfo::stored(slice, class, SLICE_BYTES_MAX, vec![None; usize::from(class.parts())]);
        self.state.make_live(&SliceInfo { digest: Some(REMOTE_DIGEST), ..stored });
        self.set_number(Number::RemoteSlice, slice.raw());
        Ok(slice)
    }

    pub(super) fn allocate_slice(&mut self) -> Result<SliceId> {
        let next = self.state.data.next_slices(&self.state.backups, &self.state.layout, 0, self.id.slot(), 1);
        let slice = next.ok_or_else(|| malformed("no slice id is left"))?;
        self.state.data.reserve_id(slice);
        Ok(slice)
    }

    pub(super) fn put_remote(&mut self, space: Space, range: Range<u64>) -> Result<()> {
        self.for_remote_extents(range, |volume, extent| volume.put(space, extent))
    }

    /// Calls `apply` with remote extents that cover a range.
    pub(super) fn for_remote_extents(
        &mut self,
        range: Range<u64>,
        apply: impl Fn(&mut Self, FileExtent) -> Result<()>,
    ) -> Result<()> {
        let slice = self.reference_remote_slice()?;
        let end = range.end;
        let result = range.step_by(SLICE_BYTES_MAX as usize).try_for_each(|offset| {
            let length = (end - offset).min(SLICE_BYTES_MAX.into()) as u32;
            apply(self, FileExtent { offset, length, slice, slice_offset: 0 })
        });
        self.state.data.release(&self.state.backups, slice);
        result
    }

    /// Notes a remote byte that a full member must fetch. Regional copies are fetched only if they return to a file.
    pub(super) fn list_unfilled(&mut self, space: Space, offset: u64) {
        let listed = self.view().get::<(Space, u64)>(Table::Unfilled, &self.view().unfilled_key(space));
        let is_fetched = match space {
            Space::File(file) => !self.view().has(Table::Saved, &[file.raw()]),
            _ => matches!(space, Space::Written(_) | Space::Replaced(_)),
        };
        if is_fetched && listed.is_none_or(|(_, first)| offset < first) {
            self.set(Table::Unfilled, &self.view().unfilled_key(space), &(space, offset));
        }
    }

    /// Notes where the first remote byte of a space is. It has none before `offset`. Returns the step that continues.
    pub(super) fn survey(&mut self, space: Space, offset: u64) -> Option<Step> {
        let remote = self.view().remote_slice();
        let mut passed = 0;
        let found = self.view().extents(space, offset..u64::MAX).find(|extent| {
            passed += 1;
            Some(extent.slice) == remote || passed > self.work_left + 1
        });
        self.work_left = self.work_left.saturating_sub(passed);
        match found {
            Some(extent) if Some(extent.slice) != remote => {
                return Some(Step::Survey { space, offset: extent.offset });
            }
            Some(extent) => {
                self.set(Table::Unfilled, &self.view().unfilled_key(space), &(space, extent.offset))
            }
            None => self.remove(Table::Unfilled, &self.view().unfilled_key(space)),
        }
        None
    }

    /// A file's later writes may have moved the bytes, so this fills them wherever they are now.
    pub(super) fn fill(&mut self, source: Source, extents: &[FileExtent]) -> Result<()> {
        let (Some(first), Some(last)) = (extents.first(), extents.last()) else { return Ok(()) };
        for (space, range) in self.view().locate(source, first.offset..last.end()).ok_or(VolumeError::Gone)? {
            for extent in extents.iter().filter_map(|extent| extent.clipped(range.start, range.end)) {
                self.replace(space, extent);
                if let Space::Original(file) = space {
                    self.fill_orphan(file, extent);
                }
            }
            if let Some((_, offset)) =
                self.view().get::<(Space, u64)>(Table::Unfilled, &self.view().unfilled_key(space))
            {
                self.steps.push_back(Step::Survey { space, offset });
            }
        }
        Ok(())
    }

    /// Gives fetched bytes of a file also to the deferred payloads that have written them, so that they travel once.
    pub(super) fn fill_payloads(&mut self, source: Source, extents: &[FileExtent]) -> Result<()> {
        let Source::File { mut version, .. } = source else { return Ok(()) };
        let mut left = extents.to_vec();
        let mut work = 0;
        while !left.is_empty()
            && work < PAYLOAD_SEARCH_MAX
            && let Some(VersionRecord { write, base, .. }) = self.view().version_record(version)
            && write.ranges.is_sorted_by(|one, next| bounds(*one).end <= next.offset)
        {
            work += (1 + write.ranges.len()) * left.len();
            let mut parts = Vec::new();
            let mut start = 0_u64;
            for range in &write.ranges {
                for part in left.iter().filter_map(|extent| extent.clipped(range.offset, bounds(*range).end))
                {
                    parts.extend(part.moved(start.saturating_add(part.offset - range.offset)));
                }
                start = start.saturating_add(range.length);
            }
            if self.view().has(Table::Unfilled, &Space::Written(version).key()) {
                self.fill(Source::Written(version), &parts)?;
            }
            let touched = touched(&write);
            let mut older = Vec::new();
            for extent in left {
                let kept = gaps(span(extent), touched.iter().cloned());
                older.extend(kept.into_iter().filter_map(|range| extent.clipped(range.start, range.end)));
            }
            left = older;
            version = base;
        }
        Ok(())
    }

    /// Gives the remote bytes of a range a slice without parts. Reads of it fail, and the repair keeps looking for it.
    pub(super) fn mark_lost(&mut self, member: &Member, source: Source, range: ByteRange) -> Result<()> {
        if !(member.phase == Phase::Filling || self.state.is_unfilled(self.id))
            || !(1..=BLOCK_BYTES).contains(&range.length)
        {
            return Err(VolumeError::Refused(
                "only a member that lacks bytes marks them as lost, at most 1 MiB at once".into(),
            ));
        }
        let view = self.view();
        let segments = view.locate(source, bounds(range)).ok_or(VolumeError::Gone)?;
        let extents = segments.into_iter().flat_map(|(space, range)| view.extents(space, range));
        let mut lost = Vec::from_iter(extents.filter(|extent| view.state.is_remote(extent.slice)));
        // A gateway would take a success for progress, and never reach its other work.
        if lost.is_empty() {
            return Err(VolumeError::Lost(range));
        }
        let class = view.class_of(if let Source::File { file, .. } = source { file } else { self.id.root() });
        let slice = self.allocate_slice()?;
        for extent in &mut lost {
            extent.slice = slice;
            extent.slice_offset = (extent.offset - range.offset) as u32;
        }
        let format = SliceFormat::of(class);
        let parts = vec![None; usize::from(format.redundancy.parts())];
        let stored = SliceInfo::stored(slice, format.redundancy, range.length as u32, parts);
        self.state.make_live(&SliceInfo { format, ..stored });
        let result = self.fill(source, &lost);
        self.state.data.release(&self.state.backups, slice);
        result
    }

    /// The bytes of a changed orphan that are still remote are those of its original.
    fn fill_orphan(&mut self, file: InodeId, extent: FileExtent) {
        let current = self.view().extents(Space::File(file), span(extent));
        let remote = joined(current.filter(|current| self.state.is_remote(current.slice)).map(span));
        for part in remote.iter().filter_map(|range| extent.clipped(range.start, range.end)) {
            self.replace(Space::File(file), part);
        }
    }

    /// Skips the files whose bytes a full member may not have.
    pub(super) fn evict(&mut self, member: &Member, files: &[InodeId]) {
        if member.limits.cache_bytes_max.is_none() || member.phase != Phase::Active {
            return;
        }
        for &file in files {
            let view = self.view();
            let is_stable =
                !has_history(&view, file) && !view.has(Table::Versions, &[version(&view, file).raw()]);
            if is_stable && view.size_of(file).is_ok() && !self.state.namespace.is_orphan(file) {
                self.steps.push_back(Step::Evict { file, offset: 0 });
            }
        }
    }

    pub(super) fn evict_from(&mut self, file: InodeId, offset: u64) -> Result<Vec<Step>> {
        let (extents, next) = self.take_extents(Space::File(file), offset..u64::MAX);
        for range in joined(extents.into_iter().map(span)) {
            self.put_remote(Space::File(file), range)?;
        }
        Ok(Vec::from_iter(next.map(|offset| Step::Evict { file, offset })))
    }
}

impl State {
    pub fn is_remote(&self, slice: SliceId) -> bool {
        slice.slot().volume().is_some() && self.data.live().get(&slice).is_some_and(Live::is_remote)
    }

    pub fn first_remote_byte(&self, file: InodeId) -> Option<u64> {
        let view = self.view(file.volume()?);
        let remote = view.remote_slice()?;
        view.extents(Space::File(file), ALL_BYTES)
            .find(|extent| extent.slice == remote)
            .map(|extent| extent.offset)
    }

    /// Has a full member yet to fetch bytes of an image or of deferred payloads?
    pub fn is_unfilled(&self, volume: VolumeId) -> bool {
        self.view(volume).has(Table::Unfilled, &[])
    }

    pub fn remote_slices_count(&self) -> usize {
        self.volumes.ids().into_iter().filter(|volume| self.view(*volume).remote_slice().is_some()).count()
    }

    /// The first ranges of a file from `offset` on that are remote, or in one of the `lost` slices.
    pub fn missing_at(&self, file: InodeId, offset: u64, lost: &BTreeSet<SliceId>) -> Vec<Missing> {
        let view = file.volume().map(|volume| self.view(volume));
        let view = view.filter(|view| {
            view.size_of(file).is_ok() && !view.has_steps() && !view.has(Table::Saved, &[file.raw()])
        });
        view.map(|view| view.missing(Space::File(file), offset, lost, READ_AHEAD_RANGES)).unwrap_or_default()
    }

    /// The next ranges that a member must fetch to end its resync, or for deferred payloads.
    pub fn missing_for_resync(&self, volume: VolumeId, limit: usize) -> Vec<Missing> {
        let view = self.view(volume);
        let fetches =
            |member: Member| matches!(member.phase, Phase::Filling | Phase::Active | Phase::Leaving);
        if !self.is_unfilled(volume) || view.has_steps() || !self.volume_member(volume).is_some_and(fetches) {
            return Vec::new();
        }
        let spaces = view.scan::<(Space, u64)>(Table::Unfilled, view.needed_spaces(), 0).take(limit);
        let missing =
            spaces.flat_map(|(_, (space, offset))| view.missing(space, offset, &BTreeSet::new(), limit));
        missing.take(limit).collect()
    }

    /// The bytes of the volume that this region stores.
    pub fn cached_bytes(&self, volume: VolumeId) -> u64 {
        self.data.usage_table().of(volume.slot(), &()).live()
    }
}
