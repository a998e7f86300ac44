//! Labels of disks. The disks with one label form a *pool*, which a stage of a storage class can name.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// So many characters of the alphabet fit into a number of 64 bits.
const LABEL_BYTES_MAX: usize = 12;
/// The padding, and the characters of labels.
const ALPHABET: &[u8] = b"\0abcdefghijklmnopqrstuvwxyz0123456789-_";
const BASE: u64 = ALPHABET.len() as u64;
/// Max labels of a disk, beside that of its kind.
pub const LABELS_MAX: usize = 4;

/// A short word, padded with zeros.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Label([u8; LABEL_BYTES_MAX]);

impl Label {
    /// Each disk gives itself one of these two.
    pub const SSD: Self = Self(*b"ssd\0\0\0\0\0\0\0\0\0");
    pub const HDD: Self = Self(*b"hdd\0\0\0\0\0\0\0\0\0");

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("a label is ASCII").trim_end_matches('\0')
    }

    /// The label as the value of a setting.
    pub fn to_raw(self) -> u64 {
        let digit = |byte| ALPHABET.iter().take_while(|other| **other != byte).count() as u64;
        self.0.into_iter().rev().fold(0, |raw, byte| raw * BASE + digit(byte))
    }

    pub fn from_raw(raw: u64) -> Option<Self> {
        let rests = std::iter::successors(Some(raw), |rest| (*rest >= BASE).then_some(rest / BASE));
        String::from_iter(rests.map(|rest| char::from(ALPHABET[(rest % BASE) as usize]))).parse().ok()
    }

    /// Is this the label of a kind of disk?
    pub fn is_automatic(self) -> bool {
        self == Self::SSD || self == Self::HDD
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LabelError {
    #[error("`{0}` is not a label: begin with a letter, and use at most 12 of a-z, 0-9, `-` and `_`")]
    Invalid(String),
    #[error("a disk has at most {LABELS_MAX} labels beside its kind; remove one")]
    TooMany,
}

impl FromStr for Label {
    type Err = LabelError;

    fn from_str(text: &str) -> Result<Self, LabelError> {
        let is_valid = text.len() <= LABEL_BYTES_MAX
            && text.starts_with(|first: char| first.is_ascii_lowercase())
            && text.bytes().all(|byte| ALPHABET[1..].contains(&byte));
        if !is_valid {
            return Err(LabelError::Invalid(text.chars().take(64).flat_map(char::escape_debug).collect()));
        }
        let mut bytes = [0; LABEL_BYTES_MAX];
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        Ok(Self(bytes))
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A sorted set of labels. Its text has commas between them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Labels([Option<Label>; LABELS_MAX]);

impl Labels {
    pub fn new(labels: impl IntoIterator<Item = Label>) -> Result<Self, LabelError> {
        let mut sorted = BTreeSet::from_iter(labels).into_iter();
        let labels = Self(std::array::from_fn(|_| sorted.next()));
        if sorted.next().is_some() { Err(LabelError::TooMany) } else { Ok(labels) }
    }

    pub fn iter(self) -> impl Iterator<Item = Label> {
        self.0.into_iter().flatten()
    }

    pub fn contains(self, label: Label) -> bool {
        self.0.contains(&Some(label))
    }
}

impl From<Label> for Labels {
    fn from(label: Label) -> Self {
        Self(std::array::from_fn(|index| (index == 0).then_some(label)))
    }
}

impl FromStr for Labels {
    type Err = LabelError;

    fn from_str(text: &str) -> Result<Self, LabelError> {
        Self::new(text.split_terminator(',').map(str::parse).collect::<Result<Vec<Label>, _>>()?)
    }
}

impl fmt::Display for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&Vec::from_iter(self.0.iter().flatten().map(Label::as_str)).join(","))
    }
}

impl fmt::Debug for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{self}]")
    }
}

/// What a disk is made of.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum DiskKind {
    #[default]
    Flash = 0,
    Spinning = 1,
}

crate::fields!(enum DiskKind {
    0 => Flash,
    1 => Spinning,
});

impl DiskKind {
    pub fn from_raw(raw: u32) -> Option<Self> {
        [Self::Flash, Self::Spinning].into_iter().find(|kind| *kind as u32 == raw)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Flash => "ssd",
            Self::Spinning => "hdd",
        }
    }

    /// The pools of a disk of this kind with these further labels. `None` is the pool of all disks.
    pub fn pools(self, labels: Labels) -> impl Iterator<Item = Option<Label>> {
        let own = if self == Self::Flash { Label::SSD } else { Label::HDD };
        [None, Some(own)].into_iter().chain(labels.iter().map(Some))
    }

    pub fn is_in(self, labels: Labels, pool: Option<Label>) -> bool {
        self.pools(labels).any(|own| own == pool)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Field;

    #[test]
    fn only_valid_labels_parse_and_they_round_trip() {
        for text in ["a", "ssd", "rack-7_b", "z___________"] {
            let label: Label = text.parse().unwrap();
            assert_eq!(label.as_str(), text);
            assert_eq!(Label::from_raw(label.to_raw()), Some(label));
        }
        for text in ["", "7a", "Fast", "a b", "a,b", "a\0", "abcdefghijklm"] {
            assert!(text.parse::<Label>().is_err(), "{text}");
        }
        assert_eq!([0, BASE, u64::MAX].map(Label::from_raw), [None; 3]);
    }

    #[test]
    fn a_disk_is_in_the_pools_of_its_kind_and_its_labels() {
        let labels: Labels = "b,a,b".parse().unwrap();
        assert_eq!(Labels::from_bytes(&labels.to_bytes()).unwrap().to_string(), "a,b");
        let is_in = |text: &str| DiskKind::Spinning.is_in(labels, text.parse().ok());
        assert_eq!(["", "hdd", "a", "ssd", "c"].map(is_in), [true, true, true, false, false]);
        assert_eq!("".parse(), Ok(Labels::default()));
        assert_eq!("a,b,c,d,e".parse::<Labels>(), Err(LabelError::TooMany));
    }
}
