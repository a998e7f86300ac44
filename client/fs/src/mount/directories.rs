//! Open directories.

use super::listing::{ListEntry, ListStep, Listing, shows_parent};
use super::walks::ListedPage;
use super::{FsError, HandleId, Mount, attr, unexpected_reply};
use futures::channel::oneshot;
use futures::future::{Either, join, select};
use futures::lock::Mutex;
use futures::stream::{self, StreamExt, TryStreamExt};
use mooseng_core::env::{timeout_at, yield_now};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Access, Answer, Attr, Caller, Name, Query, Refusal};
use mooseng_core::time::Instant;
use mooseng_core::{limit, plant, probe};
use std::time::Duration;

/// Entries per request, with and without their attributes.
const PAGE_ENTRIES: u32 = 1_000;
const PLAIN_PAGE_ENTRIES: u32 = 4_000;
/// The kernel wants the attributes of the first entries even if the program does not, and they cost five times as much.
const FIRST_PAGE_ENTRIES: u32 = 256;
/// Max concurrent attribute queries.
const GETATTRS_MAX: usize = 64;

pub(super) struct OpenDir {
    inode: InodeId,
    /// The user who opened the directory. All listings use these credentials.
    caller: Caller,
    /// The attributes from the service at open time.
    committed: Attr,
    /// Listing it leaves its access time as it is (O_NOATIME).
    keeps_atime: bool,
    cursor: Mutex<Cursor>,
}

struct Cursor {
    listing: Listing,
    next_page: Option<PrefetchedPage>,
}

/// The page after a cookie. Dropping it ends its query.
struct PrefetchedPage {
    cookie: u64,
    answer: oneshot::Receiver<Answer>,
}

fn page_query(directory: InodeId, cookie: u64, attributes: bool) -> Query {
    let limit = if attributes { limit!(PAGE_ENTRIES, 3) } else { limit!(PLAIN_PAGE_ENTRIES, 3) };
    Query::ReadDir {
        directory,
        cookie,
        limit: if cookie == 0 { limit.min(FIRST_PAGE_ENTRIES) } else { limit },
    }
}

impl Mount {
    /// How long a listing waits for attributes from another group, which may have no quorum.
    pub const LISTED_ATTRIBUTES_WAIT_MAX: Duration = Duration::from_secs(1);

    /// `keeps_atime`: listing it leaves its access time as it is (O_NOATIME).
    pub async fn opendir(
        &self,
        caller: &Caller,
        inode: InodeId,
        keeps_atime: bool,
    ) -> Result<HandleId, FsError> {
        let query = Query::Access { inode, access: Access::READ };
        let committed = self.refresh_if_stale(attr(self.sessions.query(caller, &query).await?)?).await;
        self.opendir_with(caller, committed, keeps_atime)
    }

    /// Opens the directory with these attributes, without a request. If it was removed, its listing is empty.
    pub fn opendir_with(
        &self,
        caller: &Caller,
        committed: Attr,
        keeps_atime: bool,
    ) -> Result<HandleId, FsError> {
        let inode = committed.inode;
        let cursor = Mutex::new(Cursor { listing: Listing::new(inode), next_page: None });
        self.directories.add(OpenDir { inode, caller: caller.clone(), committed, keeps_atime, cursor })
    }

    /// If not, a stale directory may still exist: the leader does not reveal what has left an export.
    pub fn reaches_all_directories(&self) -> bool {
        self.root() == InodeId::ROOT
    }

    fn record_listing(&self, handle: HandleId) -> Result<(), FsError> {
        let directory = self.directories.get(handle)?;
        if !directory.keeps_atime {
            self.record_read(directory.committed, self.env.clock().wall());
        }
        Ok(())
    }

