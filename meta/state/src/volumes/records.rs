//! The ordered records of a volume, in one table of its slot. Hashes, images and moves do not look into them.
//!
//! ```text
//!   first byte of the key   owner                    in a resync
//!   0x01 - 0x0f             the member               kept
//!   0x10 - 0x6f             its log, merge rules     copied from the source
//!   0x70 - 0x7f             this module              copied from the source
//!   0x80 - 0x8f             this module              deleted
//!   0x90 - 0xff             this module              kept
//! ```

use super::key::RecordKey;
use super::{View, Volume};
use crate::{Field, fields};
use bytes::Bytes;
use mooseng_core::id::Slot;
use mooseng_meta_store::keyed_records;
use mooseng_volume::{Records, RecordsMut};
use std::ops::Range;

/// A value is stored in parts of this length, and ends with a shorter one. So each fits into a record of an image.
pub(super) const PART_BYTES: usize = 32 << 10;
pub(super) const SHARED_TABLES: Range<u8> = 0x10..0x80;

/// A record's key, and the number of a part of its value.
pub(super) type PartKey = (RecordKey, u32);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RecordPart(pub(super) Bytes);

fields!(struct RecordPart { 0 });
keyed_records! { 200 => RecordPart: (Slot, (RecordKey, u32)), }

/// The first byte of a key. Big-endian numbers of 64 bits follow, which each comment names first.
#[derive(Clone, Copy)]
pub(super) enum Table {
    /// Version: the write that made it.
    Versions = 0x70,
    /// Directory: the one that takes its calls.
    Aliases = 0x71,
    /// Region: the highest counter in its merged ids.
    Counters = 0x72,
    /// Region, session, sequence: the outcome of a forwarded request.
    Replies = 0x73,
    /// Region, session, range of sequences: the low water mark.
    LowWaters = 0x74,
    /// Region, session: the round in which it has ended. Its late requests are ignored.
    Ended = 0x75,
    /// Region: the position of the last change that has dropped its locks.
    LockDrops = 0x76,
    /// Unnamed file: the forwarded request that created it.
    Openers = 0x77,
    /// One record: the latest takeovers by force, oldest first.
    Forced = 0x78,
    /// The complement of the number of a takeover, so that the latest is first: its epoch.
    Takeovers = 0x79,
    /// Region: how many of its sessions have ended.
    EndCounts = 0x7a,
    /// Space: it has remote bytes that a full member must fetch.
    Unfilled = 0x80,
    /// Orphan: the logged change that removed it, and its bytes.
    Pins = 0x81,
    /// Version: when a payload last grew whose change is not merged yet.
    Awaited = 0x82,
    /// Orphan: its attributes and size before this region changed it.
    Originals = 0x83,
    /// File: its count of replacements.
    Replacements = 0x84,
    /// Version: the source of the resync has not merged it.
    UnsentVersions = 0x85,
    /// Region: like `Counters`, at the source of the resync.
    SourceCounters = 0x86,
    /// Unnamed file: it was closed here, and the home has not discarded it yet.
    Discards = 0x87,
    /// Inode: the links beyond its own count.
    SurplusLinks = 0x88,
    /// Unwritten file whose id was reserved, and used after a higher one: the change that created it.
    LateCreates = 0x89,
    /// One record: the changes that the source of the resync has, too.
    SourceVector = 0x8a,
    /// Orphan: it was removed as a duplicate, and not by a user.
    Duplicates = 0x8b,
    /// File of the old copy, while that is pruned: another file has taken one of its names.
    Superseded = 0x8c,
    /// File, session: the writes that the session's mapped pages lack.
    MissedWrites = 0x8f,
    /// A [`Number`].
    Numbers = 0x90,
    /// Space, end of a range: where the held file has that range.
    Runs = 0x91,
    /// Inode: what it was before the resync.
    Previous = 0x92,
    /// Orphan: a resync has saved it.
    Saved = 0x93,
    /// Session, sequence: a request for the home.
    Outbox = 0x94,
    /// Session: other regions may have its locks or replies.
    Sessions = 0x95,
    /// Session: it has ended, and the home has not logged that yet.
    Closed = 0x96,
    /// Session: its lock epoch, which is the position in the slot's log at which it has last lost its locks.
    LockEpochs = 0x97,
    /// One record: what the member was before its unfinished resync.
    OldMember = 0xa0,
    /// Number of a piece: some items of that member's image.
    OldPieces = 0xa1,
    /// Position in the queue: some steps.
    Steps = 0xff,
}

