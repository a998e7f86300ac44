//! POSIX access control lists, as Linux interprets them.
//!
//! Programs exchange an ACL as the value of an extended attribute. Numbers are little-endian:
//!
//! ```text
//!   version u32 (2) | tag u16 | permissions u16 | id u32 | tag u16 | ...
//! ```
//!
//! The entries come in this order: owner, named users, owning group, named groups, mask, others.

use super::{Access, Caller, Refusal};
use crate::probe;
use bytes::{BufMut, Bytes};
use std::sync::Arc;

#[cfg(test)]
mod tests;

/// Max entries per ACL. Linux's FUSE client passes at most one page.
pub const ACL_ENTRIES_MAX: usize = 511;

/// An ACL with more entries below its mask counts in quotas.
const FREE_ENTRIES: usize = 32;

const VERSION: u32 = 2;
const ENTRY_BYTES: usize = 8;
/// The ID in entries that name no user or group.
const NO_ID: u32 = u32::MAX;

const OWNER: u16 = 0x01;
const NAMED_USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const NAMED_GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHERS: u16 = 0x20;

/// The two ACLs that an inode can have.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum AclKind {
    /// Decides who may use the inode.
    Access,
    /// Directories only. New inodes in the directory inherit it.
    Default,
}

impl AclKind {
    pub const ALL: [Self; 2] = [Self::Access, Self::Default];
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Entry {
    tag: u16,
    bits: u16,
    id: u32,
}

/// A valid ACL. Clones share their entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acl {
    /// The entries of the owner, the mask and the others, as nine mode bits. Without a mask, the owning group takes
    /// its place.
    mode: u16,
    /// The entries that the mask limits. Empty if there is no mask.
    masked: Arc<[Entry]>,
}

impl Acl {
    /// Validates the value of an extended attribute. Returns `None` for a value without entries, which removes the
    /// ACL. Like Linux, it accepts named entries in any order, and duplicates.
    pub fn decode(value: &[u8]) -> Result<Option<Self>, Refusal> {
        if value.is_empty() {
            return Ok(None);
        }
        let (version, rest) = value.split_first_chunk().ok_or(Refusal::Invalid)?;
        if u32::from_le_bytes(*version) != VERSION {
            return Err(Refusal::Unsupported);
        }
        let (entries, []) = rest.as_chunks::<ENTRY_BYTES>() else { return Err(Refusal::Invalid) };
        if entries.len() > ACL_ENTRIES_MAX {
            return Err(Refusal::TooBig);
        }
        let entries: Vec<Entry> = entries.iter().map(Entry::decode).collect::<Result<_, _>>()?;
        let (mode_entries, masked) = match entries[..] {
            [] => return Ok(None),
            [owner, group, others] if group.tag == OWNING_GROUP => ([owner, group, others], &[][..]),
            [owner, ref masked @ .., mask, others] if mask.tag == MASK && is_group_class(masked) => {
                ([owner, mask, others], masked)
            }
            _ => return Err(Refusal::Invalid),
        };
        let [owner, group, others] = mode_entries;
        if (owner.tag, others.tag) != (OWNER, OTHERS) {
            return Err(Refusal::Invalid);
        }
        Ok(Some(Self { mode: owner.bits << 6 | group.bits << 3 | others.bits, masked: masked.into() }))
    }

    /// The value of the extended attribute.
    pub fn encode(&self) -> Bytes {
        let of_mode = |tag, shift: u16| Entry { tag, bits: self.mode >> shift & 7, id: NO_ID };
        let group = of_mode(if self.is_extended() { MASK } else { OWNING_GROUP }, 3);
        let mut value = VERSION.to_le_bytes().to_vec();
        for entry in [&[of_mode(OWNER, 6)][..], &self.masked, &[group, of_mode(OTHERS, 0)]].concat() {
            value.put_u16_le(entry.tag);
            value.put_u16_le(entry.bits);
            value.put_u32_le(entry.id);
        }
        value.into()
    }

    /// The permission bits that correspond to this ACL.
    pub fn mode(&self) -> u16 {
        self.mode
    }

    /// The ACL after a chmod.
    #[must_use]
    pub fn with_mode(&self, mode: u16) -> Self {
        Self { mode: mode & 0o777, masked: self.masked.clone() }
    }

    /// Does it have more entries than a mode can express?
    pub fn is_extended(&self) -> bool {
        !self.masked.is_empty()
    }

    /// What it counts in quotas.
    pub fn charged_kib(&self) -> u8 {
        let entries = self.masked.len();
        if entries <= FREE_ENTRIES { 0 } else { (entries * ENTRY_BYTES).div_ceil(1 << 10) as u8 }
    }

