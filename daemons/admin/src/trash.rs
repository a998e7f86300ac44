//! Sets the retention of each directory of a tree, or purges their trash. A walk can be interrupted and repeated.

use crate::error::{AdminError, Result};
use crate::namespace::{Namespace, refused};
use crate::path::NsPath;
use crate::words::{count, escaped};
use futures::future::try_join_all;
use mooseng_client::{ClientError, Session};
use mooseng_core::history::Retention;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, FileKind, Name, Op, Query, Refusal};
use std::time::Duration;

/// Max directories with a call in flight.
const DIRECTORIES_MAX: usize = 16;
const PAGE_ENTRIES: u32 = 1_000;
/// The time between two lines of progress.
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TrashTask {
    Set(Retention),
    Purge,
}

#[derive(Default)]
struct Visit {
    subdirectories: Vec<(InodeId, Name)>,
    purged_names: u64,
    refusal: Option<Refusal>,
}

/// Returns the number of purged names. Only a refusal of the top directory ends it early.
pub async fn walk(namespace: &Namespace, top: &NsPath, directory: InodeId, task: TrashTask) -> Result<u64> {
    let Namespace { session, admin } = namespace;
    // Each directory with its path below the top.
    let mut pending = vec![(directory, Vec::<Name>::new())];
    let mut printed = admin.env.clock().now();
    let mut directories = 0_u64;
    let mut purged_names = 0;
    let mut skipped = 0;
    while !pending.is_empty() {
        let batch = pending.split_off(pending.len().saturating_sub(DIRECTORIES_MAX));
        let visits =
            try_join_all(batch.iter().map(|(directory, _)| visit(session, task, *directory))).await?;
        for ((_, below), visit) in batch.into_iter().zip(visits) {
            purged_names += visit.purged_names;
            for (directory, name) in visit.subdirectories {
                pending.push((directory, [&below[..], &[name]].concat()));
            }
            match visit.refusal {
                None => directories += 1,
                // It was removed meanwhile.
                Some(Refusal::Stale | Refusal::NotFound) => {}
                Some(refusal) => {
                    let error = refused(&NsPath::new([top.names(), &below].concat()), refusal);
                    if below.is_empty() {
                        return Err(error);
                    }
                    admin.surface.warn(escaped(&error.to_string()));
                    skipped += 1;
                }
            }
        }
        if admin.env.clock().now() >= printed + INTERVAL && !pending.is_empty() {
            printed = admin.env.clock().now();
            admin.surface.warn(format_args!("directories done: {directories}"));
        }
    }
    if skipped > 0 {
        let paths = count(skipped, "path");
        return Err(AdminError::Other(format!(
            "trash: skipped {paths}, for the reasons above; all others are done"
        )));
    }
    Ok(purged_names)
}

async fn visit(session: &Session, task: TrashTask, directory: InodeId) -> Result<Visit, ClientError> {
    let mut visit = Visit::default();
    match task {
        // A subdirectory that the listing misses has inherited the new retention.
        TrashTask::Set(retention) => {
            visit.refusal = session.mutate(&Op::SetRetention { directory, retention }).await?.outcome.err();
            list(session, directory, &mut visit).await?;
        }
        // The listing makes a mount commit the removals in its queue.
        TrashTask::Purge => {
            list(session, directory, &mut visit).await?;
            match session.purge_trash(directory, None).await? {
                Ok(names) => visit.purged_names = names,
                Err(refusal) => visit.refusal = Some(refusal),
            }
        }
    }
    Ok(visit)
}

async fn list(session: &Session, directory: InodeId, visit: &mut Visit) -> Result<(), ClientError> {
    let mut next = Some(0);
    while let Some(cookie) = next.take() {
        match session.query(&Query::ReadDir { directory, cookie, limit: PAGE_ENTRIES }).await?.outcome {
            Ok(Answer::Entries { entries, end }) => {
                next = if end { None } else { entries.last().map(|last| last.cookie) };
                let below = entries.owned().filter(|entry| entry.kind == FileKind::Directory);
                visit.subdirectories.extend(below.map(|entry| (entry.inode, entry.name)));
            }
            other => visit.refusal = other.err().or(Some(Refusal::Invalid)),
        }
    }
    Ok(())
}
