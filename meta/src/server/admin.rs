//! The `Admin` service: the health of the cluster, the files that it affects, sessions, settings and rebalancing.

use super::MetaServer;
use super::chunk_servers::{leads, wire_liveness};
use crate::command::{CommandKind, RebalanceChange, Reply};
use crate::files::request::ReadRequest;
use crate::group::handle::{Denied, GroupView};
use crate::health::{self, HealthPass, HealthView, SliceHealth};
use crate::hosts::RotationStage;
use crate::registry::{Registry, ServerSpace};
use crate::repair::{RepairSpeed, awaited_server};
use crate::state::{Rebalance, RebalancePhase, Setting, State};
use mooseng_core::env::{Clock, Env};
use mooseng_core::id::{InodeId, ServerId, SessionId};
use mooseng_core::time::Instant;
use mooseng_net::convert;
use mooseng_net::proto::admin::{
    Admin, ChunkServerHealth, ClusterSetting, DrainProgress, EvictSessionReply, EvictSessionRequest,
    FileFilter, FindFilesReply, FindFilesRequest, HealthReply, HealthRequest, LeaderReport, ListQuotasReply,
    ListQuotasRequest, ListSessionsReply, ListSessionsRequest, ListSettingsReply, ListSettingsRequest,
    MemberHealth, RebalanceReport, RebalanceState, SetRebalanceReply, SetRebalanceRequest, SetSettingReply,
    SetSettingRequest, SliceHealthCounts, TreePosition,
};
use mooseng_net::proto::cluster::ChunkServerLiveness;
use mooseng_net::rpc::{Call, Code, Status};
use std::sync::{Arc, PoisonError};

/// Max slices, or directory entries and extents, that one call visits.
const RECORDS_MAX: usize = 20_000;
/// The approximate size of such a record. It determines whether the work runs on another thread.
const RECORD_BYTES: usize = 48;

#[derive(Clone)]
pub(super) struct AdminService<E: Env> {
    pub(super) server: Arc<MetaServer<E>>,
}

impl<E: Env> AdminService<E> {
    /// A read barrier. Session 0 does not exist, but only a leader with a quorum replies.
    async fn confirm_leadership(&self) -> Result<(), Status> {
        self.server.group()?.read(SessionId(0), ReadRequest::KeepAlive).await?;
        Ok(())
    }

    /// Commits a command that is valid in every state.
    async fn commit(&self, command: CommandKind) -> Result<(), Status> {
        match self.server.group()?.propose(command).await?.0 {
            Reply::Done => Ok(()),
            other => Err(Status::new(Code::Internal, format!("unexpected result {other:?}"))),
        }
    }

    fn registry(&self) -> (Registry, Instant) {
        self.server.with_registry(|registry| (registry.clone(), self.server.env.clock().now()))
    }

    fn rebalance_report(&self, state: &State, registry: &Registry, now: Instant) -> Option<RebalanceReport> {
        let Rebalance { started, threshold_percent, phase } = state.rebalance()?;
        let progress = self.server.with_progress(|progress| *progress);
        let awaited = awaited_server(state, registry, now).filter(|_| phase == RebalancePhase::Running);
        let state = match phase {
            RebalancePhase::Running if awaited.is_some() => RebalanceState::WaitingForServer,
            RebalancePhase::Running if progress.is_repairing => RebalanceState::WaitingForRepairs,
            RebalancePhase::Running => RebalanceState::Moving,
            RebalancePhase::Stopped => RebalanceState::Stopped,
            RebalancePhase::Balanced => RebalanceState::Balanced,
            RebalancePhase::Blocked => RebalanceState::Blocked,
        };
        let failing = progress.failing_target.filter(|_| state == RebalanceState::Moving);
        Some(RebalanceReport {
            state: state.into(),
            started,
            threshold_percent,
            awaited_server: awaited.map_or(0, |server| server.0),
            failing_server: failing.map_or(0, |server| server.0),
            parts_moved: progress.rebalanced_parts,
            bytes_moved: progress.rebalanced_bytes,
        })
    }

