//! The *sweep* judges undo records: it notes the newest snapshot that needs each, or drops it.
//!
//! An outdated catalog is safe. It has all snapshots up to its decided number, and perhaps some removed ones.

use super::Ancestry;
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::{IdKind, InodeId, VolumeId};
use mooseng_core::plant;
use mooseng_meta_state::State;
use mooseng_meta_state::snapshots::Catalog;
use mooseng_meta_state::undo::{UndoCommand, UndoKey, Verdict};
use mooseng_net::history::question::Span;

/// The work of one pass over a copy of the state.
pub struct SweepPlan {
    /// These let changes stop saving where no snapshot is left.
    pub ends: Vec<UndoCommand>,
    /// Work will be left after this pass.
    pub is_behind: bool,
    /// The records to judge, and the last one of the last set that the pass has seen.
    sets: Vec<(Option<VolumeId>, Verdict)>,
    cursor: Option<UndoKey>,
}

/// A record to judge.
pub struct Case {
    pub key: UndoKey,
    since: SnapshotNumber,
    /// A snapshot needs the record if it contains one of these.
    pub directories: Vec<InodeId>,
}

impl SweepPlan {
    /// Visits no record.
    pub fn new(state: &State, catalog: &Catalog) -> Self {
        let mut plan = Self { ends: Vec::new(), is_behind: false, sets: Vec::new(), cursor: None };
        for (scope, verdict, _) in state.undo.totals() {
            match verdict {
                Verdict::NeededBy(number) if catalog.record(number).is_some() => {}
                Verdict::NeededBy(_) if plant!("sweep-ignores-removals", false, true) => {}
                Verdict::Unjudged | Verdict::NeededBy(_) => plan.sets.push((scope, verdict)),
                Verdict::Dropped => plan.is_behind = true,
            }
        }
        let mut unused = state.undo.saving_scopes();
        let mut snapshots = catalog.after(SnapshotNumber(0));
        while !unused.is_empty()
            && let Some((_, record)) = snapshots.next()
        {
            unused.remove(&record.request.root.volume());
        }
        for scope in unused {
            let through = state.undo.snapshot_numbers(scope).current;
            plan.ends.extend((through <= catalog.decided()).then_some(UndoCommand::End { scope, through }));
        }
        plan
    }

    pub fn has_records(&self) -> bool {
        !self.sets.is_empty()
    }

    /// Visits the next `count` records. It leaves out those whose last barrier has no outcome yet.
    pub fn next_cases(&mut self, state: &State, catalog: &Catalog, count: usize) -> Vec<Case> {
        let mut records = Vec::new();
        while records.len() < count
            && let Some(&(scope, verdict)) = self.sets.last()
        {
            let wanted = count - records.len();
            records.extend(state.undo.records(scope, verdict, self.cursor).take(wanted));
            self.cursor = records.last().map(|(key, _)| *key);
            if records.len() < count {
                self.sets.pop();
                self.cursor = None;
            }
        }
        let visited = records.len();
        records.retain(|(key, _)| plant!("sweep-judges-undecided", key.until <= catalog.decided(), true));
        self.is_behind |= records.len() < visited;
        records.into_iter().map(|(key, since)| Case::new(state, catalog, key, since)).collect()
    }
}

impl Case {
    fn new(state: &State, catalog: &Catalog, key: UndoKey, since: SnapshotNumber) -> Self {
        let serves_snapshot = catalog.after(since).next().is_some_and(|(number, _)| number <= key.until);
        let mut directories = match key.inode.kind() {
            _ if !serves_snapshot => Vec::new(),
            IdKind::Directory => vec![key.inode],
            // The read fails only if all snapshots up to this number have ended.
            _ => state.parents_at(key.until, key.inode).unwrap_or_default(),
        };
        directories.truncate(plant!("sweep-climbs-from-one-name", usize::MAX, 1));
        Self { key, since, directories }
    }

    /// The newest snapshot that needs the record, if any. `None` if an answer is missing.
    pub fn judge(&self, ancestry: &mut Ancestry) -> Option<Option<SnapshotNumber>> {
        let mut newest = None;
        for &directory in &self.directories {
            newest =
                newest.max(ancestry.newest(Span { directory, after: self.since, until: self.key.until })?);
        }
        Some(newest)
    }
}
