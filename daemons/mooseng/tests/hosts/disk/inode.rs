//! A file or directory of a [`super::ForgetfulDisk`], as written and as durable. Knows nothing of FUSE.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::ops::Range;

/// A disk writes a block of this size atomically.
pub(super) const BLOCK_BYTES: usize = 512;

#[derive(Default)]
pub(super) struct DiskInode {
    pub(super) is_directory: bool,
    pub(super) entries: BTreeMap<OsString, u64>,
    durable_entries: BTreeMap<OsString, u64>,
    pub(super) bytes: Vec<u8>,
    durable_bytes: Vec<u8>,
    /// The ranges that have changed since the last sync. They may reach past the end of the file.
    dirty: Vec<Range<usize>>,
}

impl DiskInode {
    pub(super) fn new(is_directory: bool) -> Self {
        Self { is_directory, ..Self::default() }
    }

    pub(super) fn write(&mut self, offset: usize, data: &[u8]) {
        let end = offset + data.len();
        let length = end.max(self.bytes.len());
        resize(&mut self.bytes, length);
        self.bytes[offset..end].copy_from_slice(data);
        self.dirty.push(offset..end);
    }

    pub(super) fn truncate(&mut self, length: usize) {
        self.dirty.push(length..self.bytes.len());
        resize(&mut self.bytes, length);
    }

    /// Makes a file's contents or a directory's entries durable, but not its own name.
    pub(super) fn sync(&mut self) {
        self.durable_entries = self.entries.clone();
        self.store(self.changed_blocks());
    }

    /// Makes the length and every second changed block durable, beginning with block `first` of them.
    pub(super) fn sync_partly(&mut self, first: usize) {
        self.store(self.changed_blocks().into_iter().skip(first).step_by(2));
    }

    /// The byte ranges of the blocks that a power cut would change. A file grows with zeros.
    pub(super) fn changed_blocks(&self) -> Vec<Range<usize>> {
        let length = self.bytes.len();
        let numbers =
            |range: &Range<usize>| range.start / BLOCK_BYTES..range.end.min(length).div_ceil(BLOCK_BYTES);
        let numbers: BTreeSet<usize> = self.dirty.iter().flat_map(numbers).collect();
        let blocks =
            numbers.into_iter().map(|number| number * BLOCK_BYTES..length.min((number + 1) * BLOCK_BYTES));
        let is_changed = |block: &Range<usize>| {
            let durable = self.durable_bytes.get(block.start..).unwrap_or_default();
            let (old, new) = self.bytes[block.clone()].split_at(durable.len().min(block.len()));
            !durable.starts_with(old) || ![0; BLOCK_BYTES].starts_with(new)
        };
        blocks.filter(is_changed).collect()
    }

    fn store(&mut self, blocks: impl IntoIterator<Item = Range<usize>>) {
        resize(&mut self.durable_bytes, self.bytes.len());
        for block in blocks {
            self.durable_bytes[block.clone()].copy_from_slice(&self.bytes[block]);
        }
        self.dirty.clear();
    }

    /// Returns to the durable state.
    pub(super) fn forget(&mut self) {
        self.entries = self.durable_entries.clone();
        self.bytes = self.durable_bytes.clone();
        self.dirty.clear();
    }
}

/// Unlike `Vec::resize`, this is fast in an unoptimised build.
fn resize(bytes: &mut Vec<u8>, length: usize) {
    bytes.truncate(length);
    bytes.extend_from_slice(&vec![0; length - bytes.len()]);
}
