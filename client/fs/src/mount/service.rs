//! Connects open files to the metadata service through the mount's current session.

use super::sessions::MountSessions;
use crate::data::{Authorizer, ServerList, ServerSource};
use crate::error::ClientError;
use crate::file::{Delegation, FileError, FileService, PendingAnswer, Size};
use crate::write_behind::Queue;
use crate::write_behind::{Exclusion, Opens};
use futures::future::BoxFuture;
use mooseng_core::capability::PartAccess;
use mooseng_core::delegation::LocalAppend;
use mooseng_core::env::timeout;
use mooseng_core::extent::NewSlice;
use mooseng_core::id::{GroupId, InodeId, SliceId, Slot};
use mooseng_core::namespace::{Answer, Attr, Caller, Op, Query};
use mooseng_core::plant;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a small upload waits for others.
const UPLOAD_DELAY_MAX: Duration = Duration::from_millis(20);

impl ServerSource for Arc<MountSessions> {
    async fn chunk_servers(&self, lacks_space: bool) -> Result<ServerList, ClientError> {
        ServerSource::chunk_servers(&self.current().await?, lacks_space).await
    }

    fn authorizer(&self) -> Option<Arc<dyn Authorizer>> {
        self.export.as_ref().map(|_| self.clone() as _)
    }
}

impl Authorizer for MountSessions {
    fn known(&self, access: PartAccess) -> Option<u64> {
        self.proofs.capability(access)
    }

    fn fetch(&self, access: PartAccess) -> BoxFuture<'_, Result<Option<u64>, ClientError>> {
        Box::pin(self.retry(move |session| async move { session.fetch_capability(access).await }))
    }

    fn keep_receipt(&self, slice: SliceId, receipt: u64) {
        self.proofs.keep_receipt(slice, receipt);
    }
}

impl FileService for MountSessions {
    fn change<'a>(&'a self, caller: &'a Caller, op: &'a Op, replacements: &'a [u32]) -> PendingAnswer<'a> {
        Box::pin(async move { Ok(self.mutate(caller, op, replacements, Opens::No).await?.0?) })
    }

    fn ask<'a>(&'a self, query: &'a Query) -> PendingAnswer<'a> {
        Box::pin(async move {
            Ok(self.retry(|session| async move { session.query(query).await }).await?.outcome?)
        })
    }

    fn open_ahead(&self, mut files: Vec<InodeId>, map_bytes: u64) -> BoxFuture<'_, Vec<Answer>> {
        Box::pin(async move {
            let Ok(session) = self.current().await else { return Vec::new() };
            let exclude = |file: &InodeId| Some(self.cache()?.exclude([Some(Exclusion::Inode(*file)), None]));
            let _excluded: Vec<_> = files.iter().map(exclude).collect();
            self.for_each_queue(|queue| files.retain(|file| !queue.is_dirty(*file)));
            let on_attr = |attr: &Attr| self.open_files().into_iter().for_each(|files| files.update(attr));
            session.open_ahead(files, map_bytes, on_attr).await.unwrap_or_default()
        })
    }

    fn delegation(&self, inode: InodeId) -> Option<Delegation> {
        self.cache()?.delegated_at(inode, self.env.clock().now()).map(Delegation::Leased)
    }

    fn may_append_locally(&self, inode: InodeId) -> bool {
        self.with_queue(inode, |queue| queue.may_append(inode))
    }

    fn append_locally(&self, append: LocalAppend) -> BoxFuture<'_, Option<Size>> {
        Box::pin(async move { self.queue_append(append).await.as_ref().map(Size::from) })
    }

    fn gather_uploads(&self, inode: InodeId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(started) = self.with_queue(inode, |queue| queue.hold_upload(self.env.clock().now()))
                && timeout(&self.env, UPLOAD_DELAY_MAX, started).await.is_err()
            {
                self.with_queue(inode, Queue::start_uploads);
            }
        })
    }

    fn on_uploaded(&self, first: SliceId, stored: Option<&[NewSlice]>) {
        self.for_each_queue(|queue| queue.on_uploaded(first, stored));
    }

    fn lost_sessions(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    fn await_regions(&self, inode: InodeId) -> BoxFuture<'_, Result<(), FileError>> {
        Box::pin(async move { Ok(self.wait_until_safe(inode).await?) })
    }

    fn is_forwarding(&self, inode: InodeId) -> bool {
        inode.volume().is_some() && self.holds().is_forwarding(inode)
    }

    fn group_of(&self, slot: Slot) -> GroupId {
        plant!("groups-share-their-buffers", self.slots.owner(slot), GroupId::ROOT)
    }

    fn page_lease(&self, inode: InodeId) -> Option<Delegation> {
        self.cache()?.cached_since(inode, self.env.clock().now()).map(Delegation::Leased)
    }

    fn set_stalled(&self, is_stalled: bool) {
        self.inherited.is_stalled.store(is_stalled, Ordering::Relaxed);
    }

    fn on_data_dropped(&self, inode: InodeId) {
        self.pages().invalidate(inode);
        if let Some(cache) = self.cache() {
            cache.invalidate_kernel_attr(inode);
        }
    }
}
