//! Encodes the records of tables as [`Field`]s.

use super::by_slot::{BySlot, SlotKey};
use super::record::{Reader, Sink, StateRecord};
use super::table::StateTable;
use mooseng_core::class::{ClassDefinition, ClassId};
pub use mooseng_core::codec::Field;
use mooseng_core::id::{InodeId, SliceId, Slot};
use mooseng_core::key::WrappedKey;
use mooseng_core::namespace::{Acl, AclKind, Quota};
use mooseng_core::slot_table::Ownership;

/// A record of a table with its key, outside that table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Keyed<R: StateRecord> {
    pub key: R::Key,
    pub record: R,
}

impl<R: StateRecord> Field for Keyed<R> {
    fn write<S: Sink>(&self, sink: &mut S) {
        self.record.put(&self.key, sink);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        R::take(reader).map(|(key, record)| Self { key, record })
    }
}

impl<R: StateRecord<Key: SlotKey>> BySlot<StateTable<R>> {
    pub fn keyed(&self, key: R::Key) -> Option<Keyed<R>> {
        self.get(&key).cloned().map(|record| Keyed { key, record })
    }
}

/// Implements [`StateRecord`] as the key, followed by the record. The decoder refuses a pair that fails the condition.
#[macro_export]
macro_rules! keyed_records {
    ($($number:literal => $record:ty: $key:ty $(where $check:expr)?,)*) => {$(
        impl $crate::record::StateRecord for $record {
            type Key = $key;
            const TABLE: u8 = $number;

            fn put<S: $crate::record::Sink>(&self, key: &$key, sink: &mut S) {
                $crate::field::Field::write(key, sink);
                $crate::field::Field::write(self, sink);
            }

            fn take(reader: &mut $crate::record::Reader<'_>) -> Result<($key, Self), &'static str> {
                let pair = ($crate::field::Field::read(reader)?, $crate::field::Field::read(reader)?);
                $(
                    let is_valid: fn(&$key, &Self) -> bool = $check;
                    if !is_valid(&pair.0, &pair.1) {
                        return Err(stringify!($record));
                    }
                )?
                Ok(pair)
            }
        }
    )*};
}

// `core` defines these types, so only the crate of the trait can give them a table.
keyed_records! {
    23 => WrappedKey: SliceId,
    24 => ClassDefinition: ClassId,
    100 => Acl: (InodeId, AclKind),
    108 => Quota: InodeId,
    130 => Ownership: Slot,
}
