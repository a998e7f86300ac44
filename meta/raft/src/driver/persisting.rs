//! The queue of journal writes in flight. The journal completes appends in order, so only the oldest is
//! polled.

use super::RaftGroup;
use crate::machine::StateMachine;
use bytes::Bytes;
use mooseng_core::env::sleep;
use mooseng_storage::{Position, StorageError};
use std::collections::VecDeque;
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

#[derive(Default)]
pub(super) struct Persisting {
    appends: VecDeque<(WriteKind, Append)>,
}

impl Persisting {
    pub(super) fn len(&self) -> usize {
        self.appends.len()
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

impl<M: StateMachine> RaftGroup<M> {
    /// Queues each record as a separate append. Together they may exceed the journal's append limit, and each
    /// is valid without the later ones.
    pub(super) fn write(&mut self, records: Vec<Bytes>, durable: WriteKind) {
        assert!(!records.is_empty(), "no records to write");
        self.snapshots.logged_bytes += records.iter().map(|record| record.len() as u64).sum::<u64>();
        let appends: Vec<_> =
            records.into_iter().map(|record| self.journal.append(self.stream(), vec![record])).collect();
        let env = self.env.clone();
        let is_late = env.buggify("journal acknowledged late");
        let began = env.clock().now();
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
        self.persisting.appends.push_back((durable, Box::pin(append)));
    }
}
