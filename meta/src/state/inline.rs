//! Inline slices: their bytes are in the state, because a small write that somebody waits for is committed sooner when
//! nothing has to be stored on chunk servers before. Workers move them there within seconds.
//!
//! The extents that refer to an inline slice are found by its number. So all of them can be moved to another slice, in
//! whatever file they are.

use super::record::{Reader, Record, Sink};
use super::slice::take_slice;
use super::{Extent, ExtentKey, State};
use bytes::Bytes;
use mooseng_core::extent::INLINE_BYTES_MAX;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::plant;

/// What an inline slice takes of the budget beside its bytes: many small ones would otherwise take much more memory.
pub const INLINE_RECORD_BYTES: u64 = 256;

/// The bytes of an inline slice.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Inline {
    /// The index at which it was committed.
    pub(crate) index: u64,
    pub(crate) bytes: Bytes,
}

impl Record for Inline {
    type Key = SliceId;
    const TABLE: u8 = 21;

    fn put<S: Sink>(&self, key: &SliceId, sink: &mut S) {
        sink.u64(key.raw());
        sink.u64(self.index);
        sink.long(&self.bytes);
    }

    fn take(reader: &mut Reader<'_>) -> Result<(SliceId, Self), &'static str> {
        let slice = take_slice(reader)?;
        let index = reader.count("index of an inline slice")?;
        let bytes = reader.long("bytes of an inline slice")?;
        if bytes.is_empty() || bytes.len() > INLINE_BYTES_MAX as usize {
            return Err("bytes of an inline slice");
        }
        Ok((slice, Self { index, bytes: Bytes::copy_from_slice(bytes) }))
    }
}

impl State {
    /// What inline slices take of their budget.
    pub fn inline_memory(&self) -> u64 {
        self.usage.inline + INLINE_RECORD_BYTES * self.inline.len() as u64
    }

    /// The inline slices, and the index at which each was committed, from a number on.
    pub(crate) fn inline_from(&self, from: Option<SliceId>) -> impl Iterator<Item = (SliceId, u64)> + '_ {
        let from = match &from {
            Some(from) => self.inline.iter_from(from),
            None => self.inline.iter(),
        };
        from.map(|(slice, held)| (*slice, held.index))
    }

    /// A file that refers to an inline slice.
    pub(crate) fn file_of_inline(&self, slice: SliceId) -> Option<InodeId> {
        self.extents_of_inline(slice).map(|key| key.inode).find(|inode| self.inodes.get(inode).is_some())
    }

    fn extents_of_inline(&self, slice: SliceId) -> impl Iterator<Item = ExtentKey> + '_ {
        let first = ExtentKey { inode: InodeId::default(), end: 0 };
        let walk = self.inline_extents.iter_from(&(slice, first));
        walk.take_while(move |((of, _), ())| *of == slice).map(|((_, key), ())| *key)
    }

    /// Keeps the bytes of a slice that was just committed. They are copied: otherwise they would keep the whole entry
    /// of the log in memory.
    pub(super) fn keep_inline(&mut self, slice: SliceId, bytes: &[u8]) {
        self.usage.inline += bytes.len() as u64;
        let held = Inline { index: self.marks.applied, bytes: Bytes::copy_from_slice(bytes) };
        let before = self.inline.insert(slice, held);
        assert!(before.is_none(), "{slice:?} is committed once");
    }

    /// Nothing refers to the slice any more.
    pub(super) fn drop_inline(&mut self, slice: SliceId) {
        let bytes = self.inline.remove(&slice).map_or(0, |held| held.bytes.len() as u64);
        plant!("inline-budget-not-returned", self.usage.inline = self.usage.inline.saturating_sub(bytes), ());
    }

    /// An extent refers to this slice, which may be an inline one.
    pub(super) fn note_inline(&mut self, slice: SliceId, extent: ExtentKey) {
        if self.inline.get(&slice).is_some() {
            self.inline_extents.insert((slice, extent), ());
        }
    }

    /// An extent is gone, which may have referred to an inline slice.
    pub(super) fn unnote_inline(&mut self, slice: SliceId, extent: ExtentKey) {
        self.inline_extents.remove(&(slice, extent));
    }

    /// The bytes of an inline slice are in a live one, from `offset` on: what refers to it refers to that one from now
    /// on, and the inline slice is gone.
    pub(crate) fn store_inline(&mut self, slice: SliceId, target: SliceId, offset: u32) {
        let extents: Vec<ExtentKey> = self.extents_of_inline(slice).collect();
        let extents = plant!("inline-dropped-before-it-is-moved", extents, {
            self.drop_inline(slice);
            extents.into_iter().take(1).collect()
        });
        for key in extents {
            let Extent { slice_offset, length, .. } = self.extents.remove(&key).expect("the index lists it");
            self.extents.insert(key, Extent { slice: target, slice_offset: slice_offset + offset, length });
            self.unnote_inline(slice, key);
            self.hold(target);
            self.count(target, length, 0);
            self.count(slice, 0, length);
            self.release(slice);
        }
    }

    /// Finds the extents of inline slices, and counts their bytes, after an image was read.
    pub(super) fn count_inline(&mut self) {
        self.usage.inline = self.inline.iter().map(|(_, held)| held.bytes.len() as u64).sum();
        if self.inline.len() > 0 {
            let extents = self.extents.clone();
            extents.iter().for_each(|(key, extent)| self.note_inline(extent.slice, key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As `docs/formats.md` shows them.
    #[test]
    fn the_bytes_of_an_inline_slice_are_pinned() {
        let slice = SliceId::from_raw(0x0452_5000_0000_0002).expect("slice 2 of region 1, slot 1317");
        let held = Inline { index: 7, bytes: Bytes::from_static(b"hi") };
        let mut bytes = Vec::new();
        held.put(&slice, &mut bytes);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!((Inline::TABLE, hex.as_str()), (0x15, "02000000005052040700000000000000020000006869"));
        assert_eq!(Inline::take(&mut Reader::new(&bytes)), Ok((slice, held)));
        assert_eq!(Inline::take(&mut Reader::new(&bytes[..20])), Err("bytes of an inline slice"));
    }
}
