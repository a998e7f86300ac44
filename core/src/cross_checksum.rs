//! Proves that the parts of a slice belong together, although their writer is not trusted. Pure.
//!
//! This is the fingerprinted cross-checksum of Hendricks, Ganger and Reiter, "Verifying distributed erasure-coded
//! data" (2007). The writer sends it with each part, and commits its digest:
//!
//! ```text
//!  0       4        8
//! +-------+--------+------------------------+--------------------------------+
//! | class | length | Blake3 of each part;   | fingerprints of each data part;|
//! |       |        | one for all copies     | none for copies                |
//! +-------+--------+------------------------+--------------------------------+
//! ```
//!
//! A chunk server verifies its own part, and stores it with a [`ContentId`]. All parts with one ID decode to the same
//! bytes, so a reader only compares IDs. The factors of the fingerprints follow from the hashes: the writer learns them
//! only after it has chosen all parts.

use crate::class::{SLICE_BYTES_MAX, StorageClass};
use crate::erasure::fingerprint::{FINGERPRINT_BYTES, Fingerprinter, WINDOW_BYTES};
use crate::erasure::{Layout, codec};
use crate::plant;
use bytes::Bytes;
use std::ops::Range;

/// A hostile writer chooses both inputs of a collision, which then takes 2^96 steps.
pub const DIGEST_BYTES: usize = 24;
const HEADER_BYTES: usize = 8;
/// Begins the digest of a trusted writer. Finding a cross-checksum with such a hash takes 2^128 steps.
const TRUSTED_PREFIX: [u8; 16] = [0; 16];

/// The hash of a cross-checksum, or a trusted writer's checksum. The metadata keep it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SliceDigest(pub [u8; DIGEST_BYTES]);

impl SliceDigest {
    /// It proves nothing. It tells caches which bytes an ID stands for, because a clone of a cluster uses the same IDs.
    pub fn trusted(leaf_checksums: impl Iterator<Item = u32>) -> Self {
        let encoded = Vec::from_iter(leaf_checksums.flat_map(u32::to_le_bytes));
        let mut digest = truncated(blake3::hash(&encoded));
        digest[..TRUSTED_PREFIX.len()].copy_from_slice(&TRUSTED_PREFIX);
        Self(digest)
    }
}

/// Names the contents of the slice to which a stored part belongs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ContentId(pub [u8; DIGEST_BYTES]);

impl ContentId {
    /// That of a slice without a cross-checksum. Only operators and metadata servers can store such parts.
    pub const TRUSTED: Self = Self([0; DIGEST_BYTES]);

    /// Covers the class and the length again, because a commit may claim others than its cross-checksum has.
    pub fn new(digest: Option<SliceDigest>, class: StorageClass, length: u32) -> Self {
        let Some(digest) = digest.filter(|digest| !digest.0.starts_with(&TRUSTED_PREFIX)) else {
            return Self::TRUSTED;
        };
        let header = plant!("content-id-ignores-layout", header(class, length), [0; HEADER_BYTES]);
        Self(truncated(blake3::Hasher::new().update(&header).update(&digest.0).finalize()))
    }

    pub fn encode(self) -> Bytes {
        if self == Self::TRUSTED { Bytes::new() } else { Bytes::copy_from_slice(&self.0) }
    }

    pub fn decode(encoded: &[u8]) -> Option<Self> {
        if encoded.is_empty() { Some(Self::TRUSTED) } else { encoded.try_into().ok().map(Self) }
    }

    /// Whether a chunk server has reported this ID.
    pub fn matches(self, encoded: &[u8]) -> bool {
        plant!("content-id-unchecked", Self::decode(encoded) == Some(self), true)
    }
}

#[derive(Clone, Debug)]
pub struct CrossChecksum {
    layout: Layout,
    encoded: Bytes,
}

impl CrossChecksum {
    /// `parts` has all parts of the layout, in order.
    pub fn new(layout: Layout, parts: &[Bytes]) -> Self {
        let class = layout.class();
        assert_eq!(parts.len(), usize::from(class.parts()), "one entry per part");
        let mut encoded = header(class, layout.length()).to_vec();
        for part in &parts[..hash_count(class)] {
            encoded.extend(blake3::hash(part).as_bytes());
        }
        if !class.is_copies() {
            let fingerprinter = Fingerprinter::new(&encoded);
            for part in &parts[..usize::from(class.data())] {
                encoded.extend(
                    windows(layout, 0..part.len()).flat_map(|window| fingerprinter.of(&part[window])),
                );
            }
        }
        Self { layout, encoded: encoded.into() }
    }

