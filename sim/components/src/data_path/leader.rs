//! The modelled metadata group of a chunk server. It records what the server has reported and what it has learned.

use super::driver::{SLACK, idle_node, ms, serve, unsupported};
use super::slices::part_id;
use crate::Trial;
use mooseng_core::env::{Address, Body, Env, sleep};
use mooseng_core::id::{PartId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_net::proto::cluster::*;
use mooseng_net::proto::exports::ServerKeys;
use mooseng_net::rpc::{Call, Code, Status};
use mooseng_sim_machine::{Simulated, lock};
use mooseng_sim_plan::NodeName;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub(super) const MEMBERS: u64 = 3;
/// For this long, a server takes keys with a lower index for those of a deposed leader.
pub(super) const OLDER_IGNORED: Duration = ms(10_000);

pub(super) fn address(member: u64) -> Address {
    Address::new(format!("meta-{member}:9421"))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LeaderFault {
    Refuses(Code),
    RefusesRegistrations,
    LosesReplies,
    DelayMs(u64),
}

/// What the running process has learned from replies.
#[derive(Default)]
pub(super) struct Learned {
    /// The keys, and when the server asked for them.
    pub(super) keys: Option<(ServerKeys, Instant)>,
    pub(super) settings: ChunkSettings,
    pub(super) revoked: BTreeSet<String>,
    pub(super) generation: u64,
    pub(super) replies: u64,
}

#[derive(Default)]
pub(super) struct ModelGroup {
    pub(super) leader: u64,
    pub(super) gives_hints: bool,
    pub(super) fault: Option<LeaderFault>,
    /// The reply to a heartbeat of a known server that knows no revoked principal.
    pub(super) reply: ChunkHeartbeatReply,
    /// Every reply begins another round of damage reports.
    pub(super) is_moving_slots: bool,
    pub(super) registration: Option<RegisterChunkServerRequest>,
    pub(super) damaged: BTreeSet<PartId>,
    pub(super) heartbeats: Vec<ChunkHeartbeatRequest>,
    pub(super) calls: usize,
    pub(super) learned: Learned,
}

impl ModelGroup {
    fn on_heartbeat(&mut self, request: ChunkHeartbeatRequest) -> ChunkHeartbeatReply {
        self.reply.damage_round += u64::from(self.is_moving_slots);
        let mut reply = self.reply.clone();
        let registered = self.registration.as_ref().map(|known| known.incarnation);
        if let Some(disk) = request.disks.iter().find(|disk| Some(disk.incarnation) == registered) {
            self.damaged.extend(disk.damaged.iter().map(|part| part_id(part.slice, part.index)));
            reply.known =
                vec![KnownDisk { server: disk.server, keys: reply.keys.clone().unwrap_or_default().keys }];
        } else {
            (reply.known, reply.keys, reply.settings) = (Vec::new(), None, None);
        }
        if request.revoked_count >= reply.revoked.len() as u64 {
            reply.revoked.clear();
        }
        self.heartbeats.push(request);
        reply
    }

    /// Applies a reply to the model of the server. Returns false if its effect depends on the network's latency.
    fn deliver(&mut self, reply: &ChunkHeartbeatReply, asked_at: Instant) -> bool {
        let learned = &mut self.learned;
        if !reply.known.is_empty() {
            let keys = reply.keys.clone().unwrap_or_default();
            let newer = learned.keys.as_ref().filter(|(held, _)| held.index > keys.index);
            match newer.map(|(_, at)| asked_at.since(*at)) {
                Some(age) if age.abs_diff(OLDER_IGNORED) < SLACK => return false,
                Some(age) if age < OLDER_IGNORED => {}
                _ => learned.keys = Some((keys, asked_at)),
            }
            learned.settings = reply.settings.unwrap_or_default();
        }
        learned.replies += 1;
        learned.revoked.extend(reply.revoked.iter().cloned());
        learned.generation = learned.generation.max(reply.generation);
        true
    }
}

pub(super) fn start(trial: &mut Trial, reply: ChunkHeartbeatReply) -> Arc<Mutex<ModelGroup>> {
    let members = (1..=MEMBERS).map(|member| address(member).to_string()).collect();
    let reply = ChunkHeartbeatReply { known: vec![KnownDisk::default()], term: 1, members, ..reply };
    let group = Arc::new(Mutex::new(ModelGroup { leader: 1, reply, ..ModelGroup::default() }));
    for number in 1..=MEMBERS {
        let env =
            idle_node(trial, NodeName::Server(number as u32)).acting_as(Principal::meta(ServerId(number)));
        let handler = ClusterHandler::new(ModelMember { env: env.clone(), number, group: group.clone() });
        env.spawn("modelled metadata server", serve(env.clone(), address(number), handler));
    }
    group
}

#[derive(Clone)]
struct ModelMember {
    env: Env,
    number: u64,
    group: Arc<Mutex<ModelGroup>>,
}

impl ModelMember {
    fn admit(&self, is_registration: bool) -> Result<(), Status> {
        let mut group = lock(&self.group);
        group.calls += 1;
        let code = match group.fault {
            _ if group.leader != self.number => {
                return Err(Status::not_leader(group.gives_hints.then(|| address(group.leader))));
            }
            Some(LeaderFault::Refuses(code)) => code,
            Some(LeaderFault::RefusesRegistrations) if is_registration => Code::Unavailable,
            _ => return Ok(()),
        };
        Err(Status::new(code, "a modelled fault"))
    }

    async fn send(&self, reply: ChunkHeartbeatReply) -> Result<ChunkHeartbeatReply, Status> {
        let (asked_at, fault) = (self.env.true_time(), lock(&self.group).fault);
        if let Some(LeaderFault::DelayMs(delay)) = fault {
            sleep(&self.env, ms(delay)).await;
        }
        let arrives = fault != Some(LeaderFault::LosesReplies) && lock(&self.group).deliver(&reply, asked_at);
        if arrives { Ok(reply) } else { Err(Status::new(Code::Uncertain, "a modelled fault")) }
    }
}

impl Cluster for ModelMember {
    async fn register_chunk_server(
        &self,
        _: Call,
        request: RegisterChunkServerRequest,
    ) -> Result<RegisterChunkServerReply, Status> {
        self.admit(true)?;
        lock(&self.group).registration = Some(request);
        let reply =
            ChunkHeartbeatReply { revoked: Vec::new(), generation: 0, ..lock(&self.group).reply.clone() };
        let ChunkHeartbeatReply { heartbeat_ms, term, keys, level, settings, members, .. } =
            self.send(reply).await?;
        Ok(RegisterChunkServerReply { heartbeat_ms, term, keys, level, settings, members })
    }

    async fn chunk_heartbeat(
        &self,
        _: Call,
        request: ChunkHeartbeatRequest,
    ) -> Result<ChunkHeartbeatReply, Status> {
        self.admit(false)?;
        let reply = lock(&self.group).on_heartbeat(request);
        self.send(reply).await
    }

    async fn status(&self, _: Call, _: StatusRequest) -> Result<StatusReply, Status> {
        unsupported()
    }

    async fn join_replica(&self, _: Call, _: JoinReplicaRequest) -> Result<JoinReplicaReply, Status> {
        unsupported()
    }

    async fn remove_replica(&self, _: Call, _: RemoveReplicaRequest) -> Result<RemoveReplicaReply, Status> {
        unsupported()
    }

    async fn transfer_leader(
        &self,
        _: Call,
        _: TransferLeaderRequest,
    ) -> Result<TransferLeaderReply, Status> {
        unsupported()
    }

    async fn chunk_servers(&self, _: Call, _: ChunkServersRequest) -> Result<ChunkServersReply, Status> {
        unsupported()
    }

    async fn next_job(&self, _: Call, _: NextJobRequest) -> Result<(NextJobReply, Body), Status> {
        unsupported()
    }
}
