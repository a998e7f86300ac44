//! Encodes the records of tables as [`Field`]s.

use super::by_slot::{BySlot, SlotKey};
use super::record::{Reader, Sink, StateRecord};
pub use mooseng_core::codec::Field;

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

impl<R: StateRecord<Key: SlotKey>> BySlot<crate::StateTable<R>> {
    pub(crate) fn keyed(&self, key: R::Key) -> Option<Keyed<R>> {
        self.get(&key).cloned().map(|record| Keyed { key, record })
    }
}

/// Implements [`StateRecord`] as the key, followed by the record. The decoder refuses a pair that fails the condition.
macro_rules! keyed_records {
    ($($number:literal => $record:ty: $key:ty $(where $check:expr)?,)*) => {$(
        impl $crate::StateRecord for $record {
            type Key = $key;
            const TABLE: u8 = $number;

            fn put<S: $crate::Sink>(&self, key: &$key, sink: &mut S) {
                $crate::Field::write(key, sink);
                $crate::Field::write(self, sink);
            }

            fn take(reader: &mut $crate::Reader<'_>) -> Result<($key, Self), &'static str> {
                let pair = ($crate::Field::read(reader)?, $crate::Field::read(reader)?);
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

pub(crate) use keyed_records;
