//! Reads and verifies parts.

use super::index::{IndexEntry, Location};
use super::layout::{area_bytes, leaf_count};
use super::shared::{StoreShared, large_file};
use super::{ExtentOf, Store, StoreError};
use crate::disk::FileOf;
use bytes::{Bytes, BytesMut};
use mooseng_core::checksum::{decode_checksums, first_bad_leaf, leaf, root};
use mooseng_core::class::LEAF_BYTES;
use mooseng_core::env::{Body, DiskError, Env, File};
use mooseng_core::id::PartId;
use mooseng_core::probe;

/// Bytes verified at once. A multiple of the leaf size.
const VERIFY_BYTES: u32 = 1 << 20;
/// Max attempts to open a part that compaction keeps moving.
const LOOKUPS_MAX: usize = 4;

/// A range of a part.
#[derive(Clone, Debug)]
pub struct PartRange<X> {
    pub part_length: u32,
    /// The checksum of each leaf in the range.
    pub sums: Vec<u32>,
    /// Whole leaves, except at the end of the part. A quarantined part is read into memory; others are sent
    /// directly from disk.
    pub data: Body<X>,
}

/// The result of verifying a part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Health {
    Good,
    /// The part is damaged and now quarantined.
    Bad,
    Absent,
}

/// A part's open file, with the offsets of its data and checksums.
struct OpenPart<F> {
    file: F,
    data_at: u64,
    sums_at: u64,
}

impl<E: Env> Store<E> {
    /// Reads the leaves that a range touches. `offset` must be leaf-aligned. Readers verify each leaf, so a
    /// damaged part is served too, if any leaf of the range is intact.
    pub async fn read(
        &self,
        part: PartId,
        offset: u32,
        length: u32,
    ) -> Result<PartRange<ExtentOf<E>>, StoreError> {
        let (entry, open) = self.find(part).await?;
        let (end, sums) = self.sums_of_range(part, &entry, &open, offset, length).await?;
        if sums.is_empty() {
            return Ok(PartRange { part_length: entry.length, sums, data: Body::Empty });
        }
        let first = offset / LEAF_BYTES;
        let data = if entry.damaged {
            Body::Bytes(self.read_leaves(part, &entry, &open, first, &sums).await?)
        } else {
            let extent = open.file.extent(open.data_at + u64::from(offset), u64::from(end - offset)).await;
            Body::Extent(extent.map_err(|error| self.unreadable(part, &entry, error))?)
        };
        Ok(PartRange { part_length: entry.length, sums, data })
    }

    /// Reads the leaves that a short range touches into memory, with their checksums. Does not verify them.
    pub async fn read_bytes(
        &self,
        part: PartId,
        offset: u32,
        length: u32,
    ) -> Result<(Bytes, Vec<u32>), StoreError> {
        let (entry, open) = self.find(part).await?;
        if entry.damaged {
            return Err(StoreError::Damaged);
        }
        let (end, sums) = self.sums_of_range(part, &entry, &open, offset, length).await?;
        let at = open.data_at + u64::from(offset);
        Ok((self.read_exact(part, &entry, &open.file, at, (end - offset) as usize).await?, sums))
    }

    /// Returns the end offset and the checksums of the leaves that a range touches.
    async fn sums_of_range(
        &self,
        part: PartId,
        entry: &IndexEntry,
        open: &OpenPart<FileOf<E>>,
        offset: u32,
        length: u32,
    ) -> Result<(u32, Vec<u32>), StoreError> {
        assert!(offset.is_multiple_of(LEAF_BYTES), "a range is leaf-aligned");
        let end = u64::from(offset) + u64::from(length);
        let end = end.next_multiple_of(u64::from(LEAF_BYTES)).min(u64::from(entry.length)) as u32;
        if end <= offset {
            return Ok((offset, Vec::new()));
        }
        let at = open.sums_at + u64::from(offset / LEAF_BYTES) * 4;
        let sums = self.read_exact(part, entry, &open.file, at, leaf_count(end - offset) * 4).await?;
        Ok((end, decode_checksums(&sums)))
    }

