//! Limits and rules for the lists of who holds which file. Only operators depend on them.

use crate::proto::admin::{Holding, HoldingKind, ListHoldingsReply};
use crate::proto::metadata::OpenFiles;
use mooseng_core::id::{InodeId, SessionId};

/// Max holdings in one reply.
pub const HOLDINGS_MAX: usize = 1_000;
/// Max inodes in each list of a client's report.
pub const REPORTED_MAX: usize = 4_096;

impl OpenFiles {
    /// Have all programs closed a file that a leader counts as open for reading?
    pub fn has_closed(&self, inode: u64) -> bool {
        self.complete && self.read.binary_search(&inode).is_err()
    }

    pub fn without_lists(&self) -> Self {
        Self { count: self.count, complete: self.count == 0, ..Self::default() }
    }
}

impl Holding {
    pub fn new(kind: HoldingKind, session: SessionId, inode: InodeId) -> Self {
        Self { kind: kind.into(), session: session.0, inode: inode.raw(), ..Self::default() }
    }
}

impl ListHoldingsReply {
    /// Keeps the most important holdings. The waits for one file's locks stay in their order.
    pub fn sort_and_limit(&mut self) {
        self.holdings.sort_by_key(|one| (one.kind, one.inode, one.lock.is_none().then_some(one.session)));
        self.holdings.dedup();
        self.truncated |= self.holdings.len() > HOLDINGS_MAX;
        self.holdings.truncate(HOLDINGS_MAX);
    }
}
