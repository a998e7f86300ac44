//! The `Cluster` service, used by operators and by joining servers.

use super::replicas::HostedReplica;
use crate::{Result, Service, is_wildcard};
use mooseng_core::env::{Address, Body};
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_meta_raft::disk_space::SpaceLevel;
use mooseng_meta_raft::handle::{GroupView, Input, MemberRequest};
use mooseng_meta_raft::inbox::Lane;
use mooseng_meta_raft::members::{ADDRESS_BYTES_MAX, Newcomer};
use mooseng_meta_service::{FileServiceHandle, SESSIONS};
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_net::convert;
use mooseng_net::proto::cluster::{
    ChunkHeartbeatReply, ChunkHeartbeatRequest, ChunkServersReply, ChunkServersRequest, Cluster,
    ClusterGroup, DiskSpaceLevel, GroupStatus, JoinReplicaReply, JoinReplicaRequest, NextJobReply,
    NextJobRequest, RegisterChunkServerReply, RegisterChunkServerRequest, RemoveReplicaReply,
    RemoveReplicaRequest, StatusReply, StatusRequest, TableSize, TransferLeaderReply, TransferLeaderRequest,
};
use mooseng_net::proto::raft::ReplicaState;
use mooseng_net::rpc::{Call, Code, Status};

impl Service {
    /// The replica of a group that an operator names. No retry helps if there is no such group.
    fn replica(&self, group: u64) -> Result<FileServiceHandle> {
        match self.server.replicas.get(GroupId(group)) {
            Some(_) => self.server.replica(GroupId(group)),
            None => Err(Status::new(Code::NotHere, format!("no {} on this server", GroupId(group)))),
        }
    }

    async fn status_of(&self, group: GroupId) -> GroupStatus {
        let state =
            |state: ReplicaState| GroupStatus { group: group.0, state: state as i32, ..Default::default() };
        match self.server.replicas.get(group) {
            None | Some(HostedReplica::Absent | HostedReplica::Lost(None)) => state(ReplicaState::Absent),
            Some(HostedReplica::Starting) => state(ReplicaState::Unspecified),
            Some(HostedReplica::Lost(Some(replica))) => {
                GroupStatus { replica: replica.0, ..state(ReplicaState::Damaged) }
            }
            Some(HostedReplica::Serving(handle)) => match handle.view().await {
                Ok(view) => {
                    let quiescent = self.server.presence.lock().is_quiescent(group);
                    let inodes = handle.copy().await.ok().map(|(_, state)| state.inodes_count() as u64);
                    GroupStatus { inodes, quiescent, ..group_status(group, &view) }
                }
                Err(_) => state(ReplicaState::Unspecified),
            },
        }
    }

    async fn cluster_groups(&self) -> Vec<ClusterGroup> {
        let server = &self.server;
        let root = server.copy_root().await.map(|(_, state)| state);
        let map = server.slot_map();
        let slots = map.slots.counts();
        let groups = map.servers.iter().map(|(group, all)| {
            let reported = server.reported_servers(*group);
            let weight = root.as_ref().and_then(|root| server.weight_of(*group, root));
            let placement = root.as_ref().and_then(|root| root.layout.placement(*group));
            ClusterGroup {
                group: group.0,
                slots: slots.get(group).copied().unwrap_or(0),
                servers: reported.as_ref().unwrap_or(all).iter().map(Address::to_string).collect(),
                leaving: server.known_groups.removal(*group).is_some(),
                memory_bytes: weight.map_or(0, |weight| weight.memory),
                pinned: placement.is_some_and(|placement| !placement.pinned.is_empty()),
            }
        });
        groups.collect()
    }
}

fn group_status(group: GroupId, view: &GroupView) -> GroupStatus {
    let raw = |replicas: Vec<ReplicaId>| replicas.into_iter().map(|replica| replica.0).collect();
    let leader_address = view.leader.as_ref().and_then(|(_, address)| address.as_ref());
    let tables = view.loads.iter().map(|load| TableSize { name: load.what.into(), entries: load.value });
    GroupStatus {
        group: group.0,
        replica: view.answer.replica.map_or(0, |replica| replica.0),
        state: view.answer.health as i32,
        leader: view.leader.as_ref().map_or(0, |(leader, _)| leader.0),
        leader_address: leader_address.map(|address| address.as_str().to_owned()).unwrap_or_default(),
        term: view.answer.term,
        commit: view.committed,
        applied: view.applied,
        last_index: view.answer.end.index,
        voters: raw(view.answer.members.voters()),
        learners: raw(view.answer.members.learners()),
        snapshot_index: view.snapshot,
        sessions: view.loads.iter().find(|load| load.what == SESSIONS).map_or(0, |load| load.value),
        state_hash: view.state_hash.to_le_bytes().to_vec().into(),
        disputed: view.is_disputed,
        disk_stalled: view.is_disk_stalled,
        journal_full: view.is_journal_full,
        inodes: None,
        quiescent: false,
        tables: tables.collect(),
        space_level: match view.space_level {
            SpaceLevel::Enough => DiskSpaceLevel::Enough,
            SpaceLevel::NearlyFull => DiskSpaceLevel::NearlyFull,
            SpaceLevel::Full => DiskSpaceLevel::Full,
        } as i32,
    }
}

