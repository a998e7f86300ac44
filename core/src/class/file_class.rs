//! The class that a file or directory names. It says nothing about the definition behind a name.

use super::{PARITY_MAX, ParseClassError, StorageClass};
use std::fmt;
use std::str::FromStr;

/// The values of the parity field that no redundancy has, each with and without `strict`.
const CODES_PER_ROW: u16 = 128 - FIRST_CODE_OF_ROW;
const FIRST_CODE_OF_ROW: u16 = (PARITY_MAX as u16 + 1) << 1;
/// Max named classes: the codes of an inode's 12 bits that stand for no redundancy.
pub const CLASSES_MAX: u16 = 32 * CODES_PER_ROW;
/// Marks the raw value of a named class.
const NAMED: u32 = 2 << 16;

/// The number of a named class in its region, from 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClassId(u16);

impl ClassId {
    pub fn new(number: u16) -> Option<Self> {
        (1..=CLASSES_MAX).contains(&number).then_some(Self(number))
    }

    pub fn get(self) -> u16 {
        self.0
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FileClass {
    /// One redundancy, on any disks. It needs no definition.
    Plain(StorageClass),
    Named(ClassId),
}

impl FileClass {
    pub fn plain(self) -> Option<StorageClass> {
        match self {
            Self::Plain(redundancy) => Some(redundancy),
            Self::Named(_) => None,
        }
    }

    /// May a file of this class use a slice of `length` bytes that was written for the class `written`?
    pub fn may_share(self, written: Self, length: u32) -> bool {
        match (self, written) {
            (Self::Plain(own), Self::Plain(written)) => own.is_met_by(written.for_length(length), length),
            _ => self == written,
        }
    }

    /// Does a file of this class have all the protection that a directory of the class `demanded` gives? Named classes
    /// may differ in their keys.
    pub fn meets(self, demanded: Self) -> bool {
        match (self, demanded) {
            (Self::Plain(own), Self::Plain(demanded)) => {
                own.parity() >= demanded.parity() && own.losses_at_commit() >= demanded.losses_at_commit()
            }
            _ => self == demanded,
        }
    }

    /// The disk and wire encoding. That of a plain class equals its redundancy's.
    pub fn to_raw(self) -> u32 {
        match self {
            Self::Plain(redundancy) => redundancy.to_raw(),
            Self::Named(id) => NAMED | u32::from(id.0),
        }
    }

    /// Decodes an untrusted value. Returns `None` if it is invalid.
    pub fn from_raw(raw: u32) -> Option<Self> {
        match u16::try_from(raw ^ NAMED) {
            Ok(number) => ClassId::new(number).map(Self::Named),
            Err(_) => StorageClass::from_raw(raw).map(Self::Plain),
        }
    }

    /// The encoding in 12 bits: `(data - 1) << 7 | parity << 1 | strict`. Named classes fill the gaps.
    pub fn to_bits(self) -> u64 {
        let (row, code) = match self {
            Self::Plain(class) => {
                (u16::from(class.data - 1), u16::from(class.parity) << 1 | u16::from(class.strict))
            }
            Self::Named(id) => ((id.0 - 1) / CODES_PER_ROW, FIRST_CODE_OF_ROW + (id.0 - 1) % CODES_PER_ROW),
        };
        u64::from(row << 7 | code)
    }

    /// Decodes the lowest 12 bits. Each of their values is a class.
    pub fn from_bits(bits: u64) -> Self {
        let row = (bits >> 7 & 0x1f) as u8;
        let code = (bits & 0x7f) as u8;
        match u16::from(code).checked_sub(FIRST_CODE_OF_ROW) {
            Some(column) => Self::Named(ClassId(u16::from(row) * CODES_PER_ROW + column + 1)),
            None => Self::Plain(StorageClass { data: row + 1, parity: code >> 1, strict: code & 1 == 1 }),
        }
    }
}

impl Default for FileClass {
    fn default() -> Self {
        Self::Plain(StorageClass::default())
    }
}

impl From<StorageClass> for FileClass {
    fn from(redundancy: StorageClass) -> Self {
        Self::Plain(redundancy)
    }
}

/// Shows a named class by its number. [`super::Classes::name_of`] has its name.
impl fmt::Display for FileClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(redundancy) => fmt::Display::fmt(redundancy, f),
            Self::Named(id) => write!(f, "class#{}", id.0),
        }
    }
}

impl fmt::Debug for FileClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for FileClass {
    type Err = ParseClassError;

    fn from_str(text: &str) -> Result<Self, ParseClassError> {
        match text.strip_prefix("class#").and_then(|number| ClassId::new(number.parse().ok()?)) {
            Some(id) => Ok(Self::Named(id)),
            None => text.parse().map(Self::Plain),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_of_an_inode_is_a_class_of_its_own() {
        let classes = Vec::from_iter((0..1 << 12).map(FileClass::from_bits));
        assert!(classes.iter().map(|class| class.to_bits()).eq(0..1 << 12));
        assert!(classes.iter().all(|class| FileClass::from_raw(class.to_raw()) == Some(*class)));
        assert_eq!(classes.iter().filter(|class| class.plain().is_none()).count(), 1_984);
        assert_eq!([NAMED, NAMED | 1_985, 3 << 16 | 1].map(FileClass::from_raw), [None; 3]);
    }

    #[test]
    fn a_named_class_shares_slices_with_no_other() {
        let class = |text: &str| text.parse::<FileClass>().unwrap();
        let shares = |own, written, length| class(own).may_share(class(written), length);
        assert!(shares("class#1", "class#1", 9) && !shares("class#1", "class#2", 9));
        assert!(!shares("class#1", "copies=2", 9) && !shares("copies=2", "class#1", 9));
        assert!(shares("copies=3", "ec=4+2", 9) && !shares("copies=3", "ec=4+2", 1 << 20));
    }
}
