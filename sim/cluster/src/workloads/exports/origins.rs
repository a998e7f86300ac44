//! Follows through the log which bytes of each slice have ever been part of which file. It knows nothing of marks.

use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{FileExtent, Op};
use mooseng_meta_state::State;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Origins {
    slices: BTreeMap<SliceId, SliceOrigins>,
    /// The first ID of each slice that a rewrite has stored.
    first_ids: BTreeMap<SliceId, SliceId>,
    shared_starts: BTreeMap<InodeId, (u64, InodeId)>,
}

#[derive(Clone, Default)]
struct SliceOrigins {
    length: u64,
    /// The start and end of a range of the slice, and a file that has had it.
    ranges: BTreeSet<(u64, u64, InodeId)>,
}

impl Origins {
    /// Follows an operation that has succeeded. `state` is the result.
    pub(super) fn follow(&mut self, op: &Op, state: &State) {
        match op {
            Op::Commit { inode, slices, extents, .. } | Op::Compact { inode, slices, extents, .. } => {
                for info in slices {
                    self.slices.entry(info.slice).or_default().length = info.plain_length.into();
                }
                extents.iter().for_each(|extent| self.add(state.undo.original_of(*inode), extent));
            }
            Op::CopyRange { inode, .. } => {
                state.extents().filter(|(of, _)| of == inode).for_each(|(of, extent)| self.add(of, &extent));
            }
            Op::StoreInline { slice, places } => {
                let mut stored =
                    SliceOrigins { length: slice.plain_length.into(), ..SliceOrigins::default() };
                for place in places {
                    let (ranges, at) = (self.slices[&place.inline].ranges.iter(), u64::from(place.offset));
                    stored.ranges.extend(ranges.map(|(from, to, file)| (at + from, at + to, *file)));
                }
                self.slices.insert(slice.slice, stored);
            }
            Op::Rewrite { old, slice } => {
                self.first_ids.insert(slice.slice, self.first_ids.get(old).copied().unwrap_or(*old));
            }
            _ => {}
        }
    }

    /// From now on, the first bytes of `file` also count as those of `other`.
    pub(super) fn share_start(&mut self, file: InodeId, bytes: u64, other: InodeId) {
        self.shared_starts.insert(file, (bytes, other));
    }

    fn add(&mut self, file: InodeId, extent: &FileExtent) {
        if let Some(&(bytes, other)) = self.shared_starts.get(&file)
            && let Some(start) = extent.clipped(0, bytes)
        {
            self.add(other, &start);
        }
        let range = (extent.slice_offset.into(), extent.slice_end(), file);
        self.slices.entry(extent.slice).or_default().ranges.insert(range);
    }

    /// The first byte of a slice that no visible file has ever had. A pending slice has none.
    pub(super) fn hidden_byte(&self, slice: SliceId, is_visible: impl Fn(InodeId) -> bool) -> Option<u64> {
        let SliceOrigins { length, ranges } =
            self.slices.get(self.first_ids.get(&slice).unwrap_or(&slice))?;
        let visible = ranges.iter().filter(|(_, _, file)| is_visible(*file));
        let end = visible.fold(0, |end: u64, (from, to, _)| if *from <= end { end.max(*to) } else { end });
        (end < *length).then_some(end)
    }
}
