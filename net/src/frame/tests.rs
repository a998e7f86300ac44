//! Corruption is detected, limits apply on both sides, and the wire format is stable.

use super::*;
use mooseng_core::env::Extent;
use mooseng_core::random::{Rng, stream};
use std::sync::Arc;

#[derive(Clone, Debug)]
struct TestExtent(u64);

impl Extent for TestExtent {
    fn len(&self) -> u64 {
        self.0
    }

    fn slice(&self, _offset: u64, len: u64) -> Arc<dyn Extent> {
        Arc::new(Self(len))
    }
}

fn received(head: &[u8], body: &[u8]) -> Received {
    Received { head: Bytes::copy_from_slice(head), body: Bytes::copy_from_slice(body) }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Must never change: other builds read these bytes.
#[test]
fn the_encoding_is_stable() {
    let whole = encode_whole(&received(b"head", b"body"), true).unwrap();
    assert_eq!(
        hex(&whole),
        concat!(
            "4d4e0101", "04000000", "04000000", "e8977cea", "50c93f26", "efcec89d", "68656164", "626f6479"
        )
    );
    let unchecked = encode_whole(&received(b"head", b"body"), false).unwrap();
    assert_eq!(hex(&unchecked[..24]), "4d4e01000400000004000000e8977cea0000000003d697f0");
    let empty = encode_whole(&received(b"", b""), true).unwrap();
    assert_eq!(hex(&empty), "4d4e010000000000000000000000000000000000badeaf88");
}

#[test]
fn all_kinds_of_bodies_round_trip() {
    let head = Bytes::from_static(b"what is asked");
    let bodies = [
        (Body::Empty, &b""[..]),
        (Body::Bytes(Bytes::from_static(b"bytes")), b"bytes"),
        (Body::Checksummed(Bytes::from_static(b"summed")), b"summed"),
        (Body::Extent(Arc::new(TestExtent(6))), b"sealed"),
    ];
    for (body, bytes) in bodies {
        let mut wire = encode(&Frame { head: head.clone(), body }).unwrap().to_vec();
        wire.extend_from_slice(bytes);
        assert_eq!(decode_whole(&wire), Ok(received(&head, bytes)));
    }
}

#[test]
fn body_corruption_is_detected_only_with_a_checksum() {
    for (checked, expected) in [(true, Err(FrameError::BodyDamaged)), (false, Ok(received(b"h", b"bodi")))] {
        let mut wire = encode_whole(&received(b"h", b"body"), checked).unwrap();
        let last = wire.len() - 1;
        wire[last] = b'i';
        assert_eq!(decode_whole(&wire), expected);
    }
}

#[test]
fn every_flipped_bit_is_noticed() {
    let whole = encode_whole(&received(b"a head of some bytes", b"and a body"), true).unwrap();
    for bit in 0..whole.len() * 8 {
        let mut damaged = whole.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(decode_whole(&damaged).is_err(), "flip of bit {bit} undetected");
    }
    for length in 0..whole.len() {
        assert!(decode_whole(&whole[..length]).is_err(), "truncation to {length} bytes undetected");
    }
    assert!(decode_whole(&[&whole[..], b"x"].concat()).is_err());
}

/// An oversized length with a valid checksum is refused before anything is allocated.
#[test]
fn lengths_beyond_the_limits_are_refused_on_both_sides() {
    let mut prefix = encode_prefix(&Frame { head: Bytes::new(), body: Body::Empty }).unwrap();
    let seal = |prefix: &mut [u8; 24]| {
        let crc = crc32c(&prefix[..20]);
        prefix[20..].copy_from_slice(&crc.to_le_bytes());
    };
    prefix[4..8].copy_from_slice(&(FRAME_HEAD_BYTES_MAX as u32 + 1).to_le_bytes());
    seal(&mut prefix);
    assert_eq!(decode_prefix(&prefix), Err(FrameError::HeadTooLong { bytes: 1_048_577 }));
    prefix[4..8].copy_from_slice(&0u32.to_le_bytes());
    prefix[8..12].copy_from_slice(&u32::MAX.to_le_bytes());
    seal(&mut prefix);
    assert_eq!(decode_prefix(&prefix), Err(FrameError::BodyTooLong { bytes: u64::from(u32::MAX) }));

    let long = Bytes::from(vec![0; FRAME_HEAD_BYTES_MAX + 1]);
    let too_long = encode(&Frame { head: long, body: Body::Empty });
    assert_eq!(too_long, Err(FrameError::HeadTooLong { bytes: 1_048_577 }));
    let too_long = encode(&Frame { head: Bytes::new(), body: Body::Extent(Arc::new(TestExtent(1 << 40))) });
    assert_eq!(too_long, Err(FrameError::BodyTooLong { bytes: 1 << 40 }));
}

#[test]
fn unknown_magic_version_and_flags_have_distinct_errors() {
    let seal = |at: usize, byte: u8| {
        let mut prefix = encode_prefix(&Frame { head: Bytes::new(), body: Body::Empty }).unwrap();
        prefix[at] = byte;
        let crc = crc32c(&prefix[..20]);
        prefix[20..].copy_from_slice(&crc.to_le_bytes());
        decode_prefix(&prefix)
    };
    assert_eq!(seal(0, b'G'), Err(FrameError::Magic { found: *b"GN" }));
    assert_eq!(seal(2, 2), Err(FrameError::Version { found: 2 }));
    assert_eq!(seal(3, 2), Err(FrameError::Flags { found: 2 }));
    assert_eq!(seal(16, 1), Err(FrameError::Flags { found: 0 }));
}

#[test]
fn corrupt_frames_are_rejected_without_panic() {
    let mut rng = stream(1, "rubbish frames", 0, 0);
    let whole = encode_whole(&received(&[7; 40], &[9; 100]), true).unwrap();
    for _ in 0..20_000 {
        let mut bytes = whole.clone();
        for _ in 0..rng.between(1, 4) {
            let at = rng.below(bytes.len() as u64) as usize;
            bytes[at] = bytes[at].wrapping_add(rng.between(1, 255) as u8);
        }
        bytes.truncate(rng.between(0, 2 * bytes.len() as u64) as usize);
        if bytes != whole {
            assert!(decode_whole(&bytes).is_err(), "accepted {}", hex(&bytes));
        }
    }
}
