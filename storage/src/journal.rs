//! A write-ahead log shared by many writers, with preallocated segments, checksums and group commit.
//!
//! Streams (usually Raft groups) append records. Appends that arrive during a sync form the next batch, which
//! costs one write and one sync regardless of the number of streams. [`layout`] describes the format and
//! [`recovery`] the crash recovery rules.
//!
//! The journal knows nothing of terms, indexes or entries. It retains a record until all records in the same
//! and in earlier segments are released. Releases are not persisted: a reopened journal may return released
//! records, and each stream must filter them itself. Records of a stream that no longer has an owner stay
//! until the caller releases them.

mod allocator;
mod batcher;
mod layout;
mod opening;
mod pins;
mod recovery;
mod scrub;
mod shared;
mod stamp;
mod writer;

#[cfg(test)]
mod tests;

use crate::error::Result;
use bytes::Bytes;
use mooseng_core::env::Env;
use shared::{JournalRequest, JournalShared};
use std::fmt;
use std::sync::Arc;

/// The file that exists beside a journal while the server replaces it.
pub const VOID_MARKER: &str = "journal-is-void";

/// The limits of a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalConfig {
    /// Segment size: a multiple of `sector_bytes`, from 8 KiB to 1 GiB.
    pub segment_bytes: u64,
    /// Max batch size. A larger append gets a batch of its own.
    pub batch_bytes_max: usize,
    /// The disk's atomic write unit: a power of two from 512 to 65,536.
    pub sector_bytes: u32,
}

impl Default for JournalConfig {
    fn default() -> Self {
        Self { segment_bytes: 64 << 20, batch_bytes_max: 4 << 20, sector_bytes: 4096 }
    }
}

/// Identifies the owner of a record, usually a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// A logical offset in the journal. Positions only grow, even across restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Position(pub u64);

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// One recovered record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalRecord {
    pub position: Position,
    pub stream: StreamId,
    pub bytes: Bytes,
}

/// The condition of the log tail when the journal was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tail {
    /// No acknowledged record is missing.
    Clean,
    /// Data written past `after` is unreadable. The journal cannot determine whether it was acknowledged.
    Ambiguous { after: Position, why: String },
    /// The log was synced up to `proven` but is unreadable at `at`. This replica has lost the records from
    /// `at` on.
    Damaged { at: Position, proven: Position, why: String },
}

/// The result of opening a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// In the order in which they were appended.
    pub records: Vec<JournalRecord>,
    pub tail: Tail,
}

/// What a [`JournalHook`] learns.
#[derive(Clone, Copy, Debug)]
pub enum JournalChange<'a> {
    /// The journal was opened with these records.
    Opened(&'a [JournalRecord]),
    /// These records are durable. `position` is that of the first.
    Appended {
        stream: StreamId,
        position: Position,
        records: &'a [Bytes],
    },
    Released {
        stream: StreamId,
        below: Position,
    },
}

/// Lets the simulator follow the contents of a journal.
pub type JournalHook = Arc<dyn Fn(JournalChange<'_>) + Send + Sync>;

/// A handle to an open journal. Its tasks run until the last handle is dropped and all queued appends are
/// written.
#[derive(Clone)]
pub struct Journal {
    shared: Arc<JournalShared>,
    /// Notifies the tasks when the last handle is dropped.
    _handles: Arc<shared::CloseGuard>,
    hook: Option<JournalHook>,
}

impl Journal {
    /// Reports the recovered records to `hook`, and then the changes made through this handle and its later clones.
    pub fn set_hook(&mut self, hook: JournalHook, recovered: &[JournalRecord]) {
        hook(JournalChange::Opened(recovered));
        self.hook = Some(hook);
    }

    /// Appends records atomically: recovery returns all of them or none.
    ///
    /// The call itself queues them, in call order. Once they are durable, the future resolves to the position
    /// of the first one. Dropping it does not cancel the append. An empty append is a barrier: it resolves
    /// when everything queued before it is durable.
    pub fn append(
        &self,
        stream: StreamId,
        records: Vec<Bytes>,
    ) -> impl Future<Output = Result<Position>> + Send + 'static {
        let report = self.hook.clone().map(|hook| (hook, records.clone()));
        let appended = self.shared.submit(JournalRequest::Records { stream, records });
        async move {
            let position = appended.await?;
            if let Some((hook, records)) = report {
                hook(JournalChange::Appended { stream, position, records: &records });
            }
            Ok(position)
        }
    }

    /// Max size of one append, including a 16-byte header per record.
    pub fn append_bytes_max(&self) -> usize {
        self.shared.append_bytes_max
    }

    /// Releases the records of `stream` before position `below`, so that their segments can be reused.
    /// Releases are not persisted: repeat them after opening.
    pub fn release(&self, stream: StreamId, below: Position) {
        if let Some(hook) = &self.hook {
            hook(JournalChange::Released { stream, below });
        }
        self.shared.release(stream, below);
    }

    /// Reads the journal from the disk, and returns whether it is intact. If not, it goes on in a new segment.
    pub async fn verify(&self, env: &Env) -> bool {
        scrub::verify(env, &self.shared).await
    }

    /// Durably records that the groups have handled the tail reported by `open`. Once this returns, later
    /// opens no longer report it.
    pub async fn resolve_tail(&self) -> Result<()> {
        self.shared.submit(JournalRequest::ResolveTail).await.map(drop)
    }
}
