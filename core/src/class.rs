//! Storage classes: how many parts a slice is stored as, and how many of them may be lost.
//!
//! A [`StorageClass`] is one redundancy. A file names a [`FileClass`]: a redundancy, or a class with a definition.

mod definition;
mod file_class;
mod format;
mod stage;

pub use definition::{ClassDefinition, Classes, OBJECT_BYTES_MIN, STAGES_MAX, Since};
pub use file_class::{CLASSES_MAX, ClassId, FileClass};
pub use format::{SliceFormat, SliceTarget};
pub use stage::Stage;

use std::fmt;
use std::str::FromStr;

/// Size of a file's chunks. No slice crosses a chunk boundary.
pub const CHUNK_BYTES: u64 = 64 << 20;
/// Max slice length.
pub const SLICE_BYTES_MAX: u32 = 64 << 20;
/// Bytes of a stored part covered by one checksum.
pub const LEAF_BYTES: u32 = 4096;
/// Min bytes per data part. Smaller slices of an erasure-coded class are stored as copies.
const PART_BYTES_MIN: u32 = 64 << 10;

const DATA_MAX: u8 = 32;
const PARITY_MAX: u8 = 32;

/// A redundancy scheme with `data` data parts that survives the loss of any `parity` parts. `copies=N` is one
/// data part and `N - 1` identical parity parts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StorageClass {
    data: u8,
    parity: u8,
    strict: bool,
}

impl StorageClass {
    /// `None` unless there are 1 to 32 data and 0 to 32 parity parts.
    pub const fn new(data: u8, parity: u8, strict: bool) -> Option<Self> {
        if data >= 1 && data <= DATA_MAX && parity <= PARITY_MAX {
            Some(Self { data, parity, strict })
        } else {
            None
        }
    }

    /// `None` unless there are 1 to 33 copies.
    pub const fn copies(count: u8) -> Option<Self> {
        if count == 0 { None } else { Self::new(1, count - 1, false) }
    }

    pub fn data(self) -> u8 {
        self.data
    }

    pub fn parity(self) -> u8 {
        self.parity
    }

    /// Whether a write fails unless all parts are stored.
    pub fn strict(self) -> bool {
        self.strict
    }

    pub fn is_copies(self) -> bool {
        self.data == 1
    }

    /// Total number of parts, each on a different server.
    pub fn parts(self) -> u8 {
        self.data + self.parity
    }

    /// Min durable parts to commit a slice. A strict class needs all. Others need the data parts plus one, if
    /// they have parity.
    pub fn parts_to_commit(self) -> u8 {
        if self.strict { self.parts() } else { self.data + self.parity.min(1) }
    }

    /// Number of lost parts that a freshly committed slice survives.
    pub fn losses_at_commit(self) -> u8 {
        self.parts_to_commit() - self.data
    }

    /// The class in which a slice of `length` bytes is stored. Small slices use copies with the same fault
    /// tolerance instead of erasure coding.
    pub fn for_length(self, length: u32) -> Self {
        let small = u64::from(length) < u64::from(self.data) * u64::from(PART_BYTES_MIN);
        if small { Self { data: 1, ..self } } else { self }
    }

    /// Whether a slice of `length` bytes, stored as `stored`, satisfies this class. Strictness only matters
    /// while writing.
    pub fn is_met_by(self, stored: Self, length: u32) -> bool {
        let required = self.for_length(length);
        (required.data, required.parity) == (stored.data, stored.parity)
    }

    /// The disk and wire encoding: `strict << 16 | data << 8 | parity`.
    pub fn to_raw(self) -> u32 {
        u32::from(self.strict) << 16 | u32::from(self.data) << 8 | u32::from(self.parity)
    }

    /// Decodes an untrusted value. Returns `None` if it is invalid.
    pub fn from_raw(raw: u32) -> Option<Self> {
        let [parity, data, strict, rest] = raw.to_le_bytes();
        if strict > 1 || rest != 0 {
            return None;
        }
        Self::new(data, parity, strict == 1)
    }
}

/// Two copies.
impl Default for StorageClass {
    fn default() -> Self {
        Self { data: 1, parity: 1, strict: false }
    }
}

impl fmt::Display for StorageClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.data {
            1 => write!(f, "copies={}", self.parts())?,
            data => write!(f, "ec={data}+{}", self.parity)?,
        }
        if self.strict { f.write_str(",strict") } else { Ok(()) }
    }
}

