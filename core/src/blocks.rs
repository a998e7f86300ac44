//! The sizes of the blocks in which a slice is compressed and sealed. It knows no compressor and no cipher.
//!
//! ```text
//! sealed       | 4,096 bytes | tag | 4,096 bytes | tag | … the last block may be shorter
//! compressed   | table | tag | block 0 | tag | block 1 | tag | …   with tags only if it is sealed, too
//! ```
//!
//! The table has the compressed length of each block. A slice of one block has no table.

use crate::class::SLICE_BYTES_MAX;
use strum::{Display, EnumString};

const COMPRESSED_BLOCK_BYTES: u32 = 64 << 10;
const UNCOMPRESSED_BLOCK_BYTES: u32 = 4_096;
pub const TABLE_ENTRY_BYTES: u32 = 4;

/// How the blocks of a slice are compressed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Display, EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum Codec {
    #[default]
    None = 0,
    Lz4 = 1,
    Zstd = 2,
}

impl Codec {
    pub const ALL: [Self; 3] = [Self::None, Self::Lz4, Self::Zstd];

    pub fn to_raw(self) -> u8 {
        self as u8
    }

    /// Decodes an untrusted value.
    pub fn from_raw(raw: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|codec| u32::from(codec.to_raw()) == raw)
    }
}

/// Divides the plain bytes of a slice into blocks. Their length must not exceed [`SLICE_BYTES_MAX`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlockLayout {
    pub codec: Codec,
    pub is_sealed: bool,
    pub plain_length: u32,
}

impl BlockLayout {
    /// Whether the stored bytes are the plain bytes.
    pub fn is_plain(self) -> bool {
        self.codec == Codec::None && !self.is_sealed
    }

    /// The plain bytes of each block but the last.
    pub fn block_bytes(self) -> u32 {
        if self.codec == Codec::None { UNCOMPRESSED_BLOCK_BYTES } else { COMPRESSED_BLOCK_BYTES }
    }

    pub fn blocks(self) -> u32 {
        self.plain_length.div_ceil(self.block_bytes())
    }

    /// Where a block begins among the plain bytes. Behind the last block, that is their end.
    pub fn plain_offset(self, block: u32) -> u32 {
        (block * self.block_bytes()).min(self.plain_length)
    }

    pub fn plain_bytes(self, block: u32) -> u32 {
        self.plain_offset(block + 1) - self.plain_offset(block)
    }

    pub fn tag_bytes(self) -> u32 {
        if self.is_sealed { crate::key::TAG_BYTES as u32 } else { 0 }
    }

    /// The stored bytes of the table, or 0.
    pub fn table_bytes(self) -> u32 {
        let has_table = self.codec != Codec::None && self.blocks() > 1;
        if has_table { self.blocks() * TABLE_ENTRY_BYTES + self.tag_bytes() } else { 0 }
    }

    /// The stored bytes of the table and of all tags.
    pub fn overhead_bytes(self) -> u32 {
        self.table_bytes() + self.blocks() * self.tag_bytes()
    }
}

/// Whether a slice of `plain` bytes can be stored in `stored` bytes. Both numbers are untrusted.
pub fn is_stored_length(codec: Codec, is_sealed: bool, plain: u32, stored: u32) -> bool {
    if plain.max(stored) > SLICE_BYTES_MAX {
        return false;
    }
    let layout = BlockLayout { codec, is_sealed, plain_length: plain };
    let least = if codec == Codec::None { plain } else { layout.blocks() };
    stored.checked_sub(layout.overhead_bytes()).is_some_and(|blocks| (least..=plain).contains(&blocks))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_length_must_fit_the_plain_length() {
        let bounds = |codec, is_sealed, plain| {
            let mut valid = (0..70_000).filter(|stored| is_stored_length(codec, is_sealed, plain, *stored));
            (valid.next(), valid.next_back())
        };
        assert_eq!(bounds(Codec::None, false, 5_000), (Some(5_000), None));
        assert_eq!(bounds(Codec::None, true, 5_000), (Some(5_032), None));
        assert_eq!(bounds(Codec::Lz4, false, 65_536), (Some(1), Some(65_536)));
        assert_eq!(bounds(Codec::Zstd, true, 65_537), (Some(58), Some(65_593)));
        assert_eq!(bounds(Codec::Zstd, true, u32::MAX), (None, None));
        assert!(is_stored_length(Codec::None, true, 1 << 20, 257 * 4_096));
    }
}
