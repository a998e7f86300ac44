//! The extents of all files, packed so that a file can have one extent per page. Knows nothing of cuts or slices.
//!
//! Packing concerns memory only. Hashes and images contain single extents, so replicas may pack differently.

mod pack;

#[cfg(test)]
mod tests;

use crate::store::table::hash;
use crate::store::tree::{Tree, Walk};
use crate::{ExtentKey, ExtentRecord};
use mooseng_core::id::{InodeId, SliceId};
use pack::{Key, Pack, Row, join, key_of};
use std::sync::Arc;

/// Max extents of a pack in a large table.
const PACK_MAX: usize = 128;
/// Max extents of a pack in a small table. Memory does not matter there, and small tests split and merge packs.
const PACK_MAX_SMALL: usize = 4;

#[derive(Clone, Default)]
pub(crate) struct ExtentTable {
    /// Each pack under an upper bound of its keys. The bound is below all keys of the next pack. No pack is empty.
    packs: Tree<Key, Arc<Pack>>,
    len: usize,
    pack_bytes: usize,
    /// The sum of the hashes of all extents, as in a [`crate::StateTable`].
    sum: u128,
}

impl ExtentTable {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn iter(&self) -> Extents<'_> {
        self.walk(0)
    }

    /// The extents whose keys are not smaller than `key`, in order.
    pub(crate) fn iter_from(&self, key: &ExtentKey) -> Extents<'_> {
        self.walk(raw(key))
    }

    fn walk(&self, key: Key) -> Extents<'_> {
        let mut packs = self.packs.iter_from(&key);
        let pack = packs.next().map(|(_, pack)| &**pack);
        Extents { index: pack.map_or(0, |pack| pack.position(key)), pack, packs }
    }

    /// The total length of a file's extents that end in `first..=last`. Decodes two packs at most.
    pub(crate) fn length_between(&self, inode: InodeId, first: u64, last: u64) -> u64 {
        let keys = join(inode.raw(), first)..=join(inode.raw(), last);
        let mut length = 0;
        for (bound, pack) in self.packs.iter_from(keys.start()) {
            if keys.contains(&pack.key(0)) && keys.contains(bound) {
                length += pack.total();
            } else {
                let inside = pack.rows().into_iter().filter(|row| keys.contains(&key_of(row)));
                length += inside.map(|[.., length]| length).sum::<u64>();
            }
            if bound >= keys.end() {
                break;
            }
        }
        length
    }

    /// Inserts an extent. Returns the extent that had its key before.
    pub(crate) fn insert(&mut self, key: ExtentKey, extent: ExtentRecord) -> Option<ExtentRecord> {
        self.len += 1;
        self.sum = self.sum.wrapping_add(hash(&key, &extent));
        let row = encode(&key, &extent);
        let Some(bound) = self.bound_of(raw(&key)) else {
            self.put(Key::MAX, &[row]);
            return None;
        };
        self.change(bound, |pack| pack.insert(row))
    }

    pub(crate) fn remove(&mut self, key: &ExtentKey) -> Option<ExtentRecord> {
        self.change(self.bound_of(raw(key))?, |pack| pack.remove(raw(key)))
    }

    /// Inserts extents with new keys, in ascending order. Each pack is built once.
    pub(crate) fn insert_sorted(&mut self, extents: &[(ExtentKey, ExtentRecord)]) {
        self.len += extents.len();
        self.sum = extents.iter().map(|(key, extent)| hash(key, extent)).fold(self.sum, u128::wrapping_add);
        let mut rest = extents.iter().map(|(key, extent)| encode(key, extent)).peekable();
        while let Some(first) = rest.peek() {
            let (bound, mut rows) = self
                .bound_of(key_of(first))
                .map_or((Key::MAX, Vec::new()), |bound| (bound, self.take(bound)));
            rows.extend(std::iter::from_fn(|| rest.next_if(|row| key_of(row) <= bound)));
            rows.sort_by_key(key_of);
            assert!(rows.is_sorted_by(|left, right| key_of(left) < key_of(right)), "the keys are new");
            self.put(bound, &rows);
        }
    }

    /// Removes the extents from `first` on, until `is_removed` rejects a key.
    pub(crate) fn remove_while(&mut self, first: &ExtentKey, is_removed: impl Fn(&ExtentKey) -> bool) {
        while let Some((key, _)) = self.iter_from(first).next().filter(|(key, _)| is_removed(key)) {
            let bound = self.bound_of(raw(&key)).expect("a pack has the key");
            let mut rows = self.take(bound);
            let start = rows.partition_point(|row| key_of(row) < raw(&key));
            let count = rows[start..].iter().take_while(|row| is_removed(&decode(**row).0)).count();
            let hashes =
                rows.drain(start..start + count).map(decode).map(|(key, extent)| hash(&key, &extent));
            (self.len, self.sum) = (self.len - count, hashes.fold(self.sum, u128::wrapping_sub));
            self.put(bound, &rows);
        }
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
        self.sum = self.sum.wrapping_sub(hash(&key, &extent));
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

    pub(crate) fn sum(&self) -> u128 {
        self.sum
    }

    pub(crate) fn sum_from_scratch(&self) -> u128 {
        self.iter().fold(0, |sum, (key, extent)| sum.wrapping_add(hash(&key, &extent)))
    }

    /// Bytes of memory, without the tree's branches. Takes constant time.
    pub(crate) fn footprint(&self) -> usize {
        self.pack_bytes + self.packs.len() * size_of::<(Key, Arc<Pack>)>()
    }

    pub(crate) fn check(&self) -> Result<(), String> {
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
        if (len, bytes, self.sum_from_scratch()) != (self.len, self.pack_bytes, self.sum) {
            return Err("extents: their count, memory or hash differs from the packs".into());
        }
        Ok(())
    }
}

/// Iterates over extents in the order of their keys.
pub(crate) struct Extents<'a> {
    pack: Option<&'a Pack>,
    index: usize,
    packs: Walk<'a, Key, Arc<Pack>>,
}

impl Iterator for Extents<'_> {
    type Item = (ExtentKey, ExtentRecord);

    fn next(&mut self) -> Option<Self::Item> {
        if self.index == self.pack?.len() {
            (self.pack, self.index) = (self.packs.next().map(|(_, pack)| &**pack), 0);
        }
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
