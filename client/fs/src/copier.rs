//! The copier: a parallel `cp -a` that restores from the trash, clones and rolls back. The servers know nothing of it.
//!
//! It reads the trees into a plan, and then executes that. A new file or tree has a temporary name until it is complete.

mod attributes;
mod directories;
mod files;
mod flags;
mod leaves;
mod mount_files;
mod moves;
mod place;
mod plan;
mod space;
mod temporary;

pub use files::{Attribute, Call, Entry, Files, Found, NewInode, Status};
pub use mount_files::{MountFiles, MountNode};
pub use temporary::is_temporary;

use crate::mount::FsError;
use futures::FutureExt;
use futures::future::BoxFuture;
use mooseng_core::history::View;
use mooseng_core::namespace::{Name, Refusal};
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::WallTime;
use place::Place;
use plan::{Folder, Offer, Origin, SourceFile};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The names that the copier has made, with those of directories.
    pub copied: u64,
    /// The names that it has removed.
    pub removed: u64,
    /// The copies whose owner or group this user may not set.
    pub other_owners: u64,
    /// The copies that keep another class than their source, because this user may not change it or its key.
    pub other_classes: u64,
    /// The last early purge that may have taken files which this restore would have copied.
    pub early_purge: Option<WallTime>,
    /// A group has not said whether it has purged early.
    pub is_purge_unknown: bool,
    /// The directories whose trash has names that only other users see.
    pub partly_hidden: Vec<Vec<Name>>,
    /// The trees that a rollback or a restore has made anew. They lack what only an operator sets on a directory.
    pub replaced: Vec<Vec<Name>>,
    /// The unfinished trees that stay, because an early purge may have taken their sources meanwhile.
    pub kept: Vec<Vec<Name>>,
    /// A rollback has closed directories to other users until its end.
    pub has_closed: bool,
    /// What it has left out.
    pub failures: Vec<Failure>,
    /// Why it has stopped early. It has then tried to remove its unfinished trees, which the counts include.
    pub fatal: Option<Failure>,
}

impl Report {
    pub fn is_complete(&self) -> bool {
        self.failures.is_empty() && self.fatal.is_none()
    }
}

#[derive(Clone, Debug)]
pub struct Failure {
    /// Below the target directory that the copier was given.
    pub path: Vec<Name>,
    pub error: FsError,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Task {
    Clone(View),
    Restore { since: Option<WallTime> },
    Rollback,
}

impl Task {
    /// Does this error end the run? Others concern one file, and a repeat would not help.
    fn is_ended_by(self, error: &FsError) -> bool {
        match error {
            FsError::Refused(Refusal::QuotaExceeded | Refusal::OwnerQuotaExceeded) => true,
            FsError::Refused(Refusal::NoSpace | Refusal::ReadOnly) => true,
            // In a snapshot, nothing vanishes alone.
            FsError::Refused(Refusal::Stale | Refusal::NotFound) => {
                matches!(self, Self::Rollback | Self::Clone(View::Snapshot(_)))
            }
            FsError::Refused(_) | FsError::Unsupported | FsError::TooLarge => false,
            _ => true,
        }
    }
}

/// One run.
pub struct Copier<'a, F: Files> {
    files: &'a F,
    run: u64,
    task: Task,
    /// Counts the directories that have asked to stay open.
    opened: AtomicUsize,
    /// When an early purge may have taken from each trash that the plan has read.
    purge_times: Mutex<Vec<Range<WallTime>>>,
    /// The live directory from which a restore reads.
    restored: Option<Arc<Place<F::Node>>>,
    /// The last early purge before a restore began to copy.
    known_purge: Option<WallTime>,
    report: Mutex<Report>,
}

impl<'a, F: Files> Copier<'a, F> {
    /// `run` is random. It keeps the temporary names of two runs apart.
    pub fn new(files: &'a F, run: u64) -> Self {
        Self {
            files,
            run,
            task: Task::Rollback,
            opened: AtomicUsize::new(0),
            purge_times: Mutex::default(),
            restored: None,
            known_purge: None,
            report: Mutex::default(),
        }
    }

    /// Copies a file or a tree of any view to a new name.
    pub async fn clone_tree(mut self, source: Found<F::Node>, parent: Found<F::Node>, name: Name) -> Report {
        self.task = Task::Clone(source.status.view);
        let source = Place::top(source);
        let mut offer = Offer::new();
        if source.status.is_directory() {
            offer.origin.sources.push(source);
        } else {
            offer.file = Some(SourceFile { number: source.status.inode, place: source, name: None });
        }
        let plan = self.plan_as(offer, parent, name).await;
        self.execute(plan).await
    }

    /// Copies the newest removed file of each name at and below `path`, and replaces no name. Any part of `path` may be
    /// removed. Without `to`, the files return to their places, with their parents.
    pub async fn restore(
        mut self,
        top: Found<F::Node>,
        path: &[Name],
        since: Option<WallTime>,
        to: Option<(Found<F::Node>, Name)>,
    ) -> Report {
        self.task = Task::Restore { since };
        let top = Place::top(top);
        self.restored = Some(top.clone());
        let origin = Origin { sources: Vec::new(), live: Some(top.clone()) };
        let plan = match to {
            None => self.plan(vec![Folder::top(origin, top.clone())], 0, path).await,
            Some((parent, name)) => {
                let offer = self.offer_at(origin, path).await;
                match self.check(&[], Some(&name), offer).flatten() {
                    Some(offer) => self.plan_as(offer, parent, name).await,
                    None => Vec::new(),
                }
            }
        };
        self.check_space(&plan).await;
        let has_trash = !self.purge_times.lock().is_empty();
        if has_trash && self.note_early_purge(since).await.is_err() {
            self.report().is_purge_unknown = true;
        }
        self.execute(plan).await
    }

