//! Generates [`crate::State`] and [`crate::SlotRecords`] from the list of subjects, with all code that must cover each.

macro_rules! subjects {
    ($($subject:ident: $type:ty $(where $slots:ident)?,)*) => {
        /// A group's replicated state, without Raft's own state. Its methods are the rules that span subjects.
        #[derive(Clone)]
        pub struct State {
            pub(crate) config: StateConfig,
            pub scalars: Scalars,
            $(pub $subject: $type,)*
            /// The slots that are arriving. No request can read them. Their [`crate::Arrival`] has their hash.
            pub(crate) staged: Arc<SlotRecords>,
            pub(crate) current: CurrentCommand,
            /// The last field, so that a copy of the state drops it after its tables.
            pub(crate) disposal: Disposal,
        }

        const _: () = assert_distinct(&[$(<$type as Subject>::NUMBERS),*]);

        impl State {
            /// A state without even a root directory, to restore an image into.
            pub(crate) fn empty(config: StateConfig, scalars: Scalars) -> Self {
                Self {
                    config,
                    scalars,
                    $($subject: Default::default(),)*
                    staged: Arc::default(),
                    current: CurrentCommand::default(),
                    disposal: Disposal::default(),
                }
            }

            /// Memory used by the tables in bytes, without long names, which are allocated separately.
            pub fn footprint(&self) -> usize {
                0 $(+ Subject::footprint(&self.$subject))*
            }

            /// The hash of all records. An entry that changes none of them leaves it as it is.
            pub fn tables_sum(&self) -> u128 {
                0_u128 $(.wrapping_add(Subject::hash(&self.$subject)))*
            }

            fn tables_sum_from_scratch(&self) -> u128 {
                0_u128 $(.wrapping_add(Subject::hash_from_scratch(&self.$subject)))*
            }

            /// Checks the structure of each table and index.
            pub(crate) fn check_tables(&self) -> Result<(), String> {
                $(Subject::check_tables(&self.$subject)?;)*
                Ok(())
            }

            pub(crate) fn visit_tables(visitor: &mut impl TableVisitor) {
                $(<$type>::visit_tables(|state| &state.$subject, visitor);)*
            }

            /// Decodes a record of the table `number` and adds it. Returns whether its key is new.
            pub(crate) fn restore_record(&mut self, number: u8, reader: &mut Reader<'_>) -> Result<bool, &'static str> {
                $(if let Some(is_new) = Subject::restore(&mut self.$subject, number, reader)? {
                    return Ok(is_new);
                })*
                Err("table")
            }
        }

        subjects!(@slots $($($subject: $type as $slots,)?)*);
    };
    (@slots $($subject:ident: $type:ty as in_slots,)*) => {
        /// The tables and indexes of some slots, outside any group. They are cloned in constant time.
        #[derive(Clone, Default)]
        pub struct SlotRecords {
            $(pub(crate) $subject: <$type as SlotSubject>::Slots,)*
        }

        impl SlotRecords {
            /// Its hash covers the tables, and its size the indexes too.
            pub fn summary(&self) -> Summary {
                Summary::default() $(+ <$type>::summary_of_slots(&self.$subject))*
            }

            /// The edits that turn `older` into these records. Only what has changed between the two is visited.
            pub(crate) fn edits_since(&self, older: &Self) -> RecordEdits {
                let mut tables = Vec::new();
                $(<$type>::add_edits(&older.$subject, &self.$subject, &mut tables);)*
                Box::new(tables.into_iter().flatten())
            }

            pub(crate) fn apply(&mut self, edit: &RecordEdit) -> Result<(), &'static str> {
                $(if let Some(result) = <$type>::apply_edit(&mut self.$subject, edit) {
                    return result;
                })*
                Err("table of an edit")
            }
        }

        impl State {
            /// The records of one slot or of all, without their indexes.
            pub(crate) fn slot_summary(&self, slot: Option<Slot>) -> Summary {
                Summary::default() $(+ self.$subject.slot_tables_summary(slot))*
            }

            fn slot_indexes_bytes(&self, slot: Option<Slot>) -> usize {
                0 $(+ self.$subject.slot_indexes_bytes(slot))*
            }

            /// The slots that are not empty.
            pub fn used_slots(&self) -> SlotSet {
                let mut slots = SlotSet::new();
                $(self.$subject.add_used_slots(&mut slots);)*
                slots
            }

            /// Copies slots, in constant time for each.
            pub fn slot_records(&self, slots: &SlotSet) -> SlotRecords {
                let mut records = SlotRecords::default();
                for slot in slots {
                    $(self.$subject.copy_slot(*slot, &mut records.$subject);)*
                }
                records
            }

            /// Exchanges a slot with that of `records`. The caller corrects what relates the slot to others.
            pub(crate) fn swap_slot(&mut self, slot: Slot, records: &mut SlotRecords) {
                $(self.$subject.swap_slot(slot, &mut records.$subject);)*
            }
        }
    };
}

pub(crate) use subjects;
