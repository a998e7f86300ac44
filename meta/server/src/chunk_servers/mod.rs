//! The leader's calls for chunk servers: registration, heartbeats, listing and compaction jobs.

mod across_groups;
pub(crate) mod drain;

use crate::backup::revocations;
use crate::{MetaServer, is_wildcard};

use super::exports::{no_export, requester};
use mooseng_core::env::{Address, Body};
use mooseng_core::extent::{CompactionJob, EXTENT_BYTES};
use mooseng_core::setting::Setting;
use mooseng_meta_maintenance::registry::{ServerLiveness, ServerSpace};
use mooseng_meta_maintenance::repair::{forget_lost, note_damaged};
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_service::exports::Gate;
use mooseng_meta_service::request::ReadRequest;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::{LOCATION_BYTES_MAX, State};

use mooseng_core::capability::PrincipalId;

use mooseng_core::id::{GroupId, PartId, ServerId, SessionId};
use mooseng_core::identity::{Principal, Role};
use mooseng_core::probe;
use mooseng_net::convert::{self, DAMAGED_MAX};
use mooseng_net::proto::cluster::{
    ChunkHeartbeatReply, ChunkHeartbeatRequest, ChunkServerLiveness, ChunkServerStatus, ChunkServersReply,
    ChunkSettings, NextJobReply, NextJobRequest, RegisterChunkServerReply, RegisterChunkServerRequest,
    SlicesStatus,
};
use mooseng_net::rpc::{Call, Code, Status};
use std::sync::PoisonError;

impl MetaServer {
    /// Returns the root group's state if this server leads it. Only that leader receives heartbeats.
    pub(super) async fn leading(&self) -> Result<(FileServiceHandle, GroupView, State), Status> {
        self.leading_group(GroupId::ROOT, self.group()?).await
    }

    /// Like [`Self::leading`], for any group, and with every change that was acknowledged before this call.
    pub(super) async fn confirmed(
        &self,
        group: GroupId,
    ) -> Result<(FileServiceHandle, GroupView, State), Status> {
        let handle = self.replica(group)?;
        // A read barrier. Session 0 does not exist, but only a leader with a quorum replies.
        handle.read(SessionId(0), ReadRequest::KeepAlive).await?;
        self.leading_group(group, handle).await
    }

    pub(super) async fn leading_group(
        &self,
        group: GroupId,
        handle: FileServiceHandle,
    ) -> Result<(FileServiceHandle, GroupView, State), Status> {
        let (view, state) = handle.copy().await?;
        if !leads(&view) {
            return Err(self.redirect(&view));
        }
        self.tables(group)
            .with_registry(|registry| registry.lead_group(group, view.answer.term, self.env.clock().now()));
        Ok((handle, view, state))
    }

    /// The reply of a replica that does not lead.
    pub(super) fn redirect(&self, view: &GroupView) -> Status {
        // A replica without a vote never gives up on its leader. Its redirects would keep callers from the new one.
        let now = self.env.clock().now();
        let leader = view.leader.clone().filter(|(leader, _)| view.silence(*leader, now).is_none());
        Status::not_leader(leader.and_then(|(_, address)| address))
    }

    pub(super) async fn register_chunk_server(
        &self,
        request: RegisterChunkServerRequest,
    ) -> Result<RegisterChunkServerReply, Status> {
        let server = ServerId(convert::count("server", request.server)?);
        let RegisterChunkServerRequest { address, rack, total, free, incarnation, disk, levels, .. } =
            request;
        if address.is_empty() || address.len().max(rack.len()) > LOCATION_BYTES_MAX {
            let why =
                format!("address, rack: at most {LOCATION_BYTES_MAX} bytes each; the address is required");
            return Err(Status::new(Code::Invalid, why));
        }
        let (handle, view, state) = self.leading().await?;
        if state.server_mode(server).is_retired {
            probe!("a retired chunk server tries to register");
            let why = format!(
                "server: {server} was removed; to use its disk again, empty it and choose a new number"
            );
            return Err(Status::new(Code::Invalid, why));
        }
        check_generation(&state, request.generation)?;
        let (term, level) = (view.answer.term, state.level().get().into());
        if levels.is_some_and(|levels| !levels.contains(state.level())) {
            return Ok(RegisterChunkServerReply { level, ..Default::default() });
        }
        let known = state.chunk_server(server);
        if let Some(other) = known.filter(|known| *known.address != *address)
            && self.with_registry(|registry| registry.is_taken(server, incarnation, self.env.clock().now()))
        {
            probe!("two chunk servers use the same id");
            let why = format!(
                "server: {server} is already running at {}; choose another server number",
                other.address
            );
            return Err(Status::new(Code::Invalid, why));
        }
        let target = Address::new(address.as_str());
        let is_new = known.is_none_or(|known| *known.address != *address);
        if is_wildcard(&target) || (is_new && state.authority().is_some()) {
            self.connect_back(Role::Chunk, server, &target).await?;
        }
        let has_moved = known.is_some_and(|known| *known.rack != *rack);
        if has_moved || is_new {
            let (address, rack) = (address.into(), rack.into());
            let proposed = handle.propose(CommandKind::RegisterServer { server, address, rack }).await;
            if let (Reply::Refused(refusal), _) = proposed? {
                return Err(Status::new(Code::Invalid, format!("registration refused: {refusal}")));
            }
        }
        if state.data_path(&Principal::chunk(server)) != request.path {
            self.record_path(Principal::chunk(server), request.path).await?;
        }
        let now = self.env.clock().now();
        let heartbeat = self.with_registry(|registry| {
            registry.record_heartbeat(server, incarnation, ServerSpace { total, free, disk }, now);
            registry.config().heartbeat
        });
        let heartbeat_ms = heartbeat.as_millis() as u64;
        let keys = Some(self.server_keys(&handle, &state, server));
        let settings = chunk_settings(&state);
        Ok(RegisterChunkServerReply { heartbeat_ms, term, level, keys, settings, members: addresses(&view) })
    }

