//! What hashes and images need of each kind of table.

use crate::data::extent_table::ExtentTable;
use crate::namespace::inode_table::InodeTable;
use crate::{ExtentRecord, Inode, LockRecord, LockTable, SmallTable, State, StateRecord, StateTable};
use mooseng_meta_store::by_slot::{BySlot, SlotKey};
use mooseng_meta_store::summary::Summary;
use mooseng_meta_store::tracked::Tracked;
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

/// Implements [`Table`] for a map of records. A generic one names the bound of its records `R`.
macro_rules! map_table {
    ($table:ty => $record:ty $(where R: $bound:path)?) => {
        impl$(<R: $bound + 'static>)? Table for $table {
            type Record = $record;

            fn hash(&self) -> u128 {
                self.sum()
            }

            fn records(
                &self,
                key: Option<KeyOf<Self>>,
            ) -> impl Iterator<Item = (impl Borrow<KeyOf<Self>>, impl Borrow<$record>)> {
                self.iter_starting(key.as_ref())
            }

            fn restore(&mut self, key: KeyOf<Self>, record: $record) -> bool {
                self.insert(key, record).is_none()
            }
        }
    };
}

map_table!(SmallTable<R> => R where R: StateRecord<Key: Send + Sync>);
map_table!(StateTable<R> => R where R: StateRecord<Key: Send + Sync>);
map_table!(Tracked<R> => R where R: StateRecord<Key: SlotKey + Send + Sync>);
map_table!(BySlot<StateTable<R>> => R where R: StateRecord<Key: SlotKey + Send + Sync>);
map_table!(InodeTable => Inode);
map_table!(ExtentTable => ExtentRecord);
map_table!(LockTable => LockRecord);
