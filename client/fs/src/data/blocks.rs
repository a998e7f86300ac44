//! Turns the plain bytes of a slice into its stored bytes, and ranges of them back. Pure, and unaware of parts.
//!
//! [`BlockLayout`] has the sizes. A writer may be hostile, so only the plain length decides how much a reader allocates.

mod compression;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use compression::{Compressor, Decompressor};
use mooseng_core::blocks::{BlockLayout, Codec, TABLE_ENTRY_BYTES, is_stored_length};
use mooseng_core::key::{SliceCipher, TAG_BYTES};
use std::ops::Range;
use std::sync::Arc;

/// The number under which the table is sealed. No block has it.
const TABLE_NUMBER: u32 = u32::MAX;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BlockError {
    #[error("its stored length does not fit its plain length")]
    Length,
    #[error("its table of blocks is invalid")]
    Table,
    #[error("block {0} was altered, or has another key")]
    Tag(u32),
    #[error("block {0} cannot be decompressed")]
    Compression(u32),
}

/// The stored bytes of a slice. The cipher's key must have sealed nothing else.
pub fn encode(codec: Codec, cipher: Option<&dyn SliceCipher>, plain: &Bytes) -> Bytes {
    let layout = BlockLayout { codec, is_sealed: cipher.is_some(), plain_length: plain.len() as u32 };
    if layout.is_plain() {
        return plain.clone();
    }
    let mut compressor = Compressor::new(codec);
    let mut table = Vec::new();
    let mut stored = Vec::with_capacity(plain.len() + layout.overhead_bytes() as usize);
    stored.resize(layout.table_bytes() as usize, 0);
    for (block, number) in plain.chunks(layout.block_bytes() as usize).zip(0..) {
        let packed = compressor.compress(block).unwrap_or(block);
        table.extend((packed.len() as u32).to_le_bytes());
        append_sealed(&mut stored, cipher, number, packed);
    }
    if layout.table_bytes() > 0 {
        let mut head = Vec::new();
        append_sealed(&mut head, cipher, TABLE_NUMBER, &table);
        stored[..head.len()].copy_from_slice(&head);
    }
    assert!(
        is_stored_length(codec, layout.is_sealed, layout.plain_length, stored.len() as u32),
        "{layout:?} takes {} bytes",
        stored.len()
    );
    stored.into()
}

fn append_sealed(target: &mut Vec<u8>, cipher: Option<&dyn SliceCipher>, number: u32, bytes: &[u8]) {
    let start = target.len();
    target.extend_from_slice(bytes);
    if let Some(cipher) = cipher {
        let tag = cipher.seal(number, &mut target[start..]);
        target.extend_from_slice(&tag);
    }
}

/// The bytes of a block without their seal. `None` if the tag is wrong.
fn unsealed<'a>(
    cipher: Option<&dyn SliceCipher>,
    number: u32,
    stored: &'a [u8],
    buffer: &'a mut Vec<u8>,
) -> Option<&'a [u8]> {
    let Some(cipher) = cipher else { return Some(stored) };
    buffer.resize(stored.len().checked_sub(TAG_BYTES)?, 0);
    cipher.open(number, stored, buffer).then_some(&buffer[..])
}

/// Where the blocks of one slice lie among its stored bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BlockTable {
    layout: BlockLayout,
    stored_length: u32,
    /// Where each block begins, and where the last one ends. `None` if the lengths imply that.
    offsets: Option<Arc<[u32]>>,
}

impl BlockTable {
    /// The table of a slice with only one block, or with no compressed one. Any other needs [`Self::parse`].
    pub fn implied(layout: BlockLayout, stored_length: u32) -> Result<Option<Self>, BlockError> {
        if !is_stored_length(layout.codec, layout.is_sealed, layout.plain_length, stored_length) {
            return Err(BlockError::Length);
        }
        let is_implied =
            layout.blocks() <= 1 || stored_length == layout.plain_length + layout.overhead_bytes();
        Ok(is_implied.then_some(Self { layout, stored_length, offsets: None }))
    }

