//! Deletes parts: appends a tombstone for a small part, and unlinks the file of a large one. An acknowledged
//! delete is durable: the part never reappears.

use super::index::{DeletePlan, IndexEntry};
use super::large::halt;
use super::shared::{FileKey, StoreShared, WriteOp};
use super::{DeleteOutcome, Result, Store};
use futures::channel::oneshot;
use futures::future::join_all;
use mooseng_core::env::remove_if_exists;
use mooseng_core::id::PartId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Store {
    /// Deletes each part if it has the given incarnation (0 matches any).
    pub async fn delete(&self, parts: &[(PartId, u64)]) -> Result<Vec<DeleteOutcome>> {
        let mut outcomes = vec![DeleteOutcome::Absent; parts.len()];
        let mut small = Vec::new();
        let mut large = Vec::new();
        for (number, (part, incarnation)) in parts.iter().enumerate() {
            let plan = self.shared.lock().index.plan_delete(*part, *incarnation);
            match plan {
                DeletePlan::Absent => {}
                DeletePlan::Conflict => outcomes[number] = DeleteOutcome::Conflict,
                DeletePlan::Large(entry) => large.push((number, *part, entry)),
                DeletePlan::Tombstone(_) => {
                    let op = WriteOp::Delete { part: *part, incarnation: *incarnation };
                    small.push((number, self.shared.push(&self.queue, op)?));
                }
            }
        }
        if !large.is_empty() {
            self.remove_files(&large).await?;
            large.iter().for_each(|(number, ..)| outcomes[*number] = DeleteOutcome::Done);
        }
        let (numbers, waits): (Vec<usize>, Vec<_>) = small.into_iter().unzip();
        for (number, outcome) in numbers.into_iter().zip(join_all(waits).await) {
            outcomes[number] = outcome.unwrap_or_else(|_| Err(self.shared.stopped_error()))?;
        }
        Ok(outcomes)
    }

    async fn remove_files(&self, parts: &[(usize, PartId, IndexEntry)]) -> Result<()> {
        // Remove duplicates.
        let parts: BTreeMap<PartId, IndexEntry> =
            parts.iter().map(|(_, part, entry)| (*part, *entry)).collect();
        let reserved = parts.keys().map(|part| self.shared.reserve(*part)).collect::<Result<Vec<_>, _>>()?;
        let (done, removed) = oneshot::channel();
        let shared = self.shared.clone();
        // A separate task finishes the removal even if the caller cancels.
        self.shared.env.spawn("store removal", async move {
            let result = remove(&shared, &parts).await;
            drop(reserved);
            let _ = done.send(result);
        });
        removed.await.unwrap_or_else(|_| Err(self.shared.stopped_error()))
    }
}

async fn remove(shared: &Arc<StoreShared>, parts: &BTreeMap<PartId, IndexEntry>) -> Result<()> {
    let disk = shared.env.disk();
    for (part, entry) in parts {
        let path = shared.large_path(*part, entry);
        remove_if_exists(&shared.env, &path).await.map_err(|error| halt(shared, error))?;
    }
    for number in BTreeSet::from_iter(parts.values().map(IndexEntry::directory)) {
        disk.sync_dir(&shared.large_directory(number)).await.map_err(|error| halt(shared, error))?;
    }
    let mut state = shared.lock();
    for (part, entry) in parts {
        state.close_file(FileKey::Large(*part, entry.incarnation));
        if state.index.get(*part).is_some_and(|current| current.incarnation == entry.incarnation) {
            state.index.remove(*part);
            state.large_counts[entry.directory() as usize] -= 1;
        }
    }
    Ok(())
}
