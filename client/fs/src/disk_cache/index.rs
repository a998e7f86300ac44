//! Which ranges the disk has, and which was used least recently. Pure. The ranges never overlap.

use super::entry::Key;
use mooseng_core::env::DiskSpace;
use std::collections::BTreeMap;

/// Bounds the memory of the index.
const ENTRIES_MAX: usize = 1 << 20;
/// The cache leaves a twentieth of its disk free, but at most this.
const RESERVE_BYTES_MAX: u64 = 1 << 30;

#[derive(Default)]
pub(super) struct Index {
    /// The number of each entry's last use.
    entries: BTreeMap<Key, u64>,
    by_use: BTreeMap<u64, Key>,
    uses: u64,
    bytes: u64,
}

impl Index {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds an entry, or marks it as used.
    pub(super) fn touch(&mut self, key: Key) {
        self.remove(key);
        self.uses += 1;
        self.entries.insert(key, self.uses);
        self.by_use.insert(self.uses, key);
        self.bytes += key.disk_bytes();
    }

    pub(super) fn remove(&mut self, key: Key) {
        if let Some(used) = self.entries.remove(&key) {
            self.by_use.remove(&used);
            self.bytes -= key.disk_bytes();
        }
    }

    /// The entries with bytes of a range, in order.
    pub(super) fn overlapping(&self, range: Key) -> Vec<Key> {
        let end = Key { from: range.to, to: 0, ..range };
        let before = self.entries.range(..end).rev().map(|(key, _)| *key);
        let mut keys =
            Vec::from_iter(before.take_while(|key| key.slice == range.slice && key.to > range.from));
        keys.reverse();
        keys
    }

    /// The pieces of a range that no entry has.
    pub(super) fn gaps(&self, range: Key) -> Vec<Key> {
        let mut gaps = Vec::new();
        let mut from = range.from;
        for key in self.overlapping(range) {
            gaps.push(Key { from, to: key.from, ..range });
            from = key.to;
        }
        gaps.push(Key { from, ..range });
        gaps.retain(|gap| gap.from < gap.to);
        gaps
    }

    /// The entries for a read, if they have all its bytes. Marks them as used.
    pub(super) fn find(&mut self, range: Key) -> Option<Vec<Key>> {
        let keys = self.gaps(range).is_empty().then(|| self.overlapping(range))?;
        keys.iter().for_each(|key| self.touch(*key));
        Some(keys)
    }

    /// How large the cache may be on a disk with this space.
    pub(super) fn capacity(&self, space: DiskSpace) -> u64 {
        self.bytes.saturating_add(space.free).saturating_sub((space.total / 20).min(RESERVE_BYTES_MAX))
    }

    /// The next entry to evict, unless the cache is small enough.
    pub(super) fn victim(&self, bytes_max: u64) -> Option<Key> {
        let (_, oldest) = self.by_use.first_key_value()?;
        (self.bytes > bytes_max || self.entries.len() >= ENTRIES_MAX).then_some(*oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::SliceId;

    fn key(slice: u64, from: u32, to: u32) -> Key {
        Key { slice: SliceId::from_raw(slice).unwrap(), from, to }
    }

    #[test]
    fn a_read_needs_all_its_bytes_and_delays_their_eviction() {
        let mut index = Index::default();
        let keys = [key(2, 2, 4), key(2, 4, 6), key(1, 0, 9), key(2, 7, 8)];
        keys.iter().for_each(|key| index.touch(*key));
        assert_eq!(index.gaps(key(2, 0, 9)), [key(2, 0, 2), key(2, 6, 7), key(2, 8, 9)]);
        assert_eq!(index.find(key(2, 3, 7)), None);
        assert_eq!(index.victim(0), Some(keys[0]));
        assert_eq!(index.find(key(2, 3, 6)).unwrap(), keys[..2]);
        assert_eq!(index.victim(3 * 4_096), Some(keys[2]));
        index.remove(keys[2]);
        assert_eq!(index.victim(3 * 4_096), None);
        assert_eq!(index.capacity(DiskSpace { total: 20 * 4_096, free: 0 }), 2 * 4_096);
    }
}
