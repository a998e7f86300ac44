//! Ends the old groups after a recovery. Their other servers may return and form majorities among themselves. They still
//! count the survivor as a member, so each of them keeps asking all members whether its generation was replaced.
//!
//! The survivor may be down, or have another address. So a server also asks the chunk servers, at its start and while a
//! member is silent. They are less trusted: their word stops the replicas, but discards nothing.

use super::next_journal::NextJournal;
use crate::groups::Leaders;
use crate::{MetaServer, Result, Service};
use futures::future::join;
use futures::stream::{FuturesUnordered, StreamExt};
use mooseng_core::env::{Address, sleep};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_meta_raft::Members;
use mooseng_meta_raft::records::{GroupCheckpoint, encode_checkpoint, encode_fenced};
use mooseng_meta_state::State;
use mooseng_net::proto::chunk::{ChunkClient, ChunkStatusRequest};
use mooseng_net::proto::recovery::{CheckReplicaReply, CheckReplicaRequest, Recovery, RecoveryClient};
use mooseng_net::rpc::{Call, Status};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The pause while the replica starts. It is shorter than an election.
const STARTING_PAUSE: Duration = Duration::from_millis(100);
/// The server halts if its process has not restarted by then.
const RESTART_MAX: Duration = Duration::from_secs(1);
/// Max chunk servers that a round asks. The lowest numbers are mostly on different hosts.
const ASKED_MAX: usize = 32;
/// One hostile host must not stop the metadata servers.
const WITNESS_HOSTS_MIN: usize = 2;

impl Recovery for Service {
    async fn check_replica(&self, _: Call, request: CheckReplicaRequest) -> Result<CheckReplicaReply> {
        let (_, state) = self.server.group()?.copy().await?;
        Ok(CheckReplicaReply { replaced: state.backups.is_replaced(ReplicaId(request.replica)) })
    }
}

impl Leaders {
    /// Refuses a server of another generation. Its groups, slot epochs and log indexes have another meaning.
    pub(crate) fn check_generation(&self, generation: u64) -> Result<()> {
        if plant!("generations-hear-each-other", generation != self.known_groups.generation(), false) {
            return Err(Status::unavailable("the server is starting, or is of another generation"));
        }
        Ok(())
    }
}

/// Discards this server's replicas when a member reports a later generation.
pub(crate) async fn watch(server: Arc<MetaServer>, pause: Duration) {
    let deadline = || server.now() + pause;
    let mut have_all_answered = false;
    loop {
        let root = server.copy_root().await;
        let Some((replica, members)) =
            root.and_then(|(view, _)| Some((view.answer.replica?, view.answer.members)))
        else {
            sleep(&server.env, STARTING_PAUSE).await;
            continue;
        };
        let ask = || ask_members(&server, replica, &members, deadline());
        have_all_answered = match have_all_answered {
            true => ask().await,
            false => join(ask(), ask_chunk_servers(&server, deadline())).await.0,
        };
        sleep(&server.env, pause).await;
        while server.replicas.are_replaced() {
            ask().await;
            sleep(&server.env, pause).await;
        }
    }
}

/// Returns whether all have answered.
async fn ask_members(server: &MetaServer, replica: ReplicaId, members: &Members, deadline: Instant) -> bool {
    let request = &CheckReplicaRequest { replica: replica.0 };
    let mut asks = FuturesUnordered::new();
    for (_, member) in members.iter().filter(|(_, member)| member.server != server.identity.server) {
        let client = RecoveryClient::new(server.channels.to_server(&member.address, member.server));
        asks.push(async move { (member.server, client.check_replica(request, deadline).await) });
    }
    let mut have_all_answered = true;
    while let Some((other, reply)) = asks.next().await {
        have_all_answered &= reply.is_ok();
        if plant!("replaced-group-keeps-serving", reply.is_ok_and(|reply| reply.replaced), false) {
            probe!("a replica learns that its group was replaced");
            let checkpoint = GroupCheckpoint::first(GroupId::ROOT, replica, (0, 0), members.clone());
            let why = format!("{other} belongs to a restored or recovered cluster, which replaces this one");
            Box::pin(start_afresh(server, &checkpoint, &why)).await;
            break;
        }
    }
    have_all_answered
}

/// Stops the replicas if enough chunk servers follow a later generation.
async fn ask_chunk_servers(server: &MetaServer, deadline: Instant) {
    let Some((_, state)) = server.copy_root().await else { return };
    let mut asks = FuturesUnordered::new();
    // One disk of each chunk server comes first, because the witnesses must be on several hosts.
    let mut processes = BTreeSet::new();
    let (first, further): (Vec<_>, Vec<_>) =
        state.disks.all().partition(|(_, disk)| processes.insert(disk.process));
    for (number, record) in first.into_iter().chain(further).take(ASKED_MAX) {
        let client =
            ChunkClient::new(server.channels.to_server(&Address::new(&*record.address), record.process));
        asks.push(async move {
            (number, client.status(&ChunkStatusRequest { server: number.0 }, deadline).await)
        });
    }
    let mut witnesses = Vec::new();
    while let Some((number, reply)) = asks.next().await {
        if reply.is_ok_and(|reply| reply.generation > state.backups.generation()) {
            witnesses.push(number);
        }
        if plant!("old-voters-ignore-chunk-servers", are_enough(&state, &witnesses), false) {
            server.replicas.mark_replaced();
            let numbers = Vec::from_iter(witnesses.iter().map(|witness| witness.0.to_string())).join(", ");
            return server.env.note(Event::Note(format!(
                "chunk servers {numbers} follow a restored or recovered cluster, so this server stops serving its old \
                 metadata; start the restored server"
            )));
        }
    }
}

/// A chunk server without a host counts as one of its own.
fn are_enough(state: &State, witnesses: &[ServerId]) -> bool {
    let host = |disk: &ServerId| {
        let process = state.disks.get(*disk).map_or(*disk, |record| record.process);
        state.hosts.host_of(&Principal::chunk(process)).map_or(process, |(host, _)| host)
    };
    witnesses.iter().map(host).collect::<BTreeSet<_>>().len() >= WITNESS_HOSTS_MIN
}

/// Keeps only the members, in order to join them. The restart drops all that the process knows of the old groups.
async fn start_afresh(server: &MetaServer, checkpoint: &GroupCheckpoint, why: &str) {
    let env = &server.env;
    server.replicas.mark_replaced();
    let records = vec![encode_checkpoint(checkpoint), encode_fenced(why)];
    if let Err(error) = NextJournal([(GroupId::ROOT, records)].into()).write(env).await {
        return env.halt(format!("{why}; {error}"));
    }
    env.note(Event::Note(format!("{why}; discarding all replicas")));
    server.config.process.restart.force();
    sleep(env, RESTART_MAX).await;
    env.halt(format!("{why}; start this server again to let it join"));
}
