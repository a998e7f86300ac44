//! How a slice is stored, and how a new one shall be. A commit states the format, so `apply` needs no definition.

use super::{FileClass, StorageClass};
use crate::blocks::Codec;
use crate::key::KeyVersion;
use crate::label::Label;

/// The size of a full slice for each data part, and its bounds.
const SLICE_BYTES_PER_PART: u32 = 2 << 20;
const FULL_SLICE_BYTES_MIN: u32 = 4 << 20;
const FULL_SLICE_BYTES_MAX: u32 = 16 << 20;

/// What the class of a slice asked for when the slice was stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct SliceFormat {
    pub class: FileClass,
    /// Counts from 0, and is below [`super::STAGES_MAX`].
    pub stage: u8,
    /// That of the stage. A small slice has copies instead of erasure coding.
    pub redundancy: StorageClass,
    pub codec: Codec,
    /// The only part is an object in a bucket.
    pub in_bucket: bool,
    /// The leader sets this when it wraps the key of the slice.
    pub key: Option<KeyVersion>,
}

impl SliceFormat {
    /// The first stage, without a codec or a key. The redundancy of a named class is unknown, and left at the default.
    pub fn of(class: FileClass) -> Self {
        Self { class, redundancy: class.plain().unwrap_or_default(), ..Self::default() }
    }

    /// The disk and wire encoding:
    ///
    /// ```text
    ///   bits 0..12  12..24      24..26  26..28  28         32..64
    ///   class       redundancy  stage   codec   in bucket  key version, or 0
    /// ```
    pub fn to_raw(self) -> u64 {
        self.class.to_bits()
            | FileClass::Plain(self.redundancy).to_bits() << 12
            | u64::from(self.stage & 3) << 24
            | u64::from(self.codec.to_raw()) << 26
            | u64::from(self.in_bucket) << 28
            | u64::from(self.key.map_or(0, KeyVersion::to_raw)) << 32
    }

    /// Decodes an untrusted value. Returns `None` if it is invalid.
    pub fn from_raw(raw: u64) -> Option<Self> {
        let format = Self {
            class: FileClass::from_bits(raw),
            redundancy: FileClass::from_bits(raw >> 12).plain()?,
            stage: (raw >> 24 & 3) as u8,
            codec: Codec::from_raw((raw >> 26 & 3) as u32)?,
            in_bucket: raw >> 28 & 1 == 1,
            key: KeyVersion::from_raw((raw >> 32) as u32),
        };
        (format.to_raw() == raw).then_some(format)
    }
}

/// All that the writer of a new slice must know about its class.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SliceTarget {
    /// It has no key version.
    pub format: SliceFormat,
    /// `None` stands for all disks.
    pub pool: Option<Label>,
    pub is_sealed: bool,
    /// The plain bytes of a full slice.
    pub slice_bytes: u32,
}

crate::fields!(struct SliceTarget { format, pool, is_sealed, slice_bytes });

/// The target of a plain class in a cluster without a default key.
impl From<StorageClass> for SliceTarget {
    fn from(redundancy: StorageClass) -> Self {
        let format = SliceFormat::of(redundancy.into());
        Self { format, pool: None, is_sealed: false, slice_bytes: full_slice_bytes(redundancy.data()) }
    }
}

pub(super) fn full_slice_bytes(data_parts: u8) -> u32 {
    (u32::from(data_parts) * SLICE_BYTES_PER_PART).clamp(FULL_SLICE_BYTES_MIN, FULL_SLICE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bits_of_a_format_are_pinned() {
        let format = SliceFormat {
            class: "class#1".parse().unwrap(),
            stage: 3,
            redundancy: "ec=4+2".parse().unwrap(),
            codec: Codec::Zstd,
            in_bucket: true,
            key: None,
        };
        assert_eq!(SliceFormat::from_raw(0x1b18_4042), Some(format));
        assert_eq!([1 << 29, 3 << 26, 0x42 << 12].map(SliceFormat::from_raw), [None; 3]);
    }
}
