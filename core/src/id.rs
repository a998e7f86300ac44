//! Identifiers. The layout of an inode id can never change: ids are in every directory entry, client and
//! archive.
//!
//! ```text
//!  63      58 57  56 55         44 43                                              0
//! +----------+------+-------------+-------------------------------------------------+
//! |  region  | kind |    slot     |              counter of that slot               |
//! +----------+------+-------------+-------------------------------------------------+
//! ```
//!
//! `slot` is the slot that allocated the id. A file stays there permanently. A directory lives in the slot
//! that its id hashes to, so the files of one directory share a slot while directories spread over all slots.
//! `kind` selects the rule, so the id alone locates an inode.
//!
//! Kinds 2 and 3 are the files and directories of a volume. Their `slot` field is the number of the volume.
//!
//! `Display` is the one spelling for logs, disks, commands and the console. `Debug` is a short form for the simulator's
//! traces and for assertions.

use std::fmt;

/// Number of namespace partitions. It can never change.
pub const SLOTS: u16 = 4096;
/// The hashed slots, and after them one for each volume.
pub const SLOTS_WITH_VOLUMES: u16 = 2 * SLOTS;

/// The directories of a tree lie in one *range* of so many adjacent slots, and slots move in whole ranges if they can.
pub const RANGE_SLOTS: u16 = 64;

/// An arbitrary part of the hash that places directories. It can never change.
const SLOT_SALT: u64 = 0xad5;
/// The upper bit of the kind.
const VOLUME_BIT: u64 = 1 << 57;
const COUNTER_BITS: u32 = 44;
const COUNTER_MASK: u64 = (1 << COUNTER_BITS) - 1;

/// One of the [`SLOTS`] partitions of the namespace, or a volume. Each belongs to a group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Slot(u16);

impl Slot {
    pub fn new(slot: u16) -> Option<Self> {
        (slot < SLOTS_WITH_VOLUMES).then_some(Self(slot))
    }

    pub fn get(self) -> u16 {
        self.0
    }

    /// The number of its range: see [`RANGE_SLOTS`].
    pub fn range(self) -> u16 {
        self.0 / RANGE_SLOTS
    }

    #[inline]
    pub fn volume(self) -> Option<VolumeId> {
        VolumeId::new(self.0.checked_sub(SLOTS)?)
    }

    /// The bits that this slot sets in an id.
    fn id_bits(self) -> u64 {
        let kind = if self.0 < SLOTS { 0 } else { VOLUME_BIT };
        kind | u64::from(self.0 % SLOTS) << COUNTER_BITS
    }

    #[inline]
    fn of_id(raw: u64) -> Self {
        let first = if raw & VOLUME_BIT == 0 { 0 } else { SLOTS };
        Self(first | (raw >> COUNTER_BITS) as u16 & 0xfff)
    }
}

/// The number of a volume, from 1 to 4,095. It is the same in all regions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct VolumeId(u16);

impl VolumeId {
    #[inline]
    pub fn new(number: u16) -> Option<Self> {
        (1..SLOTS).contains(&number).then_some(Self(number))
    }

    pub fn get(self) -> u16 {
        self.0
    }

    pub fn slot(self) -> Slot {
        Slot(SLOTS + self.0)
    }

    pub fn root(self) -> InodeId {
        InodeId(self.slot().id_bits() | InodeId::ROOT.0)
    }

    /// The hidden file with the data of the change log. No region allocates the counter 1.
    pub fn held_file(self) -> InodeId {
        InodeId(1 << 58 | self.slot().id_bits() | 1)
    }
}

/// The number of a region in its federation, below 63. It is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct RegionId(u8);

impl RegionId {
    pub fn new(number: u8) -> Option<Self> {
        (number < 63).then_some(Self(number))
    }

    pub fn get(self) -> u8 {
        self.0
    }
}

/// The kind field of an inode id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum IdKind {
    /// Anything but a directory: lives in the slot in its id.
    File = 0,
    /// A directory: lives in the slot its id hashes to.
    Directory = 1,
}

/// An inode's number, never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct InodeId(u64);

impl InodeId {
    /// The root directory of region 0: directory number 1 of slot 0.
    pub const ROOT: InodeId = InodeId(1 << (COUNTER_BITS + 12) | 1);
    /// An id that no inode ever has: counters start at 2.
    pub const UNUSED: InodeId = InodeId(1);

