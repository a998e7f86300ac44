//! Pins the on-disk format, so that all builds of this version can read each other's journals. Also fuzzes
//! the decoders.

use crate::envelope::EnvelopeError;
use crate::journal::layout::{
    BatchEncoder, JournalBatch, JournalState, SegmentHeader, TailIssue, TailIssueKind,
};
use crate::journal::{Position, StreamId};
use crate::testing::hex;
use bytes::Bytes;
use mooseng_core::random::{Rng, stream};

fn header() -> SegmentHeader {
    SegmentHeader {
        journal: *b"the journal's id",
        sequence: 7,
        base: Position(0xc000),
        segment_bytes: 8_192,
        sector_bytes: 512,
        epoch: 0x1122_3344_5566_7788,
        proven: Position(0xbe00),
    }
}

/// A segment's image with one batch at its start.
fn image_with(batch: &Bytes) -> Bytes {
    let mut image = vec![0; 8_192];
    let encoded = header().encode();
    image[..encoded.len()].copy_from_slice(&encoded);
    image[512..512 + batch.len()].copy_from_slice(batch);
    image.into()
}

fn batch() -> Bytes {
    let mut encoder = BatchEncoder::new(&header(), header().data_start(), Position(0xbe00), 100);
    encoder.resume();
    encoder.state(&JournalState {
        first: 3,
        issue: Some(TailIssue {
            kind: TailIssueKind::Ambiguous,
            at: Position(0xbe00),
            proven: Position(0xbc00),
            why: "torn".to_owned(),
        }),
    });
    encoder.record(StreamId(5), b"one record");
    encoder.record(StreamId(6), b"");
    encoder.finish(512)
}

#[test]
fn segment_header_encoding() {
    insta::assert_snapshot!(hex(&header().encode()));
    assert_eq!(SegmentHeader::decode(&header().encode()), Ok(header()));
}

#[test]
fn batch_encoding() {
    insta::assert_snapshot!(hex(&batch()));
    let decoded = JournalBatch::decode(&header(), &image_with(&batch()), 512).unwrap();
    assert_eq!((decoded.position, decoded.end), (Position(0xc200), Position(0xc400)));
    assert_eq!((decoded.proven, decoded.resume), (Position(0xbe00), true));
    assert_eq!(decoded.state.unwrap().issue.unwrap().why, "torn");
    let records: Vec<_> = decoded.records.iter().map(|it| (it.stream.0, &it.bytes[..])).collect();
    assert_eq!(records, [(5, &b"one record"[..]), (6, b"")]);
}

#[test]
fn stamped_batch_encoding() {
    let header = header();
    let mut encoder = BatchEncoder::new(&header, header.data_start(), Position(0xbe00), 0);
    let position = encoder.record(StreamId(5), &[7; 600]);
    let batch = encoder.finish(512);
    let stamps: Vec<u8> = batch.chunks(512).flat_map(|block| block[496..].to_vec()).collect();
    insta::assert_snapshot!(hex(&stamps));
    let decoded = JournalBatch::decode(&header, &image_with(&batch), 512).unwrap();
    assert_eq!((decoded.records[0].position, &decoded.records[0].bytes[..]), (position, &[7; 600][..]));
}

#[test]
fn a_batch_decodes_only_at_its_own_position_and_epoch() {
    let image = image_with(&batch());
    let decodes =
        |header: &SegmentHeader, image: &Bytes, offset| JournalBatch::decode(header, image, offset).is_some();
    assert!(decodes(&header(), &image, 512));
    assert!(!decodes(&SegmentHeader { epoch: 1, ..header() }, &image, 512), "another epoch");
    assert!(!decodes(&SegmentHeader { base: Position(0xe000), ..header() }, &image, 512), "another segment");
    let mut moved = vec![0; 8_192];
    moved[1_024..1_536].copy_from_slice(&batch());
    assert!(!decodes(&header(), &moved.into(), 1_024), "another offset");
}

