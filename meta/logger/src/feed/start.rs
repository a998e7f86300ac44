//! What each round records of the feed's progress, and the backup at which the feed starts with that. Pure.

use super::logs::Positions;
use crate::archive::Backup;
use mooseng_core::id::GroupId;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Stored {
    /// In hex.
    cluster: String,
    pub generation: u64,
    /// The last entry of each group whose lines are stored.
    pub groups: BTreeMap<u64, u64>,
    /// See [`crate::audit::NoteInbox`].
    pub(super) notes: Value,
}

impl Stored {
    pub(super) fn new(backup: &Backup, positions: &Positions, notes: Value) -> Self {
        let groups = positions.iter().map(|(group, index)| (group.0, *index)).collect();
        Self { cluster: cluster_of(backup), generation: backup.info.generation, groups, notes }
    }

    /// Empty if the backup is of another history.
    pub(super) fn positions_for(&self, backup: &Backup) -> Positions {
        if self.cluster != cluster_of(backup) || self.generation != backup.info.generation {
            return Positions::new();
        }
        self.groups.iter().map(|(group, index)| (GroupId(*group), *index)).collect()
    }

    /// Do all entries that the backup contains have their lines? A group without a position has ended.
    pub(super) fn covers(&self, backup: &Backup) -> bool {
        let stored = self.positions_for(backup);
        let is_stored =
            |(group, index): (GroupId, u64)| stored.get(&group).is_none_or(|stored| index <= *stored);
        !stored.is_empty() && backup.positions().into_iter().all(is_stored)
    }
}

fn cluster_of(backup: &Backup) -> String {
    format!("{:016x}", backup.info.cluster)
}

/// The newest backup from which no event is lost, or else the one that loses the fewest. The oldest comes first.
pub(super) fn choose<'a>(backups: &'a [Backup], stored: Option<&Stored>) -> Option<&'a Backup> {
    let Some(stored) = stored else { return backups.first() };
    let is_past =
        |backup: &Backup| stored.cluster == cluster_of(backup) && backup.info.generation < stored.generation;
    let covered = backups.iter().rfind(|backup| stored.covers(backup));
    covered.or_else(|| backups.iter().find(|backup| !is_past(backup)))
}