    /// Reads leaves of a damaged part one by one, so that an unreadable sector costs only the leaves that it
    /// touches; in an extent it would end the connection. Zeros replace what cannot be read. `Damaged` if no
    /// leaf verifies.
    async fn read_leaves(
        &self,
        part: PartId,
        entry: &IndexEntry,
        open: &OpenPart<FileOf<E>>,
        first: u32,
        sums: &[u32],
    ) -> Result<Bytes, StoreError> {
        let mut bytes = BytesMut::new();
        let mut any_verifies = false;
        for (number, sum) in (first..).zip(sums) {
            let offset = number * LEAF_BYTES;
            let length = LEAF_BYTES.min(entry.length - offset) as usize;
            let end = bytes.len() + length;
            if let Ok(read) = open.file.read_at(open.data_at + u64::from(offset), length).await {
                any_verifies |= leaf(part, u64::from(number), &read) == *sum;
                bytes.extend_from_slice(&read);
            }
            bytes.resize(end, 0);
        }
        if any_verifies { Ok(bytes.freeze()) } else { Err(StoreError::Damaged) }
    }

    /// Reads and verifies a whole part, and returns it with its checksums. Fails if it is quarantined.
    pub async fn read_whole(&self, part: PartId) -> Result<(Bytes, Vec<u32>), StoreError> {
        let (entry, open) = self.find(part).await?;
        if entry.damaged {
            return Err(StoreError::Damaged);
        }
        let (data, sums) = self.read_all(part, &entry, &open).await?;
        if first_bad_leaf(part, 0, &data, &sums).is_some() {
            self.quarantine(part, &entry, "does not match its checksums");
            return Err(StoreError::Damaged);
        }
        Ok((data, sums))
    }

    async fn read_all(
        &self,
        part: PartId,
        entry: &IndexEntry,
        open: &OpenPart<FileOf<E>>,
    ) -> Result<(Bytes, Vec<u32>), StoreError> {
        let sums =
            self.read_exact(part, entry, &open.file, open.sums_at, leaf_count(entry.length) * 4).await?;
        let data = self.read_exact(part, entry, &open.file, open.data_at, entry.length as usize).await?;
        Ok((data, decode_checksums(&sums)))
    }

    /// Reads a small part's data and checksums without verifying them.
    pub(super) async fn raw(
        &self,
        part: PartId,
        entry: &IndexEntry,
    ) -> Result<(Bytes, Vec<u32>), StoreError> {
        let open = self.shared.open_part(part, entry).await?;
        let area = self.read_exact(part, entry, &open.file, open.sums_at, area_bytes(entry.length)).await?;
        let (sums, data) = area.split_at(leaf_count(entry.length) * 4);
        Ok((area.slice_ref(data), decode_checksums(sums)))
    }

    /// Verifies a whole part and quarantines it if it is damaged. Releases a quarantined part that verifies
    /// again, because the disk error may have been transient.
    pub async fn verify(&self, part: PartId) -> Result<Health, StoreError> {
        let health = match self.check_part(part).await {
            Ok(()) => Health::Good,
            Err(StoreError::Damaged) => Health::Bad,
            Err(StoreError::Absent) => Health::Absent,
            Err(error) => return Err(error),
        };
        Ok(health)
    }

