//! Takes the snapshots that wait at the root group's leader. One attempt runs at a time, and serves all of them. Each
//! gets a number of its own, and the groups and volumes are raised to the last of these.

use crate::barrier::{Barrier, Check, Purpose};
use crate::snapshots::{Failure, HistoryService, take_step};
use crate::volumes::RaiseVolume;
use futures::channel::oneshot;
use futures::future::{join, join_all};
use mooseng_core::env::sleep;
use mooseng_core::history::{Snapshot, SnapshotNumber};
use mooseng_core::id::{GroupId, InodeId, VolumeId};
use mooseng_core::time::Instant;
use mooseng_core::{limit, probe};
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::snapshots::{Catalog, Obstacle, SnapshotCommand, SnapshotRecord, SnapshotRequest};
use mooseng_meta_state::{Removal, State};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Max snapshots of one attempt, and how many of their commits are in flight.
const ATTEMPT_SNAPSHOTS_MAX: usize = 4_096;
const COMMITS_MAX: usize = 64;
/// The pause after a check that has found a group unready.
const CHECK_PAUSE: Duration = Duration::from_millis(100);

type Scope = Option<VolumeId>;

#[derive(Default)]
pub(crate) struct SnapshotQueue {
    waiting: Vec<Waiter>,
    is_running: bool,
    /// The earliest start of the next attempt.
    due: Instant,
    /// How many attempts in a row have taken no snapshot.
    failures: u32,
    /// Why the last attempt in each scope has failed. Its callers may not have waited for that.
    delays: BTreeMap<Scope, Failure>,
}

struct Waiter {
    request: SnapshotRequest,
    reply: oneshot::Sender<Result<Snapshot, Failure>>,
    /// Of the attempt that is under way.
    failure: Option<Failure>,
}

/// The result of a request, if the catalog decides it.
pub(super) fn known_result(
    catalog: &Catalog,
    request: &SnapshotRequest,
) -> Option<Result<Snapshot, Failure>> {
    Some(match catalog.obstacle(request)? {
        Obstacle::Taken(number) => Ok(catalog.get(number)?),
        Obstacle::Removed => Err(Failure::Removed),
        Obstacle::NameTaken => Err(Failure::NameTaken),
        Obstacle::RootFull => Err(Failure::RootFull),
        Obstacle::ClusterFull => Err(Failure::ClusterFull),
    })
}

impl SnapshotQueue {
    /// Answers the waiters that have a result, and returns the others.
    fn answer(&mut self, catalog: &Catalog, waiters: Vec<Waiter>) -> Vec<Waiter> {
        let mut left = Vec::new();
        for mut waiter in waiters {
            let scope = waiter.request.root.volume();
            let Some(result) = known_result(catalog, &waiter.request).or(waiter.failure.take().map(Err))
            else {
                left.extend((!waiter.reply.is_canceled()).then_some(waiter));
                continue;
            };
            match &result {
                Err(failure @ Failure::Delayed(_)) => self.delays.insert(scope, failure.clone()),
                _ => self.delays.remove(&scope),
            };
            let _ = waiter.reply.send(result);
        }
        left
    }

    /// The waiters for an attempt, if one is due. `None` ends the task.
    fn next_batch(&mut self, catalog: &Catalog, now: Instant) -> Option<Vec<Waiter>> {
        let waiting = std::mem::take(&mut self.waiting);
        self.waiting = self.answer(catalog, waiting);
        self.is_running = !self.waiting.is_empty();
        let count = if now < self.due { 0 } else { self.waiting.len().min(limit!(ATTEMPT_SNAPSHOTS_MAX, 2)) };
        self.is_running.then(|| self.waiting.drain(..count).collect())
    }

    /// Spaces the pauses. The first failures are repeated sooner, unless they took long.
    fn pace(&mut self, spacing: Duration, (began, now): (Instant, Instant), has_succeeded: bool) {
        self.failures = if has_succeeded { 0 } else { self.failures.saturating_add(1) };
        self.due = match self.failures {
            failures @ 1..=4 => began + spacing.min((spacing / (32 >> failures)).max(now.since(began) * 10)),
            _ => began + spacing,
        };
    }

