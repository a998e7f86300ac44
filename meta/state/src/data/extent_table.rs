//! The extents of all files, packed so that a file can have one extent per page. Knows nothing of cuts or slices.
//!
//! Packing concerns memory only. Hashes and images contain single extents, so replicas may pack differently.

mod pack;

#[cfg(test)]
mod tests;

use crate::{ExtentKey, ExtentRecord};
use mooseng_core::id::{InodeId, SliceId, Slot};
use mooseng_core::visits;
use mooseng_meta_store::by_slot::{BySlot, Partition, Partitioned, SlotWalk};
use mooseng_meta_store::edits::{self, Editable, RecordEdit};
use mooseng_meta_store::summary::Summary;
use mooseng_meta_store::tree::{Tree, Walk};
use pack::{Key, Pack, Row, join, key_of};
use std::ops::Deref;
use std::sync::Arc;

/// Max extents of a pack in a large slot.
const PACK_MAX: usize = 128;
/// Max extents of a pack in a small slot. Memory does not matter there, and small tests split and merge packs.
const PACK_MAX_SMALL: usize = 4;

pub(crate) type Extents<'a> = SlotWalk<'a, SlotExtents, PackWalk<'a>>;

#[derive(Clone, Default)]
pub(crate) struct ExtentTable(BySlot<SlotExtents>);

impl Deref for ExtentTable {
    type Target = BySlot<SlotExtents>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Partitioned for ExtentTable {
    type Partition = SlotExtents;

    fn by_slot(&self) -> &BySlot<SlotExtents> {
        &self.0
    }

    fn replace(&mut self, slot: Slot, extents: SlotExtents) -> SlotExtents {
        self.0.replace(slot, extents)
    }
}

impl ExtentTable {
    pub(crate) fn iter(&self) -> Extents<'_> {
        self.walk(Slot::default(), SlotExtents::iter, SlotExtents::iter)
    }

    pub(crate) fn iter_from(&self, key: &ExtentKey) -> Extents<'_> {
        self.walk(key.inode.slot(), |extents| extents.iter_from(key), SlotExtents::iter)
    }

    pub(crate) fn iter_starting(&self, key: Option<&ExtentKey>) -> Extents<'_> {
        key.map_or_else(|| self.iter(), |key| self.iter_from(key))
    }

    pub(crate) fn length_between(&self, inode: InodeId, first: u64, last: u64) -> u64 {
        self.partition(inode.slot()).map_or(0, |extents| extents.sums_between(inode, first, last).1)
    }

    pub(crate) fn count_of(&self, inode: InodeId) -> u64 {
        self.partition(inode.slot()).map_or(0, |extents| extents.sums_between(inode, 0, u64::MAX).0)
    }

    pub(crate) fn insert(&mut self, key: ExtentKey, extent: ExtentRecord) -> Option<ExtentRecord> {
        self.0.edit(key.inode.slot(), |extents| extents.insert(key, extent))
    }

    pub(crate) fn remove(&mut self, key: &ExtentKey) -> Option<ExtentRecord> {
        self.0.edit(key.inode.slot(), |extents| extents.remove(key))
    }
}

/// The extents of one slot.
#[derive(Clone, Default)]
pub(crate) struct SlotExtents {
    /// Each pack under an upper bound of its keys. The bound is below all keys of the next pack. No pack is empty.
    packs: Tree<Key, Arc<Pack>>,
    len: usize,
    pack_bytes: usize,
    /// The sum of the hashes of all extents, as in a [`crate::StateTable`].
    sum: u128,
}

impl SlotExtents {
    fn iter(&self) -> PackWalk<'_> {
        self.walk(0)
    }

    /// The extents whose keys are not smaller than `key`, in order.
    fn iter_from(&self, key: &ExtentKey) -> PackWalk<'_> {
        self.walk(raw(key))
    }

    fn walk(&self, key: Key) -> PackWalk<'_> {
        let mut packs = self.packs.iter_from(&key);
        let pack = packs.next().map(|(_, pack)| &**pack);
        PackWalk { index: pack.map_or(0, |pack| pack.position(key)), pack, packs }
    }

    /// The number and the total length of a file's extents that end in `first..=last`. Decodes two packs at most.
    fn sums_between(&self, inode: InodeId, first: u64, last: u64) -> (u64, u64) {
        let keys = join(inode.raw(), first)..=join(inode.raw(), last);
        let (mut count, mut total) = (0, 0);
        for (bound, pack) in self.packs.iter_from(keys.start()) {
            if keys.contains(&pack.key(0)) && keys.contains(bound) {
                (count, total) = (count + pack.len() as u64, total + pack.total());
            } else {
                for [.., length] in pack.rows().into_iter().filter(|row| keys.contains(&key_of(row))) {
                    (count, total) = (count + 1, total + length);
                }
            }
            if bound >= keys.end() {
                break;
            }
        }
        (count, total)
    }

    /// Inserts an extent. Returns the extent that had its key before.
    fn insert(&mut self, key: ExtentKey, extent: ExtentRecord) -> Option<ExtentRecord> {
        self.len += 1;
        self.sum = self.sum.wrapping_add(Summary::of(&key, &extent).hash);
        let row = encode(&key, &extent);
        let Some(bound) = self.bound_of(raw(&key)) else {
            self.put(Key::MAX, &[row]);
            return None;
        };
        self.change(bound, |pack| pack.insert(row))
    }

    fn remove(&mut self, key: &ExtentKey) -> Option<ExtentRecord> {
        self.change(self.bound_of(raw(key))?, |pack| pack.remove(raw(key)))
    }

    fn bound_of(&self, key: Key) -> Option<Key> {
        self.packs.first_from(&key).map(|(bound, _)| *bound)
    }

    fn pack_max(&self) -> usize {
        (self.len / 16).clamp(PACK_MAX_SMALL, PACK_MAX)
    }

    /// Changes a pack, then splits it or merges it with the next one. `change` returns the row that it removed.
    fn change(&mut self, bound: Key, change: impl FnOnce(&mut Pack) -> Option<Row>) -> Option<ExtentRecord> {
        let pack = self.packs.get_mut(&bound).expect("the bound was just found");
        self.pack_bytes -= pack.footprint();
        let removed = change(Arc::make_mut(pack));
        self.pack_bytes += pack.footprint();
        let len = pack.len();
        if len > self.pack_max() {
            let rows = self.take(bound);
            self.put(bound, &rows);
        } else if len <= self.pack_max() / 4 {
            let mut rows = self.take(bound);
            let next = self.bound_of(bound);
            rows.extend(next.into_iter().flat_map(|next| self.take(next)));
            self.put(next.unwrap_or(bound), &rows);
        }
        let (key, extent) = decode(removed?);
        self.len -= 1;
        self.sum = self.sum.wrapping_sub(Summary::of(&key, &extent).hash);
        Some(extent)
    }

    fn take(&mut self, bound: Key) -> Vec<Row> {
        let pack = self.packs.remove(&bound).expect("the bound was just found");
        self.pack_bytes -= pack.footprint();
        pack.rows()
    }

    /// Stores rows in as many packs as they need.
    fn put(&mut self, bound: Key, rows: &[Row]) {
        if rows.len() > self.pack_max() {
            let (left, right) = rows.split_at(rows.len() / 2);
            self.put(key_of(&left[left.len() - 1]), left);
            self.put(bound, right);
        } else if !rows.is_empty() {
            let pack = Pack::new(rows);
            self.pack_bytes += pack.footprint();
            let before = self.packs.insert(bound, Arc::new(pack));
            assert!(before.is_none(), "two packs have the bound {bound:#x}");
        }
    }
}

