//! Directory listings through a mount, in full or a few entries per step.

use super::super::client::StepError;
use super::{MountClient, is_uncertain};
use mooseng_client::mount::{FsError, HandleId, ListEntry, Mount};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Access, Answer, Attr, Caller, Name, Query, Refusal};
use mooseng_sim_machine::lock;

/// Max pages read from one directory before the listing counts as endless.
const PAGES_MAX: usize = 10_000;

/// A listing in progress.
pub(super) struct OpenListing {
    /// The user who opened the directory, and who continues the listing.
    caller: Caller,
    handle: HandleId,
    offset: u64,
}

/// The names and inodes in a page, without `.` and `..`.
fn entries<'a>(page: impl Iterator<Item = &'a ListEntry>) -> Result<Vec<(Name, InodeId)>, Refusal> {
    let entries = page.filter(|entry| !entry.is_dot());
    entries.map(|entry| Ok((Name::new(entry.name.clone())?, entry.inode))).collect()
}

impl MountClient {
    /// Checks the result of opening a file or directory with `access`.
    pub(super) fn check_open<T>(
        &self,
        inode: InodeId,
        access: Access,
        observed: &Result<T, FsError>,
    ) -> Result<(), StepError> {
        let answer = match observed {
            Ok(_) => Ok(()),
            Err(FsError::Refused(reason)) => Err(*reason),
            Err(error) if is_uncertain(error) => return Err(StepError::Absent),
            Err(error) => return Err(self.unexpected(&inode, error)),
        };
        self.trace(|| format!("{inode:?} opened: {answer:?}"));
        let verdict = self.mounts.model(|model| model.opened(inode, access, answer));
        self.check(&("open", inode, answer), verdict)?;
        answer.map_err(|_| StepError::Absent)
    }

    async fn begin_listing(&self, directory: InodeId) -> Result<HandleId, StepError> {
        let opened = self.mount.opendir(&self.caller(), directory, false).await;
        // Anything can be opened for reading; only a directory is listed.
        self.check_open(directory, Access::READ, &opened)?;
        let handle = opened.map_err(|_| StepError::Absent)?;
        self.mounts.model(|model| model.listing_begins((self.number, handle.0), directory));
        Ok(handle)
    }

    fn end_listing(&self, handle: HandleId) {
        self.mounts.model(|model| model.listing_ends((self.number, handle.0)));
        let _ = self.mount.releasedir(handle);
    }