    /// Like [`Self::UNUSED`], in a given slot.
    pub fn unused_in(slot: Slot) -> Self {
        Self(slot.id_bits() | Self::UNUSED.0)
    }

    /// The ID for which a worker gets new slices of this slot to rewrite old ones. No index names their files.
    pub fn for_rewrites(slot: Slot) -> Self {
        Self(62 << 58 | Self::unused_in(slot).0)
    }

    /// Returns `None` if a field is out of range.
    pub fn new(region: u8, kind: IdKind, slot: Slot, counter: u64) -> Option<Self> {
        if region >= 64 || counter > COUNTER_MASK || counter == 0 {
            return None;
        }
        Some(Self(u64::from(region) << 58 | (kind as u64) << 56 | slot.id_bits() | counter))
    }

    /// Validates an untrusted id.
    pub fn from_raw(raw: u64) -> Option<Self> {
        let has_slot = Slot::of_id(raw).0 != SLOTS;
        (has_slot && raw & COUNTER_MASK != 0).then_some(Self(raw))
    }

    pub fn raw(self) -> u64 {
        self.0
    }

    pub fn region(self) -> u8 {
        (self.0 >> 58) as u8
    }

    pub fn kind(self) -> IdKind {
        if (self.0 >> 56) & 1 == 1 { IdKind::Directory } else { IdKind::File }
    }

    pub fn counter(self) -> u64 {
        self.0 & COUNTER_MASK
    }

    /// The slot that allocated the id.
    pub fn birth_slot(self) -> Slot {
        Slot::of_id(self.0)
    }

    #[inline]
    pub fn volume(self) -> Option<VolumeId> {
        self.birth_slot().volume()
    }

    /// The slot where the inode lives.
    #[inline]
    pub fn slot(self) -> Slot {
        match self.kind() {
            IdKind::File => self.birth_slot(),
            IdKind::Directory if self.0 & VOLUME_BIT != 0 => self.birth_slot(),
            // Every access to a table computes this, so the hash must be cheap.
            IdKind::Directory => Slot(crate::random::mix(self.0 ^ SLOT_SALT) as u16 % SLOTS),
        }
    }
}

impl fmt::Debug for InodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.kind() == IdKind::Directory { 'd' } else { 'f' };
        write!(f, "{kind}{}", self.counter())?;
        if self.birth_slot().0 != 0 || self.region() != 0 {
            write!(f, "@{}.{}", self.region(), self.birth_slot().0)?;
        }
        Ok(())
    }
}

/// The number is that of `ls -i`.
impl fmt::Display for InodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "inode {}", self.0)
    }
}

/// Id of a slice, an immutable run of bytes. It has the layout of an inode id, with the kind and slot of
/// the file it was granted for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SliceId(u64);

impl SliceId {
    /// Returns `None` if a field is out of range.
    pub fn new(region: u8, slot: Slot, counter: u64) -> Option<Self> {
        InodeId::new(region, IdKind::File, slot, counter).map(|id| Self(id.0))
    }

    /// No slice of the slot has a lower id.
    pub fn first_in(slot: Slot) -> Self {
        Self(InodeId::unused_in(slot).0)
    }

    /// Validates an untrusted id.
    pub fn from_raw(raw: u64) -> Option<Self> {
        (InodeId::from_raw(raw)?.kind() == IdKind::File).then_some(Self(raw))
    }

    pub fn raw(self) -> u64 {
        self.0
    }

    pub fn region(self) -> u8 {
        (self.0 >> 58) as u8
    }

    pub fn slot(self) -> Slot {
        Slot::of_id(self.0)
    }

    pub fn counter(self) -> u64 {
        self.0 & COUNTER_MASK
    }

    /// Advances the id by `count`; ids of one grant are consecutive. Returns `None` if the counter overflows.
    pub fn plus(self, count: u64) -> Option<Self> {
        let counter = self.counter().checked_add(count)?;
        (counter <= COUNTER_MASK).then_some(Self(self.0 & !COUNTER_MASK | counter))
    }
}

impl fmt::Debug for SliceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "x{}", self.counter())?;
        if self.slot().0 != 0 || self.region() != 0 {
            write!(f, "@{}.{}", self.region(), self.slot().0)?;
        }
        Ok(())
    }
}

/// The names of parts on disk begin with this, so it can never change.
impl fmt::Display for SliceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// One stored part of a slice: a copy, or a data or parity part of its stripe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartId {
    pub slice: SliceId,
    pub index: u8,
}

