//! Snapshot tests of the on-disk formats.

use super::workload::part;
use crate::store::layout::{SegmentRecord, StoreBatch, StoreBatchEncoder, StoreSegmentHeader, Tombstone};
use crate::store::table::{LargeFile, SegmentTable};
use crate::testing::hex;
use bytes::Bytes;
use mooseng_core::checksum::{leaves, root};
use mooseng_core::cross_checksum::ContentId;

pub(super) fn header() -> StoreSegmentHeader {
    StoreSegmentHeader {
        store: *b"the store's name",
        sequence: 7,
        segment_bytes: 16_384,
        sector_bytes: 512,
        epoch: 0x1122_3344_5566_7788,
    }
}

fn tombstone() -> Tombstone {
    Tombstone { part: part(3), incarnation: 0xabcd, oldest: 2, newest: 5 }
}

pub(super) fn batch() -> (Bytes, Vec<SegmentRecord>) {
    let header = header();
    let data = Bytes::from_static(b"the bytes of a small part");
    let sums = leaves(part(1), 0, &data);
    let mut encoder = StoreBatchEncoder::new(&header, 1_024);
    encoder.put(part(1), ContentId([0xcc; 24]), 0x77, root(part(1), data.len() as u64, &sums), &sums, data);
    encoder.tombstone(tombstone());
    encoder.finish()
}

#[test]
fn segment_header_encoding() {
    insta::assert_snapshot!(hex(&header().encode()));
    assert_eq!(StoreSegmentHeader::decode(&header().encode()), Ok(header()));
}

#[test]
fn batch_encoding() {
    let (bytes, records) = batch();
    insta::assert_snapshot!(hex(&bytes));
    let mut image = vec![0; 1_024];
    image.extend_from_slice(&bytes);
    let batch = StoreBatch::decode(&header(), &image, 1_024).unwrap();
    assert_eq!((batch.records, batch.end), (records, 1_024 + 40 + 128 + 4 + 25));
}

#[test]
fn table_encoding() {
    let (_, records) = batch();
    let header = header();
    let table = SegmentTable { store: header.store, sequence: 7, epoch: header.epoch, used: 1_221, records };
    insta::assert_snapshot!(hex(&table.encode()));
    assert_eq!(SegmentTable::decode(&table.encode()), Ok(table));
}

#[test]
fn large_part_encoding() {
    let large = LargeFile { part: part(2), content: ContentId::TRUSTED, incarnation: 0x77, length: 5_000 };
    assert_eq!(large.name(), "0000700000000001-02-0000000000000077-00001388.part");
    assert_eq!(LargeFile::from_name(&large.name()), Some(large));
    let large = LargeFile { content: ContentId([0xcc; 24]), ..large };
    assert!(large.name().ends_with("-00001388-cccccccccccccccc-cccccccccccccccc-cccccccccccccccc.part"));
    assert_eq!(LargeFile::from_name(&large.name()), Some(large));
    let end = large.encode_end(&[1, 2], &[9; 8]);
    insta::assert_snapshot!(hex(&end));
    assert_eq!((large.sums_at(), large.decode_footer(&end[8..])), (8_192, Ok([9; 8])));
}