/// The reason is truncated at a character boundary.
#[test]
fn a_long_reason_is_truncated() {
    let why = "ä".repeat(1_000);
    let issue = TailIssue { kind: TailIssueKind::Damaged, at: Position(1), proven: Position(2), why };
    let mut encoder = BatchEncoder::new(&header(), header().data_start(), Position(0), 0);
    encoder.state(&JournalState { first: 1, issue: Some(issue) });
    let state =
        JournalBatch::decode(&header(), &image_with(&encoder.finish(512)), 512).unwrap().state.unwrap();
    assert_eq!(state.issue.unwrap().why, "ä".repeat(104));
}

/// Tries every bit flip and every truncation.
#[test]
fn damaged_bytes_are_never_decoded() {
    let batch = batch();
    for bit in 0..batch.len() * 8 {
        let mut flipped = batch.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(JournalBatch::decode(&header(), &image_with(&flipped.into()), 512), None, "bit {bit}");
    }
    for len in 0..8_192 {
        let truncated = image_with(&batch).slice(..len);
        assert_eq!(
            JournalBatch::decode(&header(), &truncated, 512).is_some(),
            len >= 1_024,
            "truncated to {len}"
        );
        assert_eq!(SegmentHeader::decode(&truncated).is_ok(), len >= 84, "truncated to {len}");
    }
    let encoded = header().encode();
    for bit in 0..encoded.len() * 8 {
        let mut flipped = encoded.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let fault = SegmentHeader::decode(&flipped).unwrap_err();
        assert!(matches!(fault, EnvelopeError::Foreign | EnvelopeError::Broken), "bit {bit}: {fault:?}");
    }
}

/// Forges headers and batches with correct checksums and invalid fields. Decoders must still validate every
/// length.
#[test]
fn fields_are_validated_even_if_the_checksum_matches() {
    let mut rng = stream(1, "forged", 0, 0);
    for _ in 0..20_000 {
        let mut forged = batch().to_vec();
        for _ in 0..rng.between(1, 4) {
            let at = rng.between(32, forged.len() as u64 - 1) as usize;
            forged[at] = *rng.pick(&[0, 1, 0x7f, 0x80, 0xff, 17]);
        }
        let padded = (u32::from_le_bytes(forged[32..36].try_into().unwrap()) as usize).next_multiple_of(512);
        let covered = padded.clamp(8, forged.len());
        let checksum = mooseng_core::checksum::crc32c(&forged[8..covered]);
        forged[4..8].copy_from_slice(&checksum.to_le_bytes());
        if let Some(batch) = JournalBatch::decode(&header(), &image_with(&forged.into()), 512) {
            let bytes: usize = batch.records.iter().map(|record| 16 + record.bytes.len()).sum();
            assert!(48 + bytes <= (batch.end.0 - batch.position.0) as usize, "{batch:?}");
        }
    }
    for (sector_bytes, segment_bytes) in [(0, 8_192), (3, 8_192), (512, 512), (512, 700), (1 << 20, 1 << 21)]
    {
        let mut body = header().encode()[16..80].to_vec();
        body[..4].copy_from_slice(&u32::to_le_bytes(sector_bytes));
        body[40..48].copy_from_slice(&u64::to_le_bytes(segment_bytes));
        let sealed = crate::journal::layout::SEGMENT.seal(&body);
        assert_eq!(
            SegmentHeader::decode(&sealed),
            Err(EnvelopeError::Broken),
            "{sector_bytes} {segment_bytes}"
        );
    }
}

#[test]
fn random_bytes_do_not_decode() {
    let mut rng = stream(2, "random", 0, 0);
    for _ in 0..3_000 {
        let mut image: Vec<u8> = (0..256).flat_map(|_| rng.word().to_le_bytes()).collect();
        image[512..516].copy_from_slice(b"MJB1");
        image[520..528].copy_from_slice(&header().data_start().0.to_le_bytes());
        image[528..536].copy_from_slice(&header().epoch.to_le_bytes());
        image[540..544].fill(0);
        assert_eq!(JournalBatch::decode(&header(), &image.clone().into(), 512), None);
        assert!(SegmentHeader::decode(&image).is_err());
    }
}
