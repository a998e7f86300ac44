//! Connects open files to the metadata service through the mount's current session.

use super::sessions::Sessions;
use crate::data::{ChunkServer, ServerSource};
use crate::error::ClientError;
use crate::file::{Delegation, Metadata};
use mooseng_core::env::Env;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Op, Outcome, Query};
use std::sync::Arc;

pub(super) struct MountService<E: Env>(pub(super) Arc<Sessions<E>>);

impl<E: Env> ServerSource for MountService<E> {
    async fn chunk_servers(&self) -> Result<Vec<ChunkServer>, ClientError> {
        ServerSource::chunk_servers(&self.0.current().await?).await
    }
}

impl<E: Env> Metadata for MountService<E> {
    async fn change(&self, op: &Op) -> Result<Outcome, ClientError> {
        Ok(self.0.mutate(&Caller::ROOT, op, false).await?.0)
    }

    async fn ask(&self, query: &Query) -> Result<Outcome, ClientError> {
        Ok(self.0.retry(|session| async move { session.query(query).await }).await?.outcome)
    }

    fn delegation(&self, inode: InodeId) -> Option<Delegation> {
        self.0.delegation(inode)
    }
}
