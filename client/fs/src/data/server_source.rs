//! Fetches the list of chunk servers from the metadata service through a session.

use super::{Authorizer, ListedServer, ServerList, ServerSource};
use crate::Session;
use crate::error::ClientError;
use futures::future::BoxFuture;
use mooseng_core::capability::PartAccess;
use mooseng_core::env::Address;
use mooseng_core::id::ServerId;
use mooseng_net::proto::cluster::{
    ChunkServerLiveness, ChunkServerStatus, ChunkServersReply, ChunkServersRequest,
};
use std::sync::Arc;

impl ServerSource for Session {
    async fn chunk_servers(&self, lacks_space: bool) -> Result<ServerList, ClientError> {
        let reply = self.ask_chunk_servers(ChunkServersRequest { lacks_space }).await?;
        Ok(ServerList { reclaimable: reply.reclaimable_bytes, servers: addressable(reply) })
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
}

/// The servers in the reply that have an id and an address.
pub(crate) fn addressable(reply: ChunkServersReply) -> Vec<ListedServer> {
    reply.servers.into_iter().filter_map(chunk_server).collect()
}

/// `None` if the server has no id or no address.
fn chunk_server(status: ChunkServerStatus) -> Option<ListedServer> {
    let alive = status.liveness() == ChunkServerLiveness::Alive;
    (status.server != 0 && !status.address.is_empty()).then(|| ListedServer {
        server: ServerId(status.server),
        address: Address::new(status.address),
        rack: status.rack.into(),
        total: status.total,
        free: status.free,
        disk: status.disk,
        alive,
        draining: status.draining,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversion_keeps_liveness_and_skips_servers_without_id_or_address() {
        let status = |server, address: &str, liveness: ChunkServerLiveness| ChunkServerStatus {
            server,
            address: address.to_owned(),
            rack: "a".to_owned(),
            total: 9,
            free: 4,
            liveness: liveness.into(),
            disk: 3,
            draining: false,
        };
        let alive = chunk_server(status(1, "c:1", ChunkServerLiveness::Alive)).unwrap();
        assert_eq!((alive.server, alive.alive, alive.disk), (ServerId(1), true, 3));
        assert_eq!((alive.total, alive.free), (9, 4));
        assert!(!chunk_server(status(1, "c:1", ChunkServerLiveness::Silent)).unwrap().alive);
        assert_eq!(chunk_server(status(0, "c:1", ChunkServerLiveness::Alive)), None);
        assert_eq!(chunk_server(status(1, "", ChunkServerLiveness::Alive)), None);
    }
}
