//! Reads the trash and snapshots, and copies from them. Inodes have their real IDs in each view.

use super::ranges::{Seek, seek_by_maps};
use super::sessions::MountSessions;
use super::{FsError, HandleId, Mount, WriteMode, attr, unexpected_reply};
use crate::file::{Delegation, FileService, OpenFile, PendingAnswer, RangeMap};
use crate::{Session, ViewPage};
use bytes::Bytes;
use mooseng_core::env::timeout;
use mooseng_core::extent::INLINE_BYTES_MAX;
use mooseng_core::history::{Snapshot, View};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Access, Answer, Attr, Caller, FileExtent, Name, Op, Query, Refusal};
use mooseng_core::probe;
use mooseng_core::time::WallTime;
use std::sync::Arc;
use std::time::Duration;

/// An open fetches the map of this many bytes.
const FIRST_MAP_BYTES: u64 = 4 << 20;
/// Max bytes that one call copies by reading and writing.
const COPIED_BYTES_MAX: u64 = 1 << 20;
/// A restore waits this long for a group that has none of its files.
const ALL_GROUPS_WAIT: Duration = Duration::from_secs(5);

/// A regular file in the trash or in a snapshot. No server knows that it is open, so it turns stale when its view ends.
pub struct ViewFile {
    attr: Attr,
    /// All its extents, if the first map had them.
    extents: Option<Vec<FileExtent>>,
    maps: Arc<ViewMaps>,
    open: OpenFile,
}

/// Fetches the maps of a file in a view, for the user who has opened it.
struct ViewMaps {
    sessions: Arc<MountSessions>,
    caller: Caller,
    view: View,
    access: Access,
}

impl FileService for ViewMaps {
    fn change<'a>(&'a self, _: &'a Caller, _: &'a Op, _: &'a [u32]) -> PendingAnswer<'a> {
        Box::pin(std::future::ready(Err(Refusal::ReadOnly.into())))
    }

    fn ask<'a>(&'a self, query: &'a Query) -> PendingAnswer<'a> {
        Box::pin(async move {
            let answered = self.sessions.retry(|session| async move {
                session.map_view(&self.caller, self.view, self.access, query).await
            });
            Ok(answered.await?.outcome?)
        })
    }

    fn delegation(&self, _: InodeId) -> Option<Delegation> {
        Some(Delegation::CloseToOpen(0))
    }

    fn view(&self) -> View {
        self.view
    }
}

impl ViewFile {
    pub fn attr(&self) -> Attr {
        self.attr
    }

    /// Up to `length` bytes; fewer only where the file ends.
    pub async fn read(&self, offset: u64, length: usize) -> Result<Bytes, FsError> {
        Ok(self.open.read(offset, length).await?)
    }

    /// The first data or hole offset at or after `from`; `None` past the end of the file.
    pub async fn seek(&self, from: u64, whence: Seek) -> Result<Option<u64>, FsError> {
        let map = |query: Query| async move {
            let Some(mut extents) = self.extents.clone() else { return Ok(self.maps.ask(&query).await?) };
            extents.retain(|extent| extent.end() > from);
            Ok(Answer::Map { attr: self.attr, extents, slices: Vec::new(), end: u64::MAX })
        };
        seek_by_maps(self.attr.inode, from, whence, map).await
    }
}

impl Mount {
    /// False for an export without the option `history`. The servers then refuse all views as not permitted.
    pub fn has_views(&self) -> bool {
        self.export().is_none_or(|export| export.rule.history)
    }

    /// See [`crate::Session::query_view`].
    pub async fn query_view(&self, caller: &Caller, view: View, query: &Query) -> Result<Answer, FsError> {
        self.flush_for_view(view, query.inode()).await?;
        let answered =
            self.sessions.retry(|session| async move { session.query_view(caller, view, query).await });
        Ok(answered.await?.outcome?)
    }

    /// Like [`Self::query_view`], for a query that answers with attributes.
    pub async fn view_attr(&self, caller: &Caller, view: View, query: &Query) -> Result<Attr, FsError> {
        match view {
            View::Live => self.query_attr(caller, query).await,
            _ => attr(self.query_view(caller, view, query).await?),
        }
    }

    /// See [`crate::Session::list_view`].
    pub async fn list_view(
        &self,
        caller: &Caller,
        view: View,
        directory: InodeId,
        cookie: u64,
        limit: u32,
    ) -> Result<ViewPage, FsError> {
        self.flush_for_view(view, directory).await?;
        let page = self
            .sessions
            .retry(|session| async move { session.list_view(caller, view, directory, cookie, limit).await });
        Ok(page.await??)
    }

