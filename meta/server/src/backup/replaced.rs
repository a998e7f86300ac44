//! Ends the old group after a recovery. Its other replicas may return and form a majority among themselves. They still
//! count the survivor as a member, so each of them keeps asking all members whether its group was replaced.

use crate::MetaServer;
use futures::future::join_all;
use mooseng_core::env::sleep;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::{plant, probe};
use mooseng_meta_raft::handle::Input;
use mooseng_meta_state::backup::generation::GROUPS_REPLACED;
use mooseng_net::proto::recovery::{CheckReplicaReply, CheckReplicaRequest, Recovery, RecoveryClient};
use mooseng_net::rpc::{Call, Status};
use std::sync::Arc;
use std::time::Duration;

/// The pause while the replica starts. It is shorter than an election.
const STARTING_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct RecoveryService {
    pub(crate) server: Arc<MetaServer>,
}

impl Recovery for RecoveryService {
    async fn check_replica(
        &self,
        _: Call,
        request: CheckReplicaRequest,
    ) -> Result<CheckReplicaReply, Status> {
        let (_, state) = self.server.group()?.copy().await?;
        Ok(CheckReplicaReply { replaced: state.is_replaced(ReplicaId(request.replica)) })
    }
}

/// Fences this server's replica when a member reports a later generation. The server then joins as a new replica.
pub(crate) async fn watch(server: Arc<MetaServer>, pause: Duration) {
    loop {
        let has_asked = ask_members(&server, pause).await.is_some();
        sleep(&server.env, if has_asked { pause } else { STARTING_PAUSE }).await;
    }
}

async fn ask_members(server: &MetaServer, timeout: Duration) -> Option<()> {
    let handle = server.group().ok()?;
    let answer = handle.copy().await.ok()?.0.answer;
    let (replica, deadline) = (answer.replica?, server.env.clock().now() + timeout);
    let (request, handle) = (&CheckReplicaRequest { replica: replica.0 }, &handle);
    let others = answer.members.iter().filter(|(_, member)| member.server != server.identity.server);
    let asks = others.map(|(_, member)| async move {
        let client = RecoveryClient::new(server.channels.to_server(&member.address, member.server));
        if client.check_replica(request, deadline).await.is_ok_and(|reply| reply.replaced) {
            probe!("a replica learns that its group was replaced");
            // The other groups would go on beside the new root group.
            if server.known_groups.last() != GroupId::ROOT {
                return server.env.halt(GROUPS_REPLACED.to_owned());
            }
            let reason = format!("{} has started a new group, which replaces this one", member.server);
            plant!("replaced-group-keeps-serving", handle.notify(Input::Fence { replica, reason }), ());
        }
    });
    join_all(asks.collect::<Vec<_>>()).await;
    Some(())
}
