//! The encodings that all formats of `docs/development/formats.md` share, decoded without the product's code.

use mooseng_core::checksum::crc32c;

pub(super) fn u32_at(bytes: &[u8], at: usize) -> usize {
    u32::from_le_bytes(std::array::from_fn(|index| bytes[at + index])) as usize
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|index| bytes[at + index]))
}

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().fold(0, |all, byte| all | byte) == 0
}

/// The body of the envelope that `bytes` begins with, if it is intact.
pub(super) fn envelope<'a>(bytes: &'a [u8], magic: &[u8; 8]) -> Option<&'a [u8]> {
    let sealed = bytes.get(..u32_at(bytes.get(..16)?, 12))?;
    let (covered, checksum) = sealed.split_last_chunk()?;
    covered.get(16..).filter(|_| covered.starts_with(magic) && crc32c(covered).to_le_bytes() == *checksum)
}

/// 7 for `store/00000000000000000007.table` and the suffix `.table`.
pub(super) fn number(path: &str, suffix: &str) -> Option<u64> {
    path.strip_suffix(suffix)?.rsplit('/').next()?.parse().ok()
}
