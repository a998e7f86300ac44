//! The edits that turn one version of a table or an index into another. Unlike images, they include derived values.

use super::by_slot::{BySlot, Partition, SlotKey, SlotSet};
use super::record::{Reader, StateRecord};
use super::table::StateTable;
use super::tree::Tree;
use bytes::Bytes;
use mooseng_core::codec::Field;
use mooseng_core::fields;
use mooseng_core::id::Slot;

/// Adds, replaces or removes one record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordEdit {
    /// The number of the table or index.
    pub table: u8,
    pub slot: Slot,
    pub is_removal: bool,
    record: Bytes,
}

fields!(closed struct RecordEdit { table, slot, is_removal, record });

/// Computes each edit on demand, from clones of the two versions.
pub type RecordEdits = Box<dyn Iterator<Item = RecordEdit> + Send + Sync>;

/// A partition that can be sent to another group.
pub trait Editable: Partition + Send + Sync + 'static {
    type Key: Ord + Send + Sync;

    /// The encoded records in order. Leaves out those whose memory `other` shares.
    fn encode_unshared(self, other: Self) -> impl Iterator<Item = (Self::Key, Vec<u8>)> + Send + Sync;

    fn apply(&mut self, edit: &RecordEdit) -> Result<(), &'static str>;
}

pub fn edits<T: Editable>(table: u8, old: BySlot<T>, new: BySlot<T>) -> RecordEdits {
    let slots = SlotSet::from_iter(old.partitions().chain(new.partitions()).map(|(slot, _)| slot));
    Box::new(
        slots.into_iter().flat_map(move |slot| compare(table, slot, old.clone_of(slot), new.clone_of(slot))),
    )
}

fn compare<T: Editable>(
    table: u8,
    slot: Slot,
    old: T,
    new: T,
) -> impl Iterator<Item = RecordEdit> + Send + Sync {
    let mut before = old.clone().encode_unshared(new.clone()).peekable();
    let mut after = new.encode_unshared(old).peekable();
    std::iter::from_fn(move || {
        loop {
            if let Some((_, record)) =
                before.next_if(|(key, _)| after.peek().is_none_or(|(next, _)| key < next))
            {
                return Some(RecordEdit { table, slot, is_removal: true, record: record.into() });
            }
            let (key, record) = after.next()?;
            if before.next_if(|(other, _)| *other == key).is_none_or(|(_, replaced)| replaced != record) {
                return Some(RecordEdit { table, slot, is_removal: false, record: record.into() });
            }
        }
    })
}

pub fn encode<R: StateRecord>(key: R::Key, record: &R) -> (R::Key, Vec<u8>) {
    let mut bytes = Vec::with_capacity(size_of::<(R::Key, R)>() * 2);
    record.put(&key, &mut bytes);
    record.put_derived(&mut bytes);
    (key, bytes)
}

impl RecordEdit {
    pub fn decode<R: StateRecord<Key: SlotKey>>(&self) -> Result<(R::Key, R), &'static str> {
        let mut reader = Reader::new(&self.record);
        let (key, mut record) = R::take(&mut reader)?;
        record.take_derived(&mut reader)?;
        if key.slot() == self.slot && reader.is_empty() { Ok((key, record)) } else { Err("record of a slot") }
    }
}

impl<R: StateRecord<Key: SlotKey + Send + Sync> + Send + Sync + 'static> Editable for StateTable<R> {
    type Key = R::Key;

    fn encode_unshared(self, other: Self) -> impl Iterator<Item = (R::Key, Vec<u8>)> + Send + Sync {
        self.into_tree().unshared(other.into_tree()).map(|(key, record)| encode(key, &record))
    }

    fn apply(&mut self, edit: &RecordEdit) -> Result<(), &'static str> {
        let (key, record) = edit.decode::<R>()?;
        _ = if edit.is_removal { self.remove(&key) } else { self.insert(key, record) };
        Ok(())
    }
}

impl<K, V> Editable for Tree<K, V>
where
    K: Field + Ord + Clone + Send + Sync + 'static,
    V: Field + Clone + Send + Sync + 'static,
{
    type Key = K;

    fn encode_unshared(self, other: Self) -> impl Iterator<Item = (K, Vec<u8>)> + Send + Sync {
        self.unshared(other).map(|pair| {
            let mut bytes = Vec::new();
            pair.write(&mut bytes);
            (pair.0, bytes)
        })
    }

    fn apply(&mut self, edit: &RecordEdit) -> Result<(), &'static str> {
        let (key, value) = <(K, V)>::from_bytes(&edit.record)?;
        _ = if edit.is_removal { self.remove(&key) } else { self.insert(key, value) };
        Ok(())
    }
}
