//! Reads and verifies parts.

use super::index::{IndexEntry, Location};
use super::layout::{area_bytes, leaf_count};
use super::shared::large_file;
use super::{Result, Store, StoreError};
use bytes::{Bytes, BytesMut};
use mooseng_core::checksum::{decode_checksums, first_bad_leaf, leaf, root};
use mooseng_core::class::LEAF_BYTES;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{Body, DiskError, File};
use mooseng_core::id::PartId;
use mooseng_core::{limit, plant, probe};
use std::sync::Arc;

/// Bytes verified at once. A multiple of the leaf size.
const VERIFY_BYTES: u32 = 1 << 20;
/// Max attempts to open a part that compaction keeps moving.
pub(super) const LOOKUPS_MAX: usize = 4;

/// A range of a part.
#[derive(Clone, Debug)]
pub struct PartRange<Data = Body> {
    pub content: ContentId,
    pub part_length: u32,
    /// The checksum of each leaf in the range.
    pub sums: Vec<u32>,
    /// Whole leaves, except at the end of the part. They are sent directly from disk, unless the part is
    /// quarantined or its deletion would punch a hole.
    pub data: Data,
}

/// The result of verifying a part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Health {
    Good,
    /// The part is damaged and now quarantined.
    Bad,
    Absent,
}

/// A part's open file, with the offsets of its data and checksums. Failed reads quarantine the part.
struct OpenPart<'a> {
    store: &'a Store,
    part: PartId,
    entry: IndexEntry,
    file: Arc<dyn File>,
    data_at: u64,
    sums_at: u64,
}

impl Store {
    /// Reads the leaves that a range touches. `offset` must be leaf-aligned. Readers verify each leaf, so a
    /// damaged part is served too, if any leaf of the range is intact.
    pub async fn read(&self, part: PartId, offset: u32, length: u32) -> Result<PartRange> {
        self.read_range(part, offset, length, false).await
    }

    /// Like [`Self::read`]. With `copies` it returns no extent, so sending the data cannot wait for the disk, or
    /// fail because of it.
    pub async fn read_range(
        &self,
        part: PartId,
        offset: u32,
        length: u32,
        copies: bool,
    ) -> Result<PartRange> {
        let open = self.find(part).await?;
        let (end, sums) = open.sums_of_range(offset, length).await?;
        let data = if sums.is_empty() {
            Body::Empty
        } else if open.entry.damaged {
            Body::Bytes(open.read_leaves(offset / LEAF_BYTES, &sums).await?)
        } else if copies || self.shared.config.punches(open.entry.length) {
            // The bytes of an extent must never change.
            match open.data(offset, end - offset).await {
                Err(StoreError::Damaged) => Body::Bytes(open.read_leaves(offset / LEAF_BYTES, &sums).await?),
                data => Body::Checksummed(data?),
            }
        } else {
            let extent = open.file.extent(open.data_at + u64::from(offset), u64::from(end - offset)).await;
            Body::Extent(extent.map_err(|error| open.unreadable(&error))?)
        };
        Ok(PartRange { content: open.entry.content, part_length: open.entry.length, sums, data })
    }

    /// Reads the leaves that a short range touches into memory, with their checksums. Does not verify them.
    pub async fn read_bytes(&self, part: PartId, offset: u32, length: u32) -> Result<PartRange<Bytes>> {
        let open = self.find_undamaged(part).await?;
        let (end, sums) = open.sums_of_range(offset, length).await?;
        let data = open.data(offset, end - offset).await?;
        Ok(PartRange { content: open.entry.content, part_length: open.entry.length, sums, data })
    }

    /// Reads and verifies a whole part, and returns it with its checksums. Fails if it is quarantined.
    pub async fn read_whole(&self, part: PartId) -> Result<(Bytes, Vec<u32>)> {
        let open = self.find_undamaged(part).await?;
        let sums = open.sums().await?;
        let data = open.data(0, open.entry.length).await?;
        if first_bad_leaf(part, 0, &data, &sums).is_some() {
            return Err(open.quarantine("does not match its checksums"));
        }
        Ok((data, sums))
    }

