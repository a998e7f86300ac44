//! Finds out since when a directory has been in an export. The export sees only the trash and snapshots from then on.
//!
//! Each directory remembers its last move. A climb by the present parents holds back to the latest move on its way. The
//! next climb takes the parents just before that move, and so on, until one misses the export. A forgotten or purged
//! parent counts as the cluster's root.

use super::reach::{STEPS_MAX, may_use};
use crate::subject::subject;
use crate::{BySlot, Namespace, State, StateTable, Trash, Undo, fields};
use mooseng_core::export::Export;
use mooseng_core::history::{Snapshot, SnapshotNumber};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::Access;
use mooseng_core::time::WallTime;
use mooseng_core::{limit, plant};
use mooseng_meta_store::keyed_records;

subject! {
    /// The last move of each directory that a snapshot or the trash knows from before.
    pub struct LastMoves {
        slot_tables {
            records: BySlot<StateTable<crate::exports::residence::LastMove>> => pub(crate) records,
        }
    }
}

/// Max parents that one call visits.
const ADVANCE_STEPS_MAX: u32 = 256;

/// When a directory was moved. The number orders that with the snapshots of its scope, whatever the clocks show.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MoveTime {
    pub time: WallTime,
    number: SnapshotNumber,
}

/// It lasts as long as its directory is live or in the trash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LastMove {
    source: InodeId,
    entered_source: MoveTime,
    left_source: MoveTime,
    /// When a merge last united it with a directory that had trash. An export of it has never had those files.
    united: MoveTime,
}

/// The climbs for one directory. Each group continues them as far as its slots allow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Residence {
    pub directory: InodeId,
    /// The directory has been in the export at least since then.
    pub since: MoveTime,
    /// Where the current climb stands. `None` after the last one.
    pub at: Option<InodeId>,
    /// The latest move on that climb's way.
    latest: MoveTime,
    /// With wrong clocks, earlier parents can form a cycle.
    steps_left: u32,
}

fields!(closed struct MoveTime { time, number });
fields!(struct LastMove { source, entered_source, left_source, united });
fields!(struct Residence { directory, since, at, latest, steps_left });
keyed_records! { 240 => LastMove: InodeId, }

impl MoveTime {
    pub const MIN: Self = Self { time: WallTime(i64::MIN), number: SnapshotNumber(0) };
    pub(super) const MAX: Self = Self { time: WallTime(i64::MAX), number: SnapshotNumber(u32::MAX) };

    pub fn precedes(self, snapshot: &Snapshot) -> bool {
        self.time < snapshot.time && self.number < snapshot.number
    }

    fn latest(self, other: Self) -> Self {
        Self { time: self.time.max(other.time), number: self.number.max(other.number) }
    }
}

impl Residence {
    pub fn of(directory: InodeId) -> Self {
        Self {
            directory,
            since: MoveTime::MAX,
            at: Some(directory),
            latest: MoveTime::MIN,
            steps_left: STEPS_MAX,
        }
    }

    /// Stays at a directory that a transaction may have moved.
    pub fn advance(mut self, state: &State, export: &Export) -> Self {
        for _ in 0..limit!(ADVANCE_STEPS_MAX, 4) {
            let Some(at) = self.at else { break };
            self.at = if at == export.root || state.alias_of(export.root) == Some(at) {
                let united = [at, export.root].map(|root| state.last_moves.get(root).united);
                let united = united[0].latest(united[1]);
                self.since = std::mem::replace(&mut self.latest, MoveTime::MIN).latest(united);
                (self.since.time > united.time).then_some(self.directory)
            } else if at == InodeId::ROOT || self.steps_left == 0 {
                None
            } else if !state.layout.owns(at) || state.transactions.is_wholly_locked(at) {
                break;
            } else {
                self.steps_left -= 1;
                let is_open =
                    at == self.directory || may_use(state, &export.rule, at, Access::EXECUTE).is_ok();
                is_open.then(|| self.parent(state, at).unwrap_or(InodeId::ROOT))
            };
        }
        self
    }

    /// The parent just before `since`.
    fn parent(&mut self, state: &State, at: InodeId) -> Option<InodeId> {
        if let Some(last) = plant!("moved-directory-brings-its-past", state.last_moves.records.get(&at), None)
        {
            if last.entered_source.time >= self.since.time {
                return None;
            }
            if last.left_source.time >= self.since.time {
                self.latest = self.latest.latest(last.entered_source);
                return Some(last.source);
            }
            self.latest = self.latest.latest(last.left_source);
        }
        let parent =
            state.alias_of(at).or(state.namespace.recorded_parent(at)).or(state.trash.removed_from(at));
        parent.filter(|parent| *parent != at)
    }
}

impl LastMoves {
    /// Call this before the directory's ctime changes. Its own trash is no newer than that, whatever the clocks show.
    pub(crate) fn note(
        &mut self,
        undo: &Undo,
        namespace: &Namespace,
        directory: InodeId,
        source: InodeId,
        time: WallTime,
    ) {
        let Some(record) = namespace.inodes().get(&directory) else { return };
        let number = undo.snapshot_numbers(directory.volume()).current;
        let LastMove { left_source: entered_source, united, .. } = self.get(directory);
        let left_source = MoveTime { time: time.max(record.ctime), number }.latest(entered_source);
        self.records.insert(directory, LastMove { source, entered_source, left_source, united });
    }

    fn get(&self, directory: InodeId) -> LastMove {
        let never = MoveTime::MIN;
        let none =
            LastMove { source: InodeId::ROOT, entered_source: never, left_source: never, united: never };
        self.records.get(&directory).copied().unwrap_or(none)
    }

    /// Call this after an inode has left the tree or the trash.
    pub(crate) fn forget(&mut self, trash: &Trash, namespace: &Namespace, inode: InodeId) {
        if inode.kind() == IdKind::Directory
            && self.records.contains(&inode)
            && trash.is_purged(namespace, inode)
        {
            self.records.remove(&inode);
        }
    }

    pub(crate) fn check_last_moves(&self, trash: &Trash, namespace: &Namespace) -> Result<(), String> {
        match self.records.iter().find(|(directory, _)| trash.is_purged(namespace, **directory)) {
            Some((directory, _)) => Err(format!("{directory:?} is gone, but its last move is recorded")),
            None => Ok(()),
        }
    }
}

impl State {
    /// Call this before the trash of either directory moves to the other.
    pub(crate) fn note_foreign_trash(&mut self, directory: InodeId, other: InodeId, time: WallTime) {
        let Some(record) = self.namespace.inodes().get(&other) else { return };
        if self.namespace.directory(directory).is_ok() && !self.has_empty_trash(other) {
            let last = self.last_moves.get(directory);
            let united = MoveTime { time: time.max(record.ctime), ..MoveTime::MIN }.latest(last.united);
            self.last_moves.records.insert(directory, LastMove { united, ..last });
        }
    }
}