    /// `None` unless this is a restore.
    async fn last_early_purge(&self) -> Result<Option<WallTime>, FsError> {
        let Some(top) = &self.restored else { return Ok(None) };
        self.files.last_early_purge(&self.open(top).await?.node).await
    }

    /// Call this after the planning. A later purge makes a copy fail.
    async fn note_early_purge(&mut self, since: Option<WallTime>) -> Result<(), FsError> {
        let last = self.last_early_purge().await?;
        self.known_purge = last;
        let purge_times = self.purge_times.lock();
        self.report().early_purge =
            last.filter(|last| Some(*last) >= since && purge_times.iter().any(|times| times.contains(last)));
        Ok(())
    }

    /// Makes a live directory equal to one of a snapshot. Unchanged files and the volumes below it stay as they are.
    pub async fn roll_back(self, snapshot: Found<F::Node>, target: Found<F::Node>) -> Report {
        let origin = Origin { sources: vec![Place::top(snapshot)], live: None };
        let plan = self.plan(vec![Folder::top(origin, Place::top(target))], 0, &[]).await;
        self.execute(plan).await
    }

    async fn execute(&self, plan: Vec<Folder<F::Node>>) -> Report {
        self.prepare_directories(&plan).await;
        self.copy_leaves(&plan).await;
        self.finish_directories(&plan).await;
        for folder in &plan {
            for reminder in &folder.work.reminders {
                if !self.has_stopped() {
                    self.follow_reminder(folder, reminder).await;
                    self.report().copied += 1;
                }
            }
            let is_return = !matches!(self.task, Task::Clone(_));
            if is_return && folder.is_new && folder.changes && !plan[folder.parent].is_new {
                self.report().replaced.push(folder.path.clone());
            }
        }
        std::mem::take(&mut *self.report())
    }

    /// Runs jobs on all workers, and returns their results in order.
    fn all<'b, T: Send + 'b>(
        &'b self,
        jobs: impl Iterator<Item: Future<Output = T> + Send + 'b> + Send + 'b,
    ) -> BoxFuture<'b, Vec<T>> {
        let count = jobs.size_hint().1.unwrap_or(F::WORKERS).min(F::WORKERS);
        let jobs: Jobs<'b, T> = Box::new(jobs.map(|job| -> BoxFuture<'b, T> { Box::pin(job) }).enumerate());
        let queue = Queue { jobs: Mutex::new(jobs), results: Mutex::default() };
        Box::pin(async move {
            self.files.join(queue.workers(count)).await;
            queue.into_results()
        })
    }

    fn has_stopped(&self) -> bool {
        let mut report = self.report();
        if self.files.is_interrupted() {
            report.fatal.get_or_insert(Failure { path: Vec::new(), error: interrupted() });
        }
        report.fatal.is_some()
    }

    /// Reports an error of a directory, or of a name in it.
    fn check<T>(&self, directory: &[Name], name: Option<&Name>, result: Result<T, FsError>) -> Option<T> {
        result.map_err(|error| self.fail(directory, name, self.task.is_ended_by(&error), error)).ok()
    }

    fn fail(&self, directory: &[Name], name: Option<&Name>, is_fatal: bool, error: FsError) {
        if self.has_stopped() {
            return;
        }
        let failure = Failure { path: directory.iter().chain(name).cloned().collect(), error };
        if is_fatal {
            self.report().fatal = Some(failure);
        } else {
            self.report().failures.push(failure);
        }
    }

    fn report(&self) -> MutexGuard<'_, Report> {
        self.report.lock()
    }
}

type Jobs<'a, T> = Box<dyn Iterator<Item = (usize, BoxFuture<'a, T>)> + Send + 'a>;

struct Queue<'a, T> {
    jobs: Mutex<Jobs<'a, T>>,
    results: Mutex<Vec<(usize, T)>>,
}

impl<T: Send> Queue<'_, T> {
    fn workers(&self, count: usize) -> Vec<BoxFuture<'_, ()>> {
        (0..count).map(|_| self.work().boxed()).collect()
    }

    async fn work(&self) {
        loop {
            let next = self.jobs.lock().next();
            let Some((index, job)) = next else { return };
            let result = job.await;
            self.results.lock().push((index, result));
        }
    }

    fn into_results(self) -> Vec<T> {
        let mut results = std::mem::take(&mut *self.results.lock());
        results.sort_by_key(|(index, _)| *index);
        results.into_iter().map(|(_, result)| result).collect()
    }
}

fn interrupted() -> FsError {
    FsError::Io { what: "interrupted".to_owned() }
}

/// Turns one refusal into `None`.
fn unless<T>(expected: Refusal, result: Result<T, FsError>) -> Result<Option<T>, FsError> {
    match result {
        Err(FsError::Refused(refusal)) if refusal == expected => Ok(None),
        result => result.map(Some),
    }
}
