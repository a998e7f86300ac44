//! One request's calls to the mount.
//!
//! Requests share the mount, so one may see the queued change of another. Each notes the names and inodes that it has
//! read or changed, and commits those before it replies.

use crate::objects::Shared;
use crate::{Error, Reply, Result};
use bytes::Bytes;
use futures::FutureExt;
use mooseng_client::mount::{FsError, Mount};
use mooseng_core::class::FileClass;
use mooseng_core::env::sleep;
use mooseng_core::export::Operation;
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Answer, Attr, Caller, DirEntry, FileKind, Name, Op, Query, Refusal, XattrMode, XattrName,
};
use mooseng_core::plant;
use mooseng_core::sync::Mutex;
use std::sync::Arc;
use std::time::Duration;

pub(crate) static CALLER: Caller = Caller::ROOT;
/// Max attempts of a step that other clients disturb.
pub(crate) const TRIES_MAX: usize = 32;
/// Max concurrent calls of one request.
pub(crate) const CALLS_MAX: usize = 64;
/// A long request commits after it has noted this many queries.
const NOTED_MAX: usize = 4_096;
/// A new mount, or a new class, needs a moment until the mount knows the class.
const CLASS_PAUSE: Duration = Duration::from_millis(20);
const CLASS_TRIES_MAX: usize = 1_500;

pub(crate) struct Request {
    pub(crate) shared: Arc<Shared>,
    /// The mount's count when the request began. A late change may be lost, or take effect in another order.
    pub(crate) late_changes: u64,
    noted: Mutex<Vec<Query>>,
}

/// Some entries of a directory, in the order of their cookies.
pub(crate) struct EntryPage {
    pub(crate) entries: Vec<DirEntry>,
    /// `None` on the last page.
    pub(crate) next_cookie: Option<u64>,
}

/// Separates a refusal, after which the caller goes on, from a failure.
pub(crate) fn outcome<T>(result: Result<T, FsError>) -> Result<Result<T, Refusal>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(FsError::Refused(refusal)) => Ok(Err(refusal)),
        Err(error) => Err(error.into()),
    }
}

fn xattr_name(name: &'static str) -> XattrName {
    XattrName::new(name).expect("the constant is a name")
}