    /// Reads a small part's data and checksums without verifying them.
    pub(super) async fn raw(&self, part: PartId, entry: &IndexEntry) -> Result<(Bytes, Vec<u32>)> {
        let open = self.open_part(part, entry).await?;
        let area = open.read_exact(open.sums_at, area_bytes(entry.length)).await?;
        let (sums, data) = area.split_at(leaf_count(entry.length) * 4);
        Ok((area.slice_ref(data), decode_checksums(sums)))
    }

    /// Verifies a whole part and quarantines it if it is damaged. Releases a quarantined part that verifies
    /// again, because the disk error may have been transient.
    pub async fn verify(&self, part: PartId) -> Result<Health> {
        match async { self.find(part).await?.verify().await }.await {
            Ok(()) => Ok(Health::Good),
            Err(StoreError::Damaged) => Ok(Health::Bad),
            Err(StoreError::Absent) => Ok(Health::Absent),
            Err(error) => Err(error),
        }
    }

    /// Reads a part's stored checksums.
    pub(super) async fn sums(&self, part: PartId, entry: &IndexEntry) -> Result<Vec<u32>> {
        self.open_part(part, entry).await?.sums().await
    }

    async fn find(&self, part: PartId) -> Result<OpenPart<'_>> {
        for _ in 0..LOOKUPS_MAX {
            let entry = self.shared.entry(part)?.ok_or(StoreError::Absent)?;
            match self.open_part(part, &entry).await {
                // A deleted part stays in the index until the removal of its file is durable.
                Err(StoreError::Absent) if self.shared.is_removing(part, &entry) => {
                    return Err(StoreError::Absent);
                }
                Err(StoreError::Absent) if self.shared.entry(part)? == Some(entry) => {
                    return Err(self.quarantine(part, &entry, "is missing its file"));
                }
                Err(StoreError::Absent) => {
                    probe!("store part moved during lookup");
                }
                opened => return opened,
            }
        }
        Err(StoreError::Busy("the part is being moved by compaction"))
    }

    async fn find_undamaged(&self, part: PartId) -> Result<OpenPart<'_>> {
        let open = self.find(part).await?;
        if open.entry.damaged { Err(StoreError::Damaged) } else { Ok(open) }
    }

    async fn open_part(&self, part: PartId, entry: &IndexEntry) -> Result<OpenPart<'_>> {
        let file = self.shared.file(part, entry).await?;
        let (sums_at, data_at) = match entry.location() {
            Location::Segment { offset, .. } => {
                (u64::from(offset), u64::from(offset) + leaf_count(entry.length) as u64 * 4)
            }
            Location::Large => (large_file(part, entry).sums_at(), 0),
        };
        Ok(OpenPart { store: self, part, entry: *entry, file, data_at, sums_at })
    }

    /// Quarantines a part and logs the reason. Returns the error for the caller.
    pub(super) fn quarantine(&self, part: PartId, entry: &IndexEntry, why: &str) -> StoreError {
        if self.shared.lock().index.set_damaged(part, entry) {
            probe!("stored part quarantined");
            self.shared.note(format!("part {part} {why}: quarantined"));
        }
        StoreError::Damaged
    }
}