    /// `None` if the bytes are malformed.
    pub fn decode(encoded: Bytes) -> Option<Self> {
        let [class, length, ..] = encoded.as_chunks().0 else { return None };
        let class = StorageClass::from_raw(u32::from_le_bytes(*class))?;
        let length = u32::from_le_bytes(*length);
        if length > SLICE_BYTES_MAX {
            return None;
        }
        let decoded = Self { layout: Layout::new(class, length), encoded };
        let fingerprints: usize = (0..class.data()).map(|index| decoded.fingerprint_bytes(index)).sum();
        (decoded.encoded.len() == decoded.hashes_end() + fingerprints).then_some(decoded)
    }

    pub fn encode(&self) -> Bytes {
        self.encoded.clone()
    }

    pub fn digest(&self) -> SliceDigest {
        SliceDigest(truncated(blake3::hash(&self.encoded)))
    }

    /// `None` if the slice has no such part.
    pub fn verifier(self, index: u8) -> Option<PartVerifier> {
        let class = self.layout.class();
        (index < class.parts()).then(|| PartVerifier {
            fingerprinter: (!class.is_copies())
                .then(|| Fingerprinter::new(&self.encoded[..self.hashes_end()])),
            expected: self,
            index,
            hasher: Box::default(),
            fingerprints: Vec::new(),
        })
    }

    fn hashes_end(&self) -> usize {
        HEADER_BYTES + hash_count(self.layout.class()) * blake3::OUT_LEN
    }

    fn hash(&self, index: u8) -> &[u8] {
        let position = if self.layout.class().is_copies() { 0 } else { usize::from(index) };
        &self.encoded[HEADER_BYTES + position * blake3::OUT_LEN..][..blake3::OUT_LEN]
    }

    fn fingerprint_bytes(&self, index: u8) -> usize {
        if self.layout.class().is_copies() {
            return 0;
        }
        windows(self.layout, 0..self.layout.part_bytes(index) as usize).count() * FINGERPRINT_BYTES
    }

    fn fingerprints(&self, index: u8) -> Vec<u8> {
        let class = self.layout.class();
        let mut rest = &self.encoded[self.hashes_end()..];
        let data: Vec<&[u8]> = (0..class.data())
            .map(|index| rest.split_off(..self.fingerprint_bytes(index)).expect("the length was checked"))
            .collect();
        if let Some(own) = data.get(usize::from(index)) {
            return own.to_vec();
        }
        let mut parity = vec![vec![0; self.fingerprint_bytes(index)]; usize::from(class.parity())];
        codec(class.data(), class.parity()).encode(&data, &mut parity);
        parity.swap_remove(usize::from(index - class.data()))
    }
}

/// Compares one part with a cross-checksum.
pub struct PartVerifier {
    expected: CrossChecksum,
    index: u8,
    hasher: Box<blake3::Hasher>,
    /// `None` for a copy.
    fingerprinter: Option<Fingerprinter>,
    fingerprints: Vec<u8>,
}

impl PartVerifier {
    /// Each piece but the last must be a multiple of this.
    pub const STEP_BYTES: usize = 4 * WINDOW_BYTES;

    /// Takes the next piece of the part.
    pub fn update(mut self, piece: &[u8]) -> Self {
        let start = self.hasher.count() as usize;
        assert!(start.is_multiple_of(Self::STEP_BYTES), "only the last piece is short");
        self.hasher.update(piece);
        if let Some(fingerprinter) = &self.fingerprinter {
            for window in windows(self.expected.layout, start..start + piece.len()) {
                self.fingerprints.extend(fingerprinter.of(&piece[window.start - start..window.end - start]));
            }
        }
        self
    }

    /// The ID with which the part may be stored. `None` if it does not match.
    pub fn finish(self) -> Option<ContentId> {
        let layout = self.expected.layout;
        let is_listed = self.hasher.count() == u64::from(layout.part_bytes(self.index))
            && self.hasher.finalize() == *self.expected.hash(self.index);
        let fits_others =
            layout.class().is_copies() || self.fingerprints == self.expected.fingerprints(self.index);
        (is_listed && plant!("parity-unverified", fits_others, true))
            .then(|| ContentId::new(Some(self.expected.digest()), layout.class(), layout.length()))
    }
}

