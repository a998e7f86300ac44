//! Snapshots and their schedules. Readers see the record of each action, so it has numbers instead of names.

use super::files::kind_name;
use super::{Done, Routes, done};
use crate::console::TIMEOUT;
use crate::error::{ConsoleError, Result};
use crate::sign_in::User;
use crate::tree::{path_bytes, path_text};
use axum::Json;
use axum::extract::{Path, Query};
use mooseng_admin::history::NAME_FORM;
use mooseng_core::history::Snapshot;
use mooseng_core::namespace::Name;
use mooseng_core::schedule::Schedule;
use mooseng_net::history::{
    Difference, ListedSchedule, ListedSnapshot, SnapshotClient, SnapshotError, SnapshotRoot,
};
use mooseng_net::proto::history::{HistoryClient, ListSnapshotsRequest, RemoveSnapshotRequest};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

const CHANGES_MAX: usize = 2_000;

pub(super) fn routes() -> Routes {
    Routes::default()
        .routes(routes!(list_snapshots, create_snapshot))
        .routes(routes!(remove_snapshot))
        .routes(routes!(set_schedule))
        .routes(routes!(compare_snapshots))
}

fn root_at(path: &str) -> Result<SnapshotRoot> {
    path_bytes(path).map(SnapshotRoot::at)
}

