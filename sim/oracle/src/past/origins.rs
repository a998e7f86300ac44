//! Follows bytes through compaction, so that two maps can be compared without reading their slices.

use mooseng_core::id::SliceId;
use mooseng_core::namespace::{FileExtent, Op};
use std::collections::BTreeMap;

/// The model keeps one in this many bytes of each slice.
const SAMPLE_STEP: u32 = 251;

/// A byte of a slice.
type Place = (SliceId, u32);

#[derive(Default)]
pub struct Origins {
    /// The source of each range that compaction has written. A range ends where the next one begins.
    sources: BTreeMap<Place, Place>,
    /// Bytes of the slices that clients have written.
    samples: BTreeMap<Place, u8>,
}

impl Origins {
    /// Follows an operation that has succeeded. Idempotent.
    pub fn follow(&mut self, op: &Op) {
        match op {
            Op::Compact { replaced, extents, .. } => {
                for new in extents {
                    for old in replaced.iter().filter_map(|old| old.clipped(new.offset, new.end())) {
                        let start = new.slice_offset + (old.offset - new.offset) as u32;
                        self.sources.insert((new.slice, start), (old.slice, old.slice_offset));
                    }
                }
            }
            Op::StoreInline { slice, places } => {
                self.sources
                    .extend(places.iter().map(|place| ((slice.slice, place.offset), (place.inline, 0))));
            }
            _ => {}
        }
    }

    /// The same bytes in the slices that clients have written, in as few extents as possible.
    pub fn resolve(&self, extents: &[FileExtent]) -> Vec<FileExtent> {
        let mut resolved: Vec<FileExtent> = Vec::new();
        let mut left = Vec::from_iter(extents.iter().rev().copied());
        while let Some(extent) = left.pop() {
            if let Some(source) = self.source_of_start(&extent) {
                left.extend(extent.clipped(source.end(), u64::MAX));
                left.push(source);
                continue;
            }
            match resolved.last_mut() {
                Some(last) if last.end() == extent.offset && last.agrees_with(&extent) => {
                    last.length += extent.length
                }
                _ => resolved.push(extent),
            }
        }
        resolved
    }

    /// From where compaction has copied the first bytes of an extent.
    fn source_of_start(&self, extent: &FileExtent) -> Option<FileExtent> {
        let FileExtent { offset, length, slice, slice_offset } = *extent;
        let ((_, start), (source, at)) =
            self.sources.range((slice, 0)..=(slice, slice_offset)).next_back()?;
        let next = self.sources.range((slice, slice_offset + 1)..=(slice, u32::MAX)).next();
        let length = next.map_or(length, |((_, end), _)| length.min(end - slice_offset));
        Some(FileExtent { offset, length, slice: *source, slice_offset: at + (slice_offset - start) })
    }

    /// Checks the bytes at an offset of a file with these extents. The first observation of a byte defines it.
    pub fn observe(&mut self, extents: &[FileExtent], offset: u64, bytes: &[u8]) -> Result<(), String> {
        let end = offset + bytes.len() as u64;
        let mut holes = bytes.to_vec();
        for extent in self.resolve(extents).iter().filter_map(|extent| extent.clipped(offset, end)) {
            let start = (extent.offset - offset) as usize;
            holes[start..][..extent.length as usize].fill(0);
            let places = extent.slice_offset.next_multiple_of(SAMPLE_STEP)..extent.slice_end() as u32;
            for place in places.step_by(SAMPLE_STEP as usize) {
                let at = start + (place - extent.slice_offset) as usize;
                let known = *self.samples.entry((extent.slice, place)).or_insert(bytes[at]);
                if known != bytes[at] {
                    return Err(format!("byte {} is {}, not {known}", offset + at as u64, bytes[at]));
                }
            }
        }
        if holes == vec![0; holes.len()] { Ok(()) } else { Err("a hole has data".to_owned()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_sim_model::testing::file;

    fn extent(offset: u64, length: u32, counter: u64, slice_offset: u32) -> FileExtent {
        FileExtent { offset, length, slice: SliceId::new(0, file(1).slot(), counter).unwrap(), slice_offset }
    }

    #[test]
    fn compaction_changes_neither_origins_nor_bytes() {
        let written = vec![extent(0, 2, 1, 0), extent(2, 2, 2, 0)];
        let compacted = vec![extent(0, 3, 3, 7), extent(3, 1, 4, 0)];
        let mut origins = Origins::default();
        assert_eq!(origins.observe(&written, 0, b"abcd"), Ok(()));
        let replaced = written.clone();
        origins.follow(&Op::Compact { inode: file(1), replaced, slices: vec![], extents: compacted.clone() });
        assert_eq!(origins.resolve(&compacted), written);
        let passes =
            [b"abcd\0", b"abxd\0", b"abcde"].map(|read| origins.observe(&compacted, 0, read).is_ok());
        assert_eq!(passes, [true, false, false]);
    }
}
