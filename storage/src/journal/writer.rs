//! The writer task: takes a batch from the queue, writes it, syncs it and acknowledges its appends. The next
//! batch accumulates during the sync, so streams share syncs without an artificial delay.
//!
//! When a write or a sync fails the server stops: what reached the disk is unknown, and a page
//! cache that lost a write reports the error once and then forgets it.

use super::layout::{BatchEncoder, JournalState, TailIssue};
use super::shared::{Item, JournalRequest, JournalShared, Outcome, Segment, Work};
use super::{Position, StreamId, batcher};
use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{Either, select};
use mooseng_core::env::{DiskError, Env, sleep};
use mooseng_core::{plant, probe};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// Idle time after which an empty batch is written to prove the last sync.
const IDLE: Duration = Duration::from_millis(20);

type Timer = Pin<Box<dyn Future<Output = ()> + Send>>;

pub(super) struct Writer {
    pub(super) env: Env,
    pub(super) shared: Arc<JournalShared>,
    pub(super) segment: Segment,
    /// Where the next batch goes.
    pub(super) end: Position,
    /// The end of what is known to be durable.
    pub(super) proven: Position,
    /// The highest `proven` that any batch carries.
    pub(super) proven_written: Position,
    pub(super) issue: Option<TailIssue>,
    /// The idle timer, with the value of `proven` when it was started.
    pub(super) idle_timer: Option<(Position, Timer)>,
}

/// An encoded batch and the data needed to acknowledge it.
struct EncodedBatch {
    bytes: Bytes,
    /// Each request's completion channel and the position to send on it.
    waiting: Vec<(oneshot::Sender<Outcome>, Position)>,
    records: Vec<(StreamId, Position)>,
    /// The state record, if it has one.
    state: Option<JournalState>,
}

impl Writer {
    pub(super) async fn run(mut self) {
        loop {
            let done = match self.next_work().await {
                Some(Work::Batch) => self.commit().await,
                Some(Work::End) => Ok(false),
                None => self.write_idle_marker().await.map(|()| true),
            };
            match done {
                Ok(true) => {}
                Ok(false) => return self.shared.stop("it was closed"),
                Err(error) => return self.shared.halt(&self.env, error, "what reached the disk is unknown"),
            }
        }
    }

    /// Waits for work. Returns `None` if the writer is idle and no batch proves the last sync yet.
    ///
    /// One timer covers all commits while it runs: a timer per commit would cost more than the commit's own
    /// bookkeeping.
    async fn next_work(&mut self) -> Option<Work> {
        loop {
            let has_space = batcher::left(&self.segment.header, self.offset()) > 0;
            if self.proven <= self.proven_written || !has_space {
                return Some(self.shared.work().await);
            }
            let (proven, idle_timer) = self.idle_timer.get_or_insert_with(|| {
                let env = self.env.clone();
                (self.proven, Box::pin(async move { sleep(&env, IDLE).await }))
            });
            match select(self.shared.work(), idle_timer).await {
                Either::Left((work, _)) => return Some(work),
                Either::Right(((), _)) => {
                    let idle = *proven == self.proven;
                    self.idle_timer = None;
                    if idle {
                        return None;
                    }
                }
            }
        }
    }

    fn offset(&self) -> u64 {
        self.end.0 - self.segment.header.base.0
    }

    /// Writes and syncs the next batch. Returns false if the journal shuts down while waiting for a segment.
    async fn commit(&mut self) -> Result<bool, DiskError> {
        if self.end > self.segment.header.data_start()
            && (self.shared.must_rotate() || self.env.buggify("journal rotates early"))
            && !self.rotate().await?
        {
            return Ok(false);
        }
        let one_only = self.env.buggify("journal batch of one");
        let items = loop {
            match self.shared.take(batcher::left(&self.segment.header, self.offset()), one_only) {
                Some(items) => break items,
                None if self.rotate().await? => {}
                None => return Ok(false),
            }
        };
        let batch = self.encode(items);
        self.proven_written = self.proven;
        if plant!("journal-ack-before-sync", false, true) {
            return self.planted_early_reply(batch).await;
        }
        check_sync(self.segment.file.write_durably(self.offset(), batch.bytes.clone()).await)?;
        plant!("journal-syncs-twice", (), check_sync(self.segment.file.sync().await)?);
        self.acknowledge(batch);
        Ok(true)
    }

