//! Users and groups, as the subjects of quotas.

use crate::fields;
use crate::namespace::Quota;
use bytes::Bytes;
use std::fmt;

/// Max users and groups with a quota.
pub const OWNER_QUOTAS_MAX: usize = 65_536;
/// Within this distance of a limit, no local change may add to an owner's use. A mount's queue holds less.
pub const MARGIN: OwnerUse = OwnerUse { bytes: 64 << 20, inodes: 8_192 };
/// Owners of one kind share a bit of an [`OwnerFilter`] if their IDs differ by a multiple of this.
const FILTER_IDS: u32 = 4_093;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Owner {
    User(u32),
    Group(u32),
}

/// The inodes of an owner, and the sum of their lengths. Each sparse file may have 2^63 bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OwnerUse {
    pub bytes: u128,
    pub inodes: u64,
}

/// What an operator sees of an owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OwnerReport {
    pub owner: Owner,
    pub bytes: u64,
    pub inodes: u64,
    pub quota: Option<Quota>,
}

/// A set of any number of owners in at most 1 KiB. It may seem to contain further ones.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OwnerFilter(pub Bytes);

fields!(closed enum Owner {
    1 => User(id),
    2 => Group(id),
});
fields!(closed struct OwnerUse { bytes, inodes });
fields!(closed struct OwnerFilter { 0 });
fields!(struct Quota { limits, bytes_grace_end, inodes_grace_end });

impl Owner {
    /// The two owners of an inode.
    pub fn both(uid: u32, gid: u32) -> [Self; 2] {
        [Self::User(uid), Self::Group(gid)]
    }

    pub fn kind(self) -> &'static str {
        match self {
            Self::User(_) => "user",
            Self::Group(_) => "group",
        }
    }

    pub fn id(self) -> u32 {
        let (Self::User(id) | Self::Group(id)) = self;
        id
    }

    /// Its byte in a filter, and its mask in that byte.
    fn bit(self) -> (usize, u8) {
        let number = 2 * (self.id() % FILTER_IDS) as usize + usize::from(matches!(self, Self::Group(_)));
        (number / 8, 1 << (number % 8))
    }
}

/// The first of all owners.
impl Default for Owner {
    fn default() -> Self {
        Self::User(0)
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.kind(), self.id())
    }
}

impl OwnerUse {
    pub fn saturating_add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            inodes: self.inodes.saturating_add(other.inodes),
        }
    }

    pub fn saturating_sub(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(other.bytes),
            inodes: self.inodes.saturating_sub(other.inodes),
        }
    }

    pub fn at_least(self, other: Self) -> Self {
        Self { bytes: self.bytes.max(other.bytes), inodes: self.inodes.max(other.inodes) }
    }

    /// The bytes, then the inodes.
    pub fn amounts(self) -> [u128; 2] {
        [self.bytes, self.inodes.into()]
    }
}

impl OwnerFilter {
    pub fn may_contain(&self, owner: Owner) -> bool {
        let (position, mask) = owner.bit();
        self.0.get(position).is_some_and(|byte| byte & mask != 0)
    }
}

impl FromIterator<Owner> for OwnerFilter {
    fn from_iter<I: IntoIterator<Item = Owner>>(owners: I) -> Self {
        let mut bytes = Vec::<u8>::new();
        for (position, mask) in owners.into_iter().map(Owner::bit) {
            bytes.resize(bytes.len().max(position + 1), 0);
            bytes[position] |= mask;
        }
        Self(bytes.into())
    }
}
