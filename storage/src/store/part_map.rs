//! An ordered map from parts to their entries, in sorted blocks with little spare capacity. IDs mostly ascend, which
//! leaves the nodes of a plain `BTreeMap` half empty.

use super::index::IndexEntry;
use mooseng_core::id::PartId;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

const BLOCK_ENTRIES_MAX: usize = 64;
const GROWTH_ENTRIES: usize = 8;

type EntryBlock = Vec<(PartId, IndexEntry)>;

#[derive(Default, Debug)]
pub(super) struct PartMap {
    /// A block has the parts from its key up to the next key, and is never empty. `None` precedes all parts.
    blocks: BTreeMap<Option<PartId>, EntryBlock>,
    len: usize,
}

fn search(block: &EntryBlock, part: PartId) -> Result<usize, usize> {
    block.binary_search_by_key(&part, |(other, _)| *other)
}

impl PartMap {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, part: PartId) -> Option<&IndexEntry> {
        let (_, block) = self.blocks.range(..=Some(part)).next_back()?;
        search(block, part).ok().map(|at| &block[at].1)
    }

    pub(super) fn get_mut(&mut self, part: PartId) -> Option<&mut IndexEntry> {
        let (_, block) = self.blocks.range_mut(..=Some(part)).next_back()?;
        search(block, part).ok().map(|at| &mut block[at].1)
    }

    /// Adds a part that is not in the map.
    pub(super) fn insert(&mut self, part: PartId, entry: IndexEntry) {
        let block = match self.blocks.range_mut(..=Some(part)).next_back() {
            Some((_, block)) => block,
            None => self.blocks.entry(None).or_default(),
        };
        let at = search(block, part).expect_err("the part is new");
        if block.len() == block.capacity() {
            block.reserve_exact(GROWTH_ENTRIES);
        }
        block.insert(at, (part, entry));
        self.len += 1;
        if block.len() == BLOCK_ENTRIES_MAX {
            let upper = block.split_off(BLOCK_ENTRIES_MAX / 2);
            shrink(block);
            self.blocks.insert(Some(upper[0].0), upper);
        }
    }

    pub(super) fn remove(&mut self, part: PartId) -> Option<IndexEntry> {
        let (&key, block) = self.blocks.range_mut(..=Some(part)).next_back()?;
        let (_, entry) = block.remove(search(block, part).ok()?);
        self.len -= 1;
        if block.is_empty() {
            self.blocks.remove(&key);
        } else if block.capacity() > block.len() + GROWTH_ENTRIES {
            shrink(block);
        }
        Some(entry)
    }

    /// The parts from `start` on, in order.
    pub(super) fn iter_from(&self, start: Bound<PartId>) -> impl Iterator<Item = &(PartId, IndexEntry)> {
        let first = match start {
            Bound::Included(part) | Bound::Excluded(part) => self.blocks.range(..=Some(part)).next_back(),
            Bound::Unbounded => None,
        };
        let entries = self.blocks.range(first.and_then(|(key, _)| *key)..).flat_map(|(_, block)| block);
        entries.skip_while(move |(part, _)| !(start, Bound::Unbounded).contains(part))
    }
}

/// Moves a block to memory of its size. After `shrink_to_fit`, the allocator would keep up to twice that.
fn shrink(block: &mut EntryBlock) {
    *block = block.as_slice().to_vec();
}

#[cfg(test)]
mod tests {
    use super::super::index::Location;
    use super::*;
    use mooseng_core::cross_checksum::ContentId;
    use mooseng_core::id::{SliceId, Slot};
    use mooseng_core::random::{Rng, stream};

    #[test]
    fn behaves_like_a_btree_map() {
        let mut rng = stream(1, "part map", 0, 0);
        let mut parts = PartMap::default();
        let mut model = BTreeMap::new();
        for step in 0..16_000 {
            let slice = SliceId::new(0, Slot::new(1).unwrap(), rng.between(1, 300)).unwrap();
            let part = PartId { slice, index: 0 };
            assert_eq!(parts.remove(part), model.remove(&part));
            // The map fills and empties in turn.
            if rng.chance([900_000, 10_000][step / 2_000 % 2]) {
                let entry = IndexEntry::new(rng.word(), ContentId::TRUSTED, 1, Location::Large);
                parts.insert(part, entry);
                model.insert(part, entry);
            }
            assert_eq!((parts.get(part), parts.len()), (model.get(&part), model.len()));
            assert_eq!(parts.get_mut(part), model.get_mut(&part));
            let start = *rng.pick(&[Bound::Unbounded, Bound::Included(part), Bound::Excluded(part)]);
            let found = parts.iter_from(start).map(|(part, entry)| (part, entry));
            assert!(found.take(3).eq(model.range((start, Bound::Unbounded)).take(3)));
            assert!(parts.blocks.values().all(|block| block.capacity() <= block.len() + GROWTH_ENTRIES));
        }
    }
}