    /// The snapshots in which the caller could reach the directory from `top`, oldest first, under distinct names.
    pub async fn snapshots_of(
        &self,
        caller: &Caller,
        top: InodeId,
        directory: InodeId,
    ) -> Result<Vec<Snapshot>, FsError> {
        self.sessions.flush_if_dirty(directory).await?;
        let fetch =
            |session: Session| async move { session.snapshots_of(caller, top, directory, None).await };
        Ok(self.sessions.retry(fetch).await??)
    }

    /// The one of [`Self::snapshots_of`] that has this name.
    pub async fn find_snapshot(
        &self,
        caller: &Caller,
        top: InodeId,
        directory: InodeId,
        name: &Name,
    ) -> Result<Snapshot, FsError> {
        self.sessions.flush_if_dirty(directory).await?;
        let fetch =
            |session: Session| async move { session.snapshots_of(caller, top, directory, Some(name)).await };
        let similar = self.sessions.retry(fetch).await??;
        Ok(similar.into_iter().find(|found| found.name == *name).ok_or(Refusal::NotFound)?)
    }

    /// The group that owns an inode in all views, as far as this mount knows.
    pub fn group_of(&self, inode: InodeId) -> GroupId {
        self.sessions.slots.owner_of(inode)
    }

    /// When any group has last purged trash before its expiry.
    pub async fn last_early_purge(&self) -> Result<Option<WallTime>, FsError> {
        let asked = self.sessions.retry(|session| async move { session.last_early_purge().await });
        let silent = |_| FsError::TimedOut { last: "a group does not answer".to_owned() };
        Ok(timeout(&self.env, ALL_GROUPS_WAIT, asked).await.map_err(silent)??)
    }

    /// The trash must have all that this mount has removed.
    async fn flush_for_view(&self, view: View, inode: InodeId) -> Result<(), FsError> {
        if view == View::Trash {
            self.open_files.flush(inode).await;
            self.sessions.flush_if_dirty(inode).await?;
        }
        Ok(())
    }

    /// Opens a file in the trash or in a snapshot, to read or to execute it.
    pub async fn open_view(
        &self,
        caller: &Caller,
        view: View,
        inode: InodeId,
        access: Access,
    ) -> Result<ViewFile, FsError> {
        if access.contains(Access::WRITE) {
            return Err(Refusal::ReadOnly.into());
        }
        self.flush_for_view(view, inode).await?;
        let maps =
            Arc::new(ViewMaps { sessions: self.sessions.clone(), caller: caller.clone(), view, access });
        let answer = maps.ask(&Query::Map { inode, offset: 0, length: FIRST_MAP_BYTES }).await?;
        let Answer::Map { attr, extents, slices, end } = answer else {
            return Err(unexpected_reply(&answer));
        };
        let all = (end >= attr.size).then(|| extents.clone());
        let first = RangeMap { size: (&attr).into(), extents, slices, end };
        let open = self.open_files.open_past(&attr, first, maps.clone());
        Ok(ViewFile { attr, extents: all, maps, open })
    }

    /// Copies up to `length` bytes, by reference where that is possible and faster. Returns the number copied, or 0 at
    /// the end of the source.
    pub async fn copy_from_view(
        &self,
        caller: &Caller,
        (source, offset): (&ViewFile, u64),
        (handle, target_offset): (HandleId, u64),
        length: u64,
    ) -> Result<u64, FsError> {
        let length = length.min(source.attr.size.saturating_sub(offset));
        let target = self.files.get(handle)?;
        if !target.mode.write {
            return Err(FsError::BadHandle);
        }
        if length == 0 {
            return Ok(0);
        }
        let inode = target.open.inode();
        // As a write, a small copy into a new file needs no commit of its own.
        let is_local = length <= u64::from(INLINE_BYTES_MAX) && self.sessions.may_append_locally(inode);
        let is_confined = self.export().is_some_and(|export| !export.shows_everything());
        let is_far = !self.sessions.is_one_group(source.attr.inode, inode);
        let is_refused = is_confined && is_far && source.maps.view == View::Trash;
        if !is_local
            && !is_refused
            && !target.mode.append
            && inode.volume().or(source.attr.inode.volume()).is_none()
        {
            self.check_locks(inode, &target.lockers)?;
            self.sessions.pages().invalidate(inode);
            self.prepare_access(&target).await?;
            match source
                .open
                .copy_range(caller, offset, (&target.open, target_offset), length)
                .await
                .map_err(FsError::from)
            {
                // Another user may have opened the source, or the target's group cannot check its tag.
                Err(FsError::Refused(Refusal::Unsupported | Refusal::AccessDenied | Refusal::Stale)) => {}
                copied => return copied,
            }
        }
        probe!("bytes are copied from a view");
        let bytes = source.read(offset, length.min(COPIED_BYTES_MAX) as usize).await?;
        let mode = WriteMode { drops_privileges: !caller.is_root(), ..WriteMode::default() };
        self.sessions.pages().invalidate(inode);
        self.write(handle, target_offset, &bytes, mode).await?;
        Ok(bytes.len() as u64)
    }
}