/// The regional numbers of a volume. Each begins as 0.
#[derive(Clone, Copy)]
pub(super) enum Number {
    /// The overwritten and deleted bytes that the change log needs.
    HeldBytes = 1,
    /// The highest count of replacements of any file, and the lowest.
    ReplacementsMax = 2,
    ReplacementsMin = 3,
    /// Above the `version` field of each removed inode that may return.
    FirstInodeVersion = 4,
    RemoteSlice = 5,
    /// The last image that was loaded completely.
    Image = 6,
    ResyncedAt = 7,
    /// 1 while a resync has not loaded the whole tree.
    IsTreePartial = 8,
    /// 1 while a resync has not fetched all bytes.
    IsDataPartial = 9,
    /// The records in [`Table::Saved`].
    Saved = 10,
    /// With a home, the wall time since which the held bytes exceed their limit, or 0.
    ExcessSince = 18,
    /// The part of the held bytes that is in [`Table::Pins`].
    RemovedBytes = 19,
    DeposedAt = 20,
    /// 1 if the next merge needs the recall of all leases. Finding that out can take longer than a gateway waits.
    RecallsAll = 21,
    /// 1 if the running resync is pruned.
    IsPruned = 22,
    /// The snapshot number at the last resync.
    ResyncedSnapshot = 23,
}

fn key_of(table: Table, numbers: &[u64]) -> Vec<u8> {
    std::iter::once(table as u8).chain(numbers.iter().flat_map(|number| number.to_be_bytes())).collect()
}

impl<'a> View<'a> {
    /// The first stored part from `key` on.
    pub(super) fn part_from(self, key: PartKey) -> Option<(&'a PartKey, &'a Bytes)> {
        let slot = self.id.slot();
        let ((_, found), part) = self.state.volumes.volume_parts.partition(slot)?.first_from(&(slot, key))?;
        Some((found, &part.0))
    }

    fn value(self, key: &RecordKey, first: &Bytes) -> Bytes {
        if first.len() < PART_BYTES {
            return first.clone();
        }
        let part = |number| self.state.volumes.volume_parts.get(&(self.id.slot(), (key.clone(), number)));
        Vec::from_iter((0..u32::MAX).map_while(part).map(|part| &part.0[..])).concat().into()
    }

    /// A record that does not decode counts as missing.
    pub(super) fn get<T: Field>(self, table: Table, numbers: &[u64]) -> Option<T> {
        T::from_bytes(&self.record(&key_of(table, numbers))?).ok()
    }

    /// Does any key begin with these numbers?
    pub(super) fn has(self, table: Table, numbers: &[u64]) -> bool {
        let prefix = key_of(table, numbers);
        self.part_from((RecordKey::new(&prefix), 0))
            .is_some_and(|((key, _), _)| key.with_bytes(|key| key.starts_with(&prefix)))
    }

