//! The quantities that totals and quotas add up. Sums wrap, so no message can cause an overflow.

use crate::{Field, Inode};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_meta_store::record::{Reader, Sink};
use std::ops::{Add, Neg, Sub};

/// Bits of the byte that says which parts of an [`Amount`] follow.
const HAS_RESERVED: u8 = 1;
const HAS_ORPHANS: u8 = 2;

/// Totals, or a difference of them. The bytes are wide, because each sparse file may have 2^63.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Amount {
    pub(super) files: i64,
    pub(super) directories: i64,
    pub(super) bytes: i128,
    /// What allowances have not spent yet.
    pub(super) reserved: Resources,
    /// Files without a name. Only quotas count them.
    pub(super) orphans: Resources,
}

/// What an allowance reserves.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Resources {
    pub(super) bytes: i128,
    pub(super) inodes: i64,
    /// A weighted reference count. An allowance keeps one share, and hands others on to the allowances below it.
    pub(super) shares: i64,
}

impl Amount {
    /// What one name of an inode counts, without anything below it.
    pub(crate) fn of(inode: &Inode) -> Self {
        if inode.is_directory() {
            Self { directories: 1, ..Self::default() }
        } else {
            Self::file(inode.charged_bytes())
        }
    }

    /// What the name of a new inode counts. A directory begins with a total if it inherits large ACLs.
    pub(crate) fn of_new(id: InodeId, inode: &Inode) -> Self {
        Self::named(id, Self::growth(inode.charged_bytes().into(), 1))
    }

    /// What one name of an inode counts, if the inode holds `contents`.
    pub(crate) fn named(inode: InodeId, contents: Self) -> Self {
        match inode.kind() {
            IdKind::Directory => contents + Self { directories: 1, ..Self::default() },
            IdKind::File => contents + Self::file(0),
        }
    }

    pub(crate) fn file(size: u64) -> Self {
        Self { files: 1, bytes: size.into(), ..Self::default() }
    }

    /// What a directory with this many names of a file gains if the file grows by `bytes`.
    pub(super) fn growth(bytes: i128, names: u32) -> Self {
        Self { bytes: bytes * i128::from(names), ..Self::default() }
    }

    pub(crate) fn orphan(size: u64) -> Self {
        Self { orphans: Resources { bytes: size.into(), inodes: 1, shares: 0 }, ..Self::default() }
    }

    pub(super) fn orphan_growth(bytes: i128) -> Self {
        Self { orphans: Resources { bytes, ..Resources::default() }, ..Self::default() }
    }

    pub(super) fn reservation(reserved: Resources) -> Self {
        Self { reserved, ..Self::default() }
    }

    pub(super) fn is_zero(self) -> bool {
        self == Self::default()
    }

    pub(super) fn used(self) -> Resources {
        Resources { bytes: self.bytes, inodes: self.files.wrapping_add(self.directories), shares: 0 }
            + self.orphans
    }

    /// The use once all allowances are spent.
    pub(super) fn bound(self) -> Resources {
        self.used() + self.reserved
    }
}

impl Resources {
    pub(super) const SHARE: Self = Self { bytes: 0, inodes: 0, shares: 1 };

    fn zip(self, other: Self, combine: impl Fn(i128, i128) -> i128) -> Self {
        Self {
            bytes: combine(self.bytes, other.bytes),
            inodes: combine(self.inodes.into(), other.inodes.into()) as i64,
            shares: combine(self.shares.into(), other.shares.into()) as i64,
        }
    }

    pub(super) fn at_most(self, other: Self) -> Self {
        self.zip(other, i128::min)
    }

    /// Replaces each negative resource by zero.
    pub(super) fn positive(self) -> Self {
        self.zip(Self::default(), i128::max)
    }

    pub(super) fn half(self) -> Self {
        self.zip(self, |value, _| value / 2)
    }

    pub(super) fn covers(self, other: Self) -> bool {
        other.at_most(self) == other
    }

    pub(super) fn grows(self) -> bool {
        !Self::default().covers(self)
    }

    /// The two resources that a quota can limit: bytes and inodes.
    pub(super) fn limited(self) -> [i128; 2] {
        [self.bytes, self.inodes.into()]
    }
}

impl Add for Resources {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.zip(other, i128::wrapping_add)
    }
}

impl Sub for Resources {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.zip(other, i128::wrapping_sub)
    }
}

impl Add for Amount {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            files: self.files.wrapping_add(other.files),
            directories: self.directories.wrapping_add(other.directories),
            bytes: self.bytes.wrapping_add(other.bytes),
            reserved: self.reserved + other.reserved,
            orphans: self.orphans + other.orphans,
        }
    }
}

impl Neg for Amount {
    type Output = Self;

    fn neg(self) -> Self {
        Self {
            files: self.files.wrapping_neg(),
            directories: self.directories.wrapping_neg(),
            bytes: self.bytes.wrapping_neg(),
            reserved: Resources::default() - self.reserved,
            orphans: Resources::default() - self.orphans,
        }
    }
}

impl Field for Resources {
    fn write<S: Sink>(&self, sink: &mut S) {
        self.bytes.cast_unsigned().write(sink);
        sink.u64(self.inodes.cast_unsigned());
        sink.u64(self.shares.cast_unsigned());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        Ok(Self {
            bytes: reader.u128("reserved bytes")?.cast_signed(),
            inodes: reader.u64("reserved inodes")?.cast_signed(),
            shares: reader.u64("shares")?.cast_signed(),
        })
    }
}

impl Field for Amount {
    fn write<S: Sink>(&self, sink: &mut S) {
        sink.u64(self.files.cast_unsigned());
        sink.u64(self.directories.cast_unsigned());
        self.bytes.cast_unsigned().write(sink);
        let parts = [(HAS_RESERVED, self.reserved), (HAS_ORPHANS, self.orphans)];
        let parts = parts.iter().filter(|(_, part)| *part != Resources::default());
        sink.u8(parts.clone().map(|(bit, _)| bit).sum());
        parts.for_each(|(_, part)| part.write(sink));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        let files = reader.u64("files")?.cast_signed();
        let directories = reader.u64("directories")?.cast_signed();
        let bytes = reader.u128("bytes")?.cast_signed();
        let parts = reader.u8("parts of an amount")?;
        if parts > (HAS_RESERVED | HAS_ORPHANS) {
            return Err("parts of an amount");
        }
        let mut part =
            |bit: u8| if parts & bit == 0 { Ok(Resources::default()) } else { Resources::read(reader) };
        Ok(Self { files, directories, bytes, reserved: part(HAS_RESERVED)?, orphans: part(HAS_ORPHANS)? })
    }
}

pub(super) fn saturated(value: i128) -> u64 {
    u64::try_from(value.max(0)).unwrap_or(u64::MAX)
}
