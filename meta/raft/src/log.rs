//! A replica's in-memory Raft log: the entries that are in the journal or about to be written to it. raft-rs
//! reads it; only [`super::replica::Replica`] and recovery write it.
//!
//! ```text
//!   durable state            entries
//!  |=============S|--------------------------------------|
//!           |base |  ...                            last |
//! ```
//!
//! `base` is the last compacted entry and `S` the last entry of the newest durable snapshot: `base <= S`.
//! This module does no I/O.

use super::members::Members;
use bytes::{Bytes, BytesMut};
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

/// Max size of a block that holds the data of consecutive entries.
const BLOCK_BYTES_MAX: usize = 64 << 10;
/// Larger data keep their own allocation.
const PACKED_BYTES_MAX: usize = 4 << 10;

/// A durable snapshot, as offered to other replicas.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Offer {
    pub index: u64,
    pub term: u64,
    pub conf_state: ConfState,
    /// What the receiver needs to fetch and check it.
    pub manifest: Bytes,
}

#[derive(Debug, Default)]
pub struct RaftLog {
    base: (u64, u64),
    entries: VecDeque<Entry>,
    /// The unused end of the newest block.
    block: BytesMut,
    pub hard_state: HardState,
    pub(crate) conf_state: ConfState,
    pub(crate) offer: Option<Offer>,
    /// Set when raft-rs asks for a snapshot and none is usable.
    wanted: AtomicBool,
}

impl RaftLog {
    pub fn new(base: (u64, u64), hard_state: HardState, members: &Members) -> Self {
        Self { base, hard_state, conf_state: members.conf_state(), ..Self::default() }
    }

    pub fn base(&self) -> u64 {
        self.base.0
    }

    pub fn last(&self) -> u64 {
        self.base.0 + self.entries.len() as u64
    }

    pub fn last_term(&self) -> u64 {
        self.entries.back().map_or(self.base.1, |entry| entry.term)
    }

    pub fn term_of(&self, index: u64) -> Option<u64> {
        if index == self.base.0 {
            return Some(self.base.1);
        }
        let offset = index.checked_sub(self.base.0 + 1)?;
        self.entries.get(offset as usize).map(|entry| entry.term)
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries.iter()
    }

    /// The entries after `index`, as far as they are not compacted.
    pub fn after(&self, index: u64) -> impl Iterator<Item = &Entry> {
        self.entries.range((index.clamp(self.base.0, self.last()) - self.base.0) as usize..)
    }

    /// Appends consecutive entries, first truncating the log at their start.
    pub fn append(&mut self, entries: Vec<Entry>) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.base.0, "entry {} is in the snapshot {:?}", first.index, self.base);
        assert!(first.index <= self.last() + 1, "entry {} leaves a gap after {}", first.index, self.last());
        self.entries.truncate((first.index - self.base.0 - 1) as usize);
        for mut entry in entries {
            (entry.context, entry.data) = (self.pack(entry.context), self.pack(entry.data));
            self.entries.push_back(entry);
        }
    }

    /// Moves small data into a shared block. Otherwise compacting a long log would leave a hole per entry all over
    /// the heap, and for seconds each allocation would miss the processor's cache. A short log uses small blocks.
    fn pack(&mut self, data: Bytes) -> Bytes {
        if !(1..=PACKED_BYTES_MAX).contains(&data.len()) {
            return data;
        }
        if self.block.capacity() < data.len() {
            self.block =
                BytesMut::with_capacity((data.len() * (self.entries.len() + 1)).min(BLOCK_BYTES_MAX));
        }
        self.block.extend_from_slice(&data);
        self.block.split().freeze()
    }

    /// Replaces all entries up to (index, term) with a snapshot. Later entries are kept only if the log
    /// contains that exact entry.
    pub fn install(&mut self, index: u64, term: u64) {
        if self.term_of(index) == Some(term) {
            self.compact(index);
            return;
        }
        self.entries.clear();
        self.base = (index, term);
    }

    /// Discards entries up to and including `index`, which must not be past the log end.
    pub fn compact(&mut self, index: u64) {
        if index <= self.base.0 {
            return;
        }
        let term = self.term_of(index).expect("the compaction index is in the log");
        self.entries.drain(..(index - self.base.0) as usize);
        self.base = (index, term);
    }

    /// Whether raft-rs has asked for an unavailable snapshot since the last call.
    pub fn take_wanted(&self) -> bool {
        self.wanted.swap(false, Ordering::Relaxed)
    }
}

