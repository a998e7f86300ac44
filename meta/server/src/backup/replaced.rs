//! Ends the old groups after a recovery. Their other servers may return and form majorities among themselves. They still
//! count the survivor as a member, so each of them keeps asking all members whether its generation was replaced.

use super::next_journal::NextJournal;
use crate::MetaServer;
use crate::replicas::HostedReplica;
use futures::stream::{FuturesUnordered, StreamExt};
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::{plant, probe};
use mooseng_meta_raft::records::{GroupCheckpoint, encode_checkpoint, encode_fenced};
use mooseng_net::proto::recovery::{CheckReplicaReply, CheckReplicaRequest, Recovery, RecoveryClient};
use mooseng_net::rpc::{Call, Code, Status};
use std::sync::Arc;
use std::time::Duration;

/// The pause while the replica starts. It is shorter than an election.
const STARTING_PAUSE: Duration = Duration::from_millis(100);
/// The server halts if its process has not restarted by then.
const RESTART_MAX: Duration = Duration::from_secs(1);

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

impl MetaServer {
    /// Refuses a server of another generation. Its groups, slot epochs and log indexes have another meaning.
    pub(crate) fn check_generation(&self, generation: u64) -> Result<(), Status> {
        if plant!("generations-hear-each-other", generation != self.known_groups.generation(), false) {
            return Err(Status::new(
                Code::Unavailable,
                "the server is starting, or is of another generation",
            ));
        }
        Ok(())
    }
}

/// Discards this server's replicas when a member reports a later generation.
pub(crate) async fn watch(server: Arc<MetaServer>, pause: Duration) {
    loop {
        let has_asked = ask_members(&server, pause).await.is_some();
        sleep(&server.env, if has_asked { pause } else { STARTING_PAUSE }).await;
    }
}

async fn ask_members(server: &MetaServer, timeout: Duration) -> Option<()> {
    let answer = server.copy_root().await?.0.answer;
    let replica = answer.replica?;
    let request = &CheckReplicaRequest { replica: replica.0 };
    let deadline = server.env.clock().now() + timeout;
    let mut asks = FuturesUnordered::new();
    for (_, member) in answer.members.iter().filter(|(_, member)| member.server != server.identity.server) {
        let client = RecoveryClient::new(server.channels.to_server(&member.address, member.server));
        asks.push(async move { (member.server, client.check_replica(request, deadline).await) });
    }
    while let Some((other, reply)) = asks.next().await {
        if plant!("replaced-group-keeps-serving", reply.is_ok_and(|reply| reply.replaced), false) {
            probe!("a replica learns that its group was replaced");
            let checkpoint = GroupCheckpoint::first(GroupId::ROOT, replica, (0, 0), answer.members.clone());
            let why = format!("{other} belongs to a restored or recovered cluster, which replaces this one");
            Box::pin(start_afresh(server, &checkpoint, &why)).await;
            break;
        }
    }
    Some(())
}

/// Keeps only the members, in order to join them. The restart drops all that the process knows of the old groups.
async fn start_afresh(server: &MetaServer, checkpoint: &GroupCheckpoint, why: &str) {
    let env = &server.env;
    // No call reaches the old replicas from here on.
    for group in server.replicas.groups() {
        server.replicas.set(group, HostedReplica::Starting);
    }
    let records = vec![encode_checkpoint(checkpoint), encode_fenced(why)];
    if let Err(error) = NextJournal([(GroupId::ROOT, records)].into()).write(env).await {
        return env.halt(format!("{why}; {error}"));
    }
    env.note(Event::Note(format!("{why}; discarding all replicas")));
    server.config.process.restart.force();
    sleep(env, RESTART_MAX).await;
    env.halt(format!("{why}; start this server again to let it join"));
}
