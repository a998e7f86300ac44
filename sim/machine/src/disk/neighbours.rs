//! Makes stored blocks read as their neighbours, checksums included. Only a checksum that covers the position detects
//! this. A read from a random offset almost never has valid checksums, so this module knows where blocks begin and end
//! (`docs/development/formats.md`).

use super::NodeDisk;
use super::image::{DiskImage, SECTOR_BYTES};
use crate::slab::SlabKey;
use mooseng_core::random::Rng;
use std::collections::BTreeMap;
use std::ops::Range;

const LEAF_BYTES: u64 = 4_096;
/// A full block of a snapshot, with its length and checksum.
const SNAPSHOT_BLOCK_BYTES: u64 = 8 + (64 << 10);

/// The bytes that reads of a block return, until the fault ends or the block is written.
pub(crate) struct MisplacedBlock {
    file: SlabKey,
    offset: u64,
    bytes: Vec<u8>,
}

impl MisplacedBlock {
    /// The offsets that the block shares with a range of a file.
    pub(super) fn overlap(&self, file: SlabKey, offset: u64, len: usize) -> Option<Range<u64>> {
        let end = (self.offset + self.bytes.len() as u64).min(offset.saturating_add(len as u64));
        Some(self.offset.max(offset)..end).filter(|shared| file == self.file && !shared.is_empty())
    }

    /// Replaces the block's share of the bytes that were read at `offset`.
    pub(super) fn replace_in(&self, file: SlabKey, offset: u64, read: &mut [u8]) {
        if let Some(shared) = self.overlap(file, offset, read.len()) {
            let from = |base: u64| (shared.start - base) as usize..(shared.end - base) as usize;
            read[from(offset)].copy_from_slice(&self.bytes[from(self.offset)]);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum BlockKind {
    JournalBatch,
    /// The checksums and the data of a small part.
    PartArea,
    SnapshotBlock,
    /// A large part, a segment's table or a short snapshot.
    File,
}

impl NodeDisk {
    /// Makes up to `count` random blocks read as the one before them that has the same kind and length. Returns their
    /// locations.
    pub(crate) fn misplace_blocks(&mut self, prefix: &str, count: u32, now: u64) -> Vec<String> {
        let mut alike: BTreeMap<(BlockKind, u64), Vec<_>> = BTreeMap::new();
        for (key, file) in self.files.iter() {
            if file.path.starts_with(prefix) && !self.unlinked.contains(&key) {
                for (kind, offset, length) in blocks(&file.live) {
                    alike.entry((kind, length)).or_default().push((key, file, offset));
                }
            }
        }
        let mut pairs = Vec::new();
        for ((_, length), mut blocks) in alike.into_iter().filter(|(_, blocks)| blocks.len() > 1) {
            blocks.sort_by(|left, right| (&left.1.path, left.2).cmp(&(&right.1.path, right.2)));
            // The first block reads as the second.
            let sources = blocks[1..2].iter().chain(&blocks);
            pairs.extend(blocks.iter().zip(sources).map(|(target, source)| (*target, *source, length)));
        }
        self.rng.at(now).shuffle(&mut pairs);
        let mut locations = Vec::new();
        for ((file, target, offset), (_, source, from), length) in pairs.into_iter().take(count as usize) {
            let bytes = source.live.read(from, length as usize);
            self.damage.misplaced.push(MisplacedBlock { file, offset, bytes });
            locations.push(format!("{} at {offset} reads as {} at {from}", target.path, source.path));
        }
        locations
    }
}

/// The kind, offset and length of each block of a file.
fn blocks(image: &DiskImage) -> Vec<(BlockKind, u64, u64)> {
    let number =
        |at: u64| image.read(at, 4).try_into().map_or(0, |bytes| u64::from(u32::from_le_bytes(bytes)));
    let batches = |magic: &'static [u8]| {
        let sectors = (0..image.length()).step_by(SECTOR_BYTES as usize);
        sectors.filter(move |at| image.read(*at, magic.len()) == magic)
    };
    match &image.read(0, 8)[..] {
        b"MOOSEJNL" => {
            // Each 496 bytes of a batch take a sector. The journal's own sectors may be larger.
            let stored =
                |length: u64| (length.div_ceil(496) * SECTOR_BYTES).next_multiple_of(number(16).max(1));
            batches(b"MJB1").map(|at| (BlockKind::JournalBatch, at, stored(number(at + 32)))).collect()
        }
        b"MOOSESEG" => {
            let records = batches(b"MSB1")
                .flat_map(|at| (at + 40..image.length()).step_by(64).take(number(at + 28) as usize));
            let area = |length: u64| length.div_ceil(LEAF_BYTES) * 4 + length;
            let puts = records.filter(|record| image.read(*record, 1) == [1]);
            puts.map(|put| (BlockKind::PartArea, number(put + 24), area(number(put + 4)))).collect()
        }
        b"MOOSESNP" if image.length() > SNAPSHOT_BLOCK_BYTES => {
            let starts =
                (number(12)..image.length() - SNAPSHOT_BLOCK_BYTES).step_by(SNAPSHOT_BLOCK_BYTES as usize);
            starts.map(|at| (BlockKind::SnapshotBlock, at, SNAPSHOT_BLOCK_BYTES)).collect()
        }
        [] => Vec::new(),
        _ => vec![(BlockKind::File, 0, image.length())],
    }
}