    async fn check_part(&self, part: PartId) -> Result<(), StoreError> {
        let (entry, open) = self.find(part).await?;
        let sums = self.sums_in(part, &entry, &open).await?;
        if entry.location() == Location::Large {
            let large = large_file(part, &entry);
            let footer_at = large.sums_at() + sums.len() as u64 * 4;
            let footer = self
                .read_exact(part, &entry, &open.file, footer_at, large.end_bytes() - sums.len() * 4)
                .await?;
            if large.decode_footer(&footer) != Ok(root(part, u64::from(entry.length), &sums)) {
                self.quarantine(part, &entry, "does not match its root hash");
                return Err(StoreError::Damaged);
            }
        }
        let mut offset = 0;
        while offset < entry.length {
            let length = VERIFY_BYTES.min(entry.length - offset);
            let at = open.data_at + u64::from(offset);
            let data = self.read_exact(part, &entry, &open.file, at, length as usize).await?;
            let first = u64::from(offset / LEAF_BYTES);
            if let Some(leaf) = first_bad_leaf(part, first, &data, &sums[first as usize..]) {
                self.quarantine(part, &entry, &format!("has a checksum mismatch in leaf {leaf}"));
                return Err(StoreError::Damaged);
            }
            offset += length;
        }
        if entry.damaged && self.shared.lock().index.clear_damaged(part, &entry) {
            self.shared.note(format!("part {part} verifies again: released from quarantine"));
        }
        Ok(())
    }

    /// Reads a part's stored checksums.
    pub(super) async fn sums(&self, part: PartId, entry: &IndexEntry) -> Result<Vec<u32>, StoreError> {
        let open = self.shared.open_part(part, entry).await?;
        self.sums_in(part, entry, &open).await
    }

    async fn sums_in(
        &self,
        part: PartId,
        entry: &IndexEntry,
        open: &OpenPart<FileOf<E>>,
    ) -> Result<Vec<u32>, StoreError> {
        let length = leaf_count(entry.length) * 4;
        Ok(decode_checksums(&self.read_exact(part, entry, &open.file, open.sums_at, length).await?))
    }

    async fn find(&self, part: PartId) -> Result<(IndexEntry, OpenPart<FileOf<E>>), StoreError> {
        for _ in 0..LOOKUPS_MAX {
            let entry = self.shared.entry(part)?.ok_or(StoreError::Absent)?;
            match self.shared.open_part(part, &entry).await {
                Err(StoreError::Absent) if self.shared.entry(part)? == Some(entry) => {
                    self.quarantine(part, &entry, "is missing its file");
                    return Err(StoreError::Damaged);
                }
                Err(StoreError::Absent) => {
                    probe!("store part moved during lookup");
                }
                Err(error) => return Err(error),
                Ok(open) => return Ok((entry, open)),
            }
        }
        Err(StoreError::Busy("the part is being moved by compaction"))
    }

    /// Reads exactly `length` bytes. Quarantines the part on an error or a short read.
    async fn read_exact(
        &self,
        part: PartId,
        entry: &IndexEntry,
        file: &FileOf<E>,
        offset: u64,
        length: usize,
    ) -> Result<Bytes, StoreError> {
        let read = file.read_at(offset, length).await;
        let bytes = read.map_err(|error| self.unreadable(part, entry, error))?;
        if bytes.len() < length {
            self.quarantine(part, entry, "is truncated");
            return Err(StoreError::Damaged);
        }
        Ok(bytes)
    }

    fn unreadable(&self, part: PartId, entry: &IndexEntry, error: DiskError) -> StoreError {
        self.quarantine(part, entry, &format!("cannot be read: {error}"));
        StoreError::Damaged
    }

    /// Quarantines a part and logs the reason.
    pub(super) fn quarantine(&self, part: PartId, entry: &IndexEntry, why: &str) {
        if self.shared.lock().index.set_damaged(part, entry) {
            probe!("stored part quarantined");
            self.shared.note(format!("part {part} {why}: quarantined"));
        }
    }
}

impl<E: Env> StoreShared<E> {
    async fn open_part(&self, part: PartId, entry: &IndexEntry) -> Result<OpenPart<FileOf<E>>, StoreError> {
        let file = self.file(part, entry).await?;
        Ok(match entry.location() {
            Location::Segment { offset, .. } => {
                let sums_at = u64::from(offset);
                OpenPart { file, sums_at, data_at: sums_at + leaf_count(entry.length) as u64 * 4 }
            }
            Location::Large => OpenPart { file, sums_at: large_file(part, entry).sums_at(), data_at: 0 },
        })
    }
}
