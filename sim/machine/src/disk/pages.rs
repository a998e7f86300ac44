//! A sparse array with one value per page of a file. Values are stored in blocks, which makes lookups cheap
//! in both common cases: short files and long sequential writes.

use std::collections::BTreeMap;

const BLOCK: u64 = 64;

#[derive(Clone)]
struct PageBlock<T> {
    /// Bitmap of the values that are present.
    present: u64,
    values: [T; BLOCK as usize],
}

#[derive(Clone)]
pub(super) struct Pages<T> {
    blocks: BTreeMap<u64, Box<PageBlock<T>>>,
    count: u64,
}

impl<T> Default for Pages<T> {
    fn default() -> Self {
        Self { blocks: BTreeMap::new(), count: 0 }
    }
}

impl<T: Default> Pages<T> {
    pub(super) fn len(&self) -> u64 {
        self.count
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn get(&self, number: u64) -> Option<&T> {
        let block = self.blocks.get(&(number / BLOCK))?;
        let index = number % BLOCK;
        (block.present & (1 << index) != 0).then(|| &block.values[index as usize])
    }

    /// Returns the value for a page, inserting the default if absent.
    pub(super) fn entry(&mut self, number: u64) -> &mut T {
        let block = self.blocks.entry(number / BLOCK).or_insert_with(|| {
            Box::new(PageBlock { present: 0, values: std::array::from_fn(|_| T::default()) })
        });
        let index = number % BLOCK;
        self.count += u64::from(block.present & (1 << index) == 0);
        block.present |= 1 << index;
        &mut block.values[index as usize]
    }

    pub(super) fn remove(&mut self, number: u64) {
        let Some(block) = self.blocks.get_mut(&(number / BLOCK)) else { return };
        let bit = 1 << (number % BLOCK);
        if block.present & bit != 0 {
            block.present &= !bit;
            block.values[(number % BLOCK) as usize] = T::default();
            self.count -= 1;
        }
        if block.present == 0 {
            self.blocks.remove(&(number / BLOCK));
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.blocks.iter().flat_map(|(number, block)| {
            let present = (0..BLOCK).filter(|index| block.present & (1 << index) != 0);
            present.map(move |index| (number * BLOCK + index, &block.values[index as usize]))
        })
    }

    /// Counts the entries in `first..=last`.
    pub(super) fn count_between(&self, first: u64, last: u64) -> u64 {
        assert!(first <= last, "a range that ends before it begins");
        let blocks = self.blocks.range(first / BLOCK..=last / BLOCK);
        let counts = blocks.map(|(number, block)| {
            let from = first.saturating_sub(number * BLOCK);
            let to = (last - number * BLOCK).min(BLOCK - 1);
            let mask = (u64::MAX << from) & (u64::MAX >> (BLOCK - 1 - to));
            u64::from((block.present & mask).count_ones())
        });
        counts.sum()
    }

    pub(super) fn last(&self) -> Option<u64> {
        let (number, block) = self.blocks.last_key_value()?;
        Some(number * BLOCK + (BLOCK - 1 - u64::from(block.present.leading_zeros())))
    }

    /// Removes all entries from `first` on and returns their page numbers.
    pub(super) fn truncate(&mut self, first: u64) -> Vec<u64> {
        if self.last().is_none_or(|last| last < first) {
            return Vec::new();
        }
        let gone: Vec<u64> =
            self.iter().map(|(number, _)| number).filter(|number| *number >= first).collect();
        gone.iter().for_each(|number| self.remove(*number));
        gone
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::random::{Rng, stream};

    #[test]
    fn behaves_like_a_btree_map() {
        let mut rng = stream(1, "pages", 0, 0);
        let (mut pages, mut map) = (Pages::<u8>::default(), BTreeMap::new());
        for _ in 0..3_000 {
            let number = rng.below(400);
            match rng.below(40) {
                0..=24 => {
                    *pages.entry(number) |= 3;
                    *map.entry(number).or_insert(0) |= 3;
                }
                25..=37 => {
                    pages.remove(number);
                    map.remove(&number);
                }
                _ => {
                    let removed: Vec<u64> = map.split_off(&(number + 200)).into_keys().collect();
                    assert_eq!(pages.truncate(number + 200), removed);
                }
            }
            let other = number + rng.below(300);
            assert_eq!(pages.count_between(number, other), map.range(number..=other).count() as u64);
            assert_eq!(pages.get(number), map.get(&number));
            assert_eq!((pages.len(), pages.is_empty()), (map.len() as u64, map.is_empty()));
            assert_eq!(pages.last(), map.last_key_value().map(|(number, _)| *number));
        }
        assert!(pages.iter().eq(map.iter().map(|(number, value)| (*number, value))));
    }
}