impl fmt::Debug for PartId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}#{}", self.slice, self.index)
    }
}

impl fmt::Display for PartId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:02x}", self.slice, self.index)
    }
}

macro_rules! plain_id {
    ($($(#[$doc:meta])* $name:ident($prefix:literal, $noun:literal);)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub u64);

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($noun, "{}"), self.0)
            }
        }
    )*};
}

plain_id! {
    /// A cluster. Chosen randomly at format time, so that disks of other clusters can be rejected.
    ClusterId("cluster-", "cluster-");
    /// A server (a process with its disks). Assigned once by the operator or by `mooseng up`.
    ServerId("s", "server ");
    /// A Raft group.
    GroupId("g", "group ");
    /// One incarnation of a group member: Raft's node id, never 0. A server that lost synced state must
    /// rejoin under a new id.
    ReplicaId("r", "replica ");
    /// A mount's session, allocated by the group and never reused.
    SessionId("n", "session ");
}

impl ServerId {
    /// The numbers of buckets have this many bits below their highest. JavaScript still represents them exactly.
    const BUCKET_BITS: u32 = 52;

    /// The number of the bucket whose identity has this token. It does not reveal the token.
    pub fn of_bucket(token: &str) -> Self {
        let word = crate::random::first_word(blake3::hash(token.as_bytes()).as_bytes());
        Self(1 << Self::BUCKET_BITS | word >> (u64::BITS - Self::BUCKET_BITS))
    }

    /// Whether a part with this location is an object in a bucket. No disk has such a number.
    pub fn is_bucket(self) -> bool {
        self.0 >> Self::BUCKET_BITS == 1
    }
}

impl GroupId {
    /// The group that keeps the cluster's own tables. It is the first owner of the root directory's slot.
    pub const ROOT: GroupId = GroupId(1);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inode_id_fields_round_trip() {
        let slot = Slot::new(4095).unwrap();
        let id = InodeId::new(63, IdKind::File, slot, COUNTER_MASK).unwrap();
        assert_eq!((id.region(), id.kind(), id.slot(), id.counter()), (63, IdKind::File, slot, COUNTER_MASK));
        assert_eq!(InodeId::from_raw(id.raw()), Some(id));
        assert_eq!(InodeId::new(0, IdKind::File, slot, COUNTER_MASK + 1), None);
        assert_eq!(InodeId::new(64, IdKind::File, slot, 1), None);
    }

    #[test]
    fn invalid_raw_ids_are_rejected() {
        assert_eq!(InodeId::from_raw(0), None);
        assert_eq!(InodeId::from_raw(3 << 56 | 9), None);
    }

    /// These values are part of the disk format and must never change.
    #[test]
    fn the_layout_is_pinned() {
        assert_eq!(InodeId::ROOT.raw(), 0x0100_0000_0000_0001);
        assert_eq!(InodeId::ROOT.kind(), IdKind::Directory);
        let id = InodeId::new(2, IdKind::Directory, Slot::new(0xabc).unwrap(), 0x123).unwrap();
        assert_eq!(id.raw(), 0x09ab_c000_0000_0123);
        assert_eq!((InodeId::ROOT.slot().get(), id.slot().get()), PINNED_SLOTS);
    }

    #[test]
    fn slice_ids_use_the_file_id_layout() {
        let slot = Slot::new(0xabc).unwrap();
        let id = SliceId::new(2, slot, 0x123).unwrap();
        assert_eq!(id.raw(), 0x08ab_c000_0000_0123);
        assert_eq!((id.region(), id.slot(), id.counter()), (2, slot, 0x123));
        assert_eq!(SliceId::from_raw(id.raw()), Some(id));
        assert_eq!(SliceId::from_raw(InodeId::ROOT.raw()), None);
        assert_eq!((SliceId::from_raw(0), SliceId::new(0, slot, 0)), (None, None));
    }

    #[test]
    fn slices_granted_together_stay_in_their_slot() {
        let slot = Slot::new(7).unwrap();
        let id = SliceId::new(1, slot, COUNTER_MASK - 1).unwrap();
        assert_eq!(id.plus(1), SliceId::new(1, slot, COUNTER_MASK));
        assert_eq!((id.plus(2), id.plus(u64::MAX)), (None, None));
    }

    const PINNED_SLOTS: (u16, u16) = (1317, 2262);
}