    /// Reads the table of any slice from its first [`BlockLayout::table_bytes`] or more.
    pub fn parse(
        layout: BlockLayout,
        stored_length: u32,
        cipher: Option<&dyn SliceCipher>,
        head: &[u8],
    ) -> Result<Self, BlockError> {
        assert_eq!(cipher.is_some(), layout.is_sealed, "only a sealed slice has a cipher");
        if let Some(table) = Self::implied(layout, stored_length)? {
            return Ok(table);
        }
        let mut end = layout.table_bytes();
        let mut buffer = Vec::new();
        let stored = head.get(..end as usize).ok_or(BlockError::Length)?;
        let entries = unsealed(cipher, TABLE_NUMBER, stored, &mut buffer).ok_or(BlockError::Table)?;
        let mut offsets = vec![end];
        for (entry, block) in entries.as_chunks::<{ TABLE_ENTRY_BYTES as usize }>().0.iter().zip(0..) {
            let length = u32::from_le_bytes(*entry);
            if !(1..=layout.plain_bytes(block)).contains(&length) {
                return Err(BlockError::Table);
            }
            end += length + layout.tag_bytes();
            offsets.push(end);
        }
        if end != stored_length {
            return Err(BlockError::Table);
        }
        Ok(Self { layout, stored_length, offsets: Some(offsets.into()) })
    }

    pub fn describes(&self, layout: BlockLayout, stored_length: u32) -> bool {
        self.layout == layout && self.stored_length == stored_length
    }

    /// The stored bytes that [`Self::decode`] needs for a range of plain bytes, which must lie within the slice.
    pub fn stored_range(&self, plain: &Range<u32>) -> Range<u32> {
        if self.layout.is_plain() {
            return plain.clone();
        }
        let blocks = self.blocks_of(plain);
        self.stored_offset(blocks.start)..self.stored_offset(blocks.end)
    }

    pub fn decode(
        &self,
        cipher: Option<&dyn SliceCipher>,
        plain: &Range<u32>,
        stored: &Bytes,
    ) -> Result<Bytes, BlockError> {
        let layout = self.layout;
        assert_eq!(cipher.is_some(), layout.is_sealed, "only a sealed slice has a cipher");
        if stored.len() != self.stored_range(plain).len() {
            return Err(BlockError::Length);
        }
        if layout.is_plain() || plain.is_empty() {
            return Ok(stored.clone());
        }
        let blocks = self.blocks_of(plain);
        let start = layout.plain_offset(blocks.start);
        let mut decoded = Vec::with_capacity((layout.plain_offset(blocks.end) - start) as usize);
        let mut decoder =
            BlockDecoder { cipher, decompressor: Decompressor::new(layout.codec), buffer: Vec::new() };
        let mut rest = &stored[..];
        for block in blocks {
            let length = self.stored_offset(block + 1) - self.stored_offset(block);
            let source = rest.split_off(..length as usize).ok_or(BlockError::Length)?;
            // Zeroed just before its use, a block is still in the CPU's cache.
            let filled = decoded.len();
            decoded.resize(filled + layout.plain_bytes(block) as usize, 0);
            decoder.decode(block, source, &mut decoded[filled..])?;
        }
        let wanted = (plain.start - start) as usize..(plain.end - start) as usize;
        // Read-ahead counts only the bytes that it asked for, so they must not keep many more alive.
        if wanted.len() < decoded.len() / 2 {
            return Ok(Bytes::copy_from_slice(&decoded[wanted]));
        }
        Ok(Bytes::from(decoded).slice(wanted))
    }

    fn blocks_of(&self, plain: &Range<u32>) -> Range<u32> {
        assert!(plain.end <= self.layout.plain_length, "{plain:?} of {:?}", self.layout);
        let block_bytes = self.layout.block_bytes();
        if plain.is_empty() { 0..0 } else { plain.start / block_bytes..plain.end.div_ceil(block_bytes) }
    }

    fn stored_offset(&self, block: u32) -> u32 {
        let layout = self.layout;
        match &self.offsets {
            Some(offsets) => offsets[block as usize],
            None => {
                let before = block * (layout.block_bytes() + layout.tag_bytes());
                self.stored_length.min(layout.table_bytes() + before)
            }
        }
    }
}

struct BlockDecoder<'a> {
    cipher: Option<&'a dyn SliceCipher>,
    decompressor: Decompressor,
    buffer: Vec<u8>,
}

impl BlockDecoder<'_> {
    /// Fills `plain`. A block is compressed if it is shorter than that.
    fn decode(&mut self, block: u32, stored: &[u8], plain: &mut [u8]) -> Result<(), BlockError> {
        match self.cipher {
            None if stored.len() == plain.len() => {
                plain.copy_from_slice(stored);
                Ok(())
            }
            Some(cipher) if stored.len() == plain.len() + TAG_BYTES => {
                cipher.open(block, stored, plain).then_some(()).ok_or(BlockError::Tag(block))
            }
            cipher => {
                let packed =
                    unsealed(cipher, block, stored, &mut self.buffer).ok_or(BlockError::Tag(block))?;
                self.decompressor.fill(packed, plain).ok_or(BlockError::Compression(block))
            }
        }
    }
}
