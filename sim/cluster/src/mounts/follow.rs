//! A reader that keeps a file open while other mounts write to it, and the page cache of its kernel.
//!
//! As Linux does, it ends a read at the size that `getattr` reports, and keeps pages until the mount recalls them.
//! A read locks its pages, and an invalidation waits for locked pages.

use super::super::client::StepError;
use super::MountClient;
use futures::future::{BoxFuture, FutureExt, join_all};
use futures::lock::Mutex as AsyncMutex;
use mooseng_client::cache::{CacheListener, INVALIDATE_TIMEOUT, Invalidation, LeaseGeneration};
use mooseng_client::mount::{AccessMode, FsError, HandleId};
use mooseng_core::env::{Env, timeout};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Access, FileKind};
use mooseng_core::probe;
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_sim_machine::lock;
use mooseng_sim_model::Expected;
use mooseng_sim_model::contents::Tick;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The length of each read.
const READ_BYTES: u64 = 300_000;

struct FollowedFile {
    handle: HandleId,
    /// The leases that cover the pages, or the read in flight.
    lease_generation: Option<LeaseGeneration>,
    pages: Option<Vec<u8>>,
    page_lock: Arc<AsyncMutex<()>>,
}

/// The files that a mount follows.
pub(super) struct FollowedFiles {
    env: Env,
    files: Mutex<BTreeMap<InodeId, FollowedFile>>,
}

impl FollowedFiles {
    pub(super) fn new(env: &Env) -> Self {
        Self { env: env.clone(), files: Mutex::default() }
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<InodeId, FollowedFile>> {
        lock(&self.files)
    }

    fn with<T>(&self, inode: InodeId, work: impl FnOnce(&mut FollowedFile) -> T) -> Option<T> {
        self.files().get_mut(&inode).map(work)
    }

    pub(super) fn invalidate(&self, is_dropped: impl Fn(&InodeId) -> bool) {
        for (_, file) in self.files().iter_mut().filter(|(inode, _)| is_dropped(inode)) {
            (file.lease_generation, file.pages) = (None, None);
        }
    }
}

impl CacheListener for FollowedFiles {
    /// A kernel applies its own changes to its pages. This one drops them.
    fn before_change(&self, inodes: &[InodeId]) {
        self.invalidate(|inode| inodes.contains(inode));
    }

    fn invalidate(&self, dropped: Invalidation) -> BoxFuture<'static, ()> {
        let is_dropped = |inode: &InodeId| dropped.covers(*inode);
        self.invalidate(is_dropped);
        let files = self.files();
        let locked =
            files.iter().filter(|(inode, file)| is_dropped(inode) && file.page_lock.try_lock().is_none());
        let unlocks: Vec<_> = locked.map(|(_, file)| file.page_lock.clone().lock_owned().map(drop)).collect();
        let env = self.env.clone();
        async move {
            if !unlocks.is_empty() {
                probe!("an invalidation waits for locked pages");
                let _ = timeout(&env, INVALIDATE_TIMEOUT, join_all(unlocks)).await;
            }
        }
        .boxed()
    }
}