    /// A user and a group for each named entry, and for the others. The ID that an entry does not name matches none.
    pub fn identities(&self) -> impl Iterator<Item = (u32, u32)> {
        let identity =
            |entry: &Entry| if entry.tag == NAMED_USER { (entry.id, NO_ID) } else { (NO_ID, entry.id) };
        // The owning group's entry has no ID, so it stands for the others.
        self.masked.iter().map(identity)
    }

    /// Does this access ACL grant `access` to a caller who is neither root nor the owner? `mode` and `gid` are the
    /// inode's.
    pub(super) fn grants(&self, caller: &Caller, (mode, gid): (u16, u32), access: Access) -> bool {
        let wanted = u16::from(access.bits());
        let allows = |bits: u16| bits & wanted == wanted;
        let mask = mode >> 3;
        if let Some(user) = self.masked.iter().find(|entry| entry.tag == NAMED_USER && entry.id == caller.uid)
        {
            probe!("an ACL names the caller");
            return allows(user.bits & mask);
        }
        let groups = || self.masked.iter().filter(|entry| entry.tag != NAMED_USER);
        let is_member =
            |entry: &&Entry| caller.in_group(if entry.tag == OWNING_GROUP { gid } else { entry.id });
        let group_allows = |entry: &Entry| allows(entry.bits & mask);
        if groups().any(|entry| is_member(&entry)) {
            return groups().filter(is_member).any(group_allows);
        }
        // A group that the client has not listed might have fewer permissions than the others.
        let may_be_member = caller.groups.is_empty() && !groups().all(group_allows);
        allows(mode) && !may_be_member
    }
}

impl Entry {
    fn decode(bytes: &[u8; ENTRY_BYTES]) -> Result<Self, Refusal> {
        let word = u64::from_le_bytes(*bytes);
        let (tag, bits, id) = (word as u16, (word >> 16) as u16, (word >> 32) as u32);
        let is_named = matches!(tag, NAMED_USER | NAMED_GROUP);
        if bits > 7 || (is_named && id == NO_ID) {
            return Err(Refusal::Invalid);
        }
        Ok(Self { tag, bits, id: if is_named { id } else { NO_ID } })
    }
}

/// Are these any named users, then the owning group, then any named groups?
fn is_group_class(entries: &[Entry]) -> bool {
    let mut tags = entries.iter().map(|entry| entry.tag).skip_while(|tag| *tag == NAMED_USER);
    tags.next() == Some(OWNING_GROUP) && tags.all(|tag| tag == NAMED_GROUP)
}

/// What an inode's attributes say about its ACLs, so that an inode without any needs no further lookup.
///
/// ```text
///   0x80  has a default ACL
///   0x40  has an access ACL
///   0o70  the permissions that all its entries for named users and for the owning group have
///   0o07  the permissions that all its entries for named users and named groups have
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct AclSummary(u8);

impl AclSummary {
    pub const NONE: Self = Self(0);
    const ACCESS: u8 = 0x40;
    const DEFAULT: u8 = 0x80;

    pub fn of(access: Option<&Acl>, has_default: bool) -> Self {
        let access = access.map_or(0, |acl| {
            let common = |skipped: u16| {
                let entries = acl.masked.iter().filter(|entry| entry.tag != skipped);
                entries.fold(7, |common, entry| common & entry.bits as u8)
            };
            Self::ACCESS | common(NAMED_GROUP) << 3 | common(OWNING_GROUP)
        });
        Self(access | if has_default { Self::DEFAULT } else { 0 })
    }

    /// Returns `None` if no ACLs have this summary.
    pub fn new(bits: u32) -> Option<Self> {
        u8::try_from(bits).ok().filter(|bits| bits & Self::ACCESS != 0 || bits & 0o77 == 0).map(Self)
    }

    pub fn bits(self) -> u8 {
        self.0
    }

    pub fn has(self, kind: AclKind) -> bool {
        self.0 & if kind == AclKind::Access { Self::ACCESS } else { Self::DEFAULT } != 0
    }

    /// The kinds of ACLs that the inode has.
    pub fn kinds(self) -> impl Iterator<Item = AclKind> {
        AclKind::ALL.into_iter().filter(move |kind| self.has(*kind))
    }

    /// Reduces the inode's mode until it grants no user more than the access ACL does. Clients that do not know ACLs
    /// get this mode, because they and their kernels check permissions by the mode alone.
    pub fn safe_mode(self, mode: u16) -> u16 {
        if !self.has(AclKind::Access) {
            return mode;
        }
        let mask = mode >> 3 & 7;
        mode & (!0o77 | u16::from(self.0) & (0o70 | mask))
    }
}
