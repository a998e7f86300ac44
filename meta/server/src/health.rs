//! The leader's report on servers and data, and its search for files whose data are in danger. Each group judges its
//! own slices, and the root group's leader combines the results.

use super::keys::key_report;
use super::maintenance::MaintenanceProgress;
use crate::groups::{
    Leader, Leaders, Leadership, Proto, Question, SCAN_TIMEOUT, Share, cover_all_slots, question,
};
use crate::{MetaServer, Result};
use mooseng_core::id::{GroupId, InodeId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::namespace::SliceInfo;
use mooseng_core::time::{Instant, WallTime};
use mooseng_meta_maintenance::disk_lists::wire_liveness;
use mooseng_meta_maintenance::health::{self, HealthPass, HealthView, SliceHealth, StopCheck};
use mooseng_meta_maintenance::registry::{Registry, ServerSpace};
use mooseng_meta_maintenance::repair::{RepairSpeed, awaited_server, blocked_parts};
use mooseng_meta_raft::handle::{Denied, GroupView};
use mooseng_meta_state::hosts::RotationStage;
use mooseng_meta_state::trash::PurgeReason;
use mooseng_meta_state::undo::Verdict;
use mooseng_meta_state::{Field, Rebalance, RebalancePhase, State};
use mooseng_net::convert;
use mooseng_net::proto::admin::{
    ChunkServerHealth, DrainProgress, FileFilter, FindFilesReply, FindFilesRequest, FormatUsage, HealthReply,
    HealthRequest, HistoryReport, LeaderReport, MemberHealth, RebalanceReport, RebalanceState,
    SliceHealthCounts, TreePosition,
};
use mooseng_net::proto::backup::HeldBackup;
use mooseng_net::proto::cluster::ChunkServerLiveness;
use mooseng_net::proto::drain::CheckStopRequest;
use mooseng_net::proto::groups::GroupKeyUse;
use mooseng_net::rpc::Status;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Max slices, or directory entries and extents, that one call visits.
pub(super) const RECORDS_MAX: usize = 20_000;
/// The approximate size of such a record. It determines whether the work runs on another thread.
const RECORD_BYTES: usize = 48;

impl MetaServer {
    pub(super) async fn leader_health(&self, request: HealthRequest) -> Result<HealthReply> {
        let (handle, group, state) = self.confirmed(GroupId::ROOT).await?;
        let members = members(&group, Some(self.now()));
        let is_rotating = state.hosts.rotation_stage() != RotationStage::Idle;
        let rotation = is_rotating.then(|| self.hosts.rotation_report(&group, &state)).transpose()?;
        let mut own = self.health.report_data(state.clone()).await;
        (own.server, own.term) = (self.identity.server.0, group.answer.term);
        (own.changing_voters, own.rotation) = (group.is_changing_voters, rotation);
        own.classes = mooseng_net::classes::put_classes(&state.classes.all());
        let missed = self.history.missed_schedules(&state.snapshots.catalog()) as u64;
        own.history.iter_mut().for_each(|history| history.schedules_missed = missed);
        own.metaloggers = self.metaloggers(&state);
        own.time = self.wall().0;
        own.owner_quotas = state.owner_quotas.caps().count() as u64;
        own.owners_over_limit = state.owners_over_limit() as u64;
        let problems = handle.client_problems().await.unwrap_or_default();
        own.lost_and_found = problems.lost_and_found;
        own.stalled_sessions = problems.stalled_sessions;
        own.stalled_export_sessions = problems.stalled_export_sessions;
        own.lost_and_found_sessions = problems.lost_and_found_sessions;
        own.workers_label = state.settings.workers_label().map(|label| label.to_string()).unwrap_or_default();
        if request.brief {
            own.chunk_servers.iter_mut().for_each(health::clear_parts);
        }
        let replies = self.ask_each(ReportHealth { request: Proto(request) }).await;
        let shares = || replies.iter().flat_map(|(_, reply)| reply);
        let has_all_slots = cover_all_slots(&state, shares());
        if state.keys.key_changes() > 0 {
            own.keys = Some(key_report(&state, shares().map(|share| &share.value.keys.0), has_all_slots));
        }
        let others =
            replies.into_iter().map(|(group, reply)| (group, reply.ok().map(|share| share.value.report.0)));
        Ok(HealthReply { report: Some(health::sum(own, others, has_all_slots)), ..self.own_health(members) })
    }

    pub(super) fn own_health(&self, members: Vec<MemberHealth>) -> HealthReply {
        HealthReply {
            members,
            locked_keys: self.keyring().locked() as u32,
            faults: self.scrubber.warnings(),
            limited_tenants: self.notes.limited_tenants(),
            time: self.wall().0,
            report: None,
        }
    }
}

/// Judges the data of the groups that this server leads.
#[derive(Clone)]
pub(crate) struct Health {
    pub(crate) leaders: Arc<Leaders>,
}

impl Health {
    /// Reports the chunk servers and the data of one group, and counts one batch of its slices.
    pub(super) async fn report_data(&self, state: State) -> LeaderReport {
        let (tables, now) = (self.tables(state.layout.group()), self.now());
        let registry = tables.with_registry(|registry| {
            registry.observe_maintenance(&state, now);
            registry.clone()
        });
        let progress = tables.with_progress(|progress| *progress);
        let rewrites_stalled_ms = tables.stages.lock().report.stalled.as_millis() as u64;
        let held = |(index, time): (u64, WallTime)| HeldBackup { index, time: time.0 };
        let mut report = LeaderReport {
            chunk_servers: chunk_servers(&state, &registry, now),
            buckets: registry.buckets.health(&state, now),
            garbage: state.data.garbage_count() as u64,
            repaired: progress.repaired,
            misplaced: tables.misplaced.lock().clone(),
            bytes: state.data.usage().stored,
            bytes_dead: state.data.usage().dead,
            remote_slices: state.remote_slices_count() as u64,
            backup: Some(crate::backup::service::report(&state, &registry.trash, self.wall())),
            points: state.backups.points().map(|(index, point)| held((index, point.time))).collect(),
            held_backups: state.backups.confirmed().map(held).collect(),
            rebalance: rebalance_report(&state, &registry, &progress, now),
            history: Some(self.history_report(&state)),
            formats: self.format_usage(&state),
            rewrites_stalled_ms,
            root_class: state.attr(InodeId::ROOT).map(|root| root.class.to_raw()),
            ..LeaderReport::default()
        };
        if let Some(view) = HealthView::new(&state, registry, now) {
            let bytes = batch_bytes(&state);
            let counter = tables.health.clone();
            let tracker = tables.tolerance.clone();
            let count = move || {
                let mut counter = counter.lock();
                let mut tracker = tracker.lock();
                (counter.advance(&state, &view, RECORDS_MAX), tracker.advance(&state, &view, RECORDS_MAX))
            };
            let (pass, complete) = self.env.compute(bytes, count).await;
            if let Some(pass) = pass {
                report.tolerance = complete.map(|complete| pass.tolerance(&complete));
                add_counts(&mut report, pass, progress.speed, now);
            }
            report.counting = report.tolerance.is_none();
        }
        report
    }

    fn history_report(&self, state: &State) -> HistoryReport {
        let now = self.wall();
        let trash = state.trash.total();
        let purge = state.trash.early_purge();
        let catalog = state.snapshots.catalog();
        let needed = state.undo.totals().filter(|(_, verdict, _)| matches!(verdict, Verdict::NeededBy(_)));
        HistoryReport {
            trash_files: trash.files,
            trash_bytes: trash.bytes,
            // A purge by a clock that was ahead must not stay recent.
            early_purge_age_ms: purge.map(|purge| now.0.abs_diff(purge.time.0) / 1_000_000),
            early_purge_for_memory: purge.is_some_and(|purge| purge.reason == PurgeReason::Memory),
            snapshots: catalog.count() as u64,
            snapshot_bytes: needed.map(|(_, _, total)| total.bytes).fold(0, u64::saturating_add),
            schedules: catalog.schedules().count() as u64,
            // Only the root group has schedules: see `leader_health`.
            schedules_missed: 0,
            sweep_lag_ms: self.sweep_lag(state.layout.group()).as_millis() as u64,
        }
    }

    /// Continues the walk in the group that owns its next inode.
    pub(super) async fn find_files(&self, request: FindFilesRequest) -> Result<FindFilesReply> {
        let (_, from) = parse_search(request.clone())?;
        let root = Leader::confirmed(&self.leaders, GroupId::ROOT).await?;
        Ok(root.ask(root.state.layout.owner_of(from.inode()), FindFiles { request: Proto(request) }).await?.0)
    }

    fn format_usage(&self, state: &State) -> Vec<FormatUsage> {
        let stages = self.tables(state.layout.group()).stages.lock();
        let formats = state.data.format_totals().map(|(format, total)| FormatUsage {
            format: format.to_raw(),
            slices: total.slices,
            plain_bytes: total.plain,
            stored_bytes: total.stored,
            due_bytes: stages.report.due.get(&format).map_or(0, |due| total.plain.min(*due)),
            inline_slices: total.inline,
            held_slices: total.held,
        });
        formats.collect()
    }
}

pub(crate) struct GroupHealth {
    report: Proto<LeaderReport>,
    keys: Proto<GroupKeyUse>,
}

mooseng_core::fields!(struct GroupHealth { report, keys });

question!(30 => ReportHealth { request: Proto<HealthRequest> } -> Share<GroupHealth>);

/// The group's share of the report.
impl Question for ReportHealth {
    const LEADERSHIP: Leadership = Leadership::Informed;

    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let health = Health { leaders: leader.leaders.clone() };
        let keys = Proto(GroupKeyUse { versions: leader.state.key_use() });
        let report = health::share_of(health.report_data(leader.state.clone()).await, self.request.0);
        Ok(leader.share(GroupHealth { report: Proto(report), keys }))
    }
}

