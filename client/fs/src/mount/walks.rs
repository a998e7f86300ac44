//! Lists the next directories while a program walks a tree. The replies only fill the cache, under its usual rules.

use super::Mount;
use super::sessions::MountSessions;
use crate::Answered;
use crate::file::ListedFiles;
use mooseng_core::env::timeout;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Caller, DirPage, FileKind, Query};
use mooseng_core::probe;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use std::sync::Arc;
use std::time::Duration;

/// Max entries of a directory that is listed ahead. A walk among larger ones pauses its prefetch.
const AHEAD_ENTRIES_MAX: u32 = 256;
const PREFETCH_MAX: Duration = Duration::from_secs(1);
/// While a tree is being removed, so many levels below a listed directory are listed ahead.
const REMOVAL_LEVELS: u32 = 2;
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
        // Many files must not push them out.
        let entries = page.entries.iter().filter(|entry| entry.kind == FileKind::Directory).collect();
        subdirectories.record(page.directory, page.cookie, &entries, FileKind::Directory, page.is_end);
        let is_walking = now < std::mem::replace(walks_until, now + WALK_PAUSE_MAX);
        if is_walking && page.cookie == 0 { subdirectories.read(page.directory, now) } else { Vec::new() }
    }
}

/// The entries of a directory after `cookie`, which a program has reached.
pub(super) struct ListedPage<'a> {
    pub(super) directory: InodeId,
    pub(super) cookie: u64,
    pub(super) entries: &'a DirPage,
    pub(super) is_end: bool,
    /// The program looks up names, and does not list them.
    pub(super) by_lookups: bool,
}

impl Mount {
    /// Records a page, and prefetches the files and directories that the program probably needs next.
    pub(super) fn on_listed(&self, caller: &Caller, page: &ListedPage<'_>) {
        self.open_files.on_listed(page.directory, page.cookie, page.entries, page.is_end);
        let Some(cache) = self.cache() else { return };
        let ahead =
            Prefetcher { sessions: self.sessions.clone(), walks: self.walks.clone(), caller: caller.clone() };
        if page.cookie == 0 && !page.by_lookups {
            ahead.prepare_removal(page.directory, REMOVAL_LEVELS);
        }
        for sibling in self.walks.on_listed(page, self.env.clock().now()) {
            if cache.begin_listing_ahead(caller, sibling, page.by_lookups) {
                ahead.list(sibling, REMOVAL_LEVELS - 1);
            }
        }
    }
}

#[derive(Clone)]
struct Prefetcher {
    sessions: Arc<MountSessions>,
    walks: TreeWalks,
    caller: Caller,
}

impl Prefetcher {
    /// If the listed directory is being removed, gets the delegations and so many levels of listings below it.
    fn prepare_removal(&self, directory: InodeId, levels: u32) {
        let Some(cache) = self.sessions.cache() else { return };
        let group = self.sessions.slots.owner_of(directory);
        let is_owned = self.sessions.slots.owned_by(group);
        let now = self.sessions.env.clock().now();
        for child in cache.with_table(group, |table, _| table.prepare_removal(directory, is_owned, now)) {
            if levels > 0 && cache.begin_listing_ahead(&self.caller, child, false) {
                self.list(child, levels - 1);
            }
        }
    }

    fn list(&self, directory: InodeId, removal_levels: u32) {
        probe!("a directory is listed ahead");
        let ahead = self.clone();
        self.sessions.env.spawn("read-ahead", async move {
            let query = Query::ReadDir { directory, cookie: 0, limit: AHEAD_ENTRIES_MAX };
            // A retry could open another session after the mount has closed its last one.
            let page = async { ahead.sessions.current().await?.list_as(&ahead.caller, &query).await };
            let page = timeout(&ahead.sessions.env, PREFETCH_MAX, Box::pin(page)).await;
            let is_complete =
                matches!(page, Ok(Ok(Answered { outcome: Ok(Answer::Entries { end: true, .. }), .. })));
            ahead.walks.0.lock().subdirectories.on_prefetched(is_complete);
            ahead.prepare_removal(directory, removal_levels);
        });
    }
}
