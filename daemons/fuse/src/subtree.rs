//! The directory that is mounted.
//!
//! A subtree is a view, not a protection: the metadata servers only know the export that it lies in.

use super::adapter::EntryKey;
use super::inodes::KnownInodes;
use super::numbers::InodeNumbers;
use super::removal::Kept;
use bytes::Bytes;
use fuser::INodeNo;
use mooseng_client::mount::{FsError, Mount};
use mooseng_core::history::{SnapshotNumber, View};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Attr, Caller, FileKind, Name, Query, Refusal};
use mooseng_core::share::Tenant;
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_fs::process::own_caller;
use std::ffi::OsStr;
use std::ops::Deref;
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

/// A mount, seen from one of its directories.
pub struct Subtree {
    mount: Arc<Mount>,
    /// The mount of another region that has taken its place.
    fallback: OnceLock<Arc<Mount>>,
    fell_back: Notify,
    keeps_access_times: AtomicBool,
    numbers: Arc<InodeNumbers>,
    known: Mutex<KnownInodes<Kept>>,
}

impl Subtree {
    /// Looks up a directory below [`Mount::root`] with the permissions of this process. Does not follow symbolic links.
    pub async fn find(mount: Arc<Mount>, path: &[Name]) -> Result<Self, FsError> {
        let caller = own_caller();
        let mut root = mount.root();
        for name in path {
            let found = mount.lookup(&caller, root, name.clone()).await?;
            if found.kind != FileKind::Directory {
                return Err(Refusal::NotDirectory.into());
            }
            root = found.inode;
        }
        Ok(Self::new(mount, root, None))
    }

    /// Like [`Self::find`], in the snapshot of the deepest directory on the path that has one of this name.
    pub async fn find_in_snapshot(mount: Arc<Mount>, path: &[Name], name: &Name) -> Result<Self, FsError> {
        let caller = own_caller();
        for depth in (0..=path.len()).rev() {
            let found = async {
                let live = Self::find(mount.clone(), &path[..depth]).await?.directory();
                let number = mount.find_snapshot(&caller, live, live, name).await?.number;
                let mut root = live;
                for name in &path[depth..] {
                    let query = Query::Lookup { parent: root, name: name.clone() };
                    root = mount.view_attr(&caller, View::Snapshot(number), &query).await?.inode;
                }
                if root.kind() != IdKind::Directory || root.volume() != live.volume() {
                    return Err(Refusal::NotFound.into());
                }
                Ok(Self::new(mount.clone(), root, Some(number)))
            };
            match found.await {
                Err(FsError::Refused(Refusal::NotFound | Refusal::NotDirectory)) => {}
                found => return found,
            }
        }
        Err(Refusal::NotFound.into())
    }

    pub fn new(mount: Arc<Mount>, root: InodeId, snapshot: Option<SnapshotNumber>) -> Self {
        Self {
            mount,
            fallback: OnceLock::new(),
            fell_back: Notify::new(),
            keeps_access_times: AtomicBool::new(false),
            numbers: Arc::new(InodeNumbers::new(root, snapshot)),
            known: Mutex::new(KnownInodes::new()),
        }
    }

    pub fn is_in_volume(&self) -> bool {
        self.directory().volume().is_some()
    }

    /// Sends all further requests to the mount of `other`. Only the first call has an effect.
    pub(super) fn fall_back(&self, other: &Self) {
        let mut known = self.known();
        known.leave_region();
        self.fallback
            .get_or_init(|| other.mount.clone())
            .pause_access_times(self.keeps_access_times.load(SeqCst));
        self.fell_back.notify_waiters();
    }

    pub(super) fn has_fallen_back(&self) -> bool {
        self.fallback.get().is_some()
    }

    /// Resolves when the mount gives up the region in which a request has begun.
    pub(super) async fn left_region(&self, began_in_fallback: bool) {
        let notified = self.fell_back.notified();
        if began_in_fallback {
            std::future::pending().await
        } else if !self.has_fallen_back() {
            notified.await
        }
    }

    /// Like [`Mount::pause_access_times`], also for a later fallback.
    pub(super) fn pause_access_times(&self, paused: bool) {
        self.keeps_access_times.store(paused, SeqCst);
        Mount::pause_access_times(self, paused);
    }

    pub(super) fn known(&self) -> MutexGuard<'_, KnownInodes<Kept>> {
        self.known.lock()
    }

    /// Who pays for a handle of this inode, or of a new file in it.
    pub(super) fn tenant(&self, uid: u32, inode: InodeId) -> Tenant {
        let claim =
            if self.has_claims() { self.known().top_directory(inode, self.directory()) } else { None };
        Tenant { claim: claim.map_or(0, InodeId::raw), uid }
    }

    /// If the leader has deleted an inode that the kernel still uses, derives the result from its last attributes.
    pub(super) fn or_removed<T>(
        &self,
        inode: InodeId,
        result: Result<T, FsError>,
        derive: impl FnOnce(Attr) -> Result<T, FsError>,
    ) -> Result<T, FsError> {
        if !matches!(result, Err(FsError::Refused(Refusal::Stale))) || inode == self.directory() {
            return result;
        }
        if inode.kind() == IdKind::Directory
            && !self.reaches_all_directories()
            && !self.known().is_unlinked(inode)
        {
            return result;
        }
        let removed = self.known().removed(inode);
        removed.map_or(result, derive)
    }

    /// The mounted directory.
    pub fn directory(&self) -> InodeId {
        self.numbers.root
    }

    pub(super) fn numbers(&self) -> &Arc<InodeNumbers> {
        &self.numbers
    }

    pub(super) fn inode(&self, number: INodeNo) -> Result<InodeId, FsError> {
        self.numbers.inode(number)
    }

    pub(super) fn entry_key(&self, parent: INodeNo, name: &OsStr) -> EntryKey {
        Ok((self.inode(parent)?, Name::new(Bytes::copy_from_slice(name.as_bytes()))?))
    }

    /// Looks up `..`, for a file handle. The mounted directory is its own parent. A walk that reaches the
    /// root of the cluster or export instead has begun outside the subtree.
    pub(super) async fn parent(&self, directory: InodeId) -> Result<Attr, FsError> {
        let root = self.numbers.root;
        if directory == root {
            return self.lookup_inode(&Caller::ROOT, root).await;
        }
        let parent = self.lookup_parent(&Caller::ROOT, directory).await?;
        if parent.inode == self.root() && root != self.root() {
            return Err(Refusal::Stale.into());
        }
        Ok(parent)
    }
}

impl Deref for Subtree {
    type Target = Mount;

    fn deref(&self) -> &Self::Target {
        self.fallback.get().unwrap_or(&self.mount)
    }
}
