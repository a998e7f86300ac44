//! The keys of this crate's records, and typed reads. A resync copies the records, so they are untrusted.

use crate::order::Dot;
use crate::{Result, malformed};
use mooseng_core::codec::Field;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Name;
use mooseng_volume::Records;

/// The first byte of a key. The tables from `Due` on are history: they are empty when all changes are stable.
#[derive(Clone, Copy)]
pub(crate) enum Table {
    Summary = 0x30,
    Files,
    Links,
    Directories,
    Stays,
    Claims,
    Conflicts,
    /// Outcomes of conflicts because of which a local operation can have further effects.
    Contested,
    Due = 0x40,
    Versions,
    Successors,
    RemovedLinks,
    Moves,
    RemovedNodes,
    EndedClaims,
    /// For each directory, the changes that ended its claims.
    Ends,
    /// For each name, all that the changes which ended its claims knew.
    KnownAtEnds,
    Registers,
    Times,
    Writers,
    Privileges,
    /// The versions at which a file ends, or goes on in another run.
    RunExits,
    /// The rest of a merge that takes several passes.
    Unfinished,
}

impl Table {
    pub(crate) fn key(self) -> Key {
        let mut bytes = Vec::with_capacity(96);
        bytes.push(self as u8);
        Key(bytes)
    }

    pub(crate) fn of(self, inode: InodeId) -> Key {
        self.key().inode(inode)
    }
}

/// A key, or the start of several.
#[derive(Clone)]
pub(crate) struct Key(pub(crate) Vec<u8>);

impl Key {
    pub(crate) fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn number(self, number: u64) -> Self {
        self.bytes(&number.to_be_bytes())
    }

    pub(crate) fn inode(self, inode: InodeId) -> Self {
        self.number(inode.raw())
    }

    pub(crate) fn name(self, name: &Name) -> Self {
        self.bytes(name.as_bytes()).bytes(&[0])
    }

    pub(crate) fn oldest_first(self, dot: Dot) -> Self {
        self.number(dot.stamp.0).number(dot.member.0)
    }

    pub(crate) fn newest_first(self, dot: Dot) -> Self {
        self.number(!dot.stamp.0).number(!dot.member.0)
    }

    /// The lowest key above this one.
    pub(crate) fn successor(self) -> Self {
        self.bytes(&[0])
    }

    pub(crate) fn is_history(&self) -> bool {
        self.0.first().is_some_and(|table| *table >= Table::Due as u8)
    }
}

pub(crate) fn get<T: Field>(records: &dyn Records, key: &Key) -> Result<Option<T>> {
    records.record(&key.0).map(|value| T::from_bytes(&value).map_err(malformed)).transpose()
}

/// The first record at or after `start` whose key begins with `prefix`.
pub(crate) fn seek<T: Field>(records: &dyn Records, prefix: &Key, start: &Key) -> Result<Option<(Key, T)>> {
    match records.record_from(&start.0) {
        Some((key, value)) if key.starts_with(&prefix.0) => {
            Ok(Some((Key(key.to_vec()), T::from_bytes(&value).map_err(malformed)?)))
        }
        _ => Ok(None),
    }
}

pub(crate) fn first<T: Field>(records: &dyn Records, prefix: &Key) -> Result<Option<T>> {
    Ok(seek::<T>(records, prefix, prefix)?.map(|(_, value)| value))
}

pub(crate) fn has_any(records: &dyn Records, prefix: &Key) -> bool {
    records.record_from(&prefix.0).is_some_and(|(key, _)| key.starts_with(&prefix.0))
}
