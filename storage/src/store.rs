//! The chunk store: stores the parts of slices. Each part has an ID, a checksum per leaf and a root hash over
//! the checksums, so that every read can be verified.
//!
//! Parts are immutable. Small parts are packed into segments with group commit (format: [`layout`]). A large
//! part has its own file, which gets its final name once it is durable (format: [`table`]). The index is
//! rebuilt from disk at each start ([`index`], [`opening`]). Mostly dead segments are compacted
//! ([`compaction`]). On a spinning disk nearly all parts count as small, and [`holes`] and [`table_cache`] are in use.
//!
//! A damaged part is quarantined and reported. Its data stays until it is deleted, and its intact leaves are
//! still served, because other copies may be damaged elsewhere. The store deletes parts only on request and
//! never decides by itself that one is garbage.

mod allocator;
mod compaction;
mod config;
mod deletion;
mod holes;
mod index;
mod large;
mod layout;
mod opening;
mod part_map;
mod planted;
mod quarantine;
mod reading;
mod replay;
mod scan;
mod scrub;
mod shared;
mod table;
mod table_cache;
mod writer;

#[cfg(test)]
mod tests;

pub use compaction::Compacted;
pub use config::StoreConfig;
pub use large::PartUpload;
pub use opening::OpenedStore;
pub use reading::{Health, PartRange};
pub use scan::Damage;
pub use scrub::ScrubPosition;

use crate::error::StorageError;
use allocator::StoreAllocatorJob;
use bytes::Bytes;
use futures::channel::mpsc::UnboundedSender;
use mooseng_core::checksum::{self, Root};
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{DiskError, DiskSpace};
use mooseng_core::id::{PartId, Slot};
use mooseng_core::parts_digest::PartsDigest;
use mooseng_core::plant;
use shared::{QueuedOp, StoreShared, WriteOp};
use std::sync::Arc;

type Result<T, E = StoreError> = std::result::Result<T, E>;

/// Why a store operation failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoreError {
    /// Nothing was stored. Deleting parts frees space.
    #[error("no space left for parts")]
    NoSpace,
    #[error("no such part")]
    Absent,
    /// The part exists but is corrupt or unreadable.
    #[error("the part is damaged")]
    Damaged,
    #[error("the part already exists with different contents")]
    Conflict,
    /// The part is being written or deleted, or the write queue is full. Retry later.
    #[error("busy: {0}")]
    Busy(&'static str),
    #[error("the data does not match its checksums")]
    Mismatch,
    /// The disk failed. After a failed write or sync, the server stops.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<DiskError> for StoreError {
    fn from(error: DiskError) -> Self {
        Self::Storage(error.into())
    }
}

/// Identifies a durably stored copy of a part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sealed {
    pub root: Root,
    /// Chosen at random each time the part is stored here; never 0.
    pub incarnation: u64,
}

/// A part in the inventory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartInfo {
    pub part: PartId,
    pub length: u32,
    pub incarnation: u64,
    pub content: ContentId,
    /// The part is quarantined.
    pub damaged: bool,
}

/// The result of storing, moving or deleting one part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteOutcome {
    Done,
    Absent,
    /// A different incarnation is stored and stays.
    Conflict,
}

pub type DeleteOutcome = WriteOutcome;

/// Totals for the whole store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StoreUsage {
    pub parts: u64,
    pub bytes: u64,
    pub damaged: u64,
    pub segments: u64,
}

/// Counts the syncs of batches, large parts and new segments since the store was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SyncCounts {
    begun: u64,
    pub ended: u64,
    /// The writer waits while a segment is prepared.
    awaits_segment: bool,
}

impl SyncCounts {
    /// Does a write wait for the disk?
    pub fn is_waiting(&self) -> bool {
        self.begun > self.ended || self.awaits_segment
    }
}

/// A handle to an open store. The store runs until the last handle is dropped and all queued writes have
/// finished.
#[derive(Clone)]
pub struct Store {
    shared: Arc<StoreShared>,
    queue: UnboundedSender<QueuedOp>,
    jobs: UnboundedSender<StoreAllocatorJob>,
}

impl Store {
    /// Stores a whole part and returns once it is durable. Idempotent: repeating the put with the same data
    /// returns the same result.
    pub async fn put(&self, part: PartId, content: ContentId, sums: Vec<u32>, data: Bytes) -> Result<Sealed> {
        if checksum::first_bad_leaf(part, 0, &data, &sums).is_some()
            || sums.len() != layout::leaf_count(data.len() as u32)
        {
            return Err(StoreError::Mismatch);
        }
        if data.len() > self.shared.config.small_bytes_max as usize {
            let upload = self.upload().await?;
            let length = data.len() as u32;
            upload.write(0, data).await?;
            return upload.seal(part, content, length, sums).await;
        }
        if let Some(sealed) = self.existing(part, content, data.len() as u32, &sums).await? {
            return Ok(sealed);
        }
        let root = checksum::root(part, data.len() as u64, &sums);
        let incarnation = self.shared.incarnation();
        let _reserved = self.shared.reserve(part)?;
        match self.submit(WriteOp::Put { part, content, incarnation, root, sums, data }).await? {
            WriteOutcome::Done => Ok(Sealed { root, incarnation }),
            WriteOutcome::Absent | WriteOutcome::Conflict => {
                Err(StoreError::Busy("a concurrent request stored the part"))
            }
        }
    }

