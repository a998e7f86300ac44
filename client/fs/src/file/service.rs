//! The interface that open files need from the metadata service.

use super::error::FileError;
use crate::Session;
use futures::future::BoxFuture;
use mooseng_core::delegation::LocalAppend;
use mooseng_core::extent::{FileExtent, NewSlice, SliceInfo};
use mooseng_core::history::View;
use mooseng_core::id::{GroupId, InodeId, SliceId, Slot};
use mooseng_core::namespace::{Answer, Attr, Caller, Op, Query};

/// Sends the metadata requests of open files. Permissions were checked at open.
pub trait FileService: Send + Sync + 'static {
    /// If `caller` is not root, a change of the contents also clears the set-id bits.
    /// In a volume, a change through handles depends on their [`Size::replacements`], the target's first.
    fn change<'a>(&'a self, caller: &'a Caller, op: &'a Op, replacements: &'a [u32]) -> PendingAnswer<'a>;

    fn ask<'a>(&'a self, query: &'a Query) -> PendingAnswer<'a>;

    /// Opens files of one slot that a program will probably read next. Returns the maps of some, from offset 0.
    fn open_ahead(&self, _files: Vec<InodeId>, _map_bytes: u64) -> BoxFuture<'_, Vec<Answer>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// The view in which [`Self::ask`] reads.
    fn view(&self) -> View {
        View::Live
    }

    /// The file's current delegation. Without one, each write commits before it returns, and each read
    /// fetches the map.
    fn delegation(&self, inode: InodeId) -> Option<Delegation>;

    /// Waits until most regions have the committed changes of a file, if its volume is `strong`.
    fn await_regions(&self, _inode: InodeId) -> BoxFuture<'_, Result<(), FileError>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Do the file's commits go to the home of its volume? Its delegation then keeps out only this region.
    fn is_forwarding(&self, _inode: InodeId) -> bool {
        false
    }

    /// Is [`Self::append_locally`] worth a try?
    fn may_append_locally(&self, _inode: InodeId) -> bool {
        false
    }

    /// Queues data as a local change, and returns the new size. `None`: they need a commit.
    fn append_locally(&self, _append: LocalAppend) -> BoxFuture<'_, Option<Size>> {
        Box::pin(std::future::ready(None))
    }

    /// Waits briefly, so that the small uploads for a queue start together.
    fn gather_uploads(&self, _inode: InodeId) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// The upload for a queued append, which begins with this slice, has ended. `None`: it has failed.
    fn on_uploaded(&self, _first: SliceId, _stored: Option<&[NewSlice]>) {}

    /// How many sessions have ended, with the slice ids that were granted to them.
    fn lost_sessions(&self) -> u64 {
        0
    }

    /// The group that owns a slot. Files of different groups never wait for each other.
    fn group_of(&self, _slot: Slot) -> GroupId {
        GroupId::ROOT
    }

    /// The lease that lets a page cache keep the file's pages: its delegation, or a read lease.
    fn page_lease(&self, inode: InodeId) -> Option<Delegation> {
        self.delegation(inode)
    }

    /// Lets operators see whether a write-back makes no progress.
    fn set_stalled(&self, _is_stalled: bool) {}

    /// Called after buffered data of the file were dropped. Caches may still count them.
    fn on_data_dropped(&self, _inode: InodeId) {}
}

pub type PendingAnswer<'a> = BoxFuture<'a, Result<Answer, FileError>>;

/// A file's size at a version of its inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Size {
    pub bytes: u64,
    pub version: u64,
    /// How often a merge or a resync has replaced the contents that this region had.
    pub replacements: u32,
}

impl From<&Attr> for Size {
    fn from(attr: &Attr) -> Self {
        Self { bytes: attr.size, version: attr.version, replacements: attr.replacements }
    }
}

/// The extent map of a file range up to `end`. Extents are sorted and do not overlap; gaps read as zeros.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RangeMap {
    pub(crate) size: Size,
    pub(crate) extents: Vec<FileExtent>,
    pub(crate) slices: Vec<SliceInfo>,
    pub(crate) end: u64,
}

/// The basis on which a client may cache a file's contents and buffer writes to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delegation {
    /// The file was delegated at this index of the metadata service's log.
    Leased(u64),
    /// There are no leases: other clients see data when the file is closed. The number changes with the session.
    CloseToOpen(u64),
}

impl dyn FileService + '_ {
    /// Grants 1 to `count` slice ids, usable by any file in this file's slot.
    pub async fn grant(&self, inode: InodeId, count: u32) -> Result<Vec<SliceId>, FileError> {
        match self.change(&Caller::ROOT, &Op::GrantSlices { inode, count }, &[]).await? {
            Answer::Slices { first, count } => {
                Ok((0..u64::from(count)).filter_map(|at| first.plus(at)).collect())
            }
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Releases slices that will never be committed.
    pub(super) async fn abandon(&self, slices: Vec<SliceId>) -> Result<(), FileError> {
        self.change(&Caller::ROOT, &Op::AbandonSlices { slices }, &[]).await.map(drop)
    }

    /// Changes a file's contents or size. Returns the new size.
    pub(super) async fn change_file(
        &self,
        caller: &Caller,
        op: &Op,
        replacements: &[u32],
    ) -> Result<Size, FileError> {
        match self.change(caller, op, replacements).await? {
            Answer::Attr(attr) => Ok((&attr).into()),
            other => Err(unexpected_reply(&other)),
        }
    }

    pub(super) async fn map(&self, inode: InodeId, offset: u64, length: u64) -> Result<RangeMap, FileError> {
        match self.ask(&Query::Map { inode, offset, length }).await? {
            Answer::Map { attr, extents, slices, end } => {
                Ok(RangeMap { size: (&attr).into(), extents, slices, end })
            }
            other => Err(unexpected_reply(&other)),
        }
    }
}

impl FileService for Session {
    fn change<'a>(&'a self, caller: &'a Caller, op: &'a Op, replacements: &'a [u32]) -> PendingAnswer<'a> {
        Box::pin(async move {
            let mut change = self.begin(op).await?;
            change.require_replacements(op, replacements);
            Ok(change.execute_as(caller, op).await?.outcome?)
        })
    }

    fn ask<'a>(&'a self, query: &'a Query) -> PendingAnswer<'a> {
        Box::pin(async move { Ok(self.query(query).await?.outcome?) })
    }

    fn group_of(&self, slot: Slot) -> GroupId {
        self.slots().owner(slot)
    }

    /// A session without a mount has close-to-open consistency.
    fn delegation(&self, _: InodeId) -> Option<Delegation> {
        Some(Delegation::CloseToOpen(u64::from(self.is_lost())))
    }
}

/// An error, not a panic: the service may run another version, or be faulty.
fn unexpected_reply(answer: &Answer) -> FileError {
    FileError::Io { what: format!("unexpected reply from the metadata service: {answer:?}") }
}
