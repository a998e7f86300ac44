//! Joins a group as a new replica when the server has none, or has lost its own.
//!
//! A replica that has forgotten a vote or an acknowledgement is unsafe. So the old id is first fenced
//! permanently in the journal. Then the leader assigns a new id, which starts as an empty learner. The old
//! snapshots and journal records stay until the new replica has a durable snapshot of its own. Until then,
//! they may be the best copy that is left.

use crate::{MetaServer, MetaServerConfig, is_wildcard};
use mooseng_core::env::{Address, Env, sleep};
use mooseng_core::event::Event;
use mooseng_core::id::{ClusterId, GroupId, ReplicaId};
use mooseng_core::random::Rng;
use mooseng_core::{plant, probe};
use mooseng_meta_raft::Members;
use mooseng_meta_raft::driver::inquire;
use mooseng_meta_raft::records::{GroupCheckpoint, encode_checkpoint, encode_fenced};
use mooseng_meta_raft::recovery::{RecoveredReplica, Recovery, recover};
use mooseng_net::discovery;
use mooseng_net::proto::cluster::{ClusterClient, JoinReplicaRequest};
use mooseng_net::proto::raft::{InquireRequest, RaftClient};
use mooseng_net::rpc::{CallError, Channels, Code};
use mooseng_storage::{Journal, StorageError, StreamId};
use std::time::Duration;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// A longer wait for a leader is logged once. An election takes less.
const REPORT_AFTER: Duration = Duration::from_secs(3);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_JITTER_MS: u64 = 200;

/// A replica that can no longer take part in its group.
pub(crate) struct LostReplica {
    pub(crate) old: Option<ReplicaId>,
    /// The last known members, which are contacted to rejoin.
    pub(crate) members: Members,
    pub(crate) why: String,
    /// The fence is already in the journal, and its event was emitted.
    pub(crate) fenced: bool,
}

/// Returns the new replica, or `None` if the group is removed, or the server may not rejoin or has halted.
pub(super) async fn rejoin(
    server: &MetaServer,
    journal: &Journal,
    group: GroupId,
    lost: &LostReplica,
) -> Option<Box<RecoveredReplica>> {
    let env = &server.env;
    fence(env, journal, group, lost).await.inspect_err(|error| env.halt(error.to_string())).ok()?;
    // A member of the root group needs no permission to join another group, unless it has lost a replica.
    let may_join = server.config.rejoin
        || (group != GroupId::ROOT
            && (lost.old.is_none() || lost.why == mooseng_core::event::REPLICA_REMOVED));
    let with_root;
    let lost = match group {
        GroupId::ROOT => lost,
        // A group drops the replicas of a server that is no member of the root group.
        _ => {
            let (old, members, _) = Box::pin(server.root_replica_with(group)).await;
            with_root = LostReplica { old: Some(old), members, why: String::new(), fenced: true };
            &with_root
        }
    };
    let seeds = seeds(&server.config, &lost.members);
    let obstacle = match (may_join, seeds.is_empty()) {
        (true, false) => None,
        (true, true) => Some(("no other server is known", "--join")),
        (false, false) => Some(("rejoin is off", "--rejoin=true")),
        (false, true) => Some(("rejoin is off, and no other server is known", "--rejoin=true and --join")),
    };
    if let Some((why, flags)) = obstacle {
        env.note(Event::Note(format!("{group}: {why}; to join the group, restart this server with {flags}")));
        return None;
    }
    let asked = Box::pin(ask_replica(server, group, own_address(&server.config, lost), &seeds));
    let (replica, members) = server.unless_removed(group, asked).await?;
    let joined = begin_replica(env, journal, GroupCheckpoint::first(group, replica, (0, 0), members)).await?;
    probe!("replica rejoined");
    Some(joined)
}

/// Writes the first record of a replica. Returns `None` if the server has halted.
pub(crate) async fn begin_replica(
    env: &Env,
    journal: &Journal,
    checkpoint: GroupCheckpoint,
) -> Option<Box<RecoveredReplica>> {
    let (group, bytes) = (checkpoint.group, encode_checkpoint(&checkpoint));
    let appended = journal.append(StreamId(group.0), vec![bytes.clone()]).await;
    let position = appended.inspect_err(|error| env.halt(error.to_string())).ok()?;
    let Recovery::Replica(recovered) = recover(group, [(position.0, bytes)]) else {
        unreachable!("a fresh checkpoint always recovers")
    };
    Some(recovered)
}

/// Reports the loss, and records it in the journal unless it is there.
pub(super) async fn fence(
    env: &Env,
    journal: &Journal,
    group: GroupId,
    lost: &LostReplica,
) -> Result<(), StorageError> {
    plant!("lost-replica-not-reported", announce(env, group, lost), ());
    if !lost.fenced {
        journal.append(StreamId(group.0), vec![encode_fenced(&lost.why)]).await?;
    }
    Ok(())
}

fn announce(env: &Env, group: GroupId, lost: &LostReplica) {
    let reason = lost.why.clone();
    match lost.old {
        Some(replica) if !lost.fenced => env.note(Event::Fenced { group, replica, reason }),
        Some(_) => {}
        None => env.note(Event::Note(format!("{group}: no replica here: {reason}"))),
    }
}

