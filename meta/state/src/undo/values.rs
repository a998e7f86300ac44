//! Saved values: the entries, extended attributes, ACLs, link targets and further names that changes have replaced.

use super::UndoKey;
use crate::quota::names::FurtherNames;
use crate::{
    EntryKey, EntryRecord, Field, Reader, Sink, State, StateRecord, SymlinkTarget, Undo, Xattr, XattrKey,
    fields,
};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Acl, AclKind};
use mooseng_core::{plant, probe};
use mooseng_meta_store::by_slot::SlotKey;
use mooseng_meta_store::keyed_records;
use mooseng_meta_store::tracked::{OldValues, Tracked};
use std::collections::BTreeMap;

/// Names a value of an inode. The keys of each table keep their order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum ValueKey {
    Entry(u64),
    Xattr(Encoded),
    Acl { is_default: bool },
    Target,
    FurtherNames(InodeId),
}

/// A record of a live table with its key, as an image has it. `None` means that it was absent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct SavedValue(Option<Encoded>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Encoded(Box<[u8]>);

impl Field for Encoded {
    fn write<S: Sink>(&self, sink: &mut S) {
        sink.long(&self.0);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        reader.long("saved value").map(|bytes| Self(bytes.into()))
    }
}

fields!(closed enum ValueKey {
    1 => Entry(cookie),
    2 => Xattr(name),
    3 => Acl { is_default },
    4 => Target,
    5 => FurtherNames(directory),
});
fields!(struct SavedValue { 0 });
keyed_records! { 219 => SavedValue: (UndoKey, ValueKey), }

/// A record that belongs to an inode, and that snapshots show.
pub(super) trait Value: StateRecord<Key: SlotKey> + PartialEq + 'static {
    fn table(state: &State) -> &Tracked<Self>;
    fn split(key: &Self::Key) -> (InodeId, ValueKey);
}

macro_rules! values {
    ($($record:ty: $subject:ident.$table:ident, |$key:ident: $key_type:ty| $split:expr;)*) => {$(
        impl Value for $record {
            fn table(state: &State) -> &Tracked<Self> {
                state.$subject.$table()
            }

            fn split($key: &$key_type) -> (InodeId, ValueKey) {
                $split
            }
        }
    )*};
}

values! {
    EntryRecord: namespace.entries, |key: EntryKey| (key.directory, ValueKey::Entry(key.cookie));
    Xattr: namespace.xattrs, |key: XattrKey| (key.inode, ValueKey::Xattr(Encoded(key.name().into())));
    Acl: namespace.acls, |key: (InodeId, AclKind)| (key.0, ValueKey::Acl { is_default: key.1 == AclKind::Default });
    SymlinkTarget: namespace.targets, |key: InodeId| (*key, ValueKey::Target);
    FurtherNames: quotas.further_names, |key: (InodeId, InodeId)| (key.0, ValueKey::FurtherNames(key.1));
}

impl ValueKey {
    pub(super) const FIRST: Self = Self::Entry(0);
}

impl SavedValue {
    fn of<R: Value>(key: &R::Key, record: Option<&R>) -> Self {
        Self(record.map(|record| {
            let mut bytes = Vec::<u8>::new();
            record.put(key, &mut bytes);
            Encoded(bytes.into())
        }))
    }

    fn decode<R: Value>(&self) -> Option<(R::Key, R)> {
        R::take(&mut Reader::new(&self.0.as_ref()?.0)).ok()
    }

    /// Is it absent, or a valid record with this key?
    pub(super) fn fits(&self, inode: InodeId, key: &ValueKey) -> bool {
        let own = match key {
            ValueKey::Entry(_) => self.own_key::<EntryRecord>(),
            ValueKey::Xattr(_) => self.own_key::<Xattr>(),
            ValueKey::Acl { .. } => self.own_key::<Acl>(),
            ValueKey::Target => self.own_key::<SymlinkTarget>(),
            ValueKey::FurtherNames(_) => self.own_key::<FurtherNames>(),
        };
        self.0.is_none() || own == Some((inode, key.clone()))
    }

    fn own_key<R: Value>(&self) -> Option<(InodeId, ValueKey)> {
        self.decode::<R>().map(|(key, _)| R::split(&key))
    }
}

