//! Segment file helpers shared by the journal and the chunk store, independent of the contents.
//!
//! Segments are numbered files. They are zero-filled before they get their names, so that a commit only
//! overwrites allocated space. Recovery reads them in full.

use crate::envelope::UNREADABLE;
use crate::error::{Result, StorageError};
use crate::field::is_zero;
use bytes::{Bytes, BytesMut};
use mooseng_core::env::{DiskError, Env, File};
use mooseng_core::probe;
use mooseng_core::random::{Rng, first_word};
use std::sync::{Arc, LazyLock};

pub(crate) const SECTOR_BYTES_MIN: u32 = 512;
const SECTOR_BYTES_MAX: u32 = 65_536;
pub(crate) const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// Zeros are written in pieces of this size, and synced every few of them, so that a log's own
/// syncs never wait behind a whole segment.
const PIECE_BYTES: u64 = 1 << 20;
const PIECES_PER_SYNC: u64 = 8;
/// Size of one read.
const READ_BYTES: u64 = 1 << 20;
/// The smallest piece that a disk may fail to read.
const READ_BYTES_MIN: u64 = 512;

const SUFFIX: &str = ".segment";

/// `00000000000000000007.segment` for 7.
pub(crate) fn segment_name(sequence: u64) -> String {
    format!("{sequence:020}{SUFFIX}")
}

/// Parses a segment name: 7 for `00000000000000000007.segment`.
pub(crate) fn sequence_of(name: &str) -> Option<u64> {
    numbered(name, SUFFIX)
}

/// Parses a name of twenty digits and `suffix`. Rejects 0 and `u64::MAX`, which are never assigned.
pub(crate) fn numbered(name: &str, suffix: &str) -> Option<u64> {
    index_of(name, suffix).filter(|sequence| (1..u64::MAX).contains(sequence))
}

/// Parses the index from a file name: 7 for `00000000000000000007.snapshot`.
pub(crate) fn index_of(name: &str, suffix: &str) -> Option<u64> {
    let digits = name.strip_suffix(suffix)?;
    let plain = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
    if plain { digits.parse().ok() } else { None }
}

/// Validates the `sector_bytes` setting.
pub(crate) fn check_sector_bytes(sector: u32) -> Result<()> {
    if sector.is_power_of_two() && (SECTOR_BYTES_MIN..=SECTOR_BYTES_MAX).contains(&sector) {
        return Ok(());
    }
    let why = format!("{sector} is not a power of two from 512 to 65536");
    Err(StorageError::Config { field: "sector_bytes", why })
}

/// Whether a segment header may state these sizes.
pub(crate) fn are_valid_sizes(segment_bytes: u64, sector_bytes: u32) -> bool {
    check_sector_bytes(sector_bytes).is_ok()
        && segment_bytes.is_multiple_of(u64::from(sector_bytes))
        && (2 * u64::from(sector_bytes)..=SEGMENT_BYTES_MAX).contains(&segment_bytes)
}

/// Draws the random ID that all segments of a new journal or store carry.
pub(crate) fn new_id(env: &Env, purpose: &'static str, directory: &str) -> [u8; 16] {
    let mut rng = env.rng(purpose, first_word(blake3::hash(directory.as_bytes()).as_bytes()));
    (u128::from(rng.word()) | u128::from(rng.word()) << 64).to_le_bytes()
}

/// Writes the header and zero-fills up to `length`. Calls `on_sync` after each sync on the way. The caller must sync
/// the end.
pub(crate) async fn fill(file: &Arc<dyn File>, header: &[u8], length: u64, on_sync: impl Fn()) -> Result<()> {
    assert!(header.len() as u64 <= length.min(PIECE_BYTES), "a header of {} bytes in {length}", header.len());
    static ZEROS: LazyLock<Bytes> = LazyLock::new(|| vec![0; PIECE_BYTES as usize].into());
    let mut offset = length.min(PIECE_BYTES);
    let mut first = BytesMut::zeroed(offset as usize);
    first[..header.len()].copy_from_slice(header);
    file.write_filler(0, first.freeze()).await?;
    while offset < length {
        let piece = ZEROS.slice(..(length - offset).min(PIECE_BYTES) as usize);
        let next = offset + piece.len() as u64;
        file.write_filler(offset, piece).await?;
        if (next / PIECE_BYTES).is_multiple_of(PIECES_PER_SYNC) {
            file.sync().await?;
            on_sync();
        }
        offset = next;
    }
    Ok(())
}