    pub(super) async fn chunk_heartbeat(
        &self,
        request: ChunkHeartbeatRequest,
    ) -> Result<ChunkHeartbeatReply, Status> {
        let server = ServerId(convert::count("server", request.server)?);
        if request.damaged.len() > DAMAGED_MAX {
            return Err(Status::new(Code::Invalid, format!("damaged: more than {DAMAGED_MAX} parts")));
        }
        let mut damaged = Vec::with_capacity(request.damaged.len());
        let ChunkHeartbeatRequest { total, free, incarnation, disk, .. } = request;
        for part in request.damaged {
            let slice = convert::slice("damaged.slice", part.slice)?;
            damaged.push(PartId { slice, index: convert::part_index("damaged.index", part.index)? });
        }
        if let Some(list) = &request.earlier_revocations {
            Box::pin(self.revoke_again(list)).await?;
        }
        let (handle, view, state) = self.leading().await?;
        check_generation(&state, request.generation)?;
        let registered = state.chunk_server(server).is_some();
        let now = self.env.clock().now();
        let (known, heartbeat) = self.with_registry(|registry| {
            let known = registered && registry.is_current(server, incarnation);
            if known {
                let space = ServerSpace { total, free, disk };
                registry.record_heartbeat(server, incarnation, space, now);
                for part in damaged {
                    match state.slot_table().owner(part.slice.slot()) {
                        GroupId::ROOT => note_damaged(&state, registry, now, part, server),
                        owner => registry.relay_damage(owner, part, server),
                    }
                }
            }
            (known, registry.config().heartbeat)
        });
        let heartbeat_ms = heartbeat.as_millis() as u64;
        let is_informed =
            request.revoked_count == state.revoked.len() as u64 && request.earlier_revocations.is_none();
        let revoked =
            if is_informed { Vec::new() } else { state.revoked().map(ToString::to_string).collect() };
        let keys = known.then(|| self.server_keys(&handle, &state, server));
        Ok(ChunkHeartbeatReply {
            revoked_tag: if is_informed { Default::default() } else { revocations::tag(&state, &revoked) },
            revoked,
            revoked_exports: self.revoked_exports.of(&state),
            keys,
            damage_round: self.with_registry(|registry| registry.damage_round(&state)),
            generation: state.generation(),
            settings: chunk_settings(&state),
            known,
            level: state.level().get().into(),
            heartbeat_ms,
            term: view.answer.term,
            members: addresses(&view),
        })
    }

    pub(super) async fn chunk_servers(
        &self,
        call: &Call,
        lacks_space: bool,
    ) -> Result<ChunkServersReply, Status> {
        let (_, view, state) = self.leading().await?;
        let principal = &call.claims()?.principal;
        if principal.role() == Role::Mount && state.export(PrincipalId::of(principal)).is_none() {
            return Err(no_export(call));
        }
        let now = self.env.clock().now();
        let servers = self.with_registry(|registry| {
            let each = state.chunk_servers().map(|(server, held)| {
                let ServerSpace { total, free, disk } = registry.space(server);
                let (address, rack) = (held.address.to_string(), held.rack.to_string());
                let mode = state.server_mode(server);
                let liveness = wire_liveness(registry.liveness(server, now).during(mode)) as i32;
                let draining = mode.is_draining();
                ChunkServerStatus { server: server.0, address, rack, total, free, liveness, disk, draining }
            });
            each.collect()
        });
        let progress = self.with_progress(|progress| *progress);
        let slices = progress.counts.map(|counts| SlicesStatus {
            live: counts.live,
            under_replicated: counts.under_replicated,
            at_risk: counts.at_risk,
            unavailable: counts.unavailable,
            lost: counts.lost,
            garbage: state.garbage_count() as u64,
            repaired: progress.repaired,
            bytes: state.usage().stored,
            bytes_dead: state.usage().dead,
        });
        let disk_free = self.disk.total_and_free().map_or(0, |(_, free)| free);
        let inodes = self.known_groups.reports().inodes().saturating_add(state.inodes_count() as u64);
        let inodes_free = view.space_level.inodes(disk_free);
        let reclaimable_bytes = self.with_registry(|registry| {
            if lacks_space {
                registry.trash.demand(now);
            }
            registry.trash.reclaimable()
        });
        Ok(ChunkServersReply {
            servers,
            slices,
            inodes,
            inodes_free,
            reclaimable_bytes,
            members: addresses(&view),
        })
    }

