//! The only task that appends to segments. It uses group commit: one write and one sync per batch, while the
//! next batch accumulates in the queue.
//!
//! A failed write or sync stops the server, because the on-disk state is unknown. A full disk only fails the
//! request.

use super::allocator::StoreAllocatorJob;
use super::index::{DeletePlan, IndexEntry, Location};
use super::layout::{BATCH_HEADER_BYTES, RECORD_BYTES, SegmentRecord, StoreBatchEncoder, area_bytes};
use super::shared::{QueuedOp, StoreSegment, StoreShared, WriteOp};
use super::{Result, StoreError, WriteOutcome, allocator};
use crate::error::StorageError;
use bytes::Bytes;
use futures::StreamExt;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender};
use futures::channel::oneshot;
use mooseng_core::env::DiskError;
use mooseng_core::id::PartId;
use mooseng_core::{limit, plant, probe};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Max records per batch. Records are also kept in memory, for the segment's table.
const BATCH_RECORDS_MAX: usize = 4096;

/// The size of an operation in a batch.
pub(super) fn bytes_of(op: &WriteOp) -> usize {
    let area = match op {
        WriteOp::Put { data, .. } | WriteOp::Move { data, .. } => area_bytes(data.len() as u32),
        WriteOp::Delete { .. } | WriteOp::MoveTombstone(_) => 0,
    };
    RECORD_BYTES + area
}

/// Whether the operation adds a part, and so must not use the space reserved for deletes.
fn is_growth(op: &WriteOp) -> bool {
    matches!(op, WriteOp::Put { .. })
}

pub(super) struct StoreWriter {
    pub(super) shared: Arc<StoreShared>,
    pub(super) queue: UnboundedReceiver<QueuedOp>,
    pub(super) jobs: UnboundedSender<StoreAllocatorJob>,
    /// `None` until the first rotation if opening found no space for a segment.
    pub(super) segment: Option<StoreSegment>,
    /// Offset of the next batch.
    pub(super) end: u64,
    /// All records in the active segment.
    pub(super) records: Vec<SegmentRecord>,
    /// Taken off the queue, and not in a batch yet.
    pub(super) waiting: VecDeque<QueuedOp>,
}

type ReplySender = oneshot::Sender<Result<WriteOutcome>>;

/// Replies to send and index updates to apply once a batch is durable.
#[derive(Default)]
struct Effects {
    replies: Vec<(ReplySender, WriteOutcome)>,
    moved: BTreeMap<PartId, Location>,
}

impl StoreWriter {
    pub(super) async fn run(mut self) {
        while self.gather().await {
            if let Err(error) = self.commit().await {
                self.shared.halt(&error);
                return self.fail_all();
            }
        }
    }

    /// Waits for an operation, then dequeues up to a batch of them. Returns false once the queue is closed.
    async fn gather(&mut self) -> bool {
        if self.waiting.is_empty() {
            match self.queue.next().await {
                Some(item) => self.waiting.push_back(item),
                None => return false,
            }
        }
        let one_only = self.shared.env.buggify("store batch of one");
        let mut bytes: usize = self.waiting.iter().map(|item| item.bytes).sum();
        while !one_only
            && bytes < self.shared.config.batch_bytes_max
            && self.waiting.len() < limit!(BATCH_RECORDS_MAX, 2)
            && let Ok(item) = self.queue.try_recv()
        {
            bytes += item.bytes;
            self.waiting.push_back(item);
        }
        true
    }