    async fn leader_health(&self) -> Result<HealthReply, Status> {
        self.confirm_leadership().await?;
        let (_, group, state) = self.server.leading().await?;
        self.server
            .with_registry(|registry| registry.observe_maintenance(&state, self.server.env.clock().now()));
        let (registry, now) = self.registry();
        let mut report = LeaderReport {
            server: self.server.identity.server.0,
            term: group.answer.term,
            changing_voters: group.is_changing_voters,
            chunk_servers: chunk_servers(&state, &registry, now),
            garbage: state.garbage_count() as u64,
            repaired: self.server.with_progress(|progress| progress.repaired),
            bytes: state.usage().stored,
            bytes_dead: state.usage().dead,
            backup: Some(super::backup::report(&state, self.server.env.clock().wall())),
            rebalance: self.rebalance_report(&state, &registry, now),
            ..LeaderReport::default()
        };
        if state.rotation_stage() != RotationStage::Idle {
            report.rotation = Some(self.server.rotation_report(&group, &state)?);
        }
        if let Some(view) = HealthView::new(&state, registry, now) {
            let (counter, bytes) =
                (self.server.health.clone(), state.live.len().min(RECORDS_MAX) * RECORD_BYTES);
            let count = move || {
                counter.lock().unwrap_or_else(PoisonError::into_inner).advance(&state, &view, RECORDS_MAX)
            };
            match self.server.env.compute(bytes, count).await {
                Some(pass) => {
                    add_counts(&mut report, pass, self.server.with_progress(|progress| progress.speed), now)
                }
                None => report.counting = true,
            }
        }
        Ok(HealthReply { members: members(&group, Some(now)), report: Some(report) })
    }
}

/// Lists the members. Only a leader hears from all of them, and passes the time.
fn members(group: &GroupView, now: Option<Instant>) -> Vec<MemberHealth> {
    let members = group.answer.members.iter().map(|(replica, member)| MemberHealth {
        replica: replica.0,
        server: member.server.0,
        address: member.address.to_string(),
        votes: member.votes(),
        silent_ms: now.and_then(|now| group.silence(replica, now)).map_or(0, |span| span.as_millis() as u64),
    });
    members.collect()
}

fn chunk_servers(state: &State, registry: &Registry, now: Instant) -> Vec<ChunkServerHealth> {
    let servers = state.chunk_servers().map(|(server, record)| {
        let ServerSpace { total, free, disk } = registry.space(server);
        let mode = state.server_mode(server);
        let liveness = registry.known_liveness(server, now).map(|liveness| liveness.during(mode));
        let maintenance_left = mode.maintenance.map(|record| registry.maintenance_left(server, record, now));
        ChunkServerHealth {
            server: server.0,
            address: record.address.to_string(),
            rack: record.rack.to_string(),
            liveness: liveness.map_or(ChunkServerLiveness::Unspecified, wire_liveness) as i32,
            silent_ms: registry.silence(server, now).as_millis() as u64,
            total,
            free,
            disk,
            parts_expected: 0,
            part_bytes: state.part_bytes(server),
            draining: mode.is_draining(),
            drain: None,
            maintenance_ms_left: maintenance_left.map(|left| left.as_millis() as u64),
        }
    });
    servers.collect()
}

fn add_counts(report: &mut LeaderReport, pass: HealthPass, speed: RepairSpeed, now: Instant) {
    let HealthPass { counts, parts, rebuilds, drains, begun, held_unreadable } = pass;
    report.backup.iter_mut().for_each(|backup| backup.held_unreadable = held_unreadable);
    report.repair_ms_left = speed.estimate_ms(rebuilds, now).filter(|_| rebuilds > 0);
    let moves: u64 = drains.values().map(|left| left.parts - left.blocked()).sum();
    for chunk in &mut report.chunk_servers {
        chunk.parts_expected = parts.get(&ServerId(chunk.server)).copied().unwrap_or(0);
        let left = drains.get(&ServerId(chunk.server)).copied().unwrap_or_default();
        chunk.drain = chunk.draining.then(|| DrainProgress {
            parts: left.parts,
            bytes: left.bytes,
            without_server: left.without_server,
            without_space: left.without_space,
            without_rack: left.without_rack,
            unreadable: left.unreadable,
            ms_left: speed
                .estimate_ms(rebuilds + moves, now)
                .filter(|_| left.parts > 0 && left.blocked() == 0),
        });
    }
    report.slices = Some(SliceHealthCounts {
        live: counts.live,
        under_replicated: counts.under_replicated,
        at_risk: counts.at_risk,
        repairing: counts.repairing,
        short_of_servers: counts.short_of_servers,
        unavailable: counts.unavailable,
        lost: counts.lost,
        age_ms: now.since(begun).as_millis() as u64,
    });
}

impl<E: Env> Admin<E> for AdminService<E> {
    async fn health(&self, _: Call, _: HealthRequest) -> Result<HealthReply, Status> {
        self.server.require_one_group("health report")?;
        let group = self.server.group()?.view_despite_load().await?;
        if leads(&group) && !group.is_disputed {
            match self.leader_health().await {
                Err(status) if status.code == Code::NotLeader => {}
                result => return result,
            }
        }
        Ok(HealthReply { members: members(&group, None), report: None })
    }