fn parse_name(field: &str, text: &str) -> Result<Name> {
    let name = path_bytes(&format!("/{text}")).ok().and_then(|mut path| Name::new(path.split_off(1)).ok());
    name.ok_or_else(|| ConsoleError::Invalid(format!("{field}: {NAME_FORM}, and a backslash as \\x5c")))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct RootFilter {
    /// Only those of this directory, and those that were made under this path.
    path: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct SnapshotEntry {
    number: u32,
    /// The path under which it was taken.
    path: String,
    name: String,
    time_ms: i64,
    scheduled: bool,
    /// The file data that it is the newest to need. Null while a group does not answer.
    bytes: Option<u64>,
}

#[derive(Serialize, ToSchema)]
struct ScheduleEntry {
    path: String,
    keep: String,
    /// When its next snapshot is due, or has become due.
    due_ms: i64,
    missed: bool,
    /// Why the last attempt has failed.
    failure: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct SnapshotList {
    /// The oldest comes first.
    snapshots: Vec<SnapshotEntry>,
    schedules: Vec<ScheduleEntry>,
}

fn snapshot_entry(ListedSnapshot { snapshot, path, bytes }: ListedSnapshot) -> SnapshotEntry {
    SnapshotEntry {
        number: snapshot.number.0,
        path: path_text(&path),
        name: path_text(snapshot.name.as_bytes()),
        time_ms: snapshot.time.0 / 1_000_000,
        scheduled: snapshot.is_scheduled,
        bytes,
    }
}

fn schedule_entry(listed: ListedSchedule) -> ScheduleEntry {
    ScheduleEntry {
        path: path_text(&listed.path),
        keep: listed.schedule.to_string(),
        due_ms: listed.due.0 / 1_000_000,
        missed: listed.is_missed,
        failure: listed.failure,
    }
}

/// The snapshots and schedules of one directory, or of all.
#[utoipa::path(get, path = "/snapshots", params(RootFilter), responses((status = 200, body = SnapshotList)))]
async fn list_snapshots(user: User, Query(filter): Query<RootFilter>) -> Result<Json<SnapshotList>> {
    let root = filter.path.as_deref().map(root_at).transpose()?;
    let mut client = SnapshotClient::new(user.leader());
    let snapshots = client.list(root.as_ref()).await?.into_iter().map(snapshot_entry).collect();
    let schedules = match client.schedules(root.as_ref()).await {
        // Snapshots outlive their directory.
        Err(SnapshotError::Refused(..)) => Vec::new(),
        listed => listed?.into_iter().map(schedule_entry).collect(),
    };
    Ok(Json(SnapshotList { snapshots, schedules }))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewSnapshot {
    path: String,
    name: String,
}

/// Takes a snapshot of a directory.
#[utoipa::path(post, path = "/snapshots", responses((status = 200, body = Done)))]
async fn create_snapshot(user: User, Json(new): Json<NewSnapshot>) -> Result<Json<Done>> {
    let name = parse_name("name", &new.name)?;
    let snapshot = SnapshotClient::new(user.leader()).create(&root_at(&new.path)?, &name).await?;
    Ok(done(&user, format!("created snapshot {} of inode {}", snapshot.number.0, snapshot.root.raw())))
}

/// Removes a snapshot for good.
#[utoipa::path(delete, path = "/snapshots/{number}", responses((status = 200, body = Done)))]
async fn remove_snapshot(user: User, Path(number): Path<u32>) -> Result<Json<Done>> {
    let mut leader = user.leader();
    let request = ListSnapshotsRequest { after: number.saturating_sub(1), ..ListSnapshotsRequest::default() };
    let page = call!(leader, HistoryClient::list_snapshots, request)?;
    let Some(found) = page.snapshots.into_iter().find(|found| found.number == number) else {
        return Err(ConsoleError::NotFound("number: there is no such snapshot; reload the list".to_owned()));
    };
    call!(leader, HistoryClient::remove_snapshot, RemoveSnapshotRequest { number, time: found.time })?;
    Ok(done(&user, format!("removed snapshot {number} of inode {}", found.root)))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewSchedule {
    path: String,
    /// Such as `1h=24,1d=7`. Null ends the schedule, and leaves its snapshots.
    keep: Option<String>,
}

/// Replaces the schedule of a directory.
#[utoipa::path(post, path = "/snapshots/schedule", responses((status = 200, body = Done)))]
async fn set_schedule(user: User, Json(new): Json<NewSchedule>) -> Result<Json<Done>> {
    let schedule = new.keep.as_deref().map(str::parse::<Schedule>).transpose();
    let schedule = schedule.map_err(|why| ConsoleError::Invalid(format!("keep: {why}")))?;
    SnapshotClient::new(user.leader()).set_schedule(&root_at(&new.path)?, schedule.as_ref()).await?;
    Ok(match schedule {
        Some(schedule) => done(&user, format!("set a schedule of snapshots to {schedule}")),
        None => done(&user, "ended a schedule of snapshots"),
    })
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct SnapshotPair {
    path: String,
    /// The names of the snapshots before and after the changes.
    old: String,
    new: String,
}

#[derive(Serialize, ToSchema)]
struct ChangedRange {
    offset: u64,
    length: u64,
}

#[derive(Serialize, ToSchema)]
struct ChangedPath {
    /// `+`, `-` or `M`.
    change: String,
    /// Relative to the directory, which is `.` itself.
    path: String,
    /// `directory`, `file`, `symlink` or `special`.
    kind: &'static str,
    inode: String,
    /// For a modified file, they cover all bytes that differ.
    ranges: Vec<ChangedRange>,
}

#[derive(Serialize, ToSchema)]
struct SnapshotDiff {
    changes: Vec<ChangedPath>,
    /// If false, the comparison has ended after 2,000 changes or 15 s.
    complete: bool,
}

fn changed_path(difference: &Difference) -> ChangedPath {
    let ranges = difference.ranges.iter();
    let ranges = ranges
        .map(|range| ChangedRange { offset: range.start, length: range.end.saturating_sub(range.start) });
    ChangedPath {
        change: difference.kind.sign().to_string(),
        path: path_text(&difference.path_bytes()),
        kind: kind_name(difference.file_kind),
        inode: difference.inode.raw().to_string(),
        ranges: ranges.collect(),
    }
}

/// The paths that differ between two snapshots of a directory.
#[utoipa::path(get, path = "/snapshots/diff", params(SnapshotPair), responses((status = 200, body = SnapshotDiff)))]
async fn compare_snapshots(user: User, Query(pair): Query<SnapshotPair>) -> Result<Json<SnapshotDiff>> {
    let root = root_at(&pair.path)?;
    let mut client = SnapshotClient::new(user.leader());
    let old = client.find(&root, &parse_name("old", &pair.old)?).await?;
    let new = client.find(&root, &parse_name("new", &pair.new)?).await?;
    let mut found = Vec::new();
    let complete =
        tokio::time::timeout(TIMEOUT, compare(client, &old, &new, &mut found)).await.unwrap_or(Ok(false))?;
    found.sort_by(|one, other| (&one.path, one.kind).cmp(&(&other.path, other.kind)));
    Ok(Json(SnapshotDiff { changes: found.iter().take(CHANGES_MAX).map(changed_path).collect(), complete }))
}

/// Returns whether it has found all differences.
async fn compare(
    mut client: SnapshotClient,
    old: &Snapshot,
    new: &Snapshot,
    found: &mut Vec<Difference>,
) -> Result<bool> {
    let mut diff = client.diff(old, new).await?;
    while found.len() <= CHANGES_MAX {
        let Some(page) = diff.next_page().await? else { return Ok(true) };
        found.extend(page);
    }
    Ok(false)
}
