//! The root group's leader registers disks one by one, and gets one heartbeat from each chunk server for all its disks.

use super::addresses;
use crate::backup::revocations;
use crate::{MetaServer, Result, is_wildcard};
use mooseng_core::env::Address;
use mooseng_core::id::{GroupId, PartId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::label::DiskKind;
use mooseng_core::probe;
use mooseng_core::setting::Setting;
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::registry::{Registry, ServerSpace};
use mooseng_meta_maintenance::repair::note_damaged;
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::{LOCATION_BYTES_MAX, State};
use mooseng_net::convert::{self, DAMAGED_MAX};
use mooseng_net::process::{DISKS_MAX, FAULT_BYTES_MAX};
use mooseng_net::proto::cluster::{
    ChunkHeartbeatReply, ChunkHeartbeatRequest, ChunkSettings, DiskReport, KnownDisk,
    RegisterChunkServerReply, RegisterChunkServerRequest,
};
use mooseng_net::proto::exports::ServerKeys;
use mooseng_net::rpc::Status;

impl MetaServer {
    pub(crate) async fn register_chunk_server(
        &self,
        request: RegisterChunkServerRequest,
    ) -> Result<RegisterChunkServerReply> {
        let server = ServerId(convert::count("server", request.server)?);
        if server.is_bucket() {
            return Err(Status::invalid("server: such numbers are for buckets; choose one below 2^52"));
        }
        let RegisterChunkServerRequest {
            ref address, ref rack, total, free, incarnation, disk, levels, ..
        } = request;
        if address.is_empty() || address.len().max(rack.len()) > LOCATION_BYTES_MAX {
            let why =
                format!("address, rack: at most {LOCATION_BYTES_MAX} bytes each; the address is required");
            return Err(Status::invalid(why));
        }
        let (handle, view, state) = self.leading().await?;
        if state.disks.mode(server).is_retired {
            probe!("a retired chunk server tries to register");
            let why = format!(
                "server: {server} was removed; to use its disk again, empty it and choose a new number"
            );
            return Err(Status::invalid(why));
        }
        check_generation(&state, request.generation)?;
        let (term, level) = (view.answer.term, state.level().get().into());
        if levels.is_some_and(|levels| !levels.contains(state.level())) {
            return Ok(RegisterChunkServerReply { level, ..Default::default() });
        }
        self.log_disk(&handle, &state, &request).await?;
        if state.hosts.data_path(&Principal::chunk(server)) != request.path {
            self.hosts.record_path(Principal::chunk(server), request.path).await?;
        }
        let now = self.now();
        let heartbeat = self.with_registry(|registry| {
            registry.record_heartbeat(server, incarnation, ServerSpace { total, free, disk }, now);
            registry.config().heartbeat
        });
        let heartbeat_ms = heartbeat.as_millis() as u64;
        let keys =
            Some(ServerKeys { keys: self.disk_keys(&state, server), ..self.common_keys(&handle, &state) });
        let settings = chunk_settings(&state);
        Ok(RegisterChunkServerReply { heartbeat_ms, term, level, keys, settings, members: addresses(&view) })
    }

    /// Checks that the caller serves the disk at its address, and commits the disk's record if that has changed.
    async fn log_disk(
        &self,
        handle: &FileServiceHandle,
        state: &State,
        request: &RegisterChunkServerRequest,
    ) -> Result<()> {
        let server = ServerId(request.server);
        let process = ServerId(request.process);
        let kind = convert::required("kind", DiskKind::from_raw(request.kind))?;
        let RegisterChunkServerRequest { address, rack, .. } = request;
        if server.is_bucket() || !state.may_serve(process, server) {
            let why = format!(
                "server: disk {} does not belong to chunk {process}; add an empty one with `mooseng disk add`",
                server.0
            );
            return Err(Status::invalid(why));
        }
        let known = state.disks.get(server);
        let now = self.now();
        if let Some(other) = known.filter(|known| known.process == process && *known.address != **address)
            && self.with_registry(|registry| registry.is_taken(server, request.incarnation, now))
        {
            probe!("two chunk servers use the same id");
            let place = &other.address;
            let why = format!("server: {server} is already running at {place}; choose another server number");
            return Err(Status::invalid(why));
        }
        let target = Address::new(address.as_str());
        let is_new = known.is_none_or(|known| known.process != process || *known.address != **address);
        if is_wildcard(&target) || (is_new && state.hosts.authority().is_some()) {
            self.hosts.connect_back(process, Some(server), &target).await?;
        }
        if is_new || known.is_some_and(|known| *known.rack != **rack || known.kind != kind) {
            let address = address.as_str().into();
            let command =
                CommandKind::RegisterServer { server, process, kind, address, rack: rack.as_str().into() };
            if let (Reply::Refused(refusal), _) = handle.propose(command).await? {
                return Err(Status::invalid(format!("registration refused: {refusal}")));
            }
        }
        Ok(())
    }

    pub(crate) async fn chunk_heartbeat(
        &self,
        request: ChunkHeartbeatRequest,
    ) -> Result<ChunkHeartbeatReply> {
        let process = ServerId(request.process);
        if request.disks.len() > DISKS_MAX {
            return Err(Status::invalid(format!("disks: more than {DISKS_MAX}")));
        }
        let damaged = request.disks.iter().map(damaged_parts).collect::<Result<Vec<_>, _>>()?;
        if let Some(list) = &request.earlier_revocations {
            Box::pin(self.revoke_again(list)).await?;
        }
        let (handle, view, state) = self.leading().await?;
        check_generation(&state, request.generation)?;
        let now = self.now();
        let mut known = Vec::new();
        let heartbeat = self.with_registry(|registry| {
            for (report, damaged) in request.disks.iter().zip(damaged) {
                let disk = ServerId(report.server);
                let is_own = state.disks.get(disk).is_some_and(|record| record.process == process);
                if is_own && record_report(&state, registry, report, damaged, now) {
                    known.push(disk);
                }
            }
            known.extend(record_buckets(&state, registry, &request, now));
            registry.config().heartbeat
        });
        let is_informed = request.revoked_count == state.hosts.revoked_table().len() as u64
            && request.earlier_revocations.is_none();
        let revoked =
            if is_informed { Vec::new() } else { state.hosts.revoked().map(ToString::to_string).collect() };
        let keys = (!known.is_empty()).then(|| self.common_keys(&handle, &state));
        let with_keys = |disk: ServerId| KnownDisk { server: disk.0, keys: self.disk_keys(&state, disk) };
        Ok(ChunkHeartbeatReply {
            revoked_tag: if is_informed { Default::default() } else { revocations::tag(&state, &revoked) },
            revoked,
            revoked_exports: self.revoked_exports.of(&state),
            keys,
            damage_round: self.with_registry(|registry| registry.damage_round(&state)),
            generation: state.backups.generation(),
            settings: chunk_settings(&state),
            known: known.into_iter().map(with_keys).collect(),
            level: state.level().get().into(),
            heartbeat_ms: heartbeat.as_millis() as u64,
            term: view.answer.term,
            members: addresses(&view),
        })
    }
}

/// Validates a report, and returns the parts that it names.
fn damaged_parts(report: &DiskReport) -> Result<Vec<PartId>> {
    if report.damaged.len() > DAMAGED_MAX {
        return Err(Status::invalid(format!("damaged: more than {DAMAGED_MAX} parts")));
    }
    if convert::required("condition", report.condition.as_ref())?.fault.len() > FAULT_BYTES_MAX {
        return Err(Status::invalid(format!("fault: more than {FAULT_BYTES_MAX} bytes")));
    }
    let mut damaged = Vec::with_capacity(report.damaged.len());
    for part in &report.damaged {
        let slice = convert::slice("damaged.slice", part.slice)?;
        damaged.push(PartId { slice, index: convert::part_index("damaged.index", part.index)? });
    }
    Ok(damaged)
}

/// Records the report on a registered disk. Returns whether it counts as the disk's heartbeat.
fn record_report(
    state: &State,
    registry: &mut Registry,
    report: &DiskReport,
    damaged: Vec<PartId>,
    now: Instant,
) -> bool {
    let server = ServerId(report.server);
    let DiskReport { total, free, incarnation, disk, .. } = *report;
    registry.record_condition(server, report.condition.clone().unwrap_or_default(), now);
    if !report.is_serving() || !registry.is_current(server, incarnation) {
        return false;
    }
    registry.record_heartbeat(server, incarnation, ServerSpace { total, free, disk }, now);
    damaged.into_iter().for_each(|part| record_damage(state, registry, part, server, now));
    true
}

fn record_damage(state: &State, registry: &mut Registry, part: PartId, server: ServerId, now: Instant) {
    match state.layout.slot_table().owner(part.slice.slot()) {
        GroupId::ROOT => note_damaged(state, registry, now, part, server),
        owner => registry.relay_damage(owner, part, server),
    }
}

/// Records the reports on buckets, and returns their numbers. Only a process with a registered disk has an address.
fn record_buckets(
    state: &State,
    registry: &mut Registry,
    request: &ChunkHeartbeatRequest,
    now: Instant,
) -> Vec<ServerId> {
    let mut records = request.disks.iter().filter_map(|report| state.disks.get(ServerId(report.server)));
    let Some(own) = records.find(|record| record.process.0 == request.process) else { return Vec::new() };
    let expires = now + registry.config().silent_after;
    let reports = registry.buckets.record(state, own.process, &own.address, &request.buckets, expires);
    for (bucket, report) in &reports {
        for slice in report.damaged.iter().filter_map(|slice| convert::slice("damaged", *slice).ok()) {
            record_damage(state, registry, PartId { slice, index: 0 }, *bucket, now);
        }
    }
    reports.into_iter().map(|(bucket, _)| bucket).collect()
}

fn chunk_settings(state: &State) -> Option<ChunkSettings> {
    let settings = ChunkSettings {
        repair_bytes_per_second: state.settings.get(Setting::RepairRate).unwrap_or(0),
        scrub_bytes_per_second: state.settings.get(Setting::ScrubRate).unwrap_or(0),
        repair_share_percent: state.settings.get(Setting::RepairShare).unwrap_or(0) as u32,
    };
    (settings != ChunkSettings::default()).then_some(settings)
}

/// Sends a chunk server on to the other metadata servers, if it has followed the group that replaced this one.
fn check_generation(state: &State, followed: u64) -> Result<()> {
    if followed <= state.backups.generation() {
        return Ok(());
    }
    probe!("a replaced group refuses a chunk server");
    Err(Status::unavailable(crate::namespace::REPLACED))
}