    async fn commit(&mut self) -> Result<(), StorageError> {
        self.protect_reserve().await?;
        if self.waiting.is_empty() {
            return Ok(());
        }
        let is_used = self.segment.as_ref().is_some_and(|segment| self.end > segment.header.data_start());
        let early = is_used && self.shared.env.buggify("store rotates early");
        let mut items = if early { Vec::new() } else { self.take_batch() };
        if items.is_empty() && !self.rotate().await? {
            return Ok(());
        }
        if items.is_empty() {
            items = self.take_batch();
        }
        self.shared.dequeued(items.iter().map(|item| item.bytes).sum());
        let header = self.active().header.clone();
        let mut encoder = StoreBatchEncoder::new(&header, self.end);
        let effects = self.resolve(items, &mut encoder);
        if encoder.is_empty() {
            self.finish(&[], effects);
            return Ok(());
        }
        let (bytes, records) = encoder.finish();
        let end = self.end + bytes.len() as u64;
        assert!(end <= header.segment_bytes, "the batch fits its segment");
        if plant!("chunk-ack-before-sync", false, true) {
            return self.planted_early_reply(bytes, records, effects).await;
        }
        match self.shared.count_sync(self.active().file.write_durably(self.end, bytes)).await {
            Ok(()) => self.finish(&records, effects),
            Err(DiskError::NoSpace { .. }) => {
                probe!("store found no space inside a segment");
                effects.replies.into_iter().for_each(|(done, _)| drop(done.send(Err(StoreError::NoSpace))));
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        self.end = end;
        self.records.extend(records);
        Ok(())
    }

    /// Refuses the waiting puts if the active segment is the last space for deletes and compaction.
    async fn protect_reserve(&mut self) -> Result<(), StorageError> {
        let is_missing = self.shared.lock().is_reserve_missing;
        if !is_missing || !self.waiting.iter().any(|item| is_growth(&item.op)) {
            return Ok(());
        }
        match self.shared.await_segment(allocator::restore_reserve(&self.shared)).await {
            Err(StorageError::Disk(DiskError::NoSpace { .. })) => {
                let (puts, others): (VecDeque<_>, VecDeque<_>) =
                    self.waiting.drain(..).partition(|item| is_growth(&item.op));
                self.waiting = others;
                puts.into_iter().for_each(|item| self.refuse(item));
                Ok(())
            }
            restored => restored,
        }
    }

    /// Fails a queued operation with `NoSpace`.
    fn refuse(&self, item: QueuedOp) {
        plant!("refused-write-stays-in-queue-budget", self.shared.dequeued(item.bytes), ());
        let _ = item.done.send(Err(StoreError::NoSpace));
    }

    fn active(&self) -> &StoreSegment {
        self.segment.as_ref().expect("a writer without a segment rotates first")
    }

    /// Takes as many waiting operations, in order, as fit in the segment and in one batch.
    fn take_batch(&mut self) -> Vec<QueuedOp> {
        let Some(segment) = &self.segment else { return Vec::new() };
        let left = (segment.header.segment_bytes - self.end) as usize;
        let mut sum = BATCH_HEADER_BYTES;
        let mut count = 0;
        for item in &self.waiting {
            sum += item.bytes;
            if sum > left || (count > 0 && sum > self.shared.config.batch_bytes_max) {
                break;
            }
            count += 1;
        }
        self.waiting.drain(..count).collect()
    }

    /// Decides each operation's outcome and encodes its record. A part deleted in this batch is not also
    /// moved, because the tombstone's segment range would not cover the new location.
    fn resolve(&self, items: Vec<QueuedOp>, encoder: &mut StoreBatchEncoder<'_>) -> Effects {
        let deleted: BTreeSet<PartId> = items
            .iter()
            .filter_map(|item| match item.op {
                WriteOp::Delete { part, .. } => Some(part),
                _ => None,
            })
            .collect();
        let state = self.shared.lock();
        let index = &state.index;
        let mut written: BTreeSet<PartId> = BTreeSet::new();
        let mut effects = Effects::default();
        for QueuedOp { op, done, .. } in items {
            let outcome = match op {
                WriteOp::Put { part, content, incarnation, root, sums, data } => {
                    if index.get(part).is_some() || deleted.contains(&part) || !written.insert(part) {
                        WriteOutcome::Conflict
                    } else {
                        encoder.put(part, content, incarnation, root, &sums, data);
                        WriteOutcome::Done
                    }
                }
                WriteOp::Move { part, entry, root, sums, data } => {
                    let is_here = index.get(part).is_some_and(|current| current.is_same(&entry));
                    if !is_here || deleted.contains(&part) || !written.insert(part) {
                        WriteOutcome::Absent
                    } else {
                        encoder.put(part, entry.content, entry.incarnation, root, &sums, data);
                        effects.moved.insert(part, entry.location());
                        WriteOutcome::Done
                    }
                }
                WriteOp::Delete { part, incarnation } => match index.plan_delete(part, incarnation) {
                    DeletePlan::Absent | DeletePlan::Large(_) => WriteOutcome::Absent,
                    DeletePlan::Conflict => WriteOutcome::Conflict,
                    DeletePlan::Tombstone(tombstone) => {
                        if written.insert(part) {
                            encoder.tombstone(tombstone);
                        }
                        WriteOutcome::Done
                    }
                },
                WriteOp::MoveTombstone(tombstone) => {
                    encoder.tombstone(tombstone);
                    WriteOutcome::Done
                }
            };
            effects.replies.push((done, outcome));
        }
        effects
    }

    /// Updates the index and replies to the callers, after the batch is durable.
    fn finish(&self, records: &[SegmentRecord], effects: Effects) {
        let sequence = self.active().header.sequence;
        let mut state = self.shared.lock();
        let mut has_holes = false;
        for record in records {
            match record {
                SegmentRecord::Put(put) => match effects.moved.get(&put.part) {
                    Some(from) => {
                        let to = Location::Segment { sequence, offset: put.offset };
                        state.index.relocate(put.part, put.incarnation, *from, to);
                    }
                    None => state.index.insert(put.part, IndexEntry::of_put(sequence, put)),
                },
                SegmentRecord::Tombstone(tombstone) => {
                    if let Some(deleted) = state.index.apply_tombstone(sequence, tombstone) {
                        has_holes |= state.holes.add(&self.shared.config, &deleted);
                    }
                }
            }
        }
        drop(state);
        if has_holes {
            let _ = self.jobs.unbounded_send(StoreAllocatorJob::Punch);
        }
        if effects.replies.len() > 1 {
            probe!("store batch served more than one");
        }
        // A caller may have cancelled.
        effects.replies.into_iter().for_each(|(done, outcome)| drop(done.send(Ok(outcome))));
    }

    /// Switches to the next segment. If there is no space for one, fails the first waiting operation and
    /// returns false.
    async fn rotate(&mut self) -> Result<bool, StorageError> {
        let growth = self.waiting.front().is_some_and(|item| is_growth(&item.op));
        let segment = match self.shared.await_segment(allocator::next_segment(&self.shared, !growth)).await {
            Ok(segment) => segment,
            Err(StorageError::Disk(DiskError::NoSpace { .. })) => {
                probe!("store found no space for a segment");
                let Some(item) = self.waiting.pop_front() else { return Ok(false) };
                self.refuse(item);
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        probe!("store segment rotated");
        let used = std::mem::replace(&mut self.end, segment.header.data_start());
        let full = self.segment.replace(segment);
        let records = std::mem::take(&mut self.records);
        {
            let mut state = self.shared.lock();
            state.active = self.active().header.sequence;
            state.index.add_segment(self.active().header.sequence);
        }
        let _ = self.jobs.unbounded_send(match full {
            Some(full) => StoreAllocatorJob::Full { header: full.header, used, records },
            None => StoreAllocatorJob::Prepare,
        });
        Ok(true)
    }

    /// A planted bug: replies before the batch is synced.
    async fn planted_early_reply(
        &mut self,
        bytes: Bytes,
        records: Vec<SegmentRecord>,
        effects: Effects,
    ) -> Result<(), StorageError> {
        self.active().file.write_at(self.end, bytes.clone()).await?;
        self.finish(&records, effects);
        self.active().file.sync().await?;
        self.end += bytes.len() as u64;
        self.records.extend(records);
        Ok(())
    }

    fn fail_all(&mut self) {
        while let Ok(item) = self.queue.try_recv() {
            self.waiting.push_back(item);
        }
        self.waiting.drain(..).for_each(|item| drop(item.done.send(Err(self.shared.stopped_error()))));
    }
}
