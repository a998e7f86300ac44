//! State shared by the journal's handles, writer and allocator: the queue, the prepared segments and the
//! wakers. The lock is held only briefly, never across an await.

use super::layout::SegmentHeader;
use super::pins::Pins;
use super::{Journal, JournalConfig, Position, StreamId, batcher};
use crate::error::{Result, StorageError};
use bytes::Bytes;
use futures::channel::oneshot;
use mooseng_core::env::{Env, File};
use mooseng_core::plant;
use mooseng_core::sync::Mutex;
use std::collections::VecDeque;
use std::fmt::Display;
use std::future::{Future, poll_fn};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

pub(super) type Outcome = Result<Position>;

/// Number of segments to prepare in advance.
const PREPARED_SEGMENTS: usize = 1;

/// A request to the writer.
pub(super) enum JournalRequest {
    Records { stream: StreamId, records: Vec<Bytes> },
    ResolveTail,
}

/// A queued request and its completion channel.
pub(super) struct Item {
    pub(super) request: JournalRequest,
    pub(super) bytes: usize,
    pub(super) done: oneshot::Sender<Outcome>,
}

/// A segment that is ready to be written.
pub(super) struct Segment {
    pub(super) file: Arc<dyn File>,
    pub(super) header: SegmentHeader,
}

/// The writer's next job.
pub(super) enum Work {
    Batch,
    /// All handles are gone and everything is written.
    End,
}

/// The allocator's next job.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum AllocatorJob {
    /// Prepare this segment.
    Prepare {
        sequence: u64,
        base: Position,
        proven: Position,
    },
    /// Recycle or remove these segments.
    Retire(Vec<u64>),
    End,
}

pub(super) struct JournalShared {
    pub(super) directory: String,
    pub(super) append_bytes_max: usize,
    batch_bytes_max: usize,
    inner: Mutex<SharedJournalState>,
}

#[derive(Default)]
struct SharedJournalState {
    queue: VecDeque<Item>,
    /// Why the journal stopped, if it has.
    stopped: Option<String>,
    closed: bool,
    /// The writer has no I/O in flight, and waits for the allocator.
    awaits_segment: bool,
    space_refusals: u64,
    /// The segments up to this one must go, because one of them is damaged. 0 if none is.
    damaged: u64,
    log: LogState,
    writer: Option<Waker>,
    allocator: Option<Waker>,
}

impl SharedJournalState {
    /// Whether the journal has stopped, or is closed and drained.
    fn is_finished(&self) -> bool {
        self.stopped.is_some() || (self.closed && self.queue.is_empty())
    }
}

/// Where the log ends, and which segments are needed, prepared or to be retired.
#[derive(Default)]
pub(super) struct LogState {
    pub(super) pins: Pins,
    /// The segment being written.
    pub(super) active: u64,
    /// The end of the last synced batch.
    pub(super) end: Position,
    /// The first needed segment, and the last persisted value of it.
    pub(super) first: u64,
    pub(super) first_written: u64,
    pub(super) prepared: VecDeque<Segment>,
    pub(super) next_sequence: u64,
    pub(super) next_base: Position,
    pub(super) retire: Vec<u64>,
}