    async fn find_files(&self, _: Call, request: FindFilesRequest) -> Result<FindFilesReply, Status> {
        self.server.require_one_group("search for damaged files")?;
        let wanted: fn(SliceHealth) -> bool = match request.filter() {
            FileFilter::Unreadable => SliceHealth::is_unreadable,
            FileFilter::AtRisk => |health| health == SliceHealth::AtRisk,
            FileFilter::Incomplete => |health| health != SliceHealth::Complete,
            FileFilter::Unspecified => return Err(Status::new(Code::Invalid, "filter: missing or unknown")),
        };
        let TreePosition { cookies, offset } = request.from.unwrap_or_default();
        self.confirm_leadership().await?;
        let (_, _, state) = self.server.leading().await?;
        let (registry, now) = self.registry();
        let Some(view) = HealthView::new(&state, registry, now) else {
            return Err(
                Denied::Unavailable("the new leader waits for heartbeats of chunk servers".into()).into()
            );
        };
        let from = health::TreePosition { cookies, offset };
        let find = move || health::find_files(&state, &view, wanted, &from, RECORDS_MAX);
        let found = self.server.env.compute(RECORDS_MAX * RECORD_BYTES, find).await;
        Ok(FindFilesReply {
            paths: found.paths.into_iter().map(Into::into).collect(),
            next: found.next.map(|next| TreePosition { cookies: next.cookies, offset: next.offset }),
            skipped: found.skipped,
        })
    }

    async fn list_sessions(
        &self,
        _: Call,
        request: ListSessionsRequest,
    ) -> Result<ListSessionsReply, Status> {
        self.confirm_leadership().await?;
        Ok(ListSessionsReply {
            sessions: self.server.group()?.list_sessions(SessionId(request.after)).await?,
        })
    }

    async fn evict_session(
        &self,
        _: Call,
        request: EvictSessionRequest,
    ) -> Result<EvictSessionReply, Status> {
        self.server.require_one_group("eviction")?;
        let session = convert::session("session", request.session)?;
        self.confirm_leadership().await?;
        Ok(EvictSessionReply { exists: self.server.group()?.evict(session).await? })
    }

    async fn set_setting(&self, _: Call, request: SetSettingRequest) -> Result<SetSettingReply, Status> {
        let ClusterSetting { name, value } = convert::required("setting", request.setting)?;
        let invalid = |line: String| Status::new(Code::Invalid, line);
        let setting = Setting::named(&name).map_err(invalid)?;
        value.map_or(Ok(()), |value| setting.check(value)).map_err(invalid)?;
        self.commit(CommandKind::SetSetting { setting, value }).await?;
        Ok(SetSettingReply {})
    }

    async fn set_rebalance(
        &self,
        _: Call,
        request: SetRebalanceRequest,
    ) -> Result<SetRebalanceReply, Status> {
        self.server.require_one_group("rebalance")?;
        let change = match request.threshold_percent {
            None => RebalanceChange::Stop,
            Some(threshold_percent) if Rebalance::THRESHOLDS_PERCENT.contains(&threshold_percent) => {
                RebalanceChange::Start { threshold_percent }
            }
            Some(_) => {
                return Err(Status::new(Code::Invalid, "threshold_percent: use a number from 1 to 100"));
            }
        };
        self.commit(CommandKind::Rebalance(change)).await?;
        Ok(SetRebalanceReply {})
    }

    async fn list_quotas(&self, _: Call, request: ListQuotasRequest) -> Result<ListQuotasReply, Status> {
        self.server.require_one_group("quotas")?;
        let after =
            if request.after == 0 { InodeId::default() } else { convert::inode("after", request.after)? };
        self.confirm_leadership().await?;
        let (_, _, state) = self.server.leading().await?;
        Ok(ListQuotasReply {
            directories: state.quota_directories(after).take(RECORDS_MAX).map(InodeId::raw).collect(),
        })
    }

    async fn list_settings(&self, _: Call, _: ListSettingsRequest) -> Result<ListSettingsReply, Status> {
        self.confirm_leadership().await?;
        let (_, _, state) = self.server.leading().await?;
        let entry = |setting: Setting| ClusterSetting {
            name: setting.name().to_owned(),
            value: state.setting(setting),
        };
        Ok(ListSettingsReply { settings: Setting::ALL.map(entry).into() })
    }
}