    fn fail_all(&mut self, failure: &Failure) {
        self.waiting.drain(..).for_each(|waiter| drop(waiter.reply.send(Err(failure.clone()))));
        self.is_running = false;
    }

    pub(super) fn delay(&self, scope: Scope) -> Failure {
        let waits = || Failure::Delayed("it waits for the next barrier; see `mooseng snapshot ls`".into());
        self.delays.get(&scope).cloned().unwrap_or_else(waits)
    }
}

/// The groups that may own slots.
pub(super) fn open_groups(root: &State) -> Vec<GroupId> {
    root.layout.ready_groups().filter(|group| root.layout.removal(*group) <= Some(Removal::Leaving)).collect()
}

fn interrupted() -> Failure {
    Failure::Delayed("the root group's leader has changed".into())
}

impl HistoryService {
    /// Joins the next attempt. If the future is dropped before that begins, no snapshot is taken.
    pub(crate) async fn take_snapshot(&self, request: SnapshotRequest) -> Result<Snapshot, Failure> {
        let (reply, result) = oneshot::channel();
        self.snapshot_queue.lock().waiting.push(Waiter { request, reply, failure: None });
        self.start_attempts();
        result.await.unwrap_or_else(|_| Err(interrupted()))
    }

    /// Starts the task, unless it runs. It also aborts an attempt that an earlier leader has left.
    pub(super) fn start_attempts(&self) {
        let was_running = std::mem::replace(&mut self.snapshot_queue.lock().is_running, true);
        if !was_running {
            let history = self.clone();
            self.env.spawn("snapshots taken", async move {
                if let Err(failure) = history.run_attempts().await {
                    history.snapshot_queue.lock().fail_all(&failure);
                }
            });
        }
    }

    async fn run_attempts(&self) -> Result<(), Failure> {
        loop {
            let (handle, _, state) = self.confirmed(GroupId::ROOT).await?;
            let attempt = Attempt::new(self, handle, state);
            if attempt.catalog.decided() < attempt.catalog.last() {
                probe!("a leader aborts an abandoned snapshot");
                attempt.log(SnapshotCommand::Decide(attempt.catalog.last())).await?;
            }
            let now = self.now();
            let Some(batch) = self.snapshot_queue.lock().next_batch(&attempt.catalog, now) else {
                return Ok(());
            };
            if batch.is_empty() {
                let wait = self.snapshot_queue.lock().due.since(now);
                sleep(&self.env, wait).await;
            } else {
                attempt.run(batch).await;
            }
        }
    }
}

struct Attempt<'a> {
    history: &'a HistoryService,
    handle: FileServiceHandle,
    /// As it was before the attempt.
    catalog: Catalog,
    groups: Vec<GroupId>,
}

impl<'a> Attempt<'a> {
    fn new(history: &'a HistoryService, handle: FileServiceHandle, root: State) -> Self {
        Self { history, handle, catalog: root.snapshots.catalog(), groups: open_groups(&root) }
    }

    async fn run(&self, mut batch: Vec<Waiter>) {
        let history = self.history;
        self.check(&mut batch).await;
        let mut batch = history.snapshot_queue.lock().answer(&self.catalog, batch);
        let began = history.now();
        if batch.is_empty() {
            history.snapshot_queue.lock().due = began + CHECK_PAUSE;
            return;
        }
        let failure = self.take(&mut batch).await.err().unwrap_or_else(interrupted);
        batch.iter_mut().for_each(|waiter| _ = waiter.failure.get_or_insert_with(|| failure.clone()));
        let catalog = history.known_groups.catalog();
        let has_succeeded = catalog.after(self.catalog.last()).next().is_some();
        let mut queue = history.snapshot_queue.lock();
        queue.pace(history.config.maintenance.barrier_spacing, (began, history.now()), has_succeeded);
        queue.answer(&catalog, batch);
    }

    fn owner(&self, volume: VolumeId) -> GroupId {
        self.history.owner_of(volume.slot())
    }