impl MountClient {
    /// Checks the cached pages, a direct read and a cached read. Half of the calls skip the direct read, because it
    /// makes the writer flush.
    pub(super) async fn follow(&self, inode: InodeId) -> Result<(), StepError> {
        let handle = self.followed_handle(inode).await?;
        // A read would replace a lease that has wrongly survived.
        self.check_no_writer_buffers(inode, false)?;
        let start = self.model_time();
        // A frozen mount cannot drop pages in time.
        let lease_generation = self.mount.lease_generation(inode);
        let pages = self
            .followed
            .with(inode, |file| file.pages.take().filter(|_| file.lease_generation == lease_generation));
        if let Some(pages) = pages.flatten() {
            self.judge_read(inode, start, (0, READ_BYTES), &pages, false)?;
        }
        if self.mounts.monitor.record.handle().is_multiple_of(2) {
            let bytes = self.read_followed(inode, handle, start.0).await?;
            self.judge_read(inode, start, (0, READ_BYTES), &bytes, false)?;
        }
        let size = self.getattr(inode).await?;
        self.judge_read(inode, start, (size, 1), &[], false)?;
        let page_lock = self.followed.with(inode, |file| file.page_lock.clone()).unwrap_or_default();
        let _locked = page_lock.lock().await;
        self.mount.lease_pages(handle).await.map_err(|_| StepError::Absent)?;
        let lease_generation = self.mount.lease_generation(inode).filter(|_| {
            self.mount.may_cache(inode) && self.open_of(inode).is_none() && !self.mounts.has_threads
        });
        self.followed.with(inode, |file| file.lease_generation = lease_generation);
        let bytes = self.read_followed(inode, handle, start.0).await?;
        self.judge_read(inode, start, (0, READ_BYTES), &bytes, false)?;
        self.followed.with(inode, |file| file.pages = file.lease_generation.map(|_| bytes));
        Ok(())
    }

    async fn read_followed(
        &self,
        inode: InodeId,
        handle: HandleId,
        began: Tick,
    ) -> Result<Vec<u8>, StepError> {
        let lease_generation = self.mount.lease_generation(inode);
        self.record_read(inode);
        let bytes = self.mount.read(handle, 0, READ_BYTES as usize).await;
        if let Err(error @ FsError::Io { .. }) = &bytes {
            self.unreadable(inode, error, false);
        }
        let bytes = bytes.map_err(|error| self.failed(inode, "read", &error))?;
        self.trace(|| format!("reads {} bytes of {inode:?}", bytes.len()));
        self.check_no_writer_buffers(inode, true)?;
        self.expect_buffered_writes(inode, began, lease_generation);
        Ok(bytes.to_vec())
    }

    /// Checks that no other mount may buffer writes to the file. This holds under a read lease, whatever the faults.
    /// If mounts take turns, it also holds right after any read.
    fn check_no_writer_buffers(&self, inode: InodeId, has_read: bool) -> Result<(), StepError> {
        let is_in_turn =
            has_read && self.mounts.model.is_some() && self.mount.lease_generation(inode).is_some();
        let buffers = |client: &MountClient| {
            client.open_of(inode).is_some_and(|open| client.mount.is_delegated(open.handle))
        };
        if (is_in_turn || self.mount.may_cache(inode)) && self.mounts.any_other(self.number, buffers) {
            let expected = Expected::Reply("that no other mount may buffer writes".to_owned());
            return self.check(&("read", inode), Some(Err(expected)));
        }
        Ok(())
    }

    async fn followed_handle(&self, inode: InodeId) -> Result<HandleId, StepError> {
        if let Some(handle) = self.followed.with(inode, |file| file.handle) {
            return Ok(handle);
        }
        if !self.mount.getattr(&self.caller(), inode).await.is_ok_and(|attr| attr.kind == FileKind::Regular) {
            return Err(StepError::Absent);
        }
        self.record_read(inode);
        let mode = AccessMode { read: true, ..AccessMode::default() };
        let opened = self.mount.open_file(&self.caller(), inode, mode).await;
        if opened.as_ref().is_ok_and(|opened| !opened.keep_cache) {
            self.pages().invalidate(inode);
        }
        self.check_open(inode, Access::READ, &opened)?;
        let handle = opened.map_err(|_| StepError::Absent)?.handle;
        self.followed.files().insert(
            inode,
            FollowedFile { handle, lease_generation: None, pages: None, page_lock: Arc::default() },
        );
        Ok(handle)
    }

    pub(super) async fn close_followed(&self, inode: InodeId) -> Result<(), StepError> {
        let file = self.followed.files().remove(&inode).ok_or(StepError::Absent)?;
        self.mount.release(file.handle).await.map_err(|_| StepError::Absent)
    }

    pub(super) async fn stop_following(&self) {
        let files = std::mem::take(&mut *self.followed.files());
        for file in files.into_values() {
            let _ = self.mount.release(file.handle).await;
        }
    }
}