impl OpenPart<'_> {
    async fn verify(&self) -> Result<()> {
        let (part, entry, shared) = (self.part, &self.entry, &self.store.shared);
        match entry.location() {
            Location::Large => self.file.uncache(0, 0).await,
            Location::Segment { .. } => {
                self.file
                    .uncache(self.sums_at, self.data_at - self.sums_at + u64::from(entry.length) + 1)
                    .await
            }
        }
        let sums = self.sums().await?;
        if entry.location() == Location::Large {
            let (large, sums_bytes) = (large_file(part, entry), sums.len() * 4);
            let footer =
                self.read_exact(self.sums_at + sums_bytes as u64, large.end_bytes() - sums_bytes).await?;
            if large.decode_footer(&footer) != Ok(root(part, u64::from(entry.length), &sums)) {
                return Err(self.quarantine("does not match its root hash"));
            }
        }
        let step = limit!(VERIFY_BYTES, 2 * LEAF_BYTES);
        for offset in (0..entry.length).step_by(step as usize) {
            let data = self.data(offset, step.min(entry.length - offset)).await?;
            let first = u64::from(offset / LEAF_BYTES);
            if let Some(leaf) = first_bad_leaf(part, first, &data, &sums[first as usize..]) {
                return Err(self.quarantine(&format!("has a checksum mismatch in leaf {leaf}")));
            }
        }
        if entry.damaged && shared.lock().index.clear_damaged(part, entry) {
            shared.note(format!("part {part} verifies again: released from quarantine"));
        }
        Ok(())
    }

    async fn sums(&self) -> Result<Vec<u32>> {
        Ok(decode_checksums(&self.read_exact(self.sums_at, leaf_count(self.entry.length) * 4).await?))
    }

    /// Returns the end offset and the checksums of the leaves that a range touches.
    async fn sums_of_range(&self, offset: u32, length: u32) -> Result<(u32, Vec<u32>)> {
        assert!(offset.is_multiple_of(LEAF_BYTES), "a range is leaf-aligned");
        let end = u64::from(offset) + u64::from(length);
        let end = end.next_multiple_of(u64::from(LEAF_BYTES)).min(u64::from(self.entry.length)) as u32;
        if end <= offset {
            return Ok((offset, Vec::new()));
        }
        let at = self.sums_at + u64::from(offset / LEAF_BYTES) * 4;
        Ok((end, decode_checksums(&self.read_exact(at, leaf_count(end - offset) * 4).await?)))
    }

    async fn data(&self, offset: u32, length: u32) -> Result<Bytes> {
        self.read_exact(self.data_at + u64::from(offset), length as usize).await
    }

    /// Reads leaves of a damaged part one by one, so that an unreadable sector costs only the leaves that it
    /// touches; in an extent it would end the connection. Zeros replace what cannot be read. `Damaged` if no
    /// leaf verifies.
    async fn read_leaves(&self, first: u32, sums: &[u32]) -> Result<Bytes> {
        let mut bytes = BytesMut::new();
        let mut any_verifies = false;
        for (number, sum) in (first..).zip(sums) {
            let offset = number * LEAF_BYTES;
            let length = LEAF_BYTES.min(self.entry.length - offset) as usize;
            let end = bytes.len() + length;
            if let Ok(read) = self.file.read_at(self.data_at + u64::from(offset), length).await {
                any_verifies |= leaf(self.part, u64::from(number), &read) == *sum;
                bytes.extend_from_slice(&read);
            }
            let is_padded = bytes.len() < end;
            bytes.resize(end, 0);
            // A hostile writer can give any leaf the checksum of zeros.
            if is_padded && leaf(self.part, u64::from(number), &bytes[end - length..]) == *sum {
                bytes[end - 1] = 1;
            }
        }
        self.check_not_punched()?;
        if any_verifies { Ok(bytes.freeze()) } else { Err(StoreError::Damaged) }
    }

    /// Reads exactly `length` bytes of the file. Quarantines the part on an error or a short read.
    async fn read_exact(&self, at: u64, length: usize) -> Result<Bytes> {
        let read = match self.entry.location() {
            Location::Large => self.file.read_immutable(at, length),
            Location::Segment { .. } => self.file.read_at(at, length),
        };
        let bytes = read.await.map_err(|error| self.unreadable(&error))?;
        self.check_not_punched()?;
        if bytes.len() < length { Err(self.quarantine("is truncated")) } else { Ok(bytes) }
    }

    /// Fails with `Absent` if a read that has ended may have met a hole. A part leaves the index before it gets one.
    fn check_not_punched(&self) -> Result<()> {
        let shared = &self.store.shared;
        if shared.config.punches(self.entry.length)
            && shared.entry(self.part)?.is_none_or(|now| now.incarnation != self.entry.incarnation)
        {
            plant!("read-returns-a-hole", return Err(StoreError::Absent), ());
        }
        Ok(())
    }

    fn unreadable(&self, error: &DiskError) -> StoreError {
        self.quarantine(&format!("cannot be read: {error}"))
    }

    fn quarantine(&self, why: &str) -> StoreError {
        self.store.quarantine(self.part, &self.entry, why)
    }
}
