//! Sets and lists schedules, and requests their snapshots. The catalog decides what is due, and what stays.

use super::service::parse_path;
use crate::Result;
use crate::snapshots::{Failure, HistoryService};
use bytes::Bytes;
use futures::future::join_all;
use mooseng_core::env::timeout;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::limit;
use mooseng_core::schedule::Schedule;
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_meta_state::snapshots::{
    Catalog, SCHEDULES_MAX, ScheduleRecord, SnapshotCommand, SnapshotRequest,
};
use mooseng_net::convert;
use mooseng_net::proto::history::{
    ListSchedulesReply, ListSchedulesRequest, ScheduleInfo, SetScheduleRequest, SnapshotRoot,
};
use mooseng_net::rpc::Status;
use std::collections::BTreeMap;
use std::time::Duration;

const PAGE_SCHEDULES_MAX: usize = 32;
const ROOT_REMOVED: &str = "its directory was removed; set the schedule again, or end it";
const ROOT_ELSEWHERE: &str = "its directory is no longer at this path; set the schedule again, or end it";
/// Max time for which a check of paths waits for the groups of the roots.
const ROOTS_WAIT_MAX: Duration = Duration::from_millis(500);

/// The schedules that are due or displaced, by their roots.
pub(crate) type ScheduledAttempts = BTreeMap<InodeId, LastAttempt>;

#[derive(Default)]
pub(crate) struct LastAttempt {
    failure: Option<Failure>,
    /// [`Instant::MAX`] while an attempt runs.
    retry_at: Instant,
    /// Another directory had the path, and got no snapshot.
    is_displaced: bool,
}

/// Each attempt may pause all groups, so a hopeless one is rare. Only a merge brings a directory back.
fn retry_pause(failure: &Failure) -> Duration {
    match failure {
        Failure::Delayed(_) | Failure::NameTaken => Duration::ZERO,
        Failure::NoDirectory => Duration::from_secs(600),
        _ => Duration::from_secs(10),
    }
}

async fn attempt(history: HistoryService, request: SnapshotRequest) {
    let (root, path) = (request.root, SnapshotRoot::at(&request.path));
    let failure = history.take_snapshot(request).await.err();
    let retry_at = history.now() + failure.as_ref().map(retry_pause).unwrap_or_default();
    let found = timeout(&history.env, ROOTS_WAIT_MAX, Box::pin(history.directory_at(&path))).await;
    let mut attempts = history.scheduled_attempts.lock();
    let last = attempts.entry(root).or_default();
    let is_displaced = match found {
        Ok(Ok(found)) => found.is_some_and(|directory| directory != root),
        _ => last.is_displaced,
    };
    *last = LastAttempt { failure, retry_at, is_displaced };
}

/// What a request names: the directory that has its path now, and the schedules that were set under that path.
struct Selection {
    directory: Option<(InodeId, Bytes)>,
    scheduled: Vec<InodeId>,
}

impl HistoryService {
    async fn directory_at(&self, path: &SnapshotRoot) -> Result<Option<InodeId>> {
        let (_, _, state) = self.confirmed(GroupId::ROOT).await?;
        Ok(self.resolve_root(&state, path).await?.map(|(directory, _)| directory))
    }

    pub(crate) fn missed_schedules(&self, catalog: &Catalog) -> usize {
        let now = self.wall();
        let attempts = self.scheduled_attempts.lock();
        let is_displaced = |root| attempts.get(&root).is_some_and(|last| last.is_displaced);
        catalog.schedules().filter(|(root, _)| catalog.is_missed(*root, now) || is_displaced(*root)).count()
    }

    /// Requests the snapshots that are due. They share a barrier.
    pub(super) fn follow_schedules(&self, catalog: &Catalog) {
        let due = catalog.due_requests(self.wall());
        let due = BTreeMap::from_iter(due.map(|request| (request.root, request)));
        let mut attempts = self.scheduled_attempts.lock();
        attempts.retain(|root, last| {
            due.contains_key(root)
                || last.is_displaced && catalog.schedules().any(|(other, _)| other == *root)
        });
        let mut started = Vec::new();
        for (root, request) in due {
            let last = attempts.entry(root).or_default();
            if last.retry_at <= self.now() {
                last.retry_at = Instant::MAX;
                started.push(attempt(self.clone(), request));
            }
        }
        if !started.is_empty() {
            self.env.spawn("scheduled snapshots", async move { drop(join_all(started).await) });
        }
    }

