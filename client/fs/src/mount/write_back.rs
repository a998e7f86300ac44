//! Writes back dirty data of open files before the mount returns their delegations.

use super::sessions::MountSessions;
use crate::cache::{CacheListener, Invalidation};
use crate::file::WeakOpenFileSet;
use futures::future::{BoxFuture, FutureExt, join_all};
use mooseng_core::id::InodeId;
use mooseng_core::time::Instant;
use std::sync::Weak;

pub(super) struct WriteBack {
    pub(super) files: WeakOpenFileSet,
    pub(super) sessions: Weak<MountSessions>,
}

impl CacheListener for WriteBack {
    /// Nothing to do: a local change has already flushed the writes that must precede it.
    fn before_change(&self, _: &[InodeId]) {}

    fn stored_at(&self) -> Option<Instant> {
        self.files.upgrade()?.store().stored_at()
    }

    fn invalidate(&self, dropped: Invalidation) -> BoxFuture<'static, ()> {
        let Some(sessions) = self.sessions.upgrade() else { return async {}.boxed() };
        sessions.forget_pages(&dropped);
        let Some(files) = self.files.upgrade() else { return async {}.boxed() };
        async move {
            match dropped {
                // Skip writes that have not returned: they may be waiting for the client that waits for this
                // flush.
                Invalidation::Inodes(inodes) => {
                    join_all(inodes.into_iter().map(|inode| files.flush_delegated(inode))).await;
                }
                // The leader grants no leases that conflict with claims.
                Invalidation::AllBut(_) => {}
                Invalidation::InGroup { dropped, .. } if matches!(*dropped, Invalidation::AllBut(_)) => {}
                Invalidation::Everything | Invalidation::InGroup { .. } => {
                    // A late change may wait for the end of these leases, and its file's data wait for it.
                    let is_due = |inode: &InodeId| dropped.covers(*inode) && !sessions.is_late(*inode);
                    let inodes = Vec::from_iter(files.inodes().into_iter().filter(is_due));
                    drop(sessions);
                    join_all(inodes.into_iter().map(|inode| files.flush(inode))).await;
                }
            }
        }
        .boxed()
    }
}