    /// Returns a worker's next compaction job.
    pub(super) async fn next_job(
        &self,
        call: &Call,
        request: NextJobRequest,
    ) -> Result<(NextJobReply, Body), Status> {
        let ((group, handle), session) = (self.named_group(request.group)?, SessionId(request.session));
        let handle = self.with_session((group, handle), session).await?;
        let (_, view, state) = self.leading_group(group, handle).await?;
        let requester = requester(call, None)?;
        let is_registered =
            call.claims()?.principal.server().is_some_and(|server| state.chunk_server(server).is_some());
        if requester
            .as_ref()
            .is_some_and(|worker| !is_registered || Gate::of_session(&state, worker, session).is_none())
        {
            return Ok((NextJobReply::default(), Body::Empty));
        }
        let usage = state.usage();
        let (planner, term) = (self.tables(group).planner.clone(), view.answer.term);
        let (now, wall) = (self.env.clock().now(), self.env.clock().wall());
        // Mounts that write behind fill the rest of the inline budget within a worker's usual pause.
        let is_urgent =
            state.has_delegations() && state.inline_memory() > self.config.compaction.inline_bytes_urgent;
        let state_copy = state.clone();
        let plan = move || {
            let mut planner = planner.lock().unwrap_or_else(PoisonError::into_inner);
            planner.lead(term);
            planner.finished(request.finished);
            let job = planner.next_for(request.session, &state, now, wall);
            (job, planner.is_scanning(now), is_urgent || planner.is_awaited(now))
        };
        let scan_bytes = self.config.compaction.scan_max * EXTENT_BYTES as usize;
        let (mut job, scanning, awaited) = self.env.compute(scan_bytes, plan).await;
        if let Some(CompactionJob { number, extents, slices, .. }) = &mut job
            && self.locate(extents, extents.len(), slices).await.is_err()
        {
            // Other jobs must not wait for a silent lender.
            self.tables(group).planner.lock().unwrap_or_else(PoisonError::into_inner).finished(*number);
            job = None;
        }
        // A worker's new slices must be as redundant as the old ones. Lost parts do not count.
        self.tables(group).with_registry(|registry| {
            let slices = job.iter_mut().flat_map(|job| &mut job.slices);
            slices.for_each(|info| forget_lost(&state_copy, registry, now, info));
        });
        let proofs = requester.zip(job.as_ref()).and_then(|(worker, job)| worker.prove_job(job));
        let (job, body) = job.map(convert::put_job).unzip();
        let body = body.filter(|bytes| !bytes.is_empty()).map_or(Body::Empty, Body::Bytes);
        let (bytes, bytes_dead) = (usage.stored, usage.dead);
        let idle_groups =
            if group == GroupId::ROOT { self.presence.lock().idle_groups() } else { Vec::new() };
        Ok((NextJobReply { job, bytes, bytes_dead, scanning, awaited, proofs, idle_groups }, body))
    }
}

fn chunk_settings(state: &State) -> Option<ChunkSettings> {
    let settings = ChunkSettings {
        repair_bytes_per_second: state.setting(Setting::RepairRate).unwrap_or(0),
        scrub_bytes_per_second: state.setting(Setting::ScrubRate).unwrap_or(0),
        repair_share_percent: state.setting(Setting::RepairShare).unwrap_or(0) as u32,
    };
    (settings != ChunkSettings::default()).then_some(settings)
}

/// Sends a chunk server on to the other metadata servers, if it has followed the group that replaced this one.
fn check_generation(state: &State, followed: u64) -> Result<(), Status> {
    if followed <= state.generation() {
        return Ok(());
    }
    probe!("a replaced group refuses a chunk server");
    Err(Status::new(Code::Unavailable, crate::namespace::REPLACED))
}

pub(super) fn wire_liveness(liveness: ServerLiveness) -> ChunkServerLiveness {
    match liveness {
        ServerLiveness::Alive => ChunkServerLiveness::Alive,
        ServerLiveness::Silent => ChunkServerLiveness::Silent,
        ServerLiveness::Lost => ChunkServerLiveness::Lost,
    }
}

pub(super) fn addresses(view: &GroupView) -> Vec<String> {
    view.answer.members.addresses()
}

/// Does this replica consider itself the leader?
pub(super) fn leads(view: &GroupView) -> bool {
    let leader = view.leader.as_ref().map(|(replica, _)| *replica);
    leader.is_some() && leader == view.answer.replica
}