    /// Checks a page of a listing, or the error returned in its place.
    fn check_page<'a>(
        &self,
        (handle, directory): (HandleId, InodeId),
        page: Result<impl Iterator<Item = &'a ListEntry> + Clone, &FsError>,
        first: bool,
    ) -> Result<(), StepError> {
        match page {
            Ok(page) => {
                self.check_parent(directory, page.clone())?;
                let ends = page.clone().next().is_none();
                let entries = entries(page).map_err(|_| StepError::Absent)?;
                if entries.is_empty() && !ends {
                    return Ok(());
                }
                self.trace(|| format!("{directory:?} lists {entries:?}, first: {first}"));
                let verdict = self.mounts.model(|model| model.listed((self.number, handle.0), &entries));
                self.check(&("list", directory, &entries), verdict)
            }
            Err(FsError::Refused(reason)) => {
                let query = Query::ReadDir { directory, cookie: 0, limit: 1 };
                let verdict = self.mounts.model(|model| model.answered(self.number, &query, &Err(*reason)));
                self.check(&("list", directory, reason), verdict)?;
                Err(StepError::Absent)
            }
            Err(error) if is_uncertain(error) => Err(StepError::Absent),
            Err(error) => Err(self.unexpected(&("list", directory), error)),
        }
    }

    /// Checks that `..`, if present, has the parent's inode number.
    fn check_parent<'a>(
        &self,
        directory: InodeId,
        mut page: impl Iterator<Item = &'a ListEntry>,
    ) -> Result<(), StepError> {
        let Some(entry) = page.find(|entry| &entry.name[..] == b"..") else { return Ok(()) };
        // `..` is the directory itself if it was removed or the parent query failed.
        if entry.inode == directory && directory != InodeId::ROOT {
            return Ok(());
        }
        let verdict = self.mounts.model(|model| model.listed_parent(self.number, directory, entry.inode));
        self.check(&("list", directory, entry), verdict)
    }

    /// Lists the whole directory and returns its entries.
    pub(super) async fn list_all(
        &self,
        directory: InodeId,
        page_size: usize,
    ) -> Result<Vec<(Name, InodeId)>, StepError> {
        let handle = self.begin_listing(directory).await?;
        let mut offset = 0;
        let mut all = Vec::new();
        for _ in 0..PAGES_MAX {
            self.record_read(directory);
            let page = self.mount.readdir(handle, offset, page_size).await;
            let checked =
                self.check_page((handle, directory), page.as_ref().map(|page| page.iter()), offset == 0);
            if let Err(stop) = checked {
                self.end_listing(handle);
                return Err(stop);
            }
            let Ok(page) = page else { break };
            let Some(last) = page.last() else { break };
            offset = last.offset;
            all.extend(entries(page.iter()).map_err(|_| StepError::Absent)?);
        }
        self.end_listing(handle);
        Ok(all)
    }

    /// Continues a listing by one page, with attributes.
    pub(super) async fn list_next(&self, directory: InodeId, entries_max: usize) -> Result<(), StepError> {
        let existing = lock(&self.listed).remove(&directory);
        let OpenListing { caller, handle, offset } = match existing {
            Some(listed) => listed,
            None => {
                OpenListing { caller: self.caller(), handle: self.begin_listing(directory).await?, offset: 0 }
            }
        };
        self.set_caller(&caller);
        self.record_read(directory);
        let began = self.env.clock().now();
        let page = self.mount.readdir_with_attributes(handle, offset, entries_max).await;
        let has_timed_out = self.env.clock().now() >= began + Mount::LISTED_ATTRIBUTES_WAIT_MAX;
        let checked = self.check_page(
            (handle, directory),
            page.as_ref().map(|page| page.iter().map(|(entry, _)| entry)),
            offset == 0,
        );
        let Ok(page) = page else {
            self.end_listing(handle);
            return checked;
        };
        checked?;
        for (entry, attr) in page.iter().filter(|(_, attr)| attr.is_some() || !has_timed_out) {
            self.check_attr(entry, attr.as_ref())?;
        }
        match page.last() {
            None => self.end_listing(handle),
            Some((last, _)) => {
                let listed = OpenListing { caller, handle, offset: last.offset };
                lock(&self.listed).insert(directory, listed);
            }
        }
        Ok(())
    }

    fn check_attr(&self, entry: &ListEntry, attr: Option<&Attr>) -> Result<(), StepError> {
        let Some(attr) = attr else {
            return if entry.is_dot() { Ok(()) } else { Err(self.unexpected(entry, &FsError::Unsupported)) };
        };
        let outcome = Ok(Answer::Attr(*attr));
        self.trace(|| format!("{:?} is listed as {outcome:?}", entry.name));
        self.check_reply(&Query::GetAttr { inode: entry.inode }, &outcome)
    }

    pub(super) fn end_listings(&self) {
        let listed = std::mem::take(&mut *lock(&self.listed));
        listed.into_values().for_each(|listed| self.end_listing(listed.handle));
    }

    /// Lists, looks up and stats every entry in the tree, as root.
    pub(super) async fn check_tree(&self) {
        self.set_caller(&Caller::ROOT);
        let mut open = vec![InodeId::ROOT];
        while let Some(directory) = open.pop() {
            if self.mounts.model(|model| model.has_given_up()) == Some(true) {
                return;
            }
            let Ok(entries) = self.list_all(directory, 64).await else { continue };
            for (name, inode) in entries {
                let found = self.lookup(directory, name).await;
                let _ = self.getattr(inode).await;
                if found.is_ok() && inode.kind() == IdKind::Directory {
                    open.push(inode);
                }
            }
        }
    }
}