    /// Returns up to `entries_max` entries after `offset` (0: from the start). An empty result marks the end.
    /// An entry that exists throughout the listing appears exactly once, despite concurrent changes.
    pub async fn readdir(
        &self,
        handle: HandleId,
        offset: u64,
        entries_max: usize,
    ) -> Result<Vec<ListEntry>, FsError> {
        self.record_listing(handle)?;
        self.list(handle, (offset, entries_max), false).await
    }

    /// Asks for the parent's number and for the entries at the same time, so that `..` costs no round trip.
    async fn list(
        &self,
        handle: HandleId,
        (offset, entries_max): (u64, usize),
        attributes: bool,
    ) -> Result<Vec<ListEntry>, FsError> {
        let directory = self.directories.get(handle)?;
        let batch = self.next_batch(&directory, (offset, entries_max), attributes);
        if !shows_parent(offset) {
            return batch.await;
        }
        // Seeing the parent's number needs no search permission, so query as root.
        let caller = self.sessions.on_behalf_of(&directory.caller);
        let (batch, parent) = join(batch, self.parent_of(&caller, directory.inode)).await;
        let mut batch = batch?;
        // A removed directory has no parent. Listing it is no error, and shows its own number.
        if let (Some(entry), Ok(parent)) = (batch.iter_mut().find(|entry| entry.is_parent()), parent) {
            entry.inode = parent;
        }
        Ok(batch)
    }

    async fn next_batch(
        &self,
        directory: &OpenDir,
        (mut offset, entries_max): (u64, usize),
        attributes: bool,
    ) -> Result<Vec<ListEntry>, FsError> {
        let Cursor { listing, next_page } = &mut *directory.cursor.lock().await;
        if shows_parent(offset) {
            // A rewind must show the current contents.
            *next_page = None;
        }
        let mut listed = Vec::new();
        loop {
            let cookie = match listing.step(offset, entries_max) {
                // Given only the dots, the kernel would conclude that the reader does not need attributes.
                ListStep::Entries(dots)
                    if dots.last().is_some_and(ListEntry::is_dot) && dots.len() < entries_max =>
                {
                    offset = dots.last().map_or(offset, |last| last.offset);
                    listed = dots;
                    continue;
                }
                ListStep::Entries(mut batch) => {
                    batch.truncate(entries_max.saturating_sub(listed.len()).max(1));
                    batch.splice(..0, listed);
                    return Ok(batch);
                }
                ListStep::Fetch { cookie } => cookie,
            };
            let prefetched = match next_page.take().filter(|page| page.cookie == cookie) {
                Some(page) => page.answer.await.ok(),
                None => None,
            };
            let query = page_query(directory.inode, cookie, attributes);
            let answer = match prefetched {
                Some(answer) => Ok(answer),
                None => self.sessions.list(&directory.caller, &query, attributes).await,
            };
            match answer {
                Ok(Answer::Entries { entries, end }) => {
                    // Many programs read only the first page, and the kernel always wants its attributes.
                    if let Some(last) = entries.last().filter(|_| cookie != 0 && !end) {
                        *next_page = Some(self.prefetch_page(directory, last.cookie, attributes));
                        // The query leaves first, so that the server works while this page is returned.
                        yield_now().await;
                    }
                    let page = ListedPage {
                        directory: directory.inode,
                        cookie,
                        entries: &entries,
                        is_end: end,
                        by_lookups: false,
                    };
                    self.on_listed(&directory.caller, &page);
                    listing.set_page(cookie, entries, end);
                }
                Ok(other) => return Err(unexpected_reply(&other)),
                // The directory was removed, so nothing is left in it.
                Err(FsError::Refused(Refusal::Stale)) if self.reaches_all_directories() => return Ok(listed),
                Err(error) => return Err(error),
            }
        }
    }