    async fn select_schedules(&self, state: &State, root: &SnapshotRoot) -> Result<Selection> {
        let directory = self.resolve_root(state, root).await?;
        let path = if root.inode == 0 { Some(parse_path(&root.path)?.0) } else { None };
        let current = directory.as_ref().map(|(inode, _)| *inode);
        let catalog = state.snapshots.catalog();
        let named = catalog
            .schedules()
            .filter(|(inode, record)| current == Some(*inode) || path.as_ref() == Some(&record.path));
        let scheduled = Vec::from_iter(named.map(|(inode, _)| inode));
        if directory.is_none() && scheduled.is_empty() {
            return Err(no_directory());
        }
        Ok(Selection { directory, scheduled })
    }

    pub(super) async fn set_schedule(&self, request: SetScheduleRequest) -> Result<()> {
        let schedule = request.keep.map(|text| text.parse::<Schedule>()).transpose();
        let schedule = schedule.map_err(|line| Status::invalid(format!("keep: {line}")))?;
        let named = convert::required("root", request.root)?;
        let (handle, _, state) = self.confirmed(GroupId::ROOT).await?;
        let Selection { directory, scheduled: mut ended } = self.select_schedules(&state, &named).await?;
        if let Some(schedule) = schedule {
            let (root, path) = directory.ok_or_else(no_directory)?;
            let record = Some(Box::new(ScheduleRecord { schedule, path, due: self.wall() }));
            if !self.log_despite_load(&handle, SnapshotCommand::Schedule { root, record }.into()).await? {
                let line = format!("the cluster has {SCHEDULES_MAX} schedules; use one for a common parent");
                return Err(Status::invalid(line));
            }
            self.scheduled_attempts.lock().remove(&root);
            ended.retain(|other| *other != root);
        }
        for root in ended {
            self.log_despite_load(&handle, SnapshotCommand::Schedule { root, record: None }.into()).await?;
        }
        Ok(())
    }

    pub(super) async fn list_schedules(&self, request: ListSchedulesRequest) -> Result<ListSchedulesReply> {
        let (_, _, state) = self.confirmed(GroupId::ROOT).await?;
        let wanted = match &request.root {
            Some(root) => Some(self.select_schedules(&state, root).await?.scheduled),
            None => None,
        };
        let mut reply = self.schedules_page(&state.snapshots.catalog(), request.after, wanted);
        let _ = timeout(&self.env, ROOTS_WAIT_MAX, Box::pin(self.check_paths(&state, &mut reply.schedules)))
            .await;
        Ok(reply)
    }

    /// Otherwise a new directory at a schedule's path would seem to get snapshots.
    async fn check_paths(&self, state: &State, schedules: &mut [ScheduleInfo]) {
        for info in schedules {
            let found = self.resolve_root(state, &SnapshotRoot::at(&info.path)).await;
            if found.is_ok_and(|found| found.is_none_or(|(directory, _)| directory.raw() != info.root)) {
                info.failure.get_or_insert_with(|| ROOT_ELSEWHERE.to_owned());
            }
        }
    }

    fn schedules_page(
        &self,
        catalog: &Catalog,
        after: u64,
        wanted: Option<Vec<InodeId>>,
    ) -> ListSchedulesReply {
        let mut rest = catalog.schedules().filter(|(root, _)| {
            root.raw() > after && wanted.as_ref().is_none_or(|wanted| wanted.contains(root))
        });
        let page = rest.by_ref().take(limit!(PAGE_SCHEDULES_MAX, 1)).map(|(root, record)| ScheduleInfo {
            root: root.raw(),
            path: record.path.clone(),
            keep: record.schedule.to_string(),
            due: record.due.0,
            missed: catalog.is_missed(root, self.wall()),
            failure: self.scheduled_attempts.lock().get(&root).and_then(|last| last.failure.as_ref()).map(
                |failure| match failure {
                    Failure::NoDirectory => ROOT_REMOVED.to_owned(),
                    failure => failure.to_string(),
                },
            ),
        });
        let schedules = page.collect();
        ListSchedulesReply { schedules, more: rest.next().is_some() }
    }
}

fn no_directory() -> Status {
    Status::invalid(Failure::NoDirectory.to_string())
}
