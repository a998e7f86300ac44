//! Lists the next directories while a program walks a tree. The replies only fill the cache, under its usual rules.

use super::Mount;
use crate::Answered;
use crate::file::ListedFiles;
use mooseng_core::env::timeout;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Caller, DirEntry, FileKind, Query};
use mooseng_core::probe;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use std::sync::Arc;
use std::time::Duration;

/// Max entries of a directory that is listed ahead. A walk among larger ones pauses its prefetch.
const AHEAD_ENTRIES_MAX: u32 = 256;
const PREFETCH_MAX: Duration = Duration::from_secs(1);
/// A walk ends this long after its last listing.
const WALK_PAUSE_MAX: Duration = Duration::from_secs(1);

/// A handle; clones share the state.
#[derive(Clone, Default)]
pub(super) struct TreeWalks(Arc<Mutex<WalkState>>);

#[derive(Default)]
struct WalkState {
    /// Those of recent listings. A program visits them in the same orders in which it reads files.
    subdirectories: ListedFiles,
    walks_until: Instant,
}

impl TreeWalks {
    /// Records a page. Returns the siblings of its directory that a walk reaches next.
    fn on_listed(&self, page: &ListedPage<'_>, now: Instant) -> Vec<InodeId> {
        let WalkState { subdirectories, walks_until } = &mut *self.0.lock();
        // In a volume, a query may wait for other regions.
        let local = page
            .entries
            .iter()
            .filter(|entry| entry.kind == FileKind::Directory && entry.inode.volume().is_none())
            .map(|entry| (entry.inode, entry.name.clone()));
        subdirectories.record(page.directory, page.cookie, local, page.is_end);
        let is_walking = now < std::mem::replace(walks_until, now + WALK_PAUSE_MAX);
        if is_walking && page.cookie == 0 { subdirectories.read(page.directory, now) } else { Vec::new() }
    }
}

/// The entries of a directory after `cookie`, which a program has reached.
pub(super) struct ListedPage<'a> {
    pub(super) directory: InodeId,
    pub(super) cookie: u64,
    pub(super) entries: &'a [DirEntry],
    pub(super) is_end: bool,
    /// The program looks up names, and does not list them.
    pub(super) by_lookups: bool,
}

impl Mount {
    /// Records a page, and prefetches the files and directories that the program probably needs next.
    pub(super) fn on_listed(&self, caller: &Caller, page: &ListedPage<'_>) {
        self.open_files.on_listed(page.directory, page.cookie, page.entries, page.is_end);
        let Some(cache) = self.cache() else { return };
        for sibling in self.walks.on_listed(page, self.env.clock().now()) {
            if cache.begin_listing_ahead(caller, sibling, page.by_lookups) {
                self.list_ahead(caller.clone(), sibling);
            }
        }
    }

    fn list_ahead(&self, caller: Caller, directory: InodeId) {
        probe!("a directory is listed ahead");
        let env = self.env.clone();
        let sessions = self.sessions.clone();
        let walks = self.walks.clone();
        self.env.spawn("read-ahead", async move {
            let query = Query::ReadDir { directory, cookie: 0, limit: AHEAD_ENTRIES_MAX };
            // A retry could open another session after the mount has closed its last one.
            let page = async { sessions.current().await?.list_as(&caller, &query).await };
            let page = timeout(&env, PREFETCH_MAX, Box::pin(page)).await;
            let is_complete =
                matches!(page, Ok(Ok(Answered { outcome: Ok(Answer::Entries { end: true, .. }), .. })));
            walks.0.lock().subdirectories.on_prefetched(is_complete);
        });
    }
}