/// Divides a range of a part into windows. One ends where the short data part ends. That part thus has no fingerprints
/// for its padding, and parity cannot hide other bytes than zeros there.
fn windows(layout: Layout, range: Range<usize>) -> impl Iterator<Item = Range<usize>> {
    let short_end = layout.length().checked_rem(layout.part_bytes_max()).unwrap_or(0) as usize;
    let halves = range.clone().step_by(WINDOW_BYTES).flat_map(move |start| {
        let end = range.end.min(start + WINDOW_BYTES);
        let middle = short_end.clamp(start, end);
        [start..middle, middle..end]
    });
    halves.filter(|window| !window.is_empty())
}

fn hash_count(class: StorageClass) -> usize {
    if class.is_copies() { 1 } else { usize::from(class.parts()) }
}

fn header(class: StorageClass, length: u32) -> [u8; HEADER_BYTES] {
    (u64::from(length) << 32 | u64::from(class.to_raw())).to_le_bytes()
}

fn truncated(hash: blake3::Hash) -> [u8; DIGEST_BYTES] {
    std::array::from_fn(|at| hash.as_bytes()[at])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::mix;

    fn layouts() -> impl Iterator<Item = Layout> {
        let classes = ["copies=3", "ec=2+1", "ec=4+2"].into_iter();
        classes.flat_map(|class| {
            [1, 5_000, 16_384, 524_288, 2_500_001].map(|length| Layout::new(class.parse().unwrap(), length))
        })
    }

    fn parts(layout: Layout) -> Vec<Bytes> {
        let class = layout.class();
        let draw = |index: u8| {
            Vec::from_iter(
                (0..layout.part_bytes(index)).map(|at| mix((layout.part_start(index) + at).into()) as u8),
            )
        };
        let data: Vec<Vec<u8>> = (0..class.data()).map(draw).collect();
        let mut parity = vec![vec![0; layout.part_bytes_max() as usize]; class.parity().into()];
        codec(class.data(), class.parity())
            .encode(&Vec::from_iter(data.iter().map(Vec::as_slice)), &mut parity);
        data.into_iter().chain(parity).map(Bytes::from).collect()
    }

    fn verify(encoded: Bytes, index: u8, part: &[u8]) -> Option<ContentId> {
        let verifier = CrossChecksum::decode(encoded)?.verifier(index)?;
        part.chunks(PartVerifier::STEP_BYTES).fold(verifier, PartVerifier::update).finish()
    }

    #[test]
    fn all_honest_parts_get_the_id_of_their_commit() {
        for layout in layouts() {
            let parts = parts(layout);
            let sum = CrossChecksum::new(layout, &parts);
            let id = ContentId::new(Some(sum.digest()), layout.class(), layout.length());
            for (index, part) in (0..).zip(&parts) {
                assert_eq!(verify(sum.encode(), index, part), Some(id), "part {index} of {layout:?}");
            }
            assert_eq!(verify(sum.encode(), layout.class().parts(), &parts[0]), None);
            assert!(
                (0..sum.encoded.len()).all(|end| CrossChecksum::decode(sum.encoded.slice(..end)).is_none())
            );
        }
    }

    #[test]
    fn one_wrong_bit_of_parity_is_refused_although_its_hash_is_listed() {
        for layout in layouts() {
            let index = layout.class().parts() - 1;
            let length = layout.part_bytes(index) as usize;
            for at in [0, length / 2, length - 1] {
                let mut parts = parts(layout);
                let mut forged = parts.pop().unwrap().to_vec();
                forged[at] ^= 1;
                parts.push(forged.clone().into());
                assert_eq!(verify(CrossChecksum::new(layout, &parts).encode(), index, &forged), None);
            }
        }
    }

    #[test]
    fn parity_cannot_hide_bytes_behind_the_end_of_the_slice() {
        let class = "ec=2+1".parse().unwrap();
        let parts = parts(Layout::new(class, 16_384));
        let forged = CrossChecksum::new(Layout::new(class, 16_000), &parts).encode();
        assert!((0..=forged.len()).all(|end| verify(forged.slice(..end), 2, &parts[2]).is_none()));
    }
}