impl Storage for RaftLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard_state.clone(), self.conf_state.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.base.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        if high > self.last() + 1 || low > high {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        let (start, end) = ((low - self.base.0 - 1) as usize, (high - self.base.0 - 1) as usize);
        let mut bytes = 0_u64;
        let mut batch = Vec::with_capacity((end - start).min(64));
        for entry in self.entries.range(start..end) {
            bytes += entry_bytes(entry);
            if bytes > bytes_max && !batch.is_empty() {
                break;
            }
            batch.push(entry.clone());
        }
        Ok(batch)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match self.term_of(index) {
            Some(term) => Ok(term),
            None if index < self.base.0 => Err(Error::Store(StorageError::Compacted)),
            None => Err(Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        // A snapshot is unusable for a replica that joined after it was taken.
        let usable = |offer: &&Offer| {
            offer.index >= request_index.max(self.base.0) && has_member(&offer.conf_state, to)
        };
        let Some(offer) = self.offer.as_ref().filter(usable) else {
            self.wanted.store(true, Ordering::Relaxed);
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        };
        let Offer { index, term, conf_state, manifest } = offer.clone();
        let metadata =
            SnapshotMetadata { index, term, conf_state: Some(conf_state).into(), ..Default::default() };
        Ok(Snapshot { data: manifest, metadata: Some(metadata).into(), ..Snapshot::default() })
    }
}

/// Is the replica a member of this configuration?
pub fn has_member(conf: &ConfState, replica: u64) -> bool {
    [conf.get_voters(), conf.get_learners(), conf.get_voters_outgoing()]
        .iter()
        .any(|list| list.contains(&replica))
}

/// The approximate size of an entry in a message.
pub fn entry_bytes(entry: &Entry) -> u64 {
    (entry.data.len() + entry.context.len() + 16) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::entry;

    fn log() -> RaftLog {
        let mut log = RaftLog::new((1, 1), HardState::default(), &Members::default());
        log.append((2..=6).map(|index| entry(index, 2)).collect());
        log
    }

    #[test]
    fn append_overwrites_conflicting_entries() {
        let mut log = log();
        log.append(vec![entry(4, 3)]);
        assert_eq!((log.last(), log.last_term(), log.term_of(3)), (4, 3, Some(2)));
    }

    #[test]
    fn small_entries_share_allocations_and_keep_their_data() {
        let data = |index: u64| Bytes::from(vec![index as u8; if index == 500 { 100_000 } else { 100 }]);
        let mut log = RaftLog::default();
        log.append((1..=1_000).map(|index| Entry { data: data(index), ..entry(index, 1) }).collect());
        assert!(log.iter().all(|entry| entry.data == data(entry.index)));
        let pairs = log.iter().zip(log.iter().skip(1));
        let gaps = pairs.filter(|(first, second)| first.data.as_ptr_range().end != second.data.as_ptr());
        assert!(gaps.count() < 20);
    }

    #[test]
    fn install_keeps_later_entries_only_if_the_log_matches() {
        let mut same = log();
        same.install(4, 2);
        assert_eq!((same.base(), same.last()), (4, 6));
        let mut other = log();
        other.install(4, 3);
        assert_eq!((other.base(), other.last(), other.last_term()), (4, 4, 3));
        let mut beyond = log();
        beyond.install(90, 2);
        assert_eq!((beyond.base(), beyond.last()), (90, 90));
    }

    #[test]
    fn unavailable_snapshot_is_reported_once() {
        let mut log = log();
        assert!(log.snapshot(0, 2).is_err());
        assert!(log.take_wanted() && !log.take_wanted());
        let conf_state = ConfState::from(([2], []));
        log.offer = Some(Offer { index: 3, term: 2, conf_state, manifest: Bytes::new() });
        assert!(log.snapshot(0, 3).is_err(), "a snapshot from before it joined");
        assert_eq!(log.snapshot(0, 2).unwrap().get_metadata().get_index(), 3);
        log.compact(4);
        assert!(log.snapshot(0, 2).is_err(), "a snapshot older than the log leaves a gap");
    }
}
