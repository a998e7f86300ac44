//! Reclaims space: moves the live records of a mostly dead segment to the active one, verifying parts before
//! and after, and removes the old segment once the new copies are durable. A segment that holds a damaged
//! part stays until that part is deleted: other copies may be damaged too, and this one may have the last
//! good copy of a leaf.

use super::allocator::{StoreAllocatorJob, table_name};
use super::index::{IndexEntry, Location};
use super::layout::{Put, SegmentRecord, StoreSegmentHeader, Tombstone};
use super::shared::{StoreState, WriteOp};
use super::table::SegmentTable;
use super::writer::bytes_of;
use super::{Result, Store, StoreError, WriteOutcome, scan};
use crate::error::StorageError;
use crate::segment::{SECTOR_BYTES_MIN, read, segment_name};
use futures::channel::oneshot;
use mooseng_core::checksum::{self, first_bad_leaf};
use mooseng_core::env::{Env, File, OpenMode, open_if_exists, remove_if_exists};
use mooseng_core::{limit, plant, probe};
use std::sync::Arc;

/// Bytes to queue for the writer before waiting for them to become durable.
const MOVING_BYTES_MAX: usize = 4 << 20;

/// The result of one compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Compacted {
    /// Segments processed: 0 or 1. The segment was removed unless it contains damage.
    pub segments: u32,
    pub parts_moved: u32,
}

type Wait = oneshot::Receiver<Result<WriteOutcome>>;

/// Live records that are being moved.
#[derive(Default)]
struct PendingMoves {
    buffered: Vec<WriteOp>,
    buffered_bytes: usize,
    waits: Vec<Wait>,
    /// Bytes sent to the writer and not yet awaited.
    sent_bytes: usize,
}

impl Store {
    /// Compacts the segment with the fewest live bytes, if it is within the threshold.
    pub async fn compact(&self) -> Result<Compacted> {
        let config = &self.shared.config;
        let candidate = |state: &mut StoreState, is_nearly_full| {
            state.index.candidate(state.active, config.needed_bytes_max(is_nearly_full))
        };
        if candidate(&mut self.shared.lock(), true).is_none() {
            return Ok(Compacted::default());
        }
        let space = self.space().await?;
        // A small disk is full for its writers long before the last tenth.
        let free_min = (space.total / 10).max(4 * config.segment_bytes);
        let is_nearly_full = space.free.saturating_sub(config.withheld_bytes()) < free_min;
        let sequence = {
            let mut state = self.shared.lock();
            let Some(sequence) = candidate(&mut state, is_nearly_full) else {
                return Ok(Compacted::default());
            };
            state.index.begin_move(sequence);
            sequence
        };
        let compaction = Compaction { store: self, sequence };
        compaction.run().await
    }
}

/// A segment compaction in progress. Dropping it allows the next one to start.
struct Compaction<'a> {
    store: &'a Store,
    sequence: u32,
}

impl Drop for Compaction<'_> {
    fn drop(&mut self) {
        self.store.shared.lock().index.moving = None;
    }
}