question!(31 => CheckStop { request: Proto<CheckStopRequest> } -> Share<BTreeSet<u32>>);

/// The classes of some slices that a stop of chunk servers would make unreadable.
impl Question for CheckStop {
    const TIMEOUT: Duration = SCAN_TIMEOUT;
    const LEADERSHIP: Leadership = Leadership::Informed;

    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let Self { request: Proto(request) } = self;
        let state = leader.state.clone();
        let view = health_view(&leader)?;
        let tracker = leader.leaders.tables(leader.group).tolerance.clone();
        let bytes = batch_bytes(&state);
        let begin = move || {
            let complete = tracker.lock().advance(&state, &view, RECORDS_MAX);
            Box::new(StopCheck::new(state, view, &request, complete))
        };
        let mut check = leader.leaders.env.compute(bytes, begin).await;
        loop {
            match leader.leaders.env.compute(bytes, move || (check.advance(RECORDS_MAX), check)).await {
                (Some(classes), _) => return Ok(leader.share(classes)),
                (None, unfinished) => check = unfinished,
            }
        }
    }
}

question!(32 => FindFiles { request: Proto<FindFilesRequest> } -> Proto<FindFilesReply>);

/// Continues a walk through the inodes of this group.
impl Question for FindFiles {
    const LEADERSHIP: Leadership = Leadership::Informed;

    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let Self { request: Proto(request) } = self;
        let lists_erased = request.filter() == FileFilter::Unreadable;
        let (wanted, from) = parse_search(request)?;
        let view = health_view(&leader)?;
        let keyring = leader.leaders.keyring();
        let is_listed = move |info: &SliceInfo| {
            let is_erased = info.format.key.is_some_and(|version| keyring.keys.is_destroyed(version));
            (lists_erased && is_erased) || wanted(&view, info)
        };
        let state = leader.state;
        let find = move || health::find_files(&state, is_listed, &from, RECORDS_MAX);
        let found = leader.leaders.env.compute(RECORDS_MAX * RECORD_BYTES, find).await;
        let next = found.next.map(|position| TreePosition { visits: position.to_bytes() });
        let paths = found.paths.into_iter().map(Into::into).collect();
        Ok(Proto(FindFilesReply { paths, next, skipped: found.skipped }))
    }
}

