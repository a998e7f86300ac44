//! Sets of slices, one under each key, as sparse bitmaps. A slot's IDs are consecutive, so a set with many of them
//! takes a few bits per slice, and any set at most one entry per slice.

use crate::tree::Tree;
use mooseng_core::codec::{Field, Reader, Sink};
use mooseng_core::id::SliceId;
use std::fmt;
use std::num::NonZeroU64;

const BLOCK_SLICES: u64 = 64;

/// One bit for each ID of a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SliceBits(NonZeroU64);

pub type SliceSets<K> = Tree<(K, u64), SliceBits>;

fn block_of(slice: SliceId) -> u64 {
    slice.raw() / BLOCK_SLICES
}

fn bit_of(slice: SliceId) -> u64 {
    1 << (slice.raw() % BLOCK_SLICES)
}

impl SliceBits {
    fn slices(self, block: u64) -> impl Iterator<Item = SliceId> {
        let rests =
            std::iter::successors(Some(self.0), |bits| NonZeroU64::new(bits.get() & (bits.get() - 1)));
        rests.filter_map(move |bits| {
            SliceId::from_raw(block.checked_mul(BLOCK_SLICES)? + u64::from(bits.trailing_zeros()))
        })
    }
}

impl<K: Ord + Copy> SliceSets<K> {
    pub fn has_slice(&self, key: K, slice: SliceId) -> bool {
        self.bits(key, slice) & bit_of(slice) != 0
    }

    /// Adds a slice to a set, or removes it.
    pub fn set_slice(&mut self, key: K, slice: SliceId, is_member: bool) {
        let before = self.bits(key, slice);
        if (before & bit_of(slice) != 0) == is_member {
            return;
        }
        match NonZeroU64::new(before ^ bit_of(slice)) {
            Some(bits) => self.insert((key, block_of(slice)), SliceBits(bits)),
            None => self.remove(&(key, block_of(slice))),
        };
    }

    fn bits(&self, key: K, slice: SliceId) -> u64 {
        self.get(&(key, block_of(slice))).map_or(0, |bits| bits.0.get())
    }

    /// The slices of one set, in order, starting at `from`.
    pub fn slices(&self, key: K, from: Option<SliceId>) -> impl Iterator<Item = SliceId> {
        let blocks =
            self.iter_from(&(key, from.map_or(0, block_of))).take_while(move |((of, _), _)| *of == key);
        blocks.flat_map(|((_, block), bits)| bits.slices(*block)).skip_while(move |slice| Some(*slice) < from)
    }

    /// The keys whose sets have slices.
    pub fn set_keys(&self) -> impl Iterator<Item = K> {
        let firsts =
            std::iter::successors(self.iter().next(), |((key, _), _)| self.first_from(&(*key, u64::MAX)));
        firsts.map(|((key, _), _)| *key)
    }

    /// Removes the stale slices among about `slices_max` IDs. Repeated calls with the same cursor cover all.
    pub fn prune(
        &mut self,
        cursor: &mut Option<(K, u64)>,
        slices_max: usize,
        is_stale: impl Fn(K, SliceId) -> bool,
    ) {
        let before = self.clone();
        let mut blocks = cursor.map_or_else(|| before.iter(), |from| before.iter_from(&from));
        for (&(key, block), bits) in blocks.by_ref().take(slices_max.div_ceil(BLOCK_SLICES as usize)) {
            for slice in bits.slices(block).filter(|slice| is_stale(key, *slice)) {
                self.set_slice(key, slice, false);
            }
        }
        *cursor = blocks.next().map(|(next, _)| *next);
    }
}

impl<K: Ord + Copy + fmt::Debug> fmt::Debug for SliceSets<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map()
            .entries(self.set_keys().map(|key| (key, Vec::from_iter(self.slices(key, None)))))
            .finish()
    }
}

impl Field for SliceBits {
    fn write<S: Sink>(&self, sink: &mut S) {
        sink.u64(self.0.get());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        NonZeroU64::new(reader.u64("set of slices")?).map(Self).ok_or("set of slices")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::random::mix;
    use std::collections::BTreeSet;

    #[test]
    fn the_sets_match_a_plain_one() {
        let mut sets = SliceSets::<u64>::default();
        let mut model = BTreeSet::new();
        for step in 0..2_000 {
            let key = step % 3;
            let slice = SliceId::from_raw(1 + mix(step) % 3_000).unwrap();
            let was_member = model.remove(&(key, slice));
            assert_eq!(sets.has_slice(key, slice), was_member);
            sets.set_slice(key, slice, !was_member);
            model.extend((!was_member).then_some((key, slice)));
            let expected =
                model.range((key, slice)..).map_while(|(of, slice)| (*of == key).then_some(*slice));
            assert!(sets.slices(key, Some(slice)).take(20).eq(expected.take(20)));
        }
        let mut cursor = None;
        (0..3).for_each(|_| sets.prune(&mut cursor, 4_096, |key, _| key == 1));
        assert!(sets.set_keys().eq([0, 2]));
    }
}
