//! Connects open files to the metadata service through the mount's current session.

use super::sessions::MountSessions;
use crate::data::{ListedServer, ServerSource};
use crate::error::ClientError;
use crate::file::{Delegation, FileService, PendingAnswer};
use mooseng_core::env::{Clock, Env};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Op, Query};
use std::sync::Arc;

impl<E: Env> ServerSource for Arc<MountSessions<E>> {
    async fn chunk_servers(&self) -> Result<Vec<ListedServer>, ClientError> {
        ServerSource::chunk_servers(&self.current().await?).await
    }
}

impl<E: Env> FileService for MountSessions<E> {
    fn change<'a>(&'a self, op: &'a Op) -> PendingAnswer<'a> {
        Box::pin(async move { Ok(self.mutate(&Caller::ROOT, op, false).await?.0?) })
    }

    fn ask<'a>(&'a self, query: &'a Query) -> PendingAnswer<'a> {
        Box::pin(async move {
            Ok(self.retry(|session| async move { session.query(query).await }).await?.outcome?)
        })
    }

    fn delegation(&self, inode: InodeId) -> Option<Delegation> {
        self.cache()?.delegated_at(inode, self.env.clock().now()).map(Delegation::Leased)
    }

    fn on_data_dropped(&self, inode: InodeId) {
        self.pages().invalidate(inode);
        if let Some(cache) = self.cache() {
            cache.invalidate_kernel_attr(inode);
        }
    }
}