/// Reads a range, filling unreadable sectors and bytes past the end of the file with `UNREADABLE`. A failed
/// read is bisected down to the bad sectors, so a few of them cost a few reads in a file of any size.
pub(crate) async fn read(file: &Arc<dyn File>, offset: u64, length: u64) -> Result<Bytes> {
    let mut image = BytesMut::with_capacity(length as usize);
    read_pieces(file, offset, length, |bytes| image.extend_from_slice(bytes)).await?;
    assert_eq!(image.len() as u64, length, "every byte of the range is accounted for");
    Ok(image.freeze())
}

/// Like [`read`] for a whole segment, but leaves out most of the zeros at its end. Keeps whole sectors.
pub(crate) async fn read_used(file: &Arc<dyn File>, length: u64) -> Result<Bytes> {
    const UNIT_BYTES: usize = SECTOR_BYTES_MAX as usize;
    let (mut image, mut offset) = (Vec::new(), 0);
    let add = |bytes: &[u8]| {
        for unit in bytes.chunks(UNIT_BYTES) {
            if !is_zero(unit) {
                image.resize(offset, 0);
                image.extend_from_slice(unit);
            }
            offset += unit.len();
        }
    };
    read_pieces(file, 0, length, add).await?;
    assert_eq!(offset as u64, length, "every byte of the segment is accounted for");
    image.resize(image.len().next_multiple_of(UNIT_BYTES).min(offset), 0);
    Ok(image.into_boxed_slice().into())
}

/// Passes all bytes of a range to `add`, in order.
async fn read_pieces(
    file: &Arc<dyn File>,
    mut offset: u64,
    length: u64,
    mut add: impl FnMut(&[u8]),
) -> Result<()> {
    let end = offset + length;
    let mut retries: Vec<u64> = Vec::new();
    while offset < end {
        let piece = retries.pop().unwrap_or((end - offset).min(READ_BYTES));
        let bytes = match file.read_at(offset, piece as usize).await {
            Ok(bytes) => bytes,
            Err(DiskError::Io { .. }) if piece <= READ_BYTES_MIN => {
                probe!("sector unreadable");
                Bytes::new()
            }
            Err(DiskError::Io { .. }) => {
                let half = (piece / 2).next_multiple_of(READ_BYTES_MIN);
                retries.extend([piece - half, half]);
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        add(&bytes);
        add(&vec![UNREADABLE; piece as usize - bytes.len()]);
        offset += piece;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestMachine;
    use mooseng_core::env::{Machine, OpenMode};

    #[test]
    fn only_zeros_at_the_end_are_left_out() {
        let machine = TestMachine::new(1);
        machine.finish(async {
            let (file, length) = (machine.disk().open("a", OpenMode::New).await.unwrap(), (2 << 20) + 512);
            fill(&file, b"header", length, || ()).await.unwrap();
            for (offset, used) in
                [(65_535, 1 << 16), (65_536, 2 << 16), (1 << 20, 17 << 16), (length - 1, length)]
            {
                file.write_at(offset, Bytes::from_static(b"x")).await.unwrap();
                assert_eq!(read_used(&file, length).await.unwrap(), read(&file, 0, used).await.unwrap());
            }
            file.set_len(200_001).await.unwrap();
            assert_eq!(read_used(&file, length).await.unwrap(), read(&file, 0, length).await.unwrap());
        });
    }

    #[test]
    fn only_valid_segment_names_parse() {
        assert_eq!(sequence_of(&segment_name(7)), Some(7));
        for name in ["7.segment", "00000000000000000000.segment", "0000000000000000000x.segment", "spare"] {
            assert_eq!(sequence_of(name), None, "{name}");
        }
    }
}
