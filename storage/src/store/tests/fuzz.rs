//! Fuzzes the decoders: they must neither panic nor accept corrupt input.

use super::format::{batch, header};
use super::workload::part;
use crate::store::layout::{RECORD_BYTES, SegmentRecord, StoreBatch, StoreSegmentHeader};
use crate::store::scan::scan;
use crate::store::table::{LargeFile, SegmentTable};
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::random::{Rng, stream};
use rand_chacha::ChaCha8Rng;

const ROUNDS: u64 = 4_000;

/// Returns a copy of `bytes` with a few random changes.
fn mutate(rng: &mut ChaCha8Rng, bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for _ in 0..rng.between(1, 6) {
        let at = rng.below(bytes.len() as u64) as usize;
        match rng.below(4) {
            0 => bytes[at] ^= 1 << rng.below(8),
            1 => bytes[at] = *rng.pick(&[0, 1, 0x7f, 0xff]),
            2 => bytes.truncate(at.max(1)),
            _ => {
                let end = (at + 8).min(bytes.len());
                bytes[at..end].fill(rng.word() as u8);
            }
        }
    }
    bytes
}

#[test]
fn malformed_input_is_refused_without_a_panic() {
    let mut rng = stream(1, "fuzz", 0, 0);
    let (bytes, records) = batch();
    let header = header();
    let mut image = vec![0; header.segment_bytes as usize];
    image[1_024..1_024 + bytes.len()].copy_from_slice(&bytes);
    let table = SegmentTable { store: header.store, sequence: 7, epoch: header.epoch, used: 1_221, records };
    let large = LargeFile { part: part(3), content: ContentId([7; 24]), incarnation: 5, length: 9_000 };
    let (table, end, start) = (table.encode(), large.encode_end(&[1, 2, 3], &[4; 8]), header.encode());
    for _ in 0..ROUNDS {
        let mut bad = image.clone();
        let touched = mutate(&mut rng, &image[1_024..1_024 + bytes.len()]);
        bad[1_024..1_024 + touched.len()].copy_from_slice(&touched);
        let found = scan(&header, &bad, "fuzz");
        let good = scan(&header, &image, "fuzz");
        assert!(
            found.records.iter().all(|record| good.records.contains(record)),
            "accepted a corrupt record"
        );
        let _ = StoreBatch::decode(&header, &touched, 0);
        let _ = SegmentTable::decode(&mutate(&mut rng, &table));
        let _ = StoreSegmentHeader::decode(&mutate(&mut rng, &start));
        let _ = large.decode_footer(&mutate(&mut rng, &end[12..]));
        let _ = LargeFile::from_name(&String::from_utf8_lossy(&mutate(&mut rng, large.name().as_bytes())));
        let _ = SegmentRecord::decode(&std::array::from_fn::<u8, RECORD_BYTES, _>(|_| rng.word() as u8));
    }
}

#[test]
fn every_bit_flip_in_metadata_is_detected() {
    let (bytes, records) = batch();
    let header = header();
    let table = SegmentTable { store: header.store, sequence: 7, epoch: header.epoch, used: 1_221, records };
    let large = LargeFile { part: part(3), content: ContentId([7; 24]), incarnation: 5, length: 9_000 };
    let (table, footer) = (table.encode(), large.encode_end(&[1, 2, 3], &[4; 8])[12..].to_vec());
    let flips = |whole: &[u8], len: usize, decodes: &dyn Fn(&[u8]) -> bool| {
        for bit in 0..len * 8 {
            let mut flipped = whole.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(!decodes(&flipped), "bit {bit}");
        }
    };
    flips(&bytes, 40 + 2 * RECORD_BYTES, &|flipped| {
        let mut image = vec![0; 1_024];
        image.extend_from_slice(flipped);
        StoreBatch::decode(&header, &image, 1_024).is_some()
    });
    flips(&table, table.len(), &|flipped| SegmentTable::decode(flipped).is_ok());
    flips(&footer, footer.len(), &|flipped| large.decode_footer(flipped).is_ok());
}