impl Compaction<'_> {
    async fn run(&self) -> Result<Compacted> {
        let shared = &self.store.shared;
        let Ok(mut records) = self.records().await else {
            // Its live records are unknown. Skip it so that it does not block other compactions.
            shared.lock().index.add_unreadable(self.sequence);
            shared.note(format!("segment {} cannot be read: not compacting it", self.sequence));
            return Ok(Compacted { segments: 1, ..Compacted::default() });
        };
        let mut done = Compacted { segments: 1, ..Compacted::default() };
        let mut moved: Vec<(Put, IndexEntry)> = Vec::new();
        let mut pending = PendingMoves::default();
        // Move parts first: if one is damaged, the segment stays and its tombstones need not move.
        records.sort_by_key(|record| matches!(record, SegmentRecord::Tombstone(_)));
        let mut damaged = false;
        for record in &records {
            let op = match record {
                SegmentRecord::Put(put) => match self.move_part(put).await {
                    Err(StoreError::Damaged) => {
                        damaged = true;
                        None
                    }
                    op => op?,
                },
                SegmentRecord::Tombstone(_) if damaged => None,
                SegmentRecord::Tombstone(tombstone) => self.move_tombstone(tombstone),
            };
            let Some(op) = op else { continue };
            if let (SegmentRecord::Put(put), WriteOp::Move { entry, .. }) = (record, &op) {
                moved.push((*put, *entry));
                done.parts_moved += 1;
            }
            pending.buffered_bytes += bytes_of(&op);
            pending.buffered.push(op);
            if pending.buffered_bytes >= shared.config.batch_bytes_max.min(MOVING_BYTES_MAX) {
                self.send(&mut pending)?;
            }
            if pending.sent_bytes >= limit!(MOVING_BYTES_MAX, 1) {
                self.wait(&mut pending).await?;
            }
        }
        self.send(&mut pending)?;
        self.confirm(&mut pending, &moved).await?;
        let is_used = shared.lock().index.pin_if_used(self.sequence);
        if is_used {
            self.quarantine_remaining().await;
        }
        // Even if the damaged part has been deleted by now, the segment's tombstones have not moved. The next
        // compaction moves them.
        if !damaged && !is_used {
            self.remove().await?;
        }
        Ok(done)
    }

    /// Quarantines the parts that are left in the segment. Its records may be damaged, so this searches the index.
    async fn quarantine_remaining(&self) {
        let shared = &self.store.shared;
        for (part, entry) in self.store.search_segment(self.sequence).await {
            if shared.lock().index.set_damaged(part, &entry) {
                probe!("stored part missing from its segment");
                shared.note(format!("part {part} is missing from its segment: quarantined"));
            }
        }
    }

    /// Reads the segment's records from its table, or else by scanning it.
    async fn records(&self) -> Result<Vec<SegmentRecord>> {
        let shared = &self.store.shared;
        if let Ok(Some(table)) = read_table(&shared.env, &shared.path(&table_name(self.sequence))).await
            && table.sequence == self.sequence
            && table.store == shared.store
        {
            return Ok(table.records);
        }
        let path = shared.segment_path(self.sequence);
        let file = shared.env.disk().open(&path, OpenMode::Existing).await?;
        let (header, image) = read_segment(&file).await?.ok_or(StoreError::Damaged)?;
        let name = segment_name(u64::from(self.sequence));
        Ok(scan::scan(&header, &image, &name).records)
    }

    /// Returns the operation that moves a part, if it is still live here. A part that fails verification is
    /// quarantined and stays: `Damaged`. A quarantined part that verifies now moves like any other.
    async fn move_part(&self, put: &Put) -> Result<Option<WriteOp>> {
        let shared = &self.store.shared;
        let here = Location::Segment { sequence: self.sequence, offset: put.offset };
        let is_this_copy =
            |entry: &IndexEntry| entry.location() == here && entry.incarnation == put.incarnation;
        let Some(entry) = shared.entry(put.part)?.filter(is_this_copy) else { return Ok(None) };
        let Ok((data, sums)) = self.store.raw(put.part, &entry).await else {
            return Err(self.store.quarantine(put.part, &entry, "cannot be read and was not moved"));
        };
        let (root, sums) = plant!(
            "chunk-compaction-checksums-corrupt-data",
            (put.root, sums),
            super::planted::checksums(put, &data)
        );
        if checksum::root(put.part, u64::from(put.length), &sums) != root
            || first_bad_leaf(put.part, 0, &data, &sums).is_some()
        {
            return Err(self.store.quarantine(put.part, &entry, "is damaged and was not moved"));
        }
        Ok(Some(WriteOp::Move { part: put.part, entry, root, sums, data }))
    }

    fn move_tombstone(&self, tombstone: &Tombstone) -> Option<WriteOp> {
        let index = &self.store.shared.lock().index;
        // If opening could not read the tombstone, its part has returned, and a put may rely on it by now.
        let has_returned =
            index.get(tombstone.part).is_some_and(|entry| entry.incarnation == tombstone.incarnation);
        let needed = !has_returned && index.is_needed_without(tombstone, self.sequence);
        needed.then_some(WriteOp::MoveTombstone(*tombstone))
    }

    /// Sends all buffered records to the writer together, so that they share a batch. Sent one by one, small
    /// parts would take a sector each and leave the new segment as sparse as the old one.
    fn send(&self, pending: &mut PendingMoves) -> Result<()> {
        pending.sent_bytes += std::mem::take(&mut pending.buffered_bytes);
        for op in pending.buffered.drain(..) {
            pending.waits.push(self.store.shared.push(&self.store.queue, op)?);
        }
        Ok(())
    }

    async fn wait(&self, pending: &mut PendingMoves) -> Result<()> {
        pending.sent_bytes = 0;
        for wait in pending.waits.drain(..) {
            wait.await.unwrap_or_else(|_| Err(self.store.shared.stopped_error()))?;
        }
        Ok(())
    }

    /// Waits until the moved parts are durable, and verifies them. On damage, points the index back to the old
    /// copy and fails.
    async fn confirm(&self, pending: &mut PendingMoves, moved: &[(Put, IndexEntry)]) -> Result<()> {
        self.wait(pending).await?;
        let shared = &self.store.shared;
        for (put, old) in moved {
            let Some(entry) = shared.entry(put.part)?.filter(|entry| entry.incarnation == put.incarnation)
            else {
                continue;
            };
            let bad = match self.store.raw(put.part, &entry).await {
                Ok((data, sums)) => first_bad_leaf(put.part, 0, &data, &sums).is_some(),
                // The part has since been deleted and its new segment removed.
                Err(StoreError::Absent) => false,
                Err(_) => true,
            };
            if bad {
                probe!("stored part damaged during compaction");
                shared.lock().index.relocate(put.part, put.incarnation, entry.location(), old.location());
                return Err(StoreError::Busy("a part was damaged during compaction; keeping the old copy"));
            }
        }
        Ok(())
    }

    async fn remove(&self) -> Result<()> {
        let shared = &self.store.shared;
        let mut cache = shared.housekeeping.lock().await;
        self.remove_files().await.inspect_err(|error| shared.halt(error))?;
        shared.lock().remove_segment(self.sequence);
        if let Some(cache) = cache.as_mut() {
            cache.remove(self.sequence).await.inspect_err(|error| shared.halt(error))?;
        }
        let _ = self.store.jobs.unbounded_send(StoreAllocatorJob::Prepare);
        probe!("store segment removed");
        Ok(())
    }

    /// Removes the table first: a table without its segment would be reported as lost parts.
    async fn remove_files(&self) -> Result<(), StorageError> {
        let shared = &self.store.shared;
        let directory = &shared.directory;
        remove_if_exists(&shared.env, &shared.path(&table_name(self.sequence))).await?;
        shared.env.disk().sync_dir(directory).await?;
        remove_if_exists(&shared.env, &shared.segment_path(self.sequence)).await?;
        shared.env.disk().sync_dir(directory).await?;
        Ok(())
    }
}

/// Reads a segment table. Returns `None` if it is missing or corrupt.
pub(super) async fn read_table(env: &Env, path: &str) -> Result<Option<SegmentTable>, StorageError> {
    let Some(file) = open_if_exists(env, path).await? else { return Ok(None) };
    let length = file.length().await?.min(super::table::TABLE.bytes_max as u64);
    let bytes = read(&file, 0, length).await?;
    match SegmentTable::decode(&bytes) {
        Ok(table) => Ok(Some(table)),
        Err(fault @ crate::envelope::EnvelopeError::Version(_)) => {
            Err(super::table::TABLE.explain(fault, path))
        }
        Err(_) => Ok(None),
    }
}

/// Reads a segment's header and contents. Returns `None` if the header is invalid.
pub(super) async fn read_segment(
    file: &Arc<dyn File>,
) -> Result<Option<(StoreSegmentHeader, bytes::Bytes)>, StorageError> {
    let start = read(file, 0, u64::from(SECTOR_BYTES_MIN)).await?;
    let Ok(header) = StoreSegmentHeader::decode(&start) else { return Ok(None) };
    let image = read(file, 0, header.segment_bytes).await?;
    Ok(Some((header, image)))
}