fn seeds(config: &MetaServerConfig, members: &Members) -> Vec<Address> {
    let known = members.iter().map(|(_, member)| member.address.clone());
    let mut seeds: Vec<Address> = config.join.iter().flatten().cloned().chain(known).collect();
    seeds.sort();
    seeds.dedup();
    seeds.retain(|seed| *seed != config.address && Some(seed) != config.advertise.as_ref());
    seeds
}

/// The address to advertise. A server that listens on a wildcard address keeps its previous one.
fn own_address<'a>(config: &'a MetaServerConfig, lost: &'a LostReplica) -> &'a Address {
    let former = lost.old.and_then(|old| lost.members.get(old));
    let former = former.filter(|_| is_wildcard(&config.address)).map(|former| &former.address);
    config.advertise.as_ref().or(former).unwrap_or(&config.address)
}

/// Retries until the leader assigns a replica id. Returns the id and the group's members.
async fn ask_replica(
    server: &MetaServer,
    group: GroupId,
    own: &Address,
    seeds: &[Address],
) -> (ReplicaId, Members) {
    let env = &server.env;
    // A server must never get the same id twice, so each incarnation needs a different nonce. The seed
    // therefore depends on the time.
    let began = env.clock().now();
    let time = began.as_nanos() ^ (env.clock().wall().0 as u64).rotate_left(32);
    let mut rng = env.rng("join", time);
    let nonce = [rng.word().to_le_bytes(), rng.word().to_le_bytes()].concat();
    let request = JoinReplicaRequest {
        generation: server.known_groups.generation(),
        group: group.0,
        server: server.identity.server.0,
        address: own.as_str().to_owned(),
        nonce: nonce.into(),
        levels: Some(server.config.process.levels.into()),
    };
    let mut next = rng.below(seeds.len() as u64) as usize;
    let mut hint = server.leader_hint(group);
    let (mut is_reported, mut refusal) = (false, None);
    loop {
        let now = env.clock().now();
        if !is_reported && refusal.is_none() && now.since(began) >= REPORT_AFTER {
            is_reported = true;
            let seeds = seeds.iter().map(Address::as_str).collect::<Vec<_>>().join(", ");
            env.note(Event::Note(format!(
                "{group}: waiting to join: found no leader through {seeds}; start the metadata servers, or \
                 restart this one with their current addresses in --join"
            )));
        }
        let address = hint.take().unwrap_or_else(|| seeds[next % seeds.len()].clone());
        let client = ClusterClient::new(server.channels.to(&address));
        match client.join_replica(&request, now + CALL_TIMEOUT).await {
            Ok(reply) if reply.replica != 0 => {
                return (ReplicaId(reply.replica), ask_members(server, group, &address, seeds).await);
            }
            Ok(reply) if reply.unsupported_level != 0 => {
                if let Err(why) = server.config.process.check_cluster(reply.unsupported_level) {
                    env.halt(why);
                }
            }
            Err(CallError::Status(status)) if status.code == Code::NotLeader && status.leader.is_some() => {
                hint = status.leader;
            }
            Err(CallError::Status(status)) if status.code == Code::Invalid && refusal.is_none() => {
                env.note(Event::Note(format!("{group}: waiting to join: {}", status.message)));
                refusal = Some(status);
            }
            _ => (next, hint) = (next + 1, server.leader_hint(group).filter(|leader| *leader != address)),
        }
        let pause = PAUSE_MIN + Duration::from_millis(rng.below(PAUSE_JITTER_MS));
        sleep(env, pause).await;
    }
}

/// Retries until a server returns the members. Without their addresses, the new replica could not reply to
/// the leader.
async fn ask_members(server: &MetaServer, group: GroupId, leader: &Address, seeds: &[Address]) -> Members {
    let env = &server.env;
    let request = InquireRequest { group: group.0, replica: 0 };
    loop {
        let others = plant!("joiner-asks-only-admitting-leader-for-members", seeds, &seeds[..0]);
        for address in std::iter::once(leader).chain(others) {
            let client = RaftClient::new(server.channels.to(address));
            let reply = client.inquire(&request, env.clock().now() + CALL_TIMEOUT).await.ok();
            let members = reply.and_then(|reply| inquire::parse_reply(&reply)).map(|answer| answer.members);
            if let Some(members) = members.filter(|members| !members.is_empty()) {
                return members.without_roles();
            }
        }
        sleep(env, PAUSE_MIN).await;
    }
}

/// Retries until a server returns the cluster id.
pub(crate) async fn ask_cluster(env: &Env, channels: &Channels, seeds: &[Address]) -> ClusterId {
    let servers: Vec<_> = seeds.iter().map(|seed| channels.to(seed)).collect();
    let log = |last: &str| {
        let line = format!("no replica here: waiting for a server to report the cluster id; {last}");
        env.note(Event::Note(line));
    };
    discovery::ask_cluster(env, &servers, log).await
}
