//! G2: a slot has at most one owner, and arrives with all that it had. Only the locks and pending slices of ended
//! sessions are left out.

use crate::{Fact, FinalState, Observation, Oracle, Promise, Violation};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, InodeId, SessionId, SliceId, Slot};

use mooseng_core::namespace::{Attr, FileExtent, FileLock, SliceInfo};
use mooseng_meta_state::State;
use std::collections::{BTreeMap, BTreeSet};

/// A release, or an acquisition if `group` is the target.
#[derive(Clone, Debug)]
pub struct SlotsMoved {
    pub group: GroupId,
    pub index: u64,
    pub target: GroupId,
    pub slots: BTreeSet<Slot>,
    /// Before a release, or after an acquisition.
    pub contents: SlotContents,
}

#[derive(Clone, PartialEq, Debug, Default)]
pub struct SlotContents {
    inodes: Vec<Attr>,
    names: Vec<(InodeId, Vec<u8>, InodeId)>,
    extents: Vec<(InodeId, FileExtent)>,
    live: Vec<SliceInfo>,
    garbage: Vec<SliceId>,
    pending: Vec<(SliceId, SessionId)>,
    pub(super) locks: Vec<(InodeId, SessionId, FileLock)>,
}

impl SlotContents {
    /// Scans the whole state, so it does not depend on how a move finds its records.
    pub fn of(state: &State, slots: &BTreeSet<Slot>) -> Self {
        let has = |slot| slots.contains(&slot);
        let names = state.namespace.names().map(|(parent, name, inode)| (parent, name.to_vec(), inode));
        Self {
            inodes: state.namespace.attrs().filter(|attr| has(attr.inode.slot())).collect(),
            names: names.filter(|(parent, ..)| has(parent.slot())).collect(),
            extents: state.extents().filter(|(file, _)| has(file.slot())).collect(),
            live: state
                .data
                .referred()
                .filter(|(slice, _)| has(slice.slot()))
                .filter_map(|(slice, _)| state.data.slice(slice))
                .collect(),
            garbage: state.data.garbage().map(|(slice, _)| slice).filter(|slice| has(slice.slot())).collect(),
            pending: state.data.pending().filter(|(slice, _)| has(slice.slot())).collect(),
            locks: state.locks.all().filter(|(file, ..)| has(file.slot())).collect(),
        }
    }

    fn without(mut self, ended: &BTreeSet<SessionId>) -> Self {
        self.pending.retain(|(_, session)| !ended.contains(session));
        self.locks.retain(|(_, session, _)| !ended.contains(session));
        self
    }
}

#[derive(Default)]
pub struct SlotMoves {
    /// By the target and the slots.
    in_transit: BTreeMap<(GroupId, BTreeSet<Slot>), SlotContents>,
    ended: BTreeSet<SessionId>,
}

impl SlotMoves {
    fn acquire(&mut self, SlotsMoved { group, slots, contents, .. }: SlotsMoved) -> Result<(), String> {
        let released = self.in_transit.remove(&(group, slots.clone()));
        let released = released
            .ok_or_else(|| format!("{group} acquires {slots:?}, which no group has released to it"))?;
        let [released, acquired] = [released, contents].map(|contents| contents.without(&self.ended));
        if released == acquired {
            Ok(())
        } else {
            Err(format!("{group} acquires {acquired:?} instead of {released:?}"))
        }
    }
}

impl Oracle for SlotMoves {
    fn identity(&self) -> (&'static str, Promise) {
        ("slots", Promise(2))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::Event { event: Event::SessionEnded { group: GroupId::ROOT, session, .. }, .. } => {
                _ = self.ended.insert(*session)
            }
            Fact::SlotsMoved(moved) if moved.group == moved.target => {
                self.acquire(moved.clone()).map_err(|what| self.violation(seen.at, what))?
            }
            Fact::SlotsMoved(SlotsMoved { group, index, target, slots, contents }) => {
                if !slots.iter().all(|slot| seen.history.tenures().owned_at(|| *slot, (*group, *index))) {
                    return Err(
                        self.violation(seen.at, format!("{group} releases {slots:?}, but does not own them"))
                    );
                }
                self.in_transit.insert((*target, slots.clone()), contents.clone());
            }
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        let Some((target, slots)) = self.in_transit.keys().next() else { return Ok(()) };
        Err(self.violation(end.at, format!("{target} has never acquired {slots:?}")))
    }
}