    /// The records whose keys have `prefix` and then a number from `first` on, each with that number.
    pub(super) fn scan<T: Field>(
        self,
        table: Table,
        prefix: &[u64],
        first: u64,
    ) -> impl Iterator<Item = (u64, T)> + use<'a, T> {
        let prefix = key_of(table, prefix);
        let mut next = [&prefix[..], &first.to_be_bytes()[..]].concat();
        std::iter::from_fn(move || {
            loop {
                let (key, value) = self.record_from(&next)?;
                let rest = key.strip_prefix(&prefix[..])?;
                next = [&key[..], &[0_u8][..]].concat();
                if let Some(number) = rest.first_chunk::<8>()
                    && let Ok(value) = T::from_bytes(&value)
                {
                    return Some((u64::from_be_bytes(*number), value));
                }
            }
        })
    }

    /// The members of a table that is a set of numbers.
    pub(super) fn members(self, table: Table) -> impl Iterator<Item = u64> + use<'a> {
        self.scan::<()>(table, &[], 0).map(|(number, ())| number)
    }

    pub(super) fn number(self, number: Number) -> u64 {
        self.get(Table::Numbers, &[number as u64]).unwrap_or(0)
    }
}

impl Volume<'_> {
    pub(super) fn set<T: Field>(&mut self, table: Table, numbers: &[u64], value: &T) {
        self.set_record(&key_of(table, numbers), Some(value.to_bytes()));
    }

    pub(super) fn remove(&mut self, table: Table, numbers: &[u64]) {
        self.set_record(&key_of(table, numbers), None);
    }

    /// Removes the records whose keys have `prefix` and then a number in `range`.
    pub(super) fn remove_range(&mut self, table: Table, prefix: &[u64], range: Range<u64>) {
        let [start, end] =
            [range.start, range.end].map(|last| key_of(table, &[prefix, &[last][..]].concat()));
        while self.remove_first(&start, &end) {}
    }

    /// Removes the first stored part between two keys. Returns whether there was one.
    pub(super) fn remove_first(&mut self, start: &[u8], end: &[u8]) -> bool {
        let first = self.view().part_from((RecordKey::new(start), 0)).map(|(key, _)| key.clone());
        let Some(key) = first.filter(|(key, _)| *key < RecordKey::new(end)) else { return false };
        self.state.volumes.volume_parts.remove(&(self.id.slot(), key)).is_some()
    }

    pub(super) fn change_number(&mut self, number: Number, change: impl FnOnce(u64) -> u64) -> u64 {
        let value = change(self.view().number(number));
        self.set_number(number, value);
        value
    }

    pub(super) fn set_number(&mut self, number: Number, value: u64) {
        self.set(Table::Numbers, &[number as u64], &value);
    }
}

impl Records for View<'_> {
    fn record(&self, key: &[u8]) -> Option<Bytes> {
        let key = (self.id.slot(), (RecordKey::new(key), 0));
        let first = self.state.volumes.volume_parts.get(&key)?;
        Some(self.value(&key.1.0, &first.0))
    }

    fn record_from(&self, key: &[u8]) -> Option<(Bytes, Bytes)> {
        let ((found, _), first) = self.part_from((RecordKey::new(key), 0))?;
        Some((found.with_bytes(Bytes::copy_from_slice), self.value(found, first)))
    }
}

impl Records for Volume<'_> {
    fn record(&self, key: &[u8]) -> Option<Bytes> {
        self.view().record(key)
    }

    fn record_from(&self, key: &[u8]) -> Option<(Bytes, Bytes)> {
        self.view().record_from(key)
    }
}

impl RecordsMut for Volume<'_> {
    fn set_record(&mut self, key: &[u8], value: Option<Bytes>) {
        let key = RecordKey::new(key);
        let mut rest = value.as_deref();
        for number in 0..u32::MAX {
            let key = (self.id.slot(), (key.clone(), number));
            // A copy has no spare capacity, and keeps no log entry in memory.
            let before = match rest.map(|rest| Bytes::copy_from_slice(&rest[..rest.len().min(PART_BYTES)])) {
                Some(part) => self.state.volumes.volume_parts.insert(key, RecordPart(part)),
                None => self.state.volumes.volume_parts.remove(&key),
            };
            rest = rest.and_then(|rest| rest.get(PART_BYTES..));
            if rest.is_none() && before.is_none_or(|part| part.0.len() < PART_BYTES) {
                return;
            }
        }
    }
}
