//! Takes slots out of a state, and puts them into another.
//!
//! Neither visits the files of a slot. They visit only what sessions have under way there, which has limits of its own:
//! locks, pending slices and inline slices.

use crate::store::by_slot::Partitioned;
use crate::store::summary::Summary;
use crate::{INLINE_RECORD_BYTES, SliceMark, SlotRecords, State, volumes};
use mooseng_core::id::{SessionId, Slot};
use mooseng_core::owner::OwnerUse;
use mooseng_core::plant;
use std::collections::BTreeSet;

pub type SlotSet = BTreeSet<Slot>;

/// The highest counter in the ID of an inode or a slice.
pub const COUNTER_MAX: u64 = (1 << 44) - 1;

impl State {
    fn summary_of(&self, slots: &SlotSet) -> Summary {
        slots.iter().map(|slot| self.slot_summary(*slot)).sum()
    }

    pub fn records_in(&self, slots: &SlotSet) -> usize {
        self.summary_of(slots).records
    }

    /// The sum of the hashes of the slots' records.
    pub fn hash_of(&self, slots: &SlotSet) -> u128 {
        self.summary_of(slots).hash
    }

    /// The number of the slots' extents, and their share of the inline budget.
    pub fn memory_of(&self, slots: &SlotSet) -> (u64, u64) {
        let extents = slots.iter().map(|slot| self.extents.summary_of(*slot).records as u64);
        let inline = slots.iter().map(|slot| {
            self.usage.of(*slot, &()).inline
                + INLINE_RECORD_BYTES * self.inline.summary_of(*slot).records as u64
        });
        (extents.sum(), inline.sum())
    }

    /// The sessions that have locks or pending slices in the slots, or that other regions know.
    pub fn sessions_in(&self, slots: &SlotSet) -> BTreeSet<SessionId> {
        let locking = self.locks.table().iter_in(slots).map(|(key, _)| key.session);
        let locking =
            locking.filter(|session| !volumes::is_foreign(*session)).chain(self.volume_sessions(slots));
        locking.chain(self.pending.iter_in(slots).map(|(_, pending)| pending.session)).collect()
    }

    /// Removes slots that have no intents.
    pub(crate) fn take_slots(&mut self, slots: &SlotSet) -> SlotRecords {
        for (slice, pending) in self.pending.iter_in(slots) {
            self.pending_of.remove(&(pending.session, *slice));
        }
        let mut records = SlotRecords::default();
        for slot in slots {
            self.swap_slot(*slot, &mut records);
            self.shift_caps(&records.owner_sums.clone_of(*slot), OwnerUse::saturating_add);
        }
        records
    }

    /// Takes slots from `records`. Leaves out the locks and pending slices of ended sessions.
    pub(crate) fn put_slots(&mut self, slots: &SlotSet, records: &mut SlotRecords) {
        plant!("slot-arrives-without-its-usage", (), records.usage = Default::default());
        for slot in slots {
            let owner_sums = records.owner_sums.clone_of(*slot);
            self.swap_slot(*slot, records);
            self.shift_caps(&owner_sums, OwnerUse::saturating_sub);
            self.note_arrival(*slot);
            for (server, _) in self.part_totals.by_slot().clone_of(*slot).iter() {
                self.note_new_part(*server);
            }
        }
        for (slice, pending) in self.pending.iter_in(slots) {
            self.pending_of.insert((pending.session, *slice), ());
        }
        for session in self.sessions_in(slots) {
            if !self.has_session(session) {
                self.release_locks(session);
                self.end_in_volumes(session);
                Vec::from_iter(self.pending_slices(session))
                    .into_iter()
                    .for_each(|slice| self.take_pending(slice));
            }
        }
        self.adopt_inline_slices(slots);
    }

    fn adopt_inline_slices(&mut self, slots: &SlotSet) {
        for slice in Vec::from_iter(self.inline.iter_in(slots).map(|(slice, _)| *slice)) {
            // Its age is an index of the old group's log. Here it counts as old, so that a series of moves cannot keep
            // it from the chunk servers.
            self.inline.change(&slice, |inline| inline.index = 0);
            // A job from a group without exports may combine it with the slices of other files.
            if !self.exports.is_empty() {
                self.mark(slice, SliceMark::Alone);
            }
        }
    }

    /// Checks that the group has records only of its own slots.
    pub(crate) fn check_slot_records(&self) -> Result<(), String> {
        if let Some(slot) = self.used_slots().into_iter().find(|slot| !self.owns_slot(*slot)) {
            return Err(format!("slot {} belongs to another group, but has records here", slot.get()));
        }
        if !self.slot_table().moved().eq(self.moved_slots.iter().map(|(slot, line)| (*slot, *line))) {
            return Err("the slot table differs from the records of moved slots".into());
        }
        self.check_staged()
    }

    pub(crate) fn check_staged(&self) -> Result<(), String> {
        let staged = self.staged.summary();
        match self.arriving().and_then(|id| self.arrivals.get(&id.source)) {
            None if staged.records > 0 => Err("records are staged without a move".into()),
            Some(arrival) if arrival.hash != staged.hash => {
                Err("the staged records differ from their hash".into())
            }
            _ => Ok(()),
        }
    }
}