fn health_view(leader: &Leader<'_>) -> Result<HealthView, Denied> {
    let registry = leader.leaders.tables(leader.group).with_registry(|registry| registry.clone());
    HealthView::new(&leader.state, registry, leader.leaders.now())
        .ok_or_else(|| Denied::Unavailable("the new leader waits for heartbeats of chunk servers".into()))
}

fn batch_bytes(state: &State) -> usize {
    state.data.live().len().min(RECORDS_MAX) * RECORD_BYTES
}

type Filter = Box<dyn Fn(&HealthView, &SliceInfo) -> bool + Send>;

fn parse_search(request: FindFilesRequest) -> Result<(Filter, health::TreePosition)> {
    let wanted: Filter = match request.filter() {
        FileFilter::Unreadable => Box::new(|view, info| view.health(info).is_unreadable()),
        FileFilter::AtRisk => Box::new(HealthView::is_at_risk),
        FileFilter::Incomplete => Box::new(|view, info| view.health(info) != SliceHealth::Complete),
        FileFilter::Kind => {
            let kind = convert::required("kind", request.kind)?;
            Box::new(move |view, info| view.kind(info) == Some(kind))
        }
        FileFilter::Unspecified => return Err(Status::invalid("filter: missing or unknown")),
    };
    let from = request.from.map(|from| health::TreePosition::from_bytes(&from.visits)).transpose();
    let from = from.map_err(|_| Status::invalid("from: malformed; pass the `next` of a reply"))?;
    Ok((wanted, from.unwrap_or_default()))
}