impl fmt::Debug for StorageClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The text is not a valid storage class.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "`{text}` is not a storage class: write copies=N (1 to 33) or ec=K+M (K from 2 to 32, M from 1 to 32), \
     and append `,strict` to refuse writes with fewer parts"
)]
pub struct ParseClassError {
    pub text: String,
}

impl FromStr for StorageClass {
    type Err = ParseClassError;

    fn from_str(text: &str) -> Result<Self, ParseClassError> {
        let (kind, strict) = match text.strip_suffix(",strict") {
            Some(kind) => (kind, true),
            None => (text, false),
        };
        parse(kind)
            .map(|class| Self { strict, ..class })
            .ok_or_else(|| ParseClassError { text: text.to_owned() })
    }
}

fn parse(kind: &str) -> Option<StorageClass> {
    if let Some(count) = kind.strip_prefix("copies=") {
        return StorageClass::copies(number(count)?);
    }
    let (data, parity) = kind.strip_prefix("ec=")?.split_once('+')?;
    let (data, parity) = (number(data)?, number(parity)?);
    if data < 2 || parity < 1 {
        return None;
    }
    StorageClass::new(data, parity, false)
}

/// Parses digits only; `str::parse` alone would accept a sign.
fn number(text: &str) -> Option<u8> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn class_names_round_trip() {
        for name in
            ["copies=1", "copies=2", "copies=33", "ec=4+2", "ec=32+32", "copies=3,strict", "ec=8+3,strict"]
        {
            let class: StorageClass = name.parse().unwrap();
            assert_eq!(class.to_string(), name);
            assert_eq!(StorageClass::from_raw(class.to_raw()), Some(class));
        }
        assert_eq!(StorageClass::default().to_string(), "copies=2");
    }

    #[test]
    fn parse_errors_explain_the_syntax() {
        for name in [
            "",
            "copies=0",
            "copies=34",
            "ec=1+2",
            "ec=4",
            "ec=33+1",
            "ec=4+33",
            "ec=4+0",
            "ec=+4+2",
            "ec=4+2,loose",
            "copies=2 ",
        ] {
            let error = name.parse::<StorageClass>().unwrap_err();
            assert!(
                error.to_string().starts_with(&format!("`{name}` is not a storage class: write ")),
                "{error}"
            );
        }
    }

    #[test]
    fn only_valid_raw_values_decode_and_they_round_trip() {
        let known = |raw: u32| StorageClass::from_raw(raw).inspect(|class| assert_eq!(class.to_raw(), raw));
        let classes = (0..1 << 18).filter(|raw| known(*raw).is_some()).count();
        assert_eq!(classes, 2 * 32 * 33);
        assert!([1 << 24 | 1 << 8, u32::MAX, 0].iter().all(|raw| known(*raw).is_none()));
    }

    #[test]
    fn non_strict_classes_commit_with_one_spare_part() {
        let needed = |name: &str| name.parse::<StorageClass>().unwrap().parts_to_commit();
        assert_eq!(["copies=1", "copies=2", "copies=3", "ec=4+2", "ec=8+1"].map(needed), [1, 2, 2, 5, 9]);
        assert_eq!(["copies=3,strict", "ec=4+2,strict"].map(needed), [3, 6]);
        let losses = |name: &str| name.parse::<StorageClass>().unwrap().losses_at_commit();
        assert_eq!(["copies=1", "copies=3", "copies=3,strict", "ec=4+2"].map(losses), [0, 1, 2, 1]);
    }

    #[test]
    fn small_slices_use_copies_with_equal_fault_tolerance() {
        let class: StorageClass = "ec=4+2,strict".parse().unwrap();
        assert_eq!(class.for_length(4 * 65_536), class);
        assert_eq!(class.for_length(4 * 65_536 - 1).to_string(), "copies=3,strict");
        let copies: StorageClass = "copies=2".parse().unwrap();
        assert_eq!([0, 1, 65_535, 65_536].map(|length| copies.for_length(length)), [copies; 4]);
    }

    #[test]
    fn is_met_by_accounts_for_slice_length() {
        let class = |name: &str| name.parse::<StorageClass>().unwrap();
        assert!(class("ec=4+2,strict").is_met_by(class("copies=3"), 1_000));
        assert!(!class("ec=4+2").is_met_by(class("copies=3"), 1 << 20));
        assert!(!class("copies=2").is_met_by(class("copies=3"), 1_000));
    }
}
