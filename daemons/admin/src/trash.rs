//! Sets the retention of each directory of a tree, or purges their trash. A walk can be interrupted and repeated.

use futures::future::try_join_all;
use mooseng_client::{ClientError, Session};
use mooseng_core::history::Retention;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, FileKind, Name, Op, Query, Refusal};

/// Max directories with a call in flight.
const DIRECTORIES_MAX: usize = 16;
const PAGE_ENTRIES: u32 = 1_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TrashTask {
    Set(Retention),
    Purge,
}

pub struct TrashWalk<'a> {
    session: &'a Session,
    task: TrashTask,
    /// Each directory with its path below the top.
    pending: Vec<(InodeId, Vec<Name>)>,
    pub directories: u64,
    pub purged_names: u64,
}

#[derive(Default)]
struct Visit {
    subdirectories: Vec<(InodeId, Name)>,
    purged_names: u64,
    refusal: Option<Refusal>,
}

impl<'a> TrashWalk<'a> {
    pub fn new(session: &'a Session, top: InodeId, task: TrashTask) -> Self {
        Self { session, task, pending: vec![(top, Vec::new())], directories: 0, purged_names: 0 }
    }

    pub fn is_done(&self) -> bool {
        self.pending.is_empty()
    }

    /// Visits some directories. Returns the paths of those that have refused, unless they were removed meanwhile.
    pub async fn step(&mut self) -> Result<Vec<(Vec<Name>, Refusal)>, ClientError> {
        let batch = self.pending.split_off(self.pending.len().saturating_sub(DIRECTORIES_MAX));
        let calls = Vec::from_iter(batch.iter().map(|(directory, _)| self.visit(*directory)));
        let visits = try_join_all(calls).await?;
        let mut refused = Vec::new();
        for ((_, path), visit) in batch.into_iter().zip(visits) {
            self.purged_names += visit.purged_names;
            for (directory, name) in visit.subdirectories {
                self.pending.push((directory, [&path[..], &[name]].concat()));
            }
            match visit.refusal {
                None => self.directories += 1,
                Some(Refusal::Stale | Refusal::NotFound) => {}
                Some(refusal) => refused.push((path, refusal)),
            }
        }
        Ok(refused)
    }

    async fn visit(&self, directory: InodeId) -> Result<Visit, ClientError> {
        let mut visit = Visit::default();
        match self.task {
            // A subdirectory that the listing misses has inherited the new retention.
            TrashTask::Set(retention) => {
                visit.refusal =
                    self.session.mutate(&Op::SetRetention { directory, retention }).await?.outcome.err();
                self.list(directory, &mut visit).await?;
            }
            // The listing makes a mount commit the removals in its queue.
            TrashTask::Purge => {
                self.list(directory, &mut visit).await?;
                match self.session.purge_trash(directory).await? {
                    Ok(names) => visit.purged_names = names,
                    Err(refusal) => visit.refusal = Some(refusal),
                }
            }
        }
        Ok(visit)
    }

    async fn list(&self, directory: InodeId, visit: &mut Visit) -> Result<(), ClientError> {
        let mut next = Some(0);
        while let Some(cookie) = next.take() {
            match self
                .session
                .query(&Query::ReadDir { directory, cookie, limit: PAGE_ENTRIES })
                .await?
                .outcome
            {
                Ok(Answer::Entries { entries, end }) => {
                    next = if end { None } else { entries.last().map(|last| last.cookie) };
                    let below = entries.into_iter().filter(|entry| entry.kind == FileKind::Directory);
                    visit.subdirectories.extend(below.map(|entry| (entry.inode, entry.name)));
                }
                other => visit.refusal = other.err().or(Some(Refusal::Invalid)),
            }
        }
        Ok(())
    }
}
