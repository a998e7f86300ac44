//! Fetches the list of chunk servers from the metadata service through a session.

use super::{Authorizer, ListedServer, ServerList, ServerSource};
use crate::Session;
use crate::error::ClientError;
use futures::future::BoxFuture;
use mooseng_core::capability::PartAccess;
use mooseng_core::id::SliceId;
use mooseng_core::setting::Drain;
use std::sync::Arc;

impl ServerSource for Session {
    async fn chunk_servers(&self, lacks_space: bool) -> Result<ServerList, ClientError> {
        let (lists, reply) = self.disk_lists(lacks_space).await?;
        let servers = lists.disks().map(|(server, disk, exception)| ListedServer {
            server,
            process: disk.process,
            address: disk.address.clone(),
            rack: disk.rack.as_str().into(),
            total: disk.total,
            free: exception.free.unwrap_or(disk.total),
            kind: disk.kind,
            labels: disk.labels,
            alive: !exception.is_silent,
            draining: exception.drain != Drain::Off,
        });
        Ok(ServerList {
            servers: servers.collect(),
            reclaimable: reply.reclaimable_bytes,
            pools: reply.pools,
            buckets: lists.table.value.buckets.clone(),
            classes: lists.table.value.classes.clone(),
            has_default_key: lists.table.value.has_default_key,
        })
    }

    fn authorizer(&self) -> Option<Arc<dyn Authorizer>> {
        self.export().map(|_| Arc::new(self.clone()) as _)
    }
}

impl Authorizer for Session {
    fn known(&self, access: PartAccess) -> Option<u64> {
        self.proofs().capability(access)
    }

    fn fetch(&self, access: PartAccess) -> BoxFuture<'_, Result<Option<u64>, ClientError>> {
        Box::pin(self.fetch_capability(access))
    }

    fn keep_receipt(&self, slice: SliceId, receipt: u64) {
        self.proofs().keep_receipt(slice, receipt);
    }
}
