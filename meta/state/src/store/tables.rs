//! What hashes and images need of each kind of table.

use super::by_slot::{BySlot, SlotKey};
use super::summary::Summary;
use super::tracked::Tracked;
use crate::data::extent_table::ExtentTable;
use crate::{ExtentKey, ExtentRecord, LockRecord, LockTable, SmallTable, State, StateRecord, StateTable};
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
    fn visit<S: 'static, T: Table>(&mut self, subject: fn(&State) -> &S, table: fn(&S) -> &T);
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

map_table!(SmallTable<R>);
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