impl Editable for SlotExtents {
    type Key = ExtentKey;

    fn encode_unshared(self, other: Self) -> impl Iterator<Item = (ExtentKey, Vec<u8>)> + Send + Sync {
        let packs = self.packs.unshared(other.packs.clone());
        let changed = packs
            .filter(move |(bound, pack)| other.packs.get(bound).is_none_or(|old| !Arc::ptr_eq(pack, old)));
        changed.flat_map(|(_, pack)| pack.rows()).map(decode).map(|(key, extent)| edits::encode(key, &extent))
    }

    fn apply(&mut self, edit: &RecordEdit) -> Result<(), &'static str> {
        let (key, extent) = edit.decode::<ExtentRecord>()?;
        _ = if edit.is_removal { self.remove(&key) } else { self.insert(key, extent) };
        Ok(())
    }
}

impl Partition for SlotExtents {
    fn summary(&self) -> Summary {
        Summary { records: self.len, bytes: self.footprint(), hash: self.sum, weight: 0 }
    }

    /// Bytes of memory, without the tree's branches. Takes constant time.
    fn footprint(&self) -> usize {
        self.pack_bytes + self.packs.len() * size_of::<(Key, Arc<Pack>)>()
    }

    fn check(&self) -> Result<(), String> {
        self.packs.check()?;
        let (mut before, mut len, mut bytes) = (None, 0, 0);
        for (bound, pack) in self.packs.iter() {
            let rows = pack.rows();
            let keys = before.into_iter().chain(rows.iter().map(key_of));
            if !keys.is_sorted_by(|a, b| a < b) || rows.last().is_none_or(|last| key_of(last) > *bound) {
                return Err(format!("extents: the pack up to {bound:#x} is empty or out of order"));
            }
            (before, len, bytes) = (Some(*bound), len + rows.len(), bytes + pack.footprint());
        }
        let hashes = self.iter().map(|(key, extent)| Summary::of(&key, &extent).hash);
        if (len, bytes, hashes.fold(0, u128::wrapping_add)) != (self.len, self.pack_bytes, self.sum) {
            return Err("extents: their count, memory or hash differs from the packs".into());
        }
        Ok(())
    }
}

/// Iterates over extents in the order of their keys.
pub(crate) struct PackWalk<'a> {
    pack: Option<&'a Pack>,
    index: usize,
    packs: Walk<'a, Key, Arc<Pack>>,
}

impl Iterator for PackWalk<'_> {
    type Item = (ExtentKey, ExtentRecord);

    fn next(&mut self) -> Option<Self::Item> {
        if self.index == self.pack?.len() {
            (self.pack, self.index) = (self.packs.next().map(|(_, pack)| &**pack), 0);
        }
        visits::add(1);
        self.index += 1;
        Some(decode(self.pack?.row(self.index - 1)))
    }
}

fn raw(key: &ExtentKey) -> Key {
    join(key.inode.raw(), key.end)
}

fn encode(key: &ExtentKey, extent: &ExtentRecord) -> Row {
    [key.inode.raw(), key.end, extent.slice.raw(), extent.slice_offset.into(), extent.length.into()]
}

fn decode([inode, end, slice, slice_offset, length]: Row) -> (ExtentKey, ExtentRecord) {
    let ids = InodeId::from_raw(inode).zip(SliceId::from_raw(slice));
    let (inode, slice) = ids.expect("a pack returns the ids that it was given");
    (
        ExtentKey { inode, end },
        ExtentRecord { slice, slice_offset: slice_offset as u32, length: length as u32 },
    )
}
