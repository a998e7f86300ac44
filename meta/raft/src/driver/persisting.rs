//! The queue of journal writes in flight. The journal completes appends in order, so only the oldest is
//! polled.

use crate::condition::SharedConditions;
use bytes::Bytes;
use mooseng_core::env::{Env, sleep};
use mooseng_storage::{Journal, Position, StorageError, StreamId};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// The kind of a write, which decides what happens once it is durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WriteKind {
    /// The records of a replica output.
    Output,
    /// The record that points to the snapshot at this index.
    Checkpoint { index: u64 },
    /// The record that fences the replica.
    Fence,
}

type Append = Pin<Box<dyn Future<Output = Result<Position, StorageError>> + Send>>;

pub(super) struct Persisting {
    /// Receives the duration of each write.
    conditions: SharedConditions,
    appends: VecDeque<(WriteKind, Append)>,
}

impl Persisting {
    pub(super) fn new(conditions: SharedConditions) -> Self {
        Self { conditions, appends: VecDeque::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.appends.len()
    }

    /// Queues each record as a separate append. Together they may exceed the journal's append limit, and each
    /// is valid without the later ones.
    pub(super) fn begin(
        &mut self,
        env: &Env,
        journal: &Journal,
        stream: StreamId,
        records: Vec<Bytes>,
        durable: WriteKind,
    ) {
        assert!(!records.is_empty(), "no records to write");
        let appends: Vec<_> =
            records.into_iter().map(|record| journal.append(stream, vec![record])).collect();
        let is_late = env.buggify("journal acknowledged late");
        let began = env.clock().now();
        let env = env.clone();
        let conditions = self.conditions.clone();
        let append = async move {
            let mut first = None;
            for append in appends {
                let position = append.await?;
                first.get_or_insert(position);
            }
            let now = env.clock().now();
            conditions.lock().on_write(began, now);
            if is_late {
                sleep(&env, Duration::from_millis(40)).await;
            }
            Ok(first.expect("at least one record"))
        };
        self.appends.push_back((durable, Box::pin(append)));
    }

    /// Returns the oldest write and its journal position, once it is durable.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<(WriteKind, u64), String>> {
        let Some((durable, append)) = self.appends.front_mut() else { return Poll::Pending };
        let durable = *durable;
        let Poll::Ready(result) = append.as_mut().poll(context) else { return Poll::Pending };
        self.appends.pop_front();
        Poll::Ready(result.map(|position| (durable, position.0)).map_err(|error| error.to_string()))
    }
}
