//! Generates [`State`] from one list of its tables, with all code that must cover every table.

use super::by_slot::{BySlot, SlotKey};
use super::summary::Summary;
use super::tracked::Tracked;
use crate::data::extent_table::ExtentTable;
use crate::{ExtentKey, ExtentRecord, LockRecord, LockTable, State, StateRecord, StateTable};
use std::borrow::Borrow;

pub(crate) type KeyOf<T> = <<T as Table>::Record as StateRecord>::Key;

/// The records of one type, as hashes and images see them.
pub(crate) trait Table: 'static {
    type Record: StateRecord<Key: Send + Sync> + 'static;

    /// The sum of the records' hashes.
    fn hash(&self) -> u128;

    fn hash_from_scratch(&self) -> u128 {
        let each = self
            .records(None)
            .map(|(key, record)| Summary::of::<Self::Record>(key.borrow(), record.borrow()));
        each.sum::<Summary>().hash
    }

    /// The records from `key` on, in order. `None` starts at the first one.
    fn records(
        &self,
        key: Option<KeyOf<Self>>,
    ) -> impl Iterator<Item = (impl Borrow<KeyOf<Self>>, impl Borrow<Self::Record>)>;

    /// Adds a record of an image. Returns whether its key is new.
    fn restore(&mut self, key: KeyOf<Self>, record: Self::Record) -> bool;
}

/// Receives an accessor for each table.
pub(crate) trait TableVisitor {
    fn visit<T: Table>(&mut self, table: fn(&State) -> &T);
}

/// Implements [`Table`] for a map of records `R`, whose keys may need a further bound.
macro_rules! map_table {
    ($table:ty $(, $bound:ident)?) => {
        impl<R: StateRecord<Key: $($bound +)? Send + Sync> + 'static> Table for $table {
            type Record = R;

            fn hash(&self) -> u128 {
                self.sum()
            }

            fn records(&self, key: Option<R::Key>) -> impl Iterator<Item = (impl Borrow<R::Key>, impl Borrow<R>)> {
                self.iter_starting(key.as_ref())
            }

            fn restore(&mut self, key: R::Key, record: R) -> bool {
                self.insert(key, record).is_none()
            }
        }
    };
}

map_table!(StateTable<R>);
map_table!(Tracked<R>, SlotKey);
map_table!(BySlot<StateTable<R>>, SlotKey);

impl Table for ExtentTable {
    type Record = ExtentRecord;

    fn hash(&self) -> u128 {
        self.summary().hash
    }

    fn records(
        &self,
        key: Option<ExtentKey>,
    ) -> impl Iterator<Item = (impl Borrow<ExtentKey>, impl Borrow<ExtentRecord>)> {
        key.map_or_else(|| self.iter(), |key| self.iter_from(&key))
    }

    fn restore(&mut self, key: ExtentKey, record: ExtentRecord) -> bool {
        self.insert(key, record).is_none()
    }
}

impl Table for LockTable {
    type Record = LockRecord;

    fn hash(&self) -> u128 {
        self.table().sum()
    }

    fn records(
        &self,
        key: Option<KeyOf<Self>>,
    ) -> impl Iterator<Item = (impl Borrow<KeyOf<Self>>, impl Borrow<LockRecord>)> {
        self.table().iter_starting(key.as_ref())
    }

    fn restore(&mut self, key: KeyOf<Self>, record: LockRecord) -> bool {
        self.insert(key, record)
    }
}