fn replica(raw: u64) -> Result<ReplicaId> {
    if raw == 0 {
        return Err(Status::invalid("replica: must be at least 1"));
    }
    Ok(ReplicaId(raw))
}

impl Cluster for Service {
    async fn status(&self, _: Call, _: StatusRequest) -> Result<StatusReply> {
        let mut groups = Vec::new();
        for group in self.server.replicas.groups() {
            groups.push(self.status_of(group).await);
        }
        let (disk_bytes, disk_bytes_free) = self.server.disk.total_and_free().unwrap_or_default();
        let cluster_groups = self.cluster_groups().await;
        let condition = Some(self.server.conditions.lock().own());
        Ok(StatusReply {
            cluster: self.server.identity.cluster.0,
            server: self.server.identity.server.0,
            build: self.server.config.rpc.build.to_owned(),
            groups,
            disk_bytes,
            disk_bytes_free,
            generation: self.server.known_groups.generation(),
            replaced: self.server.replicas.are_replaced(),
            condition,
            cluster_groups,
            memory: Some(self.server.known_groups.memory.lock().own()),
        })
    }

    async fn join_replica(&self, call: Call, request: JoinReplicaRequest) -> Result<JoinReplicaReply> {
        call.require(&Principal::meta(ServerId(request.server)))?;
        if GroupId(request.group) != GroupId::ROOT {
            self.server.check_generation(request.generation)?;
        }
        let nonce = convert::nonce("nonce", &request.nonce)?;
        if request.address.is_empty() || request.address.len() > ADDRESS_BYTES_MAX {
            return Err(Status::invalid("address: empty or too long"));
        }
        let handle = self.server.replicas.serving(GroupId(request.group))?;
        let level = handle.copy().await?.1.level();
        // Levels only rise, so a replica that lags can rule out only a build that is too old.
        if request.levels.is_some_and(|levels| levels.newest < level.get().into() && !levels.contains(level))
        {
            return Ok(JoinReplicaReply { unsupported_level: level.get().into(), ..Default::default() });
        }
        let server = ServerId(request.server);
        let address = Address::new(request.address);
        // Only a cluster of hosts has a master key.
        if !self.server.config.master_keys.is_empty() || is_wildcard(&address) {
            self.server.leading_group(GroupId(request.group), handle.clone()).await?;
            self.server.hosts.connect_back(server, None, &address).await?;
        }
        let (reply, _) = handle.propose(CommandKind::AllotReplica { server, nonce }).await?;
        let Reply::Replica { replica } = reply else {
            return Err(Status::new(Code::Internal, format!("expected a replica id, got {reply:?}")));
        };
        let newcomer = Newcomer { replica, server, address, auto_promote: true };
        let request = MemberRequest::Admit(newcomer);
        let index = handle.ask(Lane::Request, |reply| Input::Membership { request, reply }).await?;
        Ok(JoinReplicaReply { replica: replica.0, index, unsupported_level: 0 })
    }

    async fn remove_replica(&self, _: Call, request: RemoveReplicaRequest) -> Result<RemoveReplicaReply> {
        let handle = self.replica(request.group)?;
        let request = MemberRequest::Remove(replica(request.replica)?);
        let index = handle.ask(Lane::Request, |reply| Input::Membership { request, reply }).await?;
        Ok(RemoveReplicaReply { index })
    }

    async fn transfer_leader(&self, _: Call, request: TransferLeaderRequest) -> Result<TransferLeaderReply> {
        let handle = self.replica(request.group)?;
        let target = replica(request.replica)?;
        handle.ask(Lane::Request, |reply| Input::Transfer { target, reply }).await?;
        Ok(TransferLeaderReply {})
    }

    async fn register_chunk_server(
        &self,
        call: Call,
        request: RegisterChunkServerRequest,
    ) -> Result<RegisterChunkServerReply> {
        call.require(&Principal::chunk(ServerId(request.process)))?;
        self.server.register_chunk_server(request).await
    }

    async fn chunk_heartbeat(
        &self,
        call: Call,
        request: ChunkHeartbeatRequest,
    ) -> Result<ChunkHeartbeatReply> {
        call.require(&Principal::chunk(ServerId(request.process)))?;
        self.server.chunk_heartbeat(request).await
    }

    async fn chunk_servers(&self, call: Call, request: ChunkServersRequest) -> Result<ChunkServersReply> {
        self.server.chunk_servers(&call, request).await
    }

    async fn next_job(&self, call: Call, request: NextJobRequest) -> Result<(NextJobReply, Body)> {
        self.server.next_job(&call, request).await
    }
}
