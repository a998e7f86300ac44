//! Generates a *subject* from one list of its tables. Only the subject's own folder can write them.

pub(crate) mod subjects;
pub(crate) mod tables;

use crate::{Reader, SlotSet, State, TableVisitor};
use mooseng_core::id::Slot;
use mooseng_meta_store::edits::{RecordEdit, RecordEdits};
use mooseng_meta_store::summary::Summary;

/// What hashes, images and checks need of all tables of a subject.
pub(crate) trait Subject: 'static {
    /// The numbers of its tables, and of the indexes that move with a slot.
    const NUMBERS: &[u8];

    fn footprint(&self) -> usize;
    fn hash(&self) -> u128;
    fn hash_from_scratch(&self) -> u128;
    fn check_tables(&self) -> Result<(), String>;
    fn visit_tables(subject: fn(&State) -> &Self, visitor: &mut impl TableVisitor);

    /// Decodes a record and adds it, if the table `number` is its own. Returns whether the key is new.
    fn restore(&mut self, number: u8, reader: &mut Reader<'_>) -> Result<Option<bool>, &'static str>;
}

/// What slot moves need of a subject that has tables of slots.
pub(crate) trait SlotSubject {
    /// Those tables and their indexes, outside any group.
    type Slots: Clone + Default;

    /// Of one slot, or of all.
    fn slot_tables_summary(&self, slot: Option<Slot>) -> Summary;
    fn slot_indexes_bytes(&self, slot: Option<Slot>) -> usize;
    fn add_used_slots(&self, slots: &mut SlotSet);
    fn copy_slot(&self, slot: Slot, target: &mut Self::Slots);
    fn swap_slot(&mut self, slot: Slot, outside: &mut Self::Slots);

    fn summary_of_slots(slots: &Self::Slots) -> Summary;
    fn add_edits(older: &Self::Slots, newer: &Self::Slots, edits: &mut Vec<RecordEdits>);

    /// Returns `None` if the table of the edit is not its own.
    fn apply_edit(slots: &mut Self::Slots, edit: &RecordEdit) -> Option<Result<(), &'static str>>;
}

