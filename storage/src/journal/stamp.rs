//! The stamps that show whether the write of a batch finished. Pure.
//!
//! A disk writes blocks of 512 bytes atomically, and a segment is all zeros before use. Each block of a batch
//! ends with a stamp. So if one block names its batch and another block of that batch is still zero, the
//! write never finished, and the batch was never acknowledged.
//!
//! ```text
//!  0       496     500      504        508       512
//! +------+-------+--------+----------+---------+
//! | data | index | blocks | unproven | CRC-32C |
//! +------+-------+--------+----------+---------+
//! ```
//!
//! The block is number `index` of the batch's `blocks`. `unproven` is the batch's position minus its `proven`,
//! at most `u32::MAX`. The checksum covers the segment's epoch, the block's position and these three fields.

use super::Position;
use crate::field::Fields;
use bytes::{Bytes, BytesMut};
use mooseng_core::checksum::crc32c;

pub(super) const BLOCK_BYTES: usize = 512;
const DATA_BYTES: usize = BLOCK_BYTES - 16;

/// The batch that a block belongs to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct BatchStamp {
    pub(super) position: Position,
    pub(super) blocks: u32,
    /// The batch's `proven`, or a later position.
    pub(super) proven: Position,
}

/// How much data fits into `bytes` of disk.
pub(super) fn capacity(bytes: u64) -> u64 {
    bytes / BLOCK_BYTES as u64 * DATA_BYTES as u64
}

/// How much disk `length` bytes of data take.
pub(super) fn stamped_bytes(length: usize) -> usize {
    length.div_ceil(DATA_BYTES) * BLOCK_BYTES
}

fn encode(epoch: u64, block: Position, fields: [u32; 3]) -> [u8; 16] {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&epoch.to_le_bytes());
    bytes[8..16].copy_from_slice(&block.0.to_le_bytes());
    for (target, field) in bytes[16..].chunks_mut(4).zip(fields) {
        target.copy_from_slice(&field.to_le_bytes());
    }
    let checksum = crc32c(&bytes[..28]);
    bytes[28..].copy_from_slice(&checksum.to_le_bytes());
    std::array::from_fn(|at| bytes[16 + at])
}

/// Splits the batch at `position` into stamped blocks. Reserves `spare` more bytes for padding.
pub(super) fn add(data: &[u8], epoch: u64, position: Position, proven: Position, spare: usize) -> BytesMut {
    let blocks = data.len().div_ceil(DATA_BYTES) as u32;
    let unproven = u32::try_from(position.0 - proven.0).unwrap_or(u32::MAX);
    let mut stamped = BytesMut::with_capacity(stamped_bytes(data.len()) + spare);
    for (index, part) in (0..).zip(data.chunks(DATA_BYTES)) {
        let start = stamped.len();
        stamped.extend_from_slice(part);
        stamped.resize(start + DATA_BYTES, 0);
        let block_position = Position(position.0 + start as u64);
        stamped.extend_from_slice(&encode(epoch, block_position, [index, blocks, unproven]));
    }
    stamped
}

/// Returns the data of whole stamped blocks.
pub(super) fn remove(stamped: &[u8]) -> Bytes {
    let (blocks, _) = stamped.as_chunks::<BLOCK_BYTES>();
    blocks.iter().map(|block| &block[..DATA_BYTES]).collect::<Vec<_>>().concat().into()
}

/// Decodes the stamp of the block at `position`. `None` if it is invalid, stale or misplaced.
pub(super) fn decode(block: &[u8], epoch: u64, position: Position) -> Option<BatchStamp> {
    let stamp = block.get(DATA_BYTES..BLOCK_BYTES)?;
    let mut fields = Fields::new(stamp);
    let (index, blocks, unproven) = (fields.u32()?, fields.u32()?, fields.u32()?);
    if index >= blocks || stamp != encode(epoch, position, [index, blocks, unproven]) {
        return None;
    }
    let start = position.0.checked_sub(u64::from(index) * BLOCK_BYTES as u64)?;
    Some(BatchStamp {
        position: Position(start),
        blocks,
        proven: Position(start.checked_sub(unproven.into())?),
    })
}