    /// Returns the stored part if it has these checksums. Deletes a damaged copy so that it can be replaced.
    async fn existing(
        &self,
        part: PartId,
        content: ContentId,
        length: u32,
        sums: &[u32],
    ) -> Result<Option<Sealed>> {
        // If damage has hit its tombstone, a deleted part returns with a hole behind intact checksums.
        if self.shared.config.punches(length) {
            self.verify(part).await?;
        }
        let Some(entry) = self.shared.entry(part)? else { return Ok(None) };
        if !entry.damaged {
            let stored = self.sums(part, &entry).await;
            if entry.holds(content, length) && stored.as_deref() == Ok(sums) {
                let root = checksum::root(part, u64::from(length), sums);
                return Ok(Some(Sealed { root, incarnation: entry.incarnation }));
            }
            // Unreadable checksums do not prove a conflict, so the part is replaced.
            if stored != Err(StoreError::Damaged) && self.verify(part).await? == Health::Good {
                // A conflict needs checksums that were read from the verified copy.
                let is_same_copy = self.shared.entry(part)?.is_some_and(|now| now.is_same(&entry));
                let is_conflict = match stored {
                    Ok(_) => plant!("replaced-part-taken-for-conflict", is_same_copy, true),
                    Err(_) => plant!("moved-part-taken-for-conflict", false, true),
                };
                if !is_conflict {
                    return Err(StoreError::Busy("the stored part could not be compared"));
                }
                return Err(StoreError::Conflict);
            }
        }
        self.delete(&[(part, entry.incarnation)]).await?;
        Ok(None)
    }

    /// Returns the stored part if it has this content ID and length, and passes verification.
    pub async fn find_intact(&self, part: PartId, content: ContentId, length: u32) -> Result<Option<Sealed>> {
        for _ in 0..reading::LOOKUPS_MAX {
            match self.try_find_intact(part, content, length).await {
                Err(StoreError::Absent) => {}
                found => return found,
            }
        }
        Err(StoreError::Busy("the part is being moved by compaction"))
    }

    /// Fails with `Absent` if the part's file is removed after the verification.
    async fn try_find_intact(&self, part: PartId, content: ContentId, length: u32) -> Result<Option<Sealed>> {
        if self.shared.entry(part)?.is_none_or(|entry| !entry.holds(content, length))
            || self.verify(part).await? != Health::Good
        {
            return Ok(None);
        }
        let Some(entry) = self.shared.entry(part)? else { return Ok(None) };
        // The part may have been replaced during its verification.
        if !entry.holds(content, length) {
            return Ok(None);
        }
        let sums = self.sums(part, &entry).await?;
        let root = checksum::root(part, u64::from(length), &sums);
        Ok(Some(Sealed { root, incarnation: entry.incarnation }))
    }

    /// Returns up to `limit` parts after `after`, and whether this is the last page.
    pub fn inventory(&self, after: Option<PartId>, limit: usize) -> (Vec<PartInfo>, bool) {
        let (page, complete) = self.shared.lock().index.page(after, limit);
        let stored = page.into_iter().map(|(part, entry)| entry.info(part));
        (stored.collect(), complete)
    }

    /// Like [`Self::inventory`], for the parts of one slot.
    pub fn inventory_in(&self, slot: Slot, after: Option<PartId>, limit: usize) -> (Vec<PartInfo>, bool) {
        let (page, complete) = self.shared.lock().index.page_in(slot, after, limit);
        (page.into_iter().map(|(part, entry)| entry.info(part)).collect(), complete)
    }

    /// The digest of each slot that has parts here.
    pub fn digests(&self) -> Vec<(Slot, PartsDigest)> {
        self.shared.lock().index.digests()
    }

    /// Returns up to `limit` quarantined parts whose sequence number is above `after`, with that number.
    /// The store numbers parts as it quarantines them, starting at 1 each time it is opened.
    pub fn quarantined_since(&self, after: u64, limit: usize) -> Vec<(u64, PartId)> {
        self.shared.lock().index.quarantine.since(after, limit)
    }

    /// Waits for the end of a put or a deletion of the part that is in progress.
    pub async fn wait_for_change(&self, part: PartId) {
        if let Some(ended) = self.shared.watch_reservation(part) {
            let _ = ended.await;
        }
    }

    pub fn info(&self, part: PartId) -> Option<PartInfo> {
        self.shared.lock().index.get(part).map(|entry| entry.info(part))
    }

    pub fn is_quarantined(&self, part: PartId) -> bool {
        self.shared.lock().index.get(part).is_some_and(|entry| entry.damaged)
    }

    pub fn usage(&self) -> StoreUsage {
        let state = self.shared.lock();
        let index = &state.index;
        StoreUsage {
            parts: index.len() as u64,
            bytes: index.bytes,
            damaged: index.quarantine.len(),
            segments: index.segments() as u64,
        }
    }

    pub fn syncs(&self) -> SyncCounts {
        self.shared.lock().syncs
    }

    /// Total and free bytes of the whole disk.
    pub async fn space(&self) -> Result<DiskSpace> {
        Ok(self.shared.env.disk().space().await?)
    }

    /// Queues an operation for the writer and waits until it is durable.
    async fn submit(&self, op: WriteOp) -> Result<WriteOutcome> {
        self.shared.push(&self.queue, op)?.await.unwrap_or_else(|_| Err(self.shared.stopped_error()))
    }
}