    fn groups_of(&self, scope: Scope) -> Vec<GroupId> {
        scope.map_or_else(|| self.groups.clone(), |volume| vec![self.owner(volume)])
    }

    /// Fails the waiters that need a group which is not ready, so that no group pauses for them.
    async fn check(&self, batch: &mut [Waiter]) {
        let scopes = BTreeSet::from_iter(batch.iter().map(|waiter| waiter.request.root.volume()));
        let groups = BTreeSet::from_iter(scopes.into_iter().flat_map(|scope| self.groups_of(scope)));
        let calls = Vec::from_iter(
            groups.iter().map(|group| take_step(&self.history.leaders, *group, &Check { is_backup: false })),
        );
        let results = join_all(calls).await;
        let results = BTreeMap::from_iter(groups.into_iter().zip(results));
        for waiter in batch {
            let groups = self.groups_of(waiter.request.root.volume());
            waiter.failure = groups.iter().find_map(|group| results.get(group)?.clone().err());
        }
    }

    async fn log(&self, command: SnapshotCommand) -> Result<(), Failure> {
        let is_done = self.history.log_despite_load(&self.handle, command.into()).await?;
        if is_done { Ok(()) } else { Err(interrupted()) }
    }

    async fn take(&self, batch: &mut [Waiter]) -> Result<(), Failure> {
        let after = self.catalog.last();
        let last = SnapshotNumber(after.0.saturating_add(batch.len() as u32));
        if last.0 == u32::MAX {
            return Err(Failure::Invalid("the cluster has used up its numbers for snapshots".into()));
        }
        self.log(SnapshotCommand::Begin { after, last }).await?;
        let time = self.history.wall();
        let mut roots = BTreeSet::from_iter(batch.iter().map(|waiter| waiter.request.root));
        let failures = self.raise_numbers(roots.clone(), last).await;
        roots.retain(|root| !failures.contains_key(root));
        let mut results = self.history.ancestors_of(&roots, last).await;
        results.extend(failures.into_iter().map(|(root, failure)| (root, Err(failure))));
        let mut number = after;
        for waiters in batch.chunks_mut(COMMITS_MAX) {
            let mut commits = Vec::new();
            for waiter in waiters {
                number.0 += 1;
                let result = &results[&waiter.request.root];
                waiter.failure = result.as_ref().err().cloned();
                if let Ok(ancestors) = result.clone() {
                    let record =
                        Box::new(SnapshotRecord { request: waiter.request.clone(), time, ancestors });
                    let commit = SnapshotCommand::Commit { number, record };
                    commits.push(async move { waiter.failure = self.log(commit).await.err() });
                }
            }
            join_all(commits).await;
        }
        self.log(SnapshotCommand::Decide(last)).await
    }

    /// Returns the roots that get no snapshot. Volumes need no pause, and their failures do not affect other roots.
    async fn raise_numbers(
        &self,
        roots: BTreeSet<InodeId>,
        number: SnapshotNumber,
    ) -> BTreeMap<InodeId, Failure> {
        let mut regional = BTreeSet::new();
        let mut raises = Vec::new();
        for root in roots {
            match root.volume().map(|volume| self.owner(volume)) {
                Some(group) => raises.push(async move {
                    (root, take_step(&self.history.leaders, group, &RaiseVolume { number, root }).await)
                }),
                None => _ = regional.insert(root),
            }
        }
        let barrier = async {
            if regional.is_empty() {
                return Ok(BTreeSet::new());
            }
            let purpose = Purpose::Snapshot(number);
            let barrier = Barrier { leaders: &self.history.leaders, groups: &self.groups, purpose };
            barrier.run(regional.clone()).await.map(|cut| cut.roots)
        };
        let (found, mut results) = join(barrier, join_all(raises)).await;
        for root in regional {
            results.push((root, found.as_ref().map(|found| found.contains(&root)).map_err(Failure::clone)));
        }
        results.retain(|(_, exists)| *exists != Ok(true));
        let failure = |exists: Result<_, Failure>| exists.err().unwrap_or(Failure::NoDirectory);
        results.into_iter().map(|(root, exists)| (root, failure(exists))).collect()
    }
}
