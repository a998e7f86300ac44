//! One encoding for the values that groups exchange. They appear in images, log entries and messages alike.

use super::by_slot::{BySlot, SlotKey};
use super::record::{Reader, Sink, StateRecord};
use crate::data::slice::{take_class, take_digest, take_slice};
use crate::namespace::inode::take_id;
use bytes::Bytes;
use mooseng_core::class::StorageClass;
use mooseng_core::cross_checksum::SliceDigest;
use mooseng_core::id::{GroupId, InodeId, ServerId, SessionId, SliceId, Slot};
use mooseng_core::namespace::{FileExtent, Name};
use mooseng_core::time::{Stamp, WallTime};
use std::collections::{BTreeMap, BTreeSet};

/// A value that takes at least one byte, so the input bounds the length of a list.
pub trait Field: Sized {
    fn write<S: Sink>(&self, sink: &mut S);

    /// Decodes untrusted bytes. The error names the invalid field.
    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str>;

    fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::<u8>::new();
        self.write(&mut bytes);
        bytes.into()
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self, &'static str> {
        let mut reader = Reader::new(bytes);
        let value = Self::read(&mut reader)?;
        if reader.is_empty() { Ok(value) } else { Err("length") }
    }
}

/// Implements [`Field`] for a struct as its fields in order, or for an enum as a tag and the variant's fields.
#[macro_export]
macro_rules! fields {
    (struct $name:ty { $($field:tt),* }) => {
        impl $crate::Field for $name {
            fn write<S: $crate::Sink>(&self, sink: &mut S) {
                $($crate::Field::write(&self.$field, sink);)*
            }

            fn read(reader: &mut $crate::Reader<'_>) -> Result<Self, &'static str> {
                Ok(Self { $($field: $crate::Field::read(reader)?),* })
            }
        }
    };
    (enum $name:ty { $($tag:literal => $variant:ident $(($inner:ident))? $({ $($field:ident),* })?,)* }) => {
        impl $crate::Field for $name {
            fn write<S: $crate::Sink>(&self, sink: &mut S) {
                match self {
                    $(Self::$variant $(($inner))? $({ $($field),* })? => {
                        sink.u8($tag);
                        $($crate::Field::write($inner, sink);)?
                        $($($crate::Field::write($field, sink);)*)?
                    })*
                }
            }

            fn read(reader: &mut $crate::Reader<'_>) -> Result<Self, &'static str> {
                match reader.u8(stringify!($name))? {
                    $($tag => {
                        $(let $inner = $crate::Field::read(reader)?;)?
                        $($(let $field = $crate::Field::read(reader)?;)*)?
                        Ok(Self::$variant $(($inner))? $({ $($field),* })?)
                    })*
                    _ => Err(stringify!($name)),
                }
            }
        }
    };
}

/// Implements [`Field`] with one expression for each direction.
macro_rules! plain {
    ($($name:ty: |$value:ident, $sink:ident| $write:expr, |$reader:ident| $read:expr;)*) => {$(
        impl Field for $name {
            fn write<S: Sink>(&self, $sink: &mut S) {
                let $value = self;
                $write
            }

            fn read($reader: &mut Reader<'_>) -> Result<Self, &'static str> {
                $read
            }
        }
    )*};
}

plain! {
    bool: |value, sink| sink.u8(u8::from(*value)), |reader| reader.u8("flag").map(|byte| byte != 0);
    u8: |value, sink| sink.u8(*value), |reader| reader.u8("number");
    u16: |value, sink| sink.u16(*value), |reader| reader.u16("number");
    u32: |value, sink| sink.u32(*value), |reader| reader.u32("number");
    u64: |value, sink| sink.u64(*value), |reader| reader.u64("number");
    i32: |value, sink| sink.u32(value.cast_unsigned()), |reader| reader.u32("number").map(u32::cast_signed);
    u128: |value, sink| [*value, *value >> 64].into_iter().for_each(|half| sink.u64(half as u64)),
        |reader| reader.u128("hash");
    Bytes: |bytes, sink| sink.long(bytes), |reader| reader.long("bytes").map(Bytes::copy_from_slice);
    Slot: |slot, sink| sink.u16(slot.get()), |reader| Slot::new(reader.u16("slot")?).ok_or("slot");
    GroupId: |id, sink| sink.u64(id.0), |reader| reader.u64("group").map(GroupId);
    ServerId: |id, sink| sink.u64(id.0), |reader| reader.u64("server").map(ServerId);
    SessionId: |id, sink| sink.u64(id.0), |reader| reader.count("session").map(SessionId);
    InodeId: |id, sink| sink.u64(id.raw()), |reader| take_id(reader, "inode id");
    SliceId: |id, sink| sink.u64(id.raw()), |reader| take_slice(reader);
    StorageClass: |class, sink| sink.u32(class.to_raw()), |reader| take_class(reader);
    SliceDigest: |digest, sink| sink.bytes(&digest.0), |reader| take_digest(reader);
    Stamp: |stamp, sink| sink.u64(stamp.0), |reader| reader.u64("stamp").map(Stamp);
    WallTime: |time, sink| sink.u64(time.0.cast_unsigned()),
        |reader| reader.u64("time").map(|nanos| WallTime(nanos.cast_signed()));
    Name: |name, sink| sink.bytes(name.as_bytes()),
        |reader| Name::new(reader.bytes("name")?.to_vec()).map_err(|_| "name");
    [u8; 16]: |nonce, sink| sink.bytes(nonce), |reader| reader.bytes("nonce")?.try_into().map_err(|_| "nonce");
}

/// The value of an index that is a set. It takes no byte, so no list may consist of it.
impl Field for () {
    fn write<S: Sink>(&self, _: &mut S) {}

    fn read(_: &mut Reader<'_>) -> Result<Self, &'static str> {
        Ok(())
    }
}

fields!(struct FileExtent { offset, length, slice, slice_offset });

impl<T: Field> Field for Option<T> {
    fn write<S: Sink>(&self, sink: &mut S) {
        self.is_some().write(sink);
        self.iter().for_each(|value| value.write(sink));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        bool::read(reader)?.then(|| T::read(reader)).transpose()
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn write<S: Sink>(&self, sink: &mut S) {
        self.0.write(sink);
        self.1.write(sink);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        Ok((A::read(reader)?, B::read(reader)?))
    }
}

impl<T: Field> Field for Box<T> {
    fn write<S: Sink>(&self, sink: &mut S) {
        T::write(self, sink);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        T::read(reader).map(Self::new)
    }
}

impl<T: Field> Field for Vec<T> {
    fn write<S: Sink>(&self, sink: &mut S) {
        sink.u32(self.len() as u32);
        self.iter().for_each(|value| value.write(sink));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        (0..reader.u32("count")?).map(|_| T::read(reader)).collect()
    }
}

impl<T: Field + Ord> Field for BTreeSet<T> {
    fn write<S: Sink>(&self, sink: &mut S) {
        sink.u32(self.len() as u32);
        self.iter().for_each(|value| value.write(sink));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        Vec::read(reader).map(Self::from_iter)
    }
}

impl<K: Field + Ord, V: Field> Field for BTreeMap<K, V> {
    fn write<S: Sink>(&self, sink: &mut S) {
        sink.u32(self.len() as u32);
        for (key, value) in self {
            key.write(sink);
            value.write(sink);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        (0..reader.u32("count")?).map(|_| Ok((K::read(reader)?, V::read(reader)?))).collect()
    }
}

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

impl<R: StateRecord> crate::StateTable<R> {
    pub(crate) fn keyed(&self, key: R::Key) -> Option<Keyed<R>> {
        self.get(&key).cloned().map(|record| Keyed { key, record })
    }
}

impl<R: StateRecord<Key: SlotKey>> BySlot<crate::StateTable<R>> {
    pub(crate) fn keyed(&self, key: R::Key) -> Option<Keyed<R>> {
        self.get(&key).cloned().map(|record| Keyed { key, record })
    }

    pub(crate) fn insert_keyed(&mut self, keyed: &Keyed<R>) {
        self.insert(keyed.key.clone(), keyed.record.clone());
    }
}

/// Implements [`StateRecord`] as the key, followed by the record.
macro_rules! keyed_records {
    ($($number:literal => $record:ty: $key:ty,)*) => {$(
        impl $crate::StateRecord for $record {
            type Key = $key;
            const TABLE: u8 = $number;

            fn put<S: $crate::Sink>(&self, key: &$key, sink: &mut S) {
                $crate::Field::write(key, sink);
                $crate::Field::write(self, sink);
            }

            fn take(reader: &mut $crate::Reader<'_>) -> Result<($key, Self), &'static str> {
                Ok(($crate::Field::read(reader)?, $crate::Field::read(reader)?))
            }
        }
    )*};
}

pub(crate) use keyed_records;