impl Undo {
    /// Moves one value out of a dropped record. Returns false if it has none.
    pub(super) fn merge_value(&mut self, dropped: UndoKey, target: Option<UndoKey>) -> bool {
        let first = self.saved_values.first_from(&(dropped, ValueKey::FIRST));
        let Some(((_, key), value)) = first.filter(|((of, _), _)| *of == dropped) else { return false };
        let (key, value) = (key.clone(), value.clone());
        self.saved_values.remove(&(dropped, key.clone()));
        if let Some(target) = target {
            let older = self.chain_from(dropped).map(|(older, _)| older);
            let older = Vec::from_iter(older.take_while(|older| older.until >= target.until));
            if plant!("undo-merge-overwrites", self.saved_value(&older, &key).is_none(), true) {
                probe!("a saved value moves to an older record");
                self.saved_values.insert((target, key), value);
            }
        }
        true
    }

    fn saved_value(&self, layers: &[UndoKey], key: &ValueKey) -> Option<&SavedValue> {
        layers.iter().find_map(|layer| self.saved_values.get(&(*layer, key.clone())))
    }
}

impl State {
    pub(super) fn save_values<R: Value>(&mut self, old_values: &OldValues<R>) {
        for (key, old) in old_values.iter() {
            let (inode, value_key) = R::split(key);
            if old.as_ref() == R::table(self).get(key) {
                continue;
            }
            let Some(target) = self.open_undo_record(inode) else { continue };
            let layers = self.undo.layers(inode, target.until);
            let Some(saved) = self.undo.saved_value(&layers, &value_key) else {
                self.undo.saved_values.insert((target, value_key), SavedValue::of(key, old.as_ref()));
                continue;
            };
            // So a temporary name leaves nothing behind.
            if layers.len() == 1 && *saved == SavedValue::of(key, R::table(self).get(key)) {
                probe!("a saved value is live again");
                self.undo.saved_values.remove(&(target, value_key));
            }
        }
    }

    pub(super) fn value_in<R: Value>(&self, layers: &[UndoKey], key: &R::Key) -> Option<R> {
        match self.undo.saved_value(layers, &R::split(key).1) {
            Some(saved) => saved.decode::<R>().map(|(_, record)| record),
            None => R::table(self).get(key).cloned(),
        }
    }

    /// The inode's values of one table from `first` on. It also lists the absent ones, so that callers can bound their work.
    pub(super) fn values_in<'a, R: Value>(
        &'a self,
        layers: &[UndoKey],
        first: R::Key,
    ) -> impl Iterator<Item = (ValueKey, Option<(R::Key, R)>)> + use<'a, R> {
        let (inode, first_key) = R::split(&first);
        let kind = std::mem::discriminant(&first_key);
        let mut walks = Vec::from_iter(layers.iter().map(|&layer| {
            let values = self.undo.saved_values.iter_from(&(layer, first_key.clone()));
            values.take_while(move |((of, key), _)| *of == layer && std::mem::discriminant(key) == kind)
        }));
        let mut advance =
            move |layer: usize| walks[layer].next().map(|((_, key), value)| ((key, layer), value));
        // The next value of each layer. Of equal keys, the oldest layer's comes first.
        let mut heads: BTreeMap<(&ValueKey, usize), &SavedValue> =
            (0..layers.len()).filter_map(&mut advance).collect();
        let live = R::table(self).iter_from(&first).map(|(key, record)| (R::split(key), key, record));
        let mut live = live.take_while(move |((of, _), ..)| *of == inode).peekable();
        std::iter::from_fn(move || {
            let saved = heads.first_key_value().map(|((key, _), value)| (*key, *value));
            let is_unsaved = |own: &ValueKey| saved.is_none_or(|(key, _)| own < key);
            if let Some(((_, own), key, record)) = live.next_if(|((_, own), ..)| is_unsaved(own)) {
                return Some((own, Some((key.clone(), record.clone()))));
            }
            let (key, value) = saved?;
            live.next_if(|((_, own), ..)| own == key);
            while let Some(head) = heads.first_entry().filter(|head| head.key().0 == key) {
                let ((_, layer), _) = head.remove_entry();
                heads.extend(advance(layer));
            }
            Some((key.clone(), value.decode::<R>()))
        })
    }
}