fn stopped(why: &str) -> StorageError {
    StorageError::Stopped { why: why.to_owned() }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

/// Stores the task's waker, without cloning it if it is unchanged.
fn park<T>(waker: &mut Option<Waker>, context: &Context<'_>) -> Poll<T> {
    match waker {
        Some(known) => known.clone_from(context.waker()),
        None => *waker = Some(context.waker().clone()),
    }
    Poll::Pending
}

impl Journal {
    /// A lower bound on the journal bytes retained because `stream` has not released its records.
    pub fn pinned_bytes(&self, stream: StreamId) -> u64 {
        let inner = self.shared.inner.lock();
        inner.log.pins.pinned_bytes(stream, inner.log.end)
    }

    /// Is a segment still needed that [`Self::verify`] has given up?
    pub fn has_damage(&self) -> bool {
        let inner = self.shared.inner.lock();
        inner.damaged >= inner.log.first_written
    }

    /// Must the stream release records before the damage can go?
    /// Not while new records would go to the damaged segment, too.
    pub fn pins_damage(&self, stream: StreamId) -> bool {
        let inner = self.shared.inner.lock();
        let can_leave = inner.damaged < inner.log.active || !inner.log.prepared.is_empty();
        can_leave && inner.log.pins.is_pinned_up_to(stream, inner.damaged)
    }

    /// How often the disk had no space for a segment that the writer was waiting for.
    ///
    /// While appends wait for space, this grows about twice a second. While they wait for the disk, it does not.
    pub fn space_refusals(&self) -> u64 {
        self.shared.inner.lock().space_refusals
    }
}

impl JournalShared {
    pub(super) fn new(directory: &str, config: &JournalConfig, log: LogState) -> Self {
        Self {
            directory: directory.to_owned(),
            append_bytes_max: batcher::append_bytes_max(config.segment_bytes, config.sector_bytes),
            batch_bytes_max: config.batch_bytes_max,
            inner: Mutex::new(SharedJournalState { log, ..SharedJournalState::default() }),
        }
    }

    /// Queues a request at once. The future resolves when it is durable.
    pub(super) fn submit(&self, request: JournalRequest) -> impl Future<Output = Outcome> + Send + use<> {
        let queued = self.push(request);
        async move { queued?.await.unwrap_or_else(|_| Err(stopped("it closed before the sync"))) }
    }

    fn push(&self, request: JournalRequest) -> Result<oneshot::Receiver<Outcome>> {
        let bytes = match &request {
            JournalRequest::Records { records, .. } => batcher::append_bytes(records),
            JournalRequest::ResolveTail => 0,
        };
        if bytes > self.append_bytes_max {
            return Err(StorageError::TooLarge { bytes, bytes_max: self.append_bytes_max });
        }
        let (done, receiver) = oneshot::channel();
        let mut inner = self.inner.lock();
        if let Some(why) = &inner.stopped {
            return Err(stopped(why));
        }
        inner.queue.push_back(Item { request, bytes, done });
        wake(&mut inner.writer);
        Ok(receiver)
    }

    pub(super) fn release(&self, stream: StreamId, below: Position) {
        let mut inner = self.inner.lock();
        let below = below.min(inner.log.end);
        inner.log.pins.release(stream, below);
        let active = inner.log.active;
        let first = inner.log.pins.first_needed(active).max(inner.log.first);
        if first > inner.log.first {
            inner.log.first = first;
            wake(&mut inner.writer);
        }
    }

    /// The segments that recovery needs, and the end of the synced batches.
    pub(super) fn written(&self) -> (RangeInclusive<u64>, Position) {
        let log = &self.inner.lock().log;
        (log.first_written..=log.active, log.end)
    }

    pub(super) fn mark_damaged(&self, sequence: u64) {
        let mut inner = self.inner.lock();
        inner.damaged = inner.damaged.max(sequence);
    }

    /// On a full disk, the writer stays in a damaged segment.
    pub(super) fn must_rotate(&self) -> bool {
        let inner = self.inner.lock();
        inner.damaged >= inner.log.active && !inner.log.prepared.is_empty()
    }

    /// Resolves when there is something to write, or the journal is closed.
    pub(super) fn work(&self) -> impl Future<Output = Work> + Send + '_ {
        poll_fn(|context| {
            let mut inner = self.inner.lock();
            if !inner.queue.is_empty() {
                Poll::Ready(Work::Batch)
            } else if inner.closed {
                Poll::Ready(Work::End)
            } else if inner.log.first > inner.log.first_written {
                Poll::Ready(Work::Batch)
            } else {
                park(&mut inner.writer, context)
            }
        })
    }

    /// Takes the next batch off the queue if it fits into what is `left` of the segment.
    pub(super) fn take(&self, left: u64, one_only: bool) -> Option<Vec<Item>> {
        let mut inner = self.inner.lock();
        let batch_bytes_max = if one_only { 0 } else { self.batch_bytes_max };
        let lengths = inner.queue.iter().map(|item| item.bytes);
        let count = batcher::next(lengths, batch_bytes_max, left)?;
        Some(inner.queue.drain(..count).collect())
    }

    /// The first needed segment, and whether that value still has to be persisted.
    pub(super) fn first(&self) -> (u64, bool) {
        let inner = self.inner.lock();
        (inner.log.first, inner.log.first > inner.log.first_written)
    }

    /// Records a synced batch that ends at `end` and holds `records`. `first` comes from its state record, if
    /// it has one.
    pub(super) fn synced(&self, end: Position, records: &[(StreamId, Position)], first: Option<u64>) {
        let mut inner = self.inner.lock();
        let active = inner.log.active;
        for (stream, position) in
            records.iter().take(plant!("batch-pins-only-its-first-record", usize::MAX, 1))
        {
            inner.log.pins.add(active, *stream, *position);
        }
        inner.log.end = end;
        if let Some(first) = first {
            let retired = std::mem::replace(&mut inner.log.first_written, first)..first;
            if !retired.is_empty() {
                inner.log.retire.extend(retired);
                wake(&mut inner.allocator);
            }
        }
    }

    /// Waits for the next prepared segment. `None` if the journal shuts down first.
    pub(super) fn next_segment(&self) -> impl Future<Output = Option<Segment>> + Send + '_ {
        poll_fn(|context| {
            let mut inner = self.inner.lock();
            inner.awaits_segment = inner.log.prepared.is_empty();
            if let Some(segment) = inner.log.prepared.pop_front() {
                inner.log.active = segment.header.sequence;
                wake(&mut inner.allocator);
                return Poll::Ready(Some(segment));
            }
            if inner.is_finished() { Poll::Ready(None) } else { park(&mut inner.writer, context) }
        })
    }

    /// Waits for the allocator's next job.
    pub(super) fn allocator_job(&self) -> impl Future<Output = AllocatorJob> + Send + '_ {
        poll_fn(|context| {
            let mut inner = self.inner.lock();
            if inner.is_finished() {
                return Poll::Ready(AllocatorJob::End);
            }
            if !inner.log.retire.is_empty() {
                return Poll::Ready(AllocatorJob::Retire(std::mem::take(&mut inner.log.retire)));
            }
            if inner.log.prepared.len() < PREPARED_SEGMENTS {
                let (sequence, base, proven) = (inner.log.next_sequence, inner.log.next_base, inner.log.end);
                return Poll::Ready(AllocatorJob::Prepare { sequence, base, proven });
            }
            park(&mut inner.allocator, context)
        })
    }

    /// The next segment's sequence, base and proven position, if the writer has none to continue in.
    pub(super) fn missing_segment(&self) -> Option<(u64, Position, Position)> {
        let inner = self.inner.lock();
        let is_missing = inner.log.prepared.is_empty() && !inner.is_finished();
        is_missing.then_some((inner.log.next_sequence, inner.log.next_base, inner.log.end))
    }

    /// Makes a prepared segment available to the writer.
    pub(super) fn add_prepared(&self, segment: Segment) {
        let mut inner = self.inner.lock();
        assert_eq!(segment.header.sequence, inner.log.next_sequence, "segments are prepared in order");
        inner.log.next_sequence += 1;
        inner.log.next_base = segment.header.end();
        inner.log.prepared.push_back(segment);
        wake(&mut inner.writer);
    }

    /// Records that the disk had no space for a segment.
    pub(super) fn on_no_space(&self) {
        let mut inner = self.inner.lock();
        if inner.awaits_segment {
            inner.space_refusals += 1;
        }
    }

    /// Stops the journal and fails all queued and future requests.
    pub(super) fn stop(&self, why: &str) {
        let mut inner = self.inner.lock();
        inner.stopped.get_or_insert_with(|| why.to_owned());
        let queue = std::mem::take(&mut inner.queue);
        wake(&mut inner.allocator);
        wake(&mut inner.writer);
        drop(inner);
        for item in queue {
            let _ = item.done.send(Err(stopped(why)));
        }
    }

    /// Stops the journal and the server after a disk error.
    pub(super) fn halt(&self, env: &Env, error: impl Display, consequence: &str) {
        let why = format!("journal {}: {error}", self.directory);
        self.stop(&why);
        env.halt(format!("{why}; {consequence}, so this server stops"));
    }
}

/// Closes the journal when the last handle is dropped.
pub(super) struct CloseGuard(pub(super) Arc<JournalShared>);

impl Drop for CloseGuard {
    fn drop(&mut self) {
        let mut inner = self.0.inner.lock();
        inner.closed = true;
        wake(&mut inner.writer);
        wake(&mut inner.allocator);
    }
}