impl Request {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        let late_changes = shared.mount.write_behind_stats().late_changes;
        Self { shared: shared.clone(), late_changes, noted: Mutex::default() }
    }

    /// For a later step of the same request, which commits its own names.
    pub(crate) fn continued(&self) -> Self {
        Self { shared: self.shared.clone(), late_changes: self.late_changes, noted: Mutex::default() }
    }

    pub(crate) fn mount(&self) -> &Mount {
        &self.shared.mount
    }

    /// Does the export allow this? The servers decide; the answer only lets a request choose its steps.
    pub(crate) fn may(&self, operation: Operation) -> bool {
        self.mount().export().is_none_or(|export| !export.rule.denied.contains(operation))
    }

    /// Does a key apply to the data of this class?
    pub(crate) async fn is_encrypted(&self, class: FileClass) -> Result<bool> {
        for _ in 0..CLASS_TRIES_MAX {
            if let Some(target) = self.mount().store().current_target(class) {
                return Ok(target.is_sealed);
            }
            sleep(&self.shared.env, CLASS_PAUSE).await;
        }
        Err(Error::Unavailable("the cluster does not answer".to_owned()))
    }

    /// Returns the result once all that it depends on is committed. That includes errors such as a missing key.
    pub(crate) async fn conclude<T>(&self, result: Result<T>) -> Result<T> {
        if !result.as_ref().is_err_and(Error::is_uncertain) {
            plant!("object-reply-before-commit", self.commit().await?, ());
        }
        result
    }

    /// For a step whose success is no reply yet.
    pub(crate) async fn conclude_if_failed<T>(&self, result: Result<T>) -> Result<T> {
        if result.is_ok() { result } else { self.conclude(result).await }
    }

    fn commit(&self) -> Reply<'_, ()> {
        Box::pin(async move {
            let noted = std::mem::take(&mut *self.noted.lock());
            self.mount().commit_answers(&noted).await?;
            if self.mount().write_behind_stats().late_changes != self.late_changes {
                return Err(Error::Internal("the server was cut off from the cluster; try again".to_owned()));
            }
            Ok(())
        })
    }

    /// Bounds the memory of a request that visits many files. None of its other calls may be in progress.
    pub(crate) async fn commit_if_long(&self) -> Result<()> {
        let count = self.noted.lock().len();
        if count > NOTED_MAX { self.commit().await } else { Ok(()) }
    }

    pub(crate) fn note_inode(&self, inode: InodeId) {
        self.noted.lock().push(Query::GetAttr { inode });
    }

    fn note_name(&self, parent: InodeId, name: &Name) {
        self.noted.lock().push(Query::Lookup { parent, name: name.clone() });
    }

    /// `None` if the name or its directory does not exist. It follows no symbolic link.
    pub(crate) fn find<'a>(&'a self, parent: InodeId, name: &'a Name) -> Reply<'a, Option<Attr>> {
        Box::pin(async move {
            self.note_name(parent, name);
            for _ in 0..TRIES_MAX {
                match outcome(self.mount().lookup(&CALLER, parent, name.clone()).await)? {
                    Ok(found) => return Ok(Some(found)),
                    Err(Refusal::NotFound) => return Ok(None),
                    // A lookup across groups also gives this answer if the name is replaced again and again.
                    Err(Refusal::Stale) => {
                        if self.attributes(parent).await?.is_none_or(|parent| parent.links == 0) {
                            return Ok(None);
                        }
                    }
                    Err(refusal) => return Err(refusal.into()),
                }
            }
            Err(Error::Contended)
        })
    }

    pub(crate) async fn find_kind(
        &self,
        parent: InodeId,
        name: &Name,
        kind: FileKind,
    ) -> Result<Option<Attr>> {
        Ok(self.find(parent, name).await?.filter(|found| found.kind == kind))
    }

    /// `None` if the inode is gone.
    pub(crate) fn attributes(&self, inode: InodeId) -> Reply<'_, Option<Attr>> {
        Box::pin(async move {
            match outcome(self.mount().getattr(&CALLER, inode).await)? {
                Err(Refusal::Stale) => Ok(None),
                found => Ok(Some(found?)),
            }
        })
    }

    /// The value is `None` if the inode has none that the export may read. The only refusal is [`Refusal::Stale`].
    pub(crate) async fn xattr(
        &self,
        of: &Attr,
        name: &'static str,
    ) -> Result<Result<Option<Bytes>, Refusal>> {
        if !of.may_have_xattrs {
            return Ok(Ok(None));
        }
        match outcome(self.mount().getxattr(&CALLER, of.inode, xattr_name(name)).boxed().await)? {
            Ok(value) => Ok(Ok(Some(value))),
            Err(Refusal::NoAttribute | Refusal::AccessDenied | Refusal::NotPermitted) => Ok(Ok(None)),
            Err(Refusal::Stale) => Ok(Err(Refusal::Stale)),
            Err(refusal) => Err(refusal.into()),
        }
    }

    /// `None` if the directory is gone.
    pub(crate) fn entries(
        &self,
        directory: InodeId,
        cookie: u64,
        limit: u32,
    ) -> Reply<'_, Option<EntryPage>> {
        Box::pin(async move {
            let query = Query::ReadDir { directory, cookie, limit };
            match outcome(self.mount().query_view(&CALLER, View::Live, &query).await)? {
                Ok(Answer::Entries { entries, end }) => {
                    let next_cookie = if end { None } else { entries.last().map(|last| last.cookie) };
                    Ok(Some(EntryPage { entries: entries.to_vec(), next_cookie }))
                }
                Ok(other) => Err(Error::Internal(format!("unexpected reply to a listing: {other:?}"))),
                Err(Refusal::Stale) => Ok(None),
                Err(refusal) => Err(refusal.into()),
            }
        })
    }

    pub(crate) fn change(&self, op: Op) -> Reply<'_, Result<Answer, Refusal>> {
        for (parent, name) in op.names().into_iter().flatten() {
            self.note_name(parent, name);
        }
        Box::pin(async move { outcome(self.mount().change(&CALLER, &op).await) })
    }

    pub(crate) fn set_xattr(
        &self,
        inode: InodeId,
        name: &'static str,
        value: Vec<u8>,
    ) -> Reply<'_, Result<Answer, Refusal>> {
        self.note_inode(inode);
        self.change(Op::SetXattr { inode, name: xattr_name(name), value: value.into(), mode: XattrMode::Set })
    }

    /// Removes a hidden file, unless that is refused.
    pub(crate) async fn remove_file(&self, parent: InodeId, name: Name) -> Result<()> {
        self.change(Op::Unlink { parent, name, expected: None }).await.map(drop)
    }

    /// Returns whether the directory is gone.
    pub(crate) async fn remove_directory(&self, parent: InodeId, name: Name) -> Result<bool> {
        let removed = self.change(Op::Rmdir { parent, name }).await?;
        Ok(matches!(removed, Ok(_) | Err(Refusal::NotFound | Refusal::Stale)))
    }
}
