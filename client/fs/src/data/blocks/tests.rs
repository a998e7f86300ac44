//! Round trips, and the stored bytes of a hostile writer or disk.

use super::*;
use mooseng_core::checksum::crc32c_of;
use mooseng_core::random::{Rng, stream};
use mooseng_core::sync::Mutex;
use std::collections::BTreeSet;

const BLOCK: usize = 64 << 10;

/// Changes the first byte of a block, and refuses to use a nonce twice.
#[derive(Default)]
struct TestCipher(Mutex<BTreeSet<u32>>);

fn tag(block: u32, bytes: &[u8]) -> [u8; TAG_BYTES] {
    u128::from(crc32c_of(&[&block.to_le_bytes()[..], bytes])).to_le_bytes()
}

impl SliceCipher for TestCipher {
    fn seal(&self, block: u32, bytes: &mut [u8]) -> [u8; TAG_BYTES] {
        assert!(self.0.lock().insert(block), "nonce {block} repeats");
        bytes[0] ^= 0xff;
        tag(block, bytes)
    }

    fn open(&self, block: u32, sealed: &[u8], plain: &mut [u8]) -> bool {
        let (bytes, found) = sealed.split_at(plain.len());
        plain.copy_from_slice(bytes);
        plain[0] ^= 0xff;
        found == tag(block, bytes)
    }
}

struct Sample {
    layout: BlockLayout,
    cipher: Option<Box<dyn SliceCipher>>,
    stored: Bytes,
}

impl Sample {
    fn new(codec: Codec, is_sealed: bool, plain: &[u8]) -> Self {
        let cipher = is_sealed.then(|| Box::<TestCipher>::default() as Box<dyn SliceCipher>);
        let stored = encode(codec, cipher.as_deref(), &Bytes::copy_from_slice(plain));
        Self { layout: BlockLayout { codec, is_sealed, plain_length: plain.len() as u32 }, cipher, stored }
    }

    fn table(&self, stored: &[u8]) -> Result<BlockTable, BlockError> {
        BlockTable::parse(self.layout, stored.len() as u32, self.cipher.as_deref(), stored)
    }

    fn read(&self, stored: &[u8], plain: Range<u32>) -> Result<Bytes, BlockError> {
        let table = self.table(stored)?;
        let Range { start, end } = table.stored_range(&plain);
        let needed = Bytes::copy_from_slice(&stored[start as usize..end as usize]);
        table.decode(self.cipher.as_deref(), &plain, &needed)
    }

    fn read_all(&self, stored: &[u8]) -> Result<Bytes, BlockError> {
        self.read(stored, 0..self.layout.plain_length)
    }
}

fn noise(length: usize) -> Vec<u8> {
    let mut rng = stream(1, "blocks", 0, 0);
    std::iter::repeat_with(|| rng.word().to_le_bytes()).flatten().take(length).collect()
}

fn text(length: usize) -> Vec<u8> {
    b"The moose eats willow. ".iter().copied().cycle().take(length).collect()
}

#[test]
fn any_range_of_any_format_reads_back() {
    let mixed = [text(BLOCK), noise(BLOCK), text(5_000)].concat();
    for plain in [Vec::new(), text(1), text(4_097), text(BLOCK), text(BLOCK + 1), noise(BLOCK + 9), mixed] {
        let edges = BTreeSet::from(
            [0, 1, 4_096, BLOCK - 1, BLOCK, 2 * BLOCK, usize::MAX].map(|at| at.min(plain.len())),
        );
        for (codec, is_sealed) in Codec::ALL.into_iter().flat_map(|codec| [(codec, false), (codec, true)]) {
            let sample = Sample::new(codec, is_sealed, &plain);
            for &from in &edges {
                for &to in edges.range(from..) {
                    let read = sample.read(&sample.stored, from as u32..to as u32).unwrap();
                    assert!(read == plain[from..to], "{from}..{to} of {:?}", sample.layout);
                }
            }
        }
    }
}

#[test]
fn a_plain_slice_is_not_copied() {
    let plain = Bytes::from(text(9_000));
    assert_eq!(encode(Codec::None, None, &plain).as_ptr(), plain.as_ptr());
}

#[test]
fn a_block_that_saves_under_an_eighth_stays_raw() {
    let with_zeros = |zeros| [vec![0; zeros], noise(BLOCK - zeros)].concat();
    for codec in [Codec::Lz4, Codec::Zstd] {
        let sample = Sample::new(codec, false, &[with_zeros(BLOCK / 10), with_zeros(BLOCK / 6)].concat());
        let table = sample.table(&sample.stored).unwrap();
        assert_eq!(table.stored_range(&(4_096..8_192)), 8..8 + BLOCK as u32);
        assert!(table.stored_range(&(70_000..70_001)).len() < BLOCK / 8 * 7);
    }
}

#[test]
fn an_altered_byte_fails_a_sealed_slice_and_never_panics() {
    for (codec, length) in [(Codec::None, 4_100), (Codec::Lz4, BLOCK + 500), (Codec::Zstd, BLOCK + 500)] {
        for is_sealed in [false, true] {
            let sample = Sample::new(codec, is_sealed, &text(length));
            for at in (0..sample.stored.len()).filter(|at| *at < 80 || at % 13 == 0) {
                let mut altered = sample.stored.to_vec();
                altered[at] ^= 1 << (at % 8);
                if let Ok(read) = sample.read_all(&altered) {
                    assert!(!is_sealed && read.len() == length, "byte {at} of {:?}", sample.layout);
                }
                assert!(sample.read_all(&sample.stored[..at]).is_err());
            }
        }
    }
}

#[test]
fn sealed_blocks_cannot_change_places() {
    let sample = Sample::new(Codec::None, true, &noise(8_192));
    let (first, second) = sample.stored.split_at(4_096 + TAG_BYTES);
    assert_eq!(sample.read_all(&[second, first].concat()), Err(BlockError::Tag(0)));
}

#[test]
fn a_forged_table_is_refused() {
    let sample = Sample::new(Codec::Lz4, false, &text(BLOCK + 100));
    let blocks = &sample.stored[8..];
    let sum = blocks.len() as u32;
    for lengths in [[0, sum], [sum, 0], [sum - 101, 101], [sum + 1, u32::MAX], [sum - 2, 1], [sum, 1]] {
        let forged = [&lengths.map(u32::to_le_bytes).concat()[..], blocks].concat();
        assert_eq!(sample.table(&forged), Err(BlockError::Table), "{lengths:?}");
    }
}

#[test]
fn a_block_must_yield_exactly_its_plain_length() {
    for codec in [Codec::Lz4, Codec::Zstd] {
        let claimed = Sample::new(codec, false, &text(5_000));
        for length in [4_999, 5_001, BLOCK] {
            let forged = Sample::new(codec, false, &text(length)).stored;
            assert_eq!(claimed.read_all(&forged), Err(BlockError::Compression(0)));
        }
    }
}