/// Declares a subject. Each list is optional:
///
/// - `slot_tables` have the records of slots, which move with them.
/// - `slot_indexes` are derived, each partition from its own slot alone. They move as they are, under their number.
/// - `nested_indexes` are like those, but a table keeps them current.
/// - `tables` have the records of the group.
/// - `indexes` and `values` are neither hashed nor in an image.
///
/// `=> pub name` adds a method that lets other code read a table. Unit tests may write all tables.
macro_rules! subject {
    (
        $(#[$doc:meta])* pub struct $name:ident {
            $(slot_tables { $($(#[$a_doc:meta])* $a:ident: $a_type:ty $(=> $a_vis:vis $a_reader:ident)?,)* })?
            $(slot_indexes {
                $($(#[$b_doc:meta])* $number:literal => $b:ident: $b_type:ty $(=> $b_vis:vis $b_reader:ident)?,)*
            })?
            $(nested_indexes { $($nested_number:literal => $nested:ident in $parent:ident: $nested_type:ty,)* })?
            $(tables { $($(#[$c_doc:meta])* $c:ident: $c_type:ty $(=> $c_vis:vis $c_reader:ident)?,)* })?
            $(indexes { $($(#[$d_doc:meta])* $d:ident: $d_type:ty $(=> $d_vis:vis $d_reader:ident)?,)* })?
            $(values { $($values:tt)* })?
        }
    ) => {
        subject!(@struct $(#[$doc])* $name {
            $($($(#[$a_doc])* $a: $a_type $(=> $a_vis $a_reader)?,)*)?
            $($($(#[$b_doc])* $b: $b_type $(=> $b_vis $b_reader)?,)*)?
            $($($(#[$c_doc])* $c: $c_type $(=> $c_vis $c_reader)?,)*)?
            $($($(#[$d_doc])* $d: $d_type $(=> $d_vis $d_reader)?,)*)?
        } { $($($values)*)? });
        subject!(@subject $name
            { $($($a: $a_type,)*)? $($($c: $c_type,)*)? }
            { $($($b,)*)? $($($d,)*)? }
            { $($($number,)*)? $($($nested_number,)*)? });
        subject!(@slots $name
            { $($($a: $a_type,)*)? }
            { $($($number => $b: $b_type,)*)? $($($nested_number => $nested in $parent: $nested_type,)*)? });
    };
    (
        @struct $(#[$doc:meta])* $name:ident
        { $($(#[$field_doc:meta])* $field:ident: $type:ty $(=> $vis:vis $reader:ident)?,)* }
        { $($(#[$value_doc:meta])* $value_vis:vis $value:ident: $value_type:ty = $first:expr,)* }
    ) => {
        $(#[$doc])*
        #[derive(Clone)]
        pub struct $name {
            $(
                $(#[$field_doc])* #[cfg(not(test))] $field: $type,
                #[cfg(test)] pub(crate) $field: $type,
            )*
            $($(#[$value_doc])* $value_vis $value: $value_type,)*
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: Default::default(),)* $($value: $first,)* }
            }
        }

        impl $name {
            $($($vis fn $reader(&self) -> &$type {
                &self.$field
            })?)*
        }
    };
    (@subject $name:ident { $($table:ident: $type:ty,)* } { $($index:ident,)* } { $($number:literal,)* }) => {
        #[allow(unused_imports, reason = "the kinds of tables differ")]
        const _: () = {
            use mooseng_meta_store::by_slot::Partition as _;
            use $crate::{Reader, State, StateRecord, Table, TableVisitor};

            impl $crate::subject::Subject for $name {
                const NUMBERS: &[u8] = &[$(<$type as Table>::Record::TABLE,)* $($number,)*];

                fn footprint(&self) -> usize {
                    0 $(+ self.$table.footprint())* $(+ self.$index.footprint())*
                }

                fn hash(&self) -> u128 {
                    0_u128 $(.wrapping_add(Table::hash(&self.$table)))*
                }

                fn hash_from_scratch(&self) -> u128 {
                    0_u128 $(.wrapping_add(Table::hash_from_scratch(&self.$table)))*
                }

                fn check_tables(&self) -> Result<(), String> {
                    $(self.$table.check()?;)*
                    $(self.$index.check()?;)*
                    Ok(())
                }

                fn visit_tables(subject: fn(&State) -> &Self, visitor: &mut impl TableVisitor) {
                    $(visitor.visit(subject, |subject| &subject.$table);)*
                }

                fn restore(&mut self, number: u8, reader: &mut Reader<'_>) -> Result<Option<bool>, &'static str> {
                    $(if number == <$type as Table>::Record::TABLE {
                        let (key, record) = <$type as Table>::Record::take(reader)?;
                        return Ok(Some(Table::restore(&mut self.$table, key, record)));
                    })*
                    Ok(None)
                }
            }
        };
    };
    (@slots $name:ident {} {}) => {};
    (
        @slots $name:ident { $($table:ident: $type:ty,)* }
        { $($number:literal => $index:ident $(in $parent:ident)?: $index_type:ty,)* }
    ) => {
        subject!(@slots $name { $($table,)* } { $($index $(in $parent)?,)* } {
            $(<$type as $crate::Table>::Record::TABLE => $table: $type,)*
            $($number => $index $(in $parent)?: $index_type,)*
        });
    };
    (
        @slots $name:ident { $($table:ident,)* } { $($index:ident $(in $index_parent:ident)?,)* }
        { $($number:expr => $field:ident $(in $parent:ident)?: $type:ty,)* }
    ) => {
        #[allow(unused_variables, reason = "a subject may have no index")]
        const _: () = {
            use mooseng_meta_store::by_slot::{BySlot, Partitioned};
            use mooseng_meta_store::edits::{Editable, RecordEdit, RecordEdits, edits};
            use mooseng_meta_store::summary::Summary;
            use $crate::{SlotSet, StateRecord};
            use mooseng_core::id::Slot;

            #[derive(Clone, Default)]
            pub(crate) struct Slots {
                $(pub(crate) $field: BySlot<<$type as Partitioned>::Partition>,)*
            }

            impl $crate::subject::SlotSubject for $name {
                type Slots = Slots;

                fn slot_tables_summary(&self, slot: Option<Slot>) -> Summary {
                    Summary::default() $(+ self.$table.by_slot().summary_in(slot))*
                }

                fn slot_indexes_bytes(&self, slot: Option<Slot>) -> usize {
                    0 $(+ self$(.$index_parent)?.$index.by_slot().summary_in(slot).bytes)*
                }

                fn add_used_slots(&self, slots: &mut SlotSet) {
                    $(slots.extend(self$(.$parent)?.$field.by_slot().partitions().map(|(slot, _)| slot));)*
                }

                fn copy_slot(&self, slot: Slot, target: &mut Slots) {
                    $(target.$field.replace(slot, self$(.$parent)?.$field.by_slot().clone_of(slot));)*
                }

                fn swap_slot(&mut self, slot: Slot, outside: &mut Slots) {
                    $(if outside.$field.partition(slot).or(self$(.$parent)?.$field.by_slot().partition(slot)).is_some() {
                        outside.$field.edit(slot, |outside| {
                            *outside = self$(.$parent)?.$field.replace(slot, std::mem::take(outside));
                        });
                    })*
                }

                fn summary_of_slots(slots: &Slots) -> Summary {
                    Summary::default() $(+ slots.$field.summary())*
                }

                fn add_edits(older: &Slots, newer: &Slots, all: &mut Vec<RecordEdits>) {
                    $(all.push(edits($number, older.$field.clone(), newer.$field.clone()));)*
                }

                fn apply_edit(slots: &mut Slots, edit: &RecordEdit) -> Option<Result<(), &'static str>> {
                    $(if edit.table == $number {
                        return Some(slots.$field.edit(edit.slot, |partition| partition.apply(edit)));
                    })*
                    None
                }
            }
        };
    };
}

pub(crate) use subject;

/// Fails the build if two tables have the same number.
pub(crate) const fn assert_distinct(mut subjects: &[&[u8]]) {
    let mut is_used = [false; 256];
    while let [numbers, later_subjects @ ..] = subjects {
        let mut numbers = *numbers;
        while let [number, later @ ..] = numbers {
            assert!(!is_used[*number as usize], "two tables have the same number");
            is_used[*number as usize] = true;
            numbers = later;
        }
        subjects = later_subjects;
    }
}
