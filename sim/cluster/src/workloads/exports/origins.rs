//! Follows through the log which bytes of each slice have ever been part of which file. It knows nothing of marks.

use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{FileExtent, Op};
use mooseng_meta_state::State;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Origins(BTreeMap<SliceId, SliceOrigins>);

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
                    self.0.entry(info.slice).or_default().length = info.length.into();
                }
                extents.iter().for_each(|extent| self.add(*inode, extent));
            }
            Op::CopyRange { inode, .. } => {
                state.extents().filter(|(of, _)| of == inode).for_each(|(of, extent)| self.add(of, &extent));
            }
            Op::StoreInline { slice, places } => {
                let mut stored = SliceOrigins { length: slice.length.into(), ..SliceOrigins::default() };
                for place in places {
                    let (ranges, at) = (self.0[&place.inline].ranges.iter(), u64::from(place.offset));
                    stored.ranges.extend(ranges.map(|(from, to, file)| (at + from, at + to, *file)));
                }
                self.0.insert(slice.slice, stored);
            }
            _ => {}
        }
    }

    fn add(&mut self, file: InodeId, extent: &FileExtent) {
        let range = (extent.slice_offset.into(), extent.slice_end(), file);
        self.0.entry(extent.slice).or_default().ranges.insert(range);
    }

    /// The first byte of a slice that no visible file has ever had. A pending slice has none.
    pub(super) fn hidden_byte(&self, slice: SliceId, is_visible: impl Fn(InodeId) -> bool) -> Option<u64> {
        let SliceOrigins { length, ranges } = self.0.get(&slice)?;
        let visible = ranges.iter().filter(|(_, _, file)| is_visible(*file));
        let end = visible.fold(0, |end: u64, (from, to, _)| if *from <= end { end.max(*to) } else { end });
        (end < *length).then_some(end)
    }
}
