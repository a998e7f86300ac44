//! Decides which snapshots outlast a restore or a recovery. Pure.
//!
//! | copy of a slot | snapshots of its volume, or those outside all volumes |
//! |---|---|
//! | It is older than a snapshot. | That one is dropped. |
//! | It is of another generation than the catalog. | All are dropped, because generations use numbers again. |
//! | It is missing, or has swept a snapshot that an older catalog still lists. | Those that lack an inode are dropped. |

use crate::snapshots::SnapshotRecord;
use crate::undo::{self, Numbers};
use crate::{SlotSet, State};
use mooseng_core::history::{Snapshot, SnapshotNumber};
use mooseng_core::id::{IdKind, InodeId, VolumeId};
use mooseng_core::namespace::{Answer, Caller, Query};
use mooseng_core::{plant, probe};
use std::collections::{BTreeMap, BTreeSet};

/// The barriers that the used copies have passed, in each scope.
#[derive(Default)]
pub(super) struct Coverage {
    /// All copies know the numbers above `ended`, up to `current`.
    common: BTreeMap<Option<VolumeId>, Numbers>,
    /// Outside all volumes, and anywhere.
    highest_of_groups: SnapshotNumber,
    highest: SnapshotNumber,
}

impl Coverage {
    /// Adds the slots that a copy supplies. `generation` is that of the catalog.
    pub(super) fn add(&mut self, copy: &State, slots: &SlotSet, generation: u64) {
        for scope in BTreeSet::from_iter(slots.iter().map(|slot| slot.volume())) {
            let own = copy.undo.snapshot_numbers(scope);
            let common = self.common.entry(scope).or_insert(own);
            let current =
                if copy.backups.generation() == generation { own.current } else { SnapshotNumber(0) };
            *common = Numbers { current: common.current.min(current), ended: common.ended.max(own.ended) };
            self.highest = self.highest.max(own.current);
            if scope.is_none() {
                self.highest_of_groups = self.highest_of_groups.max(own.current);
            }
        }
    }

    fn common(&self, scope: Option<VolumeId>) -> Numbers {
        self.common.get(&scope).copied().unwrap_or_default()
    }

    fn covers(&self, snapshot: &Snapshot) -> bool {
        let Numbers { current, ended } = self.common(snapshot.root.volume());
        ended < snapshot.number && plant!("recovery-keeps-later-snapshots", snapshot.number <= current, true)
    }
}

/// Gives the new groups one number, and a catalog of whole snapshots. Returns those that it drops.
pub(super) fn reconcile(
    states: &mut [State],
    coverage: &Coverage,
    is_one_instant: bool,
) -> Vec<SnapshotRecord> {
    let numbers = Numbers { current: coverage.highest_of_groups, ..coverage.common(None) };
    states.iter_mut().for_each(|state| state.raise_snapshot_numbers(None, numbers));
    states[0].snapshots.decide_snapshot_numbers(coverage.highest);
    let catalog = states[0].snapshots.catalog();
    let mut dropped = BTreeSet::new();
    let mut covered = Directories::new();
    for snapshot in catalog.all() {
        if coverage.covers(&snapshot) {
            covered.entry(snapshot.root).or_default().push(snapshot.number);
        } else {
            dropped.insert(snapshot.number);
        }
    }
    if !is_one_instant {
        Walk { states, broken: &mut dropped }.run(covered);
        // The groups may have judged by a later catalog.
        states.iter_mut().for_each(|state| state.undo.forget_verdicts());
    }
    for number in &dropped {
        probe!("a recovery drops a snapshot");
        states[0].snapshots.remove(*number);
    }
    dropped.iter().filter_map(|number| catalog.record(*number).cloned()).collect()
}

/// Directories, each with the snapshots that contain it, oldest first.
type Directories = BTreeMap<InodeId, Vec<SnapshotNumber>>;

/// Finds the snapshots that lack an inode. All snapshots of a root share the visit of an unchanged directory.
struct Walk<'a> {
    states: &'a [State],
    broken: &'a mut BTreeSet<SnapshotNumber>,
}

impl<'a> Walk<'a> {
    fn owner(&self, inode: InodeId) -> &'a State {
        &self.states[self.states[0].layout.owner_of(inode).0 as usize - 1]
    }

    fn run(&mut self, roots: Directories) {
        let mut left = Vec::from_iter(roots);
        while let Some((directory, mut numbers)) = left.pop() {
            self.require(directory, &numbers);
            numbers.retain(|number| !self.broken.contains(number));
            let alike = if self.owner(directory).undo.has_past(directory) { 1 } else { usize::MAX };
            let mut children = Directories::new();
            numbers.chunks(alike).for_each(|numbers| self.list(directory, numbers, &mut children));
            left.extend(children);
        }
    }

    fn require(&mut self, inode: InodeId, numbers: &[SnapshotNumber]) {
        let owner = self.owner(inode);
        for number in numbers {
            if owner.attr_at(*number, inode).is_err() {
                self.broken.insert(*number);
            } else if !owner.undo.has_past(inode) {
                break;
            }
        }
    }

    /// The directory has the same entries at all these numbers.
    fn list(&mut self, directory: InodeId, numbers: &[SnapshotNumber], children: &mut Directories) {
        let mut next = Some(0);
        while let Some(cookie) = next {
            let query = Query::ReadDir { directory, cookie, limit: u32::MAX };
            let page = undo::query(self.owner(directory), numbers[0], &Caller::ROOT, &query);
            let Ok(Answer::Entries { entries, end }) = page else { return self.broken.extend(numbers) };
            next = if end { None } else { entries.last().map(|entry| entry.cookie) };
            for inode in entries.iter().map(|entry| entry.inode) {
                match inode.kind() {
                    _ if inode == InodeId::UNUSED || inode.volume() != directory.volume() => {}
                    IdKind::File => self.require(inode, numbers),
                    IdKind::Directory => children.entry(inode).or_default().extend(numbers),
                }
            }
        }
    }
}
