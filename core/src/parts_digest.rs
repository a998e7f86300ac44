//! The count and the hash of a set of parts. Chunk servers and metadata servers each keep one per slot, and so can
//! compare their parts without listing them. The hash is protocol.

use crate::cross_checksum::ContentId;
use crate::id::PartId;
use crate::random::mix;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PartsDigest {
    pub parts: u64,
    /// The sum of the parts' hashes.
    pub hash: u64,
}

impl PartsDigest {
    /// The digest of one intact part.
    pub fn of(part: PartId, length: u32, content: ContentId) -> Self {
        let mut hash = mix(mix(part.slice.raw()) ^ (u64::from(length) << 8 | u64::from(part.index)));
        for word in content.0.chunks(8) {
            hash = mix(hash ^ word.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)));
        }
        Self { parts: 1, hash }
    }

    /// The digest of one damaged part. The metadata expect no such part.
    pub fn of_damaged(part: PartId) -> Self {
        Self::of(part, u32::MAX, ContentId::TRUSTED)
    }

    pub fn plus(self, other: Self) -> Self {
        Self { parts: self.parts.wrapping_add(other.parts), hash: self.hash.wrapping_add(other.hash) }
    }

    pub fn minus(self, other: Self) -> Self {
        Self { parts: self.parts.wrapping_sub(other.parts), hash: self.hash.wrapping_sub(other.hash) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::SliceId;
    use std::collections::BTreeSet;

    #[test]
    fn every_property_of_a_part_changes_the_hash() {
        let part = |raw, index| PartId { slice: SliceId::from_raw(raw).unwrap(), index };
        let mut forged = ContentId::TRUSTED;
        *forged.0.last_mut().unwrap() = 1;
        let digests = [
            PartsDigest::of(part(1, 0), 9, ContentId::TRUSTED),
            PartsDigest::of(part(2, 0), 9, ContentId::TRUSTED),
            PartsDigest::of(part(1, 1), 9, ContentId::TRUSTED),
            PartsDigest::of(part(1, 0), 8, ContentId::TRUSTED),
            PartsDigest::of(part(1, 0), 9, forged),
            PartsDigest::of_damaged(part(1, 0)),
        ];
        assert_eq!(BTreeSet::from(digests.map(|digest| digest.hash)).len(), digests.len());
    }
}