fn rebalance_report(
    state: &State,
    registry: &Registry,
    progress: &MaintenanceProgress,
    now: Instant,
) -> Option<RebalanceReport> {
    let Rebalance { started, threshold_percent, phase } = state.disks.rebalance()?;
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

/// Lists the members. Only a leader hears from all of them, and passes the time.
pub(super) fn members(group: &GroupView, now: Option<Instant>) -> Vec<MemberHealth> {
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
    let servers = state.disks.all().map(|(server, record)| {
        let ServerSpace { total, free, disk } = registry.space(server);
        let mode = state.disks.mode(server);
        let liveness = registry.known_liveness(server, now).map(|liveness| liveness.during(mode));
        let maintenance_left = mode.maintenance.map(|record| registry.maintenance_left(server, record, now));
        ChunkServerHealth {
            server: server.0,
            address: record.address.to_string(),
            rack: record.rack.to_string(),
            path: state.hosts.data_path(&Principal::chunk(server)).to_owned(),
            liveness: liveness.map_or(ChunkServerLiveness::Unspecified, wire_liveness) as i32,
            silent_ms: registry.silence(server, now).as_millis() as u64,
            total,
            free,
            disk,
            condition: registry.condition(server, now).cloned(),
            parts_expected: 0,
            part_bytes: state.data.part_bytes(server),
            process: record.process.0,
            kind: record.kind as u32,
            labels: record.labels.to_string(),
            draining: mode.is_draining(),
            drain: None,
            maintenance_ms_left: maintenance_left.map(|left| left.as_millis() as u64),
        }
    });
    servers.collect()
}

fn add_counts(report: &mut LeaderReport, pass: HealthPass, speed: RepairSpeed, now: Instant) {
    for bucket in &mut report.buckets {
        bucket.damaged = pass.damaged.get(&ServerId(bucket.bucket)).copied().unwrap_or(0);
    }
    let HealthPass { counts, kinds, parts, rebuilds, drains, begun, held_unreadable, .. } = pass;
    report.slice_kinds = kinds.into_sorted();
    report.backup.iter_mut().for_each(|backup| backup.held_unreadable = held_unreadable);
    report.repair_ms_left = speed.estimate_ms(rebuilds, now).filter(|_| rebuilds > 0);
    let moves: u64 = drains.values().map(|left| left.parts - blocked_parts(left)).sum();
    for chunk in &mut report.chunk_servers {
        chunk.parts_expected = parts.get(&ServerId(chunk.server)).copied().unwrap_or(0);
        let left = drains.get(&ServerId(chunk.server)).copied().unwrap_or_default();
        chunk.drain = chunk.draining.then(|| DrainProgress {
            ms_left: speed
                .estimate_ms(rebuilds + moves, now)
                .filter(|_| left.parts > 0 && blocked_parts(&left) == 0),
            ..left
        });
    }
    report.slices = Some(SliceHealthCounts { age_ms: now.since(begun).as_millis() as u64, ..counts });
}