    fn acknowledge(&mut self, batch: EncodedBatch) {
        let end = Position(self.end.0 + batch.bytes.len() as u64);
        (self.end, self.proven) = (end, end);
        let first = batch.state.map(|state| {
            self.issue = state.issue;
            state.first
        });
        self.shared.synced(end, &batch.records, first);
        for (done, position) in batch.waiting {
            // The caller may have dropped the future.
            let _ = done.send(Ok(position));
        }
    }

    fn encode(&self, items: Vec<Item>) -> EncodedBatch {
        let header = &self.segment.header;
        let capacity = items.iter().map(|item| item.bytes).sum();
        let mut encoder = BatchEncoder::new(header, self.end, self.proven, capacity);
        let resolves = items.iter().any(|item| matches!(item.request, JournalRequest::ResolveTail));
        let (first, unwritten) = self.shared.first();
        let state = (resolves || unwritten || self.end == header.data_start())
            .then(|| JournalState { first, issue: if resolves { None } else { self.issue.clone() } });
        if let Some(state) = &state {
            encoder.state(state);
        }
        let mut waiting = Vec::with_capacity(items.len());
        let mut written: Vec<(StreamId, Position)> = Vec::new();
        for Item { request, done, .. } in items {
            waiting.push((done, encoder.position()));
            if let JournalRequest::Records { stream, records } = request {
                written.extend(records.iter().map(|record| (stream, encoder.record(stream, record))));
            }
        }
        let bytes = encoder.finish(header.sector_bytes);
        assert!(self.offset() + bytes.len() as u64 <= header.segment_bytes, "the batch fits its segment");
        EncodedBatch { bytes, waiting, records: written, state }
    }

    /// Switches to the next segment. Returns false if the journal shuts down first. Syncs the current segment
    /// before that, because a sync of the next file does not cover it.
    async fn rotate(&mut self) -> Result<bool, DiskError> {
        if self.end > self.proven {
            check_sync(self.segment.file.sync().await)?;
            self.proven = self.end;
        }
        let Some(segment) = self.shared.next_segment().await else { return Ok(false) };
        probe!("journal segment rotated");
        assert!(segment.header.base >= self.end, "positions only grow");
        self.end = segment.header.data_start();
        self.segment = segment;
        Ok(true)
    }

    /// Writes an empty batch that proves the last sync. No caller waits for it, so it is not synced and costs
    /// only one write while idle.
    async fn write_idle_marker(&mut self) -> Result<(), DiskError> {
        let header = &self.segment.header;
        let bytes = BatchEncoder::new(header, self.end, self.proven, 0).finish(header.sector_bytes);
        let end = Position(self.end.0 + bytes.len() as u64);
        self.segment.file.write_at(self.offset(), bytes).await?;
        probe!("journal marked while idle");
        self.proven_written = self.proven;
        self.end = end;
        Ok(())
    }

    /// A planted bug: replies before the batch is synced.
    async fn planted_early_reply(&mut self, batch: EncodedBatch) -> Result<bool, DiskError> {
        self.segment.file.write_at(self.offset(), batch.bytes.clone()).await?;
        self.acknowledge(batch);
        self.segment.file.sync().await.map(|()| true)
    }
}

/// Passes a sync result through. Exists as the site of a planted bug.
fn check_sync(synced: Result<(), DiskError>) -> Result<(), DiskError> {
    plant!("journal-sync-error-ignored", synced, synced.or(Ok(())))
}
