//! Takes slots out of a state, and puts them into another.
//!
//! Neither visits the files of a slot. They visit only what sessions have under way there, which has limits of its own:
//! locks, pending slices and inline slices.

use crate::{SlotRecords, SlotSet, State, sessions, volumes};
use mooseng_core::id::SessionId;
use mooseng_core::owner::OwnerUse;
use mooseng_core::plant;
use mooseng_meta_store::by_slot::Partitioned;
use mooseng_meta_store::summary::Summary;
use std::collections::BTreeSet;

/// The highest counter in the ID of an inode or a slice.
pub const COUNTER_MAX: u64 = (1 << 44) - 1;

impl State {
    /// The sum of the hashes of the slots' records.
    pub fn hash_of(&self, slots: &SlotSet) -> u128 {
        slots.iter().map(|slot| self.slot_summary(Some(*slot))).sum::<Summary>().hash
    }

    /// The sessions that have locks or pending slices in the slots, or that other regions know.
    pub fn sessions_in(&self, slots: &SlotSet) -> BTreeSet<SessionId> {
        let locking = self.locks.table().iter_in(slots).map(|(key, _)| key.session);
        let locking =
            locking.filter(|session| !volumes::is_foreign(*session)).chain(self.volume_sessions(slots));
        locking.chain(self.data.pending_table().iter_in(slots).map(|(_, pending)| pending.session)).collect()
    }

    /// Removes slots that have no intents.
    pub(crate) fn take_slots(&mut self, slots: &SlotSet) -> SlotRecords {
        self.data.unindex_pending(slots);
        let mut records = SlotRecords::default();
        for slot in slots {
            self.swap_slot(*slot, &mut records);
            self.shift_caps(&records.namespace.owner_sums.clone_of(*slot), OwnerUse::saturating_add);
        }
        records
    }

    /// Takes slots from `records`. Leaves out the locks and pending slices of ended sessions.
    pub(crate) fn put_slots(&mut self, slots: &SlotSet, records: &mut SlotRecords) {
        plant!("slot-arrives-without-its-usage", (), records.data.usage = Default::default());
        for slot in slots {
            let owner_sums = records.namespace.owner_sums.clone_of(*slot);
            self.swap_slot(*slot, records);
            self.shift_caps(&owner_sums, OwnerUse::saturating_sub);
            self.data.note_arrival(*slot);
            for (server, _) in self.data.part_totals().by_slot().clone_of(*slot).iter() {
                self.disks.note_new_part(&self.scalars, *server);
            }
        }
        self.data.index_pending(slots);
        for session in self.sessions_in(slots) {
            if !self.sessions.contains(session) {
                self.locks.release(session);
                self.end_in_volumes(session);
                sessions::forget_pending(self, session);
            }
        }
        self.data.adopt_inline_slices(&self.exports, slots);
    }

    /// Checks that the group has records only of its own slots.
    pub(crate) fn check_slot_records(&self) -> Result<(), String> {
        if let Some(slot) = self.used_slots().into_iter().find(|slot| !self.layout.owns_slot(*slot)) {
            return Err(format!("slot {} belongs to another group, but has records here", slot.get()));
        }
        let recorded = self.layout.moved_slots().iter().map(|(slot, line)| (*slot, *line));
        if !self.layout.slot_table().moved().eq(recorded) {
            return Err("the slot table differs from the records of moved slots".into());
        }
        self.check_staged()
    }

    pub(crate) fn check_staged(&self) -> Result<(), String> {
        let staged = self.staged.summary();
        match self.moves.arriving().and_then(|id| self.moves.arrivals.get(&id.source)) {
            None if staged.records > 0 => Err("records are staged without a move".into()),
            Some(arrival) if arrival.hash != staged.hash => {
                Err("the staged records differ from their hash".into())
            }
            _ => Ok(()),
        }
    }
}