    /// Starts to fetch the next page while the program reads the current one.
    fn prefetch_page(&self, directory: &OpenDir, cookie: u64, attributes: bool) -> PrefetchedPage {
        probe!("a page of a listing is fetched ahead");
        let (mut sender, answer) = oneshot::channel();
        let sessions = self.sessions.clone();
        let caller = directory.caller.clone();
        let query = page_query(directory.inode, cookie, attributes);
        self.env.spawn("read-ahead", async move {
            let page = Box::pin(sessions.list(&caller, &query, attributes));
            let Either::Left((Ok(page), _)) = select(page, sender.cancellation()).await else { return };
            let _ = sender.send(page);
        });
        PrefetchedPage { cookie, answer }
    }

    /// Like [`Self::readdir`], with each entry's attributes. Skips entries that were removed meanwhile. `.` and `..`
    /// have no attributes, and neither has an entry in another group that is silent.
    pub async fn readdir_with_attributes(
        &self,
        handle: HandleId,
        offset: u64,
        entries_max: usize,
    ) -> Result<Vec<(ListEntry, Option<Attr>)>, FsError> {
        self.record_listing(handle)?;
        let directory = &*self.directories.get(handle)?;
        if offset == 0 {
            // Without leases, each entry would cost two queries.
            self.wait_for_epoch(directory.inode).await;
        }
        let mut after = offset;
        loop {
            let batch = self.list(handle, (after, entries_max), true).await?;
            let Some(last) = batch.last() else { return Ok(Vec::new()) };
            after = last.offset;
            let end = self.env.clock().now() + Self::LISTED_ATTRIBUTES_WAIT_MAX;
            let listed = batch.into_iter().map(|entry| self.with_attributes(directory, entry, end));
            let listed: Vec<_> = stream::iter(listed).buffered(GETATTRS_MAX).try_collect().await?;
            let listed: Vec<_> = listed.into_iter().flatten().collect();
            // An empty result would mark the end, so continue if the whole page was removed.
            if plant!("listing-ends-at-removed-page", !listed.is_empty(), true) {
                return Ok(listed);
            }
            probe!("all entries of a listing page were removed");
        }
    }

    async fn with_attributes(
        &self,
        directory: &OpenDir,
        entry: ListEntry,
        end: Instant,
    ) -> Result<Option<(ListEntry, Option<Attr>)>, FsError> {
        if entry.is_dot() {
            return Ok(Some((entry, None)));
        }
        // Listing includes the attributes; search permission is checked separately.
        let root = Caller::ROOT;
        let query = self.getattr(&root, entry.inode);
        let found = if self.sessions.is_one_group(directory.inode, entry.inode) {
            query.await
        } else {
            let Ok(found) = timeout_at(&self.env, end, Box::pin(query)).await else {
                return Ok(Some((entry, None)));
            };
            found
        };
        match found {
            Ok(attr) => Ok(Some((entry, Some(attr)))),
            Err(FsError::Refused(Refusal::Stale)) => {
                plant!(
                    "listing-drops-replaced-entry",
                    Box::pin(self.look_up_again(directory, entry)).await,
                    Ok(None)
                )
            }
            Err(error) => Err(error),
        }
    }

    /// Looks up a listed name whose inode is gone. If another inode replaced it, the name existed throughout
    /// and must be listed.
    async fn look_up_again(
        &self,
        directory: &OpenDir,
        entry: ListEntry,
    ) -> Result<Option<(ListEntry, Option<Attr>)>, FsError> {
        let Ok(name) = Name::new(entry.name.clone()) else { return Ok(None) };
        match self.lookup(&self.sessions.on_behalf_of(&directory.caller), directory.inode, name).await {
            Ok(attr) => {
                probe!("a listed entry was replaced");
                let entry = ListEntry { inode: attr.inode, kind: attr.kind, ..entry };
                Ok(Some((entry, Some(attr))))
            }
            Err(FsError::Refused(Refusal::NotFound)) => Ok(None),
            Err(FsError::Refused(Refusal::Stale)) if self.reaches_all_directories() => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub fn releasedir(&self, handle: HandleId) -> Result<(), FsError> {
        self.directories.remove(handle).map(|_| ())
    }
}
