//! The lists in which the root group's leader describes the disks to mounts, workers and the other groups.
//!
//! A caller sends the hashes of its lists, and gets only those that differ. No list changes while all disks work and
//! have space, so periodic messages do not grow with the number of disks.

mod pools;

pub use pools::{pool_spaces, space_of};

use crate::buckets::ListedBuckets;
use crate::proto::cluster::{DiskListChanges, DiskListHashes};
use bytes::Bytes;
use mooseng_core::class::Classes;
use mooseng_core::codec::Field;
use mooseng_core::env::Address;
use mooseng_core::id::ServerId;
use mooseng_core::label::{DiskKind, Labels};
use mooseng_core::random::first_word;
use mooseng_core::setting::Drain;
use mooseng_core::{fields, plant};
use std::collections::BTreeMap;
use std::sync::Arc;

/// All that a writer needs to place a slice.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DiskTable {
    pub disks: BTreeMap<ServerId, ListedDisk>,
    pub buckets: ListedBuckets,
    pub classes: Classes,
    pub has_default_key: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedDisk {
    pub process: ServerId,
    pub address: Address,
    pub rack: String,
    pub kind: DiskKind,
    pub labels: Labels,
    /// Its size in bytes; 0 if it has not reported to this leader.
    pub total: u64,
    /// Disks with the same value share their space; 0: unknown.
    pub file_system: u64,
}

/// How a disk differs from a live one in normal service with space to spare.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskException {
    /// A lost disk is also silent.
    pub is_silent: bool,
    pub is_lost: bool,
    /// A lower bound of its free bytes, which changes only at the thresholds of placement.
    pub free: Option<u64>,
    pub drain: Drain,
    /// The rest of its maintenance period according to the log, or 0.
    pub maintenance_ms: u64,
    /// The log index at which it was sealed for its retirement, or 0.
    pub sealed: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Incarnations {
    /// Of the disks that have reported to this leader.
    pub heard: BTreeMap<ServerId, u64>,
    pub retired: Vec<ServerId>,
}

fields!(struct DiskTable { disks, buckets, classes, has_default_key });
fields!(struct ListedDisk { process, address, rack, kind, labels, total, file_system });
fields!(struct DiskException { is_silent, is_lost, free, drain, maintenance_ms, sealed });
fields!(struct Incarnations { heard, retired });

/// A list with its hash. Only the leader keeps the encoding.
#[derive(Clone, Debug, Default)]
pub struct HashedList<T> {
    pub value: Arc<T>,
    hash: u64,
    encoded: Bytes,
}

fn hash_of(encoded: &[u8]) -> u64 {
    first_word(blake3::hash(encoded).as_bytes())
}

impl<T: Field + PartialEq> HashedList<T> {
    /// Encodes the value, if it has changed.
    pub fn set(&mut self, value: T) {
        if self.encoded.is_empty() || *self.value != value {
            let encoded = value.to_bytes();
            *self = Self { value: Arc::new(value), hash: hash_of(&encoded), encoded };
        }
    }

    fn unless_known(&self, hash: u64) -> Bytes {
        let is_known = plant!("disk-lists-sent-every-time", hash == self.hash, false);
        if is_known { Bytes::new() } else { self.encoded.clone() }
    }

    fn update(&mut self, encoded: &[u8]) -> Result<(), &'static str> {
        if !encoded.is_empty() {
            let value = Arc::new(T::from_report(encoded)?);
            *self = Self { value, hash: hash_of(encoded), encoded: Bytes::new() };
        }
        Ok(())
    }
}

/// Clones share the lists.
#[derive(Clone, Debug, Default)]
pub struct DiskLists {
    pub table: HashedList<DiskTable>,
    pub exceptions: HashedList<BTreeMap<ServerId, DiskException>>,
    pub incarnations: HashedList<Incarnations>,
}

impl DiskLists {
    pub fn hashes(&self) -> DiskListHashes {
        DiskListHashes {
            table: self.table.hash,
            exceptions: self.exceptions.hash,
            incarnations: self.incarnations.hash,
        }
    }

    /// The leader's reply to a caller with these hashes.
    pub fn changes_since(&self, known: DiskListHashes) -> DiskListChanges {
        DiskListChanges {
            table: self.table.unless_known(known.table),
            exceptions: self.exceptions.unless_known(known.exceptions),
            incarnations: self.incarnations.unless_known(known.incarnations),
        }
    }

    /// Applies the reply to a request with the hashes of these very lists. The error names the invalid field.
    pub fn updated(mut self, changes: Option<&DiskListChanges>) -> Result<Self, &'static str> {
        let changes = changes.ok_or("lists")?;
        self.table.update(&changes.table)?;
        self.exceptions.update(&changes.exceptions)?;
        self.incarnations.update(&changes.incarnations)?;
        Ok(self)
    }

    pub fn disks(&self) -> impl Iterator<Item = (ServerId, &ListedDisk, DiskException)> {
        let disks = self.table.value.disks.iter();
        disks.map(|(server, disk)| {
            (*server, disk, self.exceptions.value.get(server).copied().unwrap_or_default())
        })
    }
}
