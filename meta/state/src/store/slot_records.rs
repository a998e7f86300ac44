//! Generates [`crate::SlotRecords`], with all code that must cover every table and index of a slot.

macro_rules! slot_records {
    (tables { $($table:ident: $table_type:ty,)* } indexes { $($indexes:tt)* }) => {
        slot_records!(@fields $($table: $table_type,)* $($indexes)*);

        impl State {
            /// The number of records in all slots of this group.
            pub fn records_count(&self) -> usize {
                0 $(+ self.$table.by_slot().len())*
            }

            /// The records of one slot, without its indexes.
            pub(crate) fn slot_summary(&self, slot: Slot) -> Summary {
                Summary::default() $(+ self.$table.by_slot().summary_of(slot))*
            }
        }
    };
    (@fields $($field:ident $(in $parent:ident)?: $type:ty,)*) => {
        /// The tables and indexes of some slots, outside any group. They are cloned in constant time.
        #[derive(Clone, Default)]
        pub struct SlotRecords {
            $(pub(crate) $field: BySlot<<$type as Partitioned>::Partition>,)*
        }

        impl SlotRecords {
            /// Its hash covers the tables, and its size the indexes too.
            pub fn summary(&self) -> Summary {
                Summary::default() $(+ self.$field.summary())*
            }

            /// The edits that turn `older` into these records. Only what has changed between the two is visited.
            pub(crate) fn edits_since(&self, older: &Self) -> RecordEdits {
                let mut positions = 0..;
                let mut position = || positions.next().unwrap_or(u8::MAX);
                let tables = [$(edits(position(), older.$field.clone(), self.$field.clone())),*];
                Box::new(tables.into_iter().flatten())
            }

            pub(crate) fn apply(&mut self, edit: &RecordEdit) -> Result<(), &'static str> {
                let mut positions = 0..;
                $(if positions.next() == Some(edit.table) {
                    return self.$field.edit(edit.slot, |partition| partition.apply(edit));
                })*
                Err("table of an edit")
            }
        }

        impl State {
            /// Estimates the bytes of memory of one slot, in constant time.
            pub fn slot_memory(&self, slot: Slot) -> u64 {
                (0 $(+ self$(.$parent)?.$field.by_slot().summary_of(slot).bytes)*) as u64
            }

            /// Like [`Self::slot_memory`], for all slots and the staged records.
            pub fn memory(&self) -> u64 {
                (self.staged.summary().bytes $(+ self$(.$parent)?.$field.by_slot().summary().bytes)*) as u64
            }

            /// The slots that are not empty.
            pub fn used_slots(&self) -> SlotSet {
                let mut slots = SlotSet::new();
                $(slots.extend(self$(.$parent)?.$field.by_slot().partitions().map(|(slot, _)| slot));)*
                slots
            }

            /// Copies slots, in constant time for each.
            pub fn slot_records(&self, slots: &SlotSet) -> SlotRecords {
                let mut records = SlotRecords::default();
                for slot in slots {
                    $(records.$field.replace(*slot, self$(.$parent)?.$field.by_slot().clone_of(*slot));)*
                }
                records
            }

            /// Exchanges a slot with that of `records`. The caller corrects what relates the slot to others.
            pub(crate) fn swap_slot(&mut self, slot: Slot, records: &mut SlotRecords) {
                $(if records.$field.partition(slot).or(self$(.$parent)?.$field.by_slot().partition(slot)).is_some() {
                    records.$field.edit(slot, |outside| {
                        *outside = self$(.$parent)?.$field.replace(slot, std::mem::take(outside));
                    });
                })*
            }
        }
    };
}

pub(crate) use slot_records;
