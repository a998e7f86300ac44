//! An operator's purge of a directory's trash. Names go last, so an interrupted purge can be repeated.

use crate::Session;
use crate::error::ClientError;
use futures::stream::{self, StreamExt, TryStreamExt};
use mooseng_core::history::{name_stem, older_name};
use mooseng_core::id::{InodeId, Slot};
use mooseng_core::namespace::{Answer, DirEntry, FileKind, Name, Op, Outcome, Query, Refusal};
use std::collections::{BTreeMap, BTreeSet};

const PAGE_ENTRIES: u32 = 256;
const REQUESTS_MAX: usize = 16;

enum PurgeStep {
    List { directory: InodeId, after: u64 },
    Purge { directory: InodeId, after: u64, last: u64, entries: Vec<DirEntry> },
}

impl PurgeStep {
    fn of_one(directory: InodeId, entry: DirEntry) -> Self {
        Self::Purge {
            directory,
            after: entry.cookie.saturating_sub(1),
            last: entry.cookie,
            entries: vec![entry],
        }
    }
}

fn has_name(entry: &DirEntry, name: &Name) -> bool {
    entry.name == *name
        || older_name(entry.name.as_bytes()).is_some_and(|(stem, _)| stem == &*name_stem(name.as_bytes()))
}

impl Session {
    /// Purges all trash of the cluster, also the files whose names an early purge has taken.
    pub async fn purge_all_trash(&self) -> Result<Result<(), Refusal>, ClientError> {
        let map = self.slot_map();
        for slot in map.slots.counts().into_keys().filter_map(|group| map.slots.slots_of(group).next()) {
            let op =
                Op::PurgeTrash { directory: InodeId::unused_in(slot), after: 0, last: 0, inodes: Vec::new() };
            loop {
                match self.mutate(&op).await?.outcome {
                    Ok(_) => {}
                    Err(Refusal::NotFound) => break,
                    Err(refusal) => return Ok(Err(refusal)),
                }
            }
        }
        Ok(Ok(()))
    }

    /// The directories that a path leads to, now or through any removed directories of its names.
    pub async fn directories_at(
        &self,
        top: InodeId,
        path: &[Name],
    ) -> Result<Result<BTreeSet<InodeId>, Refusal>, ClientError> {
        let mut directories = BTreeSet::from([top]);
        for name in path {
            for parent in std::mem::take(&mut directories) {
                match self.query(&Query::Lookup { parent, name: name.clone() }).await?.outcome {
                    Ok(Answer::Attr(live)) if live.kind == FileKind::Directory => {
                        directories.insert(live.inode);
                    }
                    Ok(_) | Err(Refusal::NotFound | Refusal::Stale) => {}
                    Err(refusal) => return Ok(Err(refusal)),
                }
                let mut next = Some(0);
                while let Some(cookie) = next {
                    let query = Query::ReadDir { directory: parent, cookie, limit: PAGE_ENTRIES };
                    let (entries, end) = match self.unfiltered_trash_page(&query).await?.outcome {
                        Ok(Answer::Entries { entries, end }) => (entries.to_vec(), end),
                        Ok(_) | Err(Refusal::NotFound | Refusal::Stale) => break,
                        Err(refusal) => return Ok(Err(refusal)),
                    };
                    next = if end { None } else { entries.last().map(|last| last.cookie) };
                    let removed = entries
                        .iter()
                        .filter(|entry| entry.kind == FileKind::Directory && has_name(entry, name));
                    directories.extend(removed.map(|entry| entry.inode));
                }
            }
        }
        Ok(Ok(directories))
    }

    /// Purges the trash of a live directory, with all that is in its removed directories. Returns the number of names.
    /// With `only`, it purges only what the directory has lost under that name, or under one `NAME@TIME`.
    pub async fn purge_trash(
        &self,
        top: InodeId,
        only: Option<&Name>,
    ) -> Result<Result<u64, Refusal>, ClientError> {
        let mut steps = vec![PurgeStep::List { directory: top, after: 0 }];
        let mut visited = BTreeSet::from([top]);
        let mut count = 0;
        while let Some(step) = steps.pop() {
            match step {
                PurgeStep::List { directory, after } => {
                    let query = Query::ReadDir { directory, cookie: after, limit: PAGE_ENTRIES };
                    let (mut entries, end) = match self.unfiltered_trash_page(&query).await?.outcome {
                        Ok(Answer::Entries { entries, end }) => (entries.to_vec(), end),
                        Err(Refusal::Stale) if directory != top => continue,
                        other => return Ok(other.and(Err(Refusal::Invalid))),
                    };
                    let mut last = u64::MAX;
                    if let (Some(entry), false) = (entries.last(), end) {
                        last = entry.cookie;
                        steps.push(PurgeStep::List { directory, after: last });
                    }
                    let only = if directory == top { only } else { None };
                    entries.retain(|entry| {
                        entry.inode != InodeId::UNUSED && only.is_none_or(|name| has_name(entry, name))
                    });
                    let below = entries
                        .iter()
                        .filter(|entry| entry.kind == FileKind::Directory && visited.insert(entry.inode));
                    let below = Vec::from_iter(
                        below.map(|entry| PurgeStep::List { directory: entry.inode, after: 0 }),
                    );
                    match only {
                        None => steps.push(PurgeStep::Purge { directory, after, last, entries }),
                        Some(_) => {
                            steps.extend(entries.into_iter().map(|entry| PurgeStep::of_one(directory, entry)))
                        }
                    }
                    steps.extend(below);
                }
                PurgeStep::Purge { directory, after, last, entries } => {
                    let mut outcome = self.purge_inodes(directory, &entries).await?;
                    if outcome.is_ok() {
                        outcome = self
                            .mutate(&Op::PurgeTrash { directory, after, last, inodes: Vec::new() })
                            .await?
                            .outcome;
                    }
                    if let Err(refusal) = outcome {
                        return Ok(Err(refusal));
                    }
                    count += entries.len() as u64;
                }
            }
        }
        Ok(Ok(count))
    }

    async fn purge_inodes(&self, directory: InodeId, entries: &[DirEntry]) -> Result<Outcome, ClientError> {
        let mut by_slot = BTreeMap::<Slot, Vec<InodeId>>::new();
        entries.iter().for_each(|entry| by_slot.entry(entry.inode.slot()).or_default().push(entry.inode));
        let requests = Vec::from_iter(by_slot.into_values().map(|inodes| async move {
            self.mutate(&Op::PurgeTrash { directory, after: 0, last: 0, inodes })
                .await
                .map(|answered| answered.outcome)
        }));
        let outcomes: Vec<Outcome> = stream::iter(requests).buffered(REQUESTS_MAX).try_collect().await?;
        Ok(outcomes.into_iter().find(Result::is_err).unwrap_or(Ok(Answer::Done)))
    }
}