macro_rules! state {
    (
        slot_tables { $($(#[$table_doc:meta])* $table_vis:vis $table:ident: $table_type:ty,)* }
        slot_indexes { $($(#[$index_doc:meta])* $index_vis:vis $index:ident: $index_type:ty,)* }
        nested_indexes { $($nested:tt)* }
        tables { $($tables:tt)* }
        indexes { $($indexes:tt)* }
    ) => {
        tables::state! {
            tables { $($(#[$table_doc])* $table_vis $table: $table_type,)* $($tables)* }
            indexes { $($(#[$index_doc])* $index_vis $index: $index_type,)* $($indexes)* }
        }

        slot_records! {
            tables { $($table: $table_type,)* }
            indexes { $($index: $index_type,)* $($nested)* }
        }
    };
    (
        tables { $($(#[$table_doc:meta])* $table_vis:vis $table:ident: $table_type:ty,)* }
        indexes { $($(#[$index_doc:meta])* $index_vis:vis $index:ident: $index_type:ty,)* }
    ) => {
        /// A shard's replicated state, without Raft's own state.
        #[derive(Clone)]
        pub struct State {
            pub(crate) config: StateConfig,
            pub scalars: Scalars,
            $($(#[$table_doc])* $table_vis $table: $table_type,)*
            $($(#[$index_doc])* $index_vis $index: $index_type,)*
            /// The slots that are arriving. No request can read them. Their [`Arrival`] has their hash.
            pub(crate) staged: Arc<SlotRecords>,
            /// How many extents the command that is being applied may still delete: neither hashed nor in an
            /// image.
            pub(crate) deletable: u32,
            /// The leader's wall time in that command. Unlike the stamp, it recovers from a clock that was ahead.
            pub(crate) command_time: WallTime,
            /// The change that is being applied must wait for an allowance. `None` between commands.
            pub(crate) shortage: Option<Shortage>,
            /// The log index of the last `EndBackups`: neither hashed nor in an image.
            pub(crate) backups_ended_at: u64,
            /// What the last command has made or merged: neither hashed nor in an image.
            pub(crate) last_changes: Option<Arc<Vec<(VolumeId, Change)>>>,
            /// The same for a batch of local changes.
            pub(crate) last_batch: Option<Arc<[AppliedChange]>>,
            /// `None` unless a change feed reads them.
            pub(crate) deltas: Option<Vec<crate::deltas::Delta>>,
            /// Credit pays for the change that is being applied, so no limit on space refuses it.
            pub(crate) is_prepaid: bool,
            /// That change is late, and no quota of an owner refuses it.
            pub(crate) spares_owners: bool,
            /// The last field, so that a copy of the state drops it after its tables.
            pub(crate) disposal: Disposal,
        }

        const _: () = tables::assert_distinct(&[$(<$table_type as Table>::Record::TABLE),*]);

        impl State {
            /// A state without even a root directory, to restore an image into.
            pub(crate) fn empty(config: StateConfig, scalars: Scalars) -> Self {
                Self {
                    config,
                    scalars,
                    $($table: Default::default(),)*
                    $($index: Default::default(),)*
                    staged: Arc::default(),
                    deletable: u32::MAX,
                    command_time: WallTime::default(),
                    shortage: None,
                    backups_ended_at: 0,
                    last_changes: None,
                    last_batch: None,
                    deltas: None,
                    is_prepaid: false,
                    spares_owners: false,
                    disposal: Disposal::default(),
                }
            }

            /// Memory used by the tables in bytes, without long names, which are allocated separately.
            pub fn footprint(&self) -> usize {
                0 $(+ self.$table.footprint())* $(+ self.$index.footprint())*
            }

            /// The hash of all records. An entry that changes none of them leaves it as it is.
            pub fn tables_sum(&self) -> u128 {
                0_u128 $(.wrapping_add(Table::hash(&self.$table)))*
            }

            fn tables_sum_from_scratch(&self) -> u128 {
                0_u128 $(.wrapping_add(Table::hash_from_scratch(&self.$table)))*
            }

            /// Checks the structure of each table and index.
            pub(crate) fn check_tables(&self) -> Result<(), String> {
                $(self.$table.check()?;)*
                $(self.$index.check()?;)*
                Ok(())
            }

            pub(crate) fn visit_tables(visitor: &mut impl TableVisitor) {
                $(visitor.visit(|state| &state.$table);)*
            }

            /// Decodes a record of the table `number` and adds it. Returns whether its key is new.
            pub(crate) fn restore_record(
                &mut self,
                number: u8,
                reader: &mut Reader<'_>,
            ) -> Result<bool, &'static str> {
                $(if number == <$table_type as Table>::Record::TABLE {
                    let (key, record) = <$table_type as Table>::Record::take(reader)?;
                    return Ok(self.$table.restore(key, record));
                })*
                Err("table")
            }
        }
    };
}

pub(crate) use state;

/// Fails the build if two tables have the same number.
pub(crate) const fn assert_distinct(numbers: &[u8]) {
    let (mut is_used, mut at) = ([false; 256], 0);
    while at < numbers.len() {
        assert!(!is_used[numbers[at] as usize], "two tables have the same number");
        is_used[numbers[at] as usize] = true;
        at += 1;
    }
}
