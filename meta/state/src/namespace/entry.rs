//! A directory entry: 32 bytes plus a 16-byte key. Names longer than 21 bytes are allocated separately.
//!
//! ```text
//!   key     directory (64 bits), cookie (63 bits)
//!   cookie  hash of the name (`name_hash_bits`), then a number from 1 that distinguishes equal hashes
//! ```
//!
//! One index serves both lookups, by hash, and listings, in cookie order. An entry keeps its cookie as long
//! as it exists, so a listing that resumes after a cookie neither skips nor repeats it. No cookie is 0.

use crate::{Field, Reader, Sink, fields};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{FileKind, Name};
use mooseng_meta_store::{keyed_records, slot_keys};
use std::ops::RangeInclusive;

const COOKIE_BITS: u32 = 63;
const SHORT_BYTES: usize = 21;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct EntryKey {
    pub directory: InodeId,
    pub(crate) cookie: u64,
}

/// A name, and the id and kind of its inode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EntryRecord {
    Short { kind: FileKind, length: u8, name: [u8; SHORT_BYTES], inode: InodeId },
    Long { kind: FileKind, name: Box<[u8]>, inode: InodeId },
}

const _: () = assert!(size_of::<Option<(EntryKey, EntryRecord)>>() == 48);

/// The key of a name's existing entry, or the key that a new entry would get.
pub(crate) enum EntryLookup {
    Taken(EntryKey, InodeId),
    Free(EntryKey),
    /// All cookies for this hash are in use.
    Full,
}

/// The cookies a name may have.
pub(crate) fn bucket(name: &[u8], hash_bits: u32) -> RangeInclusive<u64> {
    assert!(hash_bits < COOKIE_BITS, "some bits must remain to distinguish equal hashes");
    let hash = blake3::hash(name);
    let word = u64::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]));
    let others = (1 << (COOKIE_BITS - hash_bits)) - 1;
    let first = (word >> 1) & !others;
    first + 1..=first | others
}

impl EntryRecord {
    pub(crate) fn new(name: &Name, inode: InodeId, kind: FileKind) -> Self {
        let bytes = name.as_bytes();
        if bytes.len() > SHORT_BYTES {
            return Self::Long { kind, name: bytes.into(), inode };
        }
        let mut name = [0; SHORT_BYTES];
        name[..bytes.len()].copy_from_slice(bytes);
        Self::Short { kind, length: bytes.len() as u8, name, inode }
    }

    pub fn name(&self) -> &[u8] {
        match self {
            Self::Short { length, name, .. } => &name[..usize::from(*length)],
            Self::Long { name, .. } => name,
        }
    }

    pub fn inode(&self) -> InodeId {
        match self {
            Self::Short { inode, .. } | Self::Long { inode, .. } => *inode,
        }
    }

    pub fn kind(&self) -> FileKind {
        match self {
            Self::Short { kind, .. } | Self::Long { kind, .. } => *kind,
        }
    }
}

slot_keys! { EntryKey: |key| key.directory.slot(); }
fields!(closed struct EntryKey { directory, cookie } where |key| key.cookie != 0 && key.cookie >> COOKIE_BITS == 0);
keyed_records! { 2 => EntryRecord: EntryKey, }

impl Field for EntryRecord {
    fn write<S: Sink>(&self, sink: &mut S) {
        self.inode().write(sink);
        self.kind().write(sink);
        sink.bytes(self.name());
        sink.end();
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        let (inode, kind) = <(InodeId, FileKind)>::read(reader)?;
        let name = Name::read(reader)?;
        reader.end()?;
        if kind.fits(inode) { Ok(Self::new(&name, inode, kind)) } else { Err("file kind") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_every_length_round_trip() {
        for length in [1, 20, 21, 22, 255] {
            let bytes = vec![b'n'; length];
            let entry =
                EntryRecord::new(&Name::new(bytes.clone()).unwrap(), InodeId::ROOT, FileKind::Directory);
            assert_eq!((entry.name(), entry.inode()), (&bytes[..], InodeId::ROOT));
            let file = InodeId::from_raw(9).unwrap();
            let entry = EntryRecord::new(&Name::new(bytes.clone()).unwrap(), file, FileKind::Fifo);
            assert_eq!((entry.name(), entry.inode(), entry.kind()), (&bytes[..], file, FileKind::Fifo));
        }
    }

    #[test]
    fn cookies_are_never_zero_and_fit_a_signed_offset() {
        for bits in [0, 1, 7, 55, 60] {
            for name in [&b"a"[..], b"b", b"some name"] {
                let bucket = bucket(name, bits);
                assert!(*bucket.start() > 0 && *bucket.end() <= i64::MAX as u64 && !bucket.is_empty());
                assert_eq!(bucket.end() - bucket.start() + 2, 1 << (63 - bits));
            }
        }
    }
}
