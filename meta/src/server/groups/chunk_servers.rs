//! Copies the chunk servers from the root group's leader, which receives their heartbeats, into the other groups. Their
//! addresses and racks go into each group's log, and their heartbeats into its leader's registry.

use super::{GroupsClient, LedGroup};
use crate::command::CommandKind;
use crate::registry::{Heartbeat, ServerSpace};
use crate::server::MetaServer;
use mooseng_core::env::{Clock, Env};
use mooseng_core::id::ServerId;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_net::proto::groups::{HeardServer, LastHeartbeat, ListHeartbeatsReply, ListHeartbeatsRequest};
use mooseng_net::rpc::Status;
use std::time::Duration;

fn to_wire(heartbeat: Heartbeat, now: Instant) -> LastHeartbeat {
    let Heartbeat { at, space: ServerSpace { total, free, disk }, incarnation } = heartbeat;
    LastHeartbeat { age_ms: now.since(at).as_millis() as u64, incarnation, total, free, disk }
}

fn from_wire(heard: &HeardServer, now: Instant) -> Option<(ServerId, Heartbeat)> {
    let LastHeartbeat { age_ms, incarnation, total, free, disk } = heard.heartbeat?;
    let (at, space) = (now - Duration::from_millis(age_ms), ServerSpace { total, free, disk });
    Some((ServerId(heard.server), Heartbeat { at, space, incarnation }))
}

impl<E: Env> MetaServer<E> {
    pub(super) async fn list_heartbeats(&self) -> Result<ListHeartbeatsReply, Status> {
        let (_, _, state) = self.leading().await?;
        let now = self.env.clock().now();
        Ok(self.with_registry(|registry| {
            let servers = state.chunk_servers().map(|(server, record)| HeardServer {
                server: server.0,
                address: record.address.to_string(),
                rack: record.rack.to_string(),
                heartbeat: registry.heartbeat(server).map(|heartbeat| to_wire(heartbeat, now)),
            });
            let listened_ms = now.since(registry.started()).as_millis() as u64;
            ListHeartbeatsReply { listened_ms, servers: servers.collect() }
        }))
    }

    async fn fetch_heartbeats(&self) -> Option<ListHeartbeatsReply> {
        let servers = match self.list_heartbeats().await {
            Ok(reply) => return Some(reply),
            Err(status) => status.leader.map_or_else(|| self.peers(), |leader| vec![leader]),
        };
        let call = |client: GroupsClient<E>, deadline| async move {
            client.list_heartbeats(&ListHeartbeatsRequest {}, deadline).await
        };
        self.ask_any(servers, call, |_| true).await
    }

    /// Updates these groups from the root group. Without its reply, their leaders count no server as alive or lost.
    pub(super) async fn copy_chunk_servers(&self, groups: Vec<LedGroup>) {
        if groups.is_empty() {
            return;
        }
        let ListHeartbeatsReply { listened_ms, servers } = self.fetch_heartbeats().await.unwrap_or_default();
        let now = self.env.clock().now();
        for led in &groups {
            self.tables(led.state.group()).with_registry(|registry| {
                registry.lead(led.term, now);
                let heartbeats = servers.iter().filter_map(|heard| from_wire(heard, now));
                registry.adopt(now - Duration::from_millis(listened_ms), heartbeats.collect());
            });
        }
        for led in &groups {
            for HeardServer { server, address, rack, .. } in &servers {
                let (server, address, rack) = (ServerId(*server), address.as_str(), rack.as_str());
                let known = led.state.chunk_server(server);
                if known.is_none_or(|known| *known.address != *address || *known.rack != *rack)
                    && plant!("chunk-servers-only-in-the-root-group", true, false)
                {
                    let command =
                        CommandKind::RegisterServer { server, address: address.into(), rack: rack.into() };
                    // The next round repeats it.
                    if led.handle.propose(command).await.is_err() {
                        break;
                    }
                }
            }
        }
    }
}
