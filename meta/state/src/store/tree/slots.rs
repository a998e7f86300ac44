//! The items of one node, in a single shared allocation.
//!
//! ```text
//!   reference counts | Some(item) Some(item) ... | None None
//! ```
//!
//! The parent holds the address and the size, so the processor can fetch the whole node at once. An `Arc<Vec<T>>` would
//! make it wait for memory twice on each level. `Option` costs nothing if the item contains an enum or a pointer.

use std::sync::Arc;

#[derive(Clone)]
pub(super) struct Slots<T>(Arc<[Option<T>]>);

impl<T> Slots<T> {
    /// Takes the first `capacity` of the items.
    pub(super) fn new(items: impl IntoIterator<Item = T>, capacity: usize) -> Self {
        let mut items = items.into_iter().fuse();
        // A range has a known length, so this allocates once.
        Self((0..capacity).map(|_| items.next()).collect())
    }

    pub(super) fn len(&self) -> usize {
        self.0.iter().rposition(Option::is_some).map_or(0, |last| last + 1)
    }

    pub(super) fn capacity(&self) -> usize {
        self.0.len()
    }

    pub(super) fn get(&self, at: usize) -> Option<&T> {
        self.0.get(at)?.as_ref()
    }

    pub(super) fn slots(&self) -> &[Option<T>] {
        &self.0
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().flatten()
    }

    /// Bytes of the allocation. An `Arc` keeps two counts beside its value.
    pub(super) fn footprint(&self) -> usize {
        2 * size_of::<usize>() + size_of_val(self.slots())
    }
}

impl<T> std::ops::Index<usize> for Slots<T> {
    type Output = T;

    fn index(&self, at: usize) -> &T {
        self.get(at).expect("the index is below the length")
    }
}

/// Every change first copies the node if a clone shares it.
impl<T: Clone> Slots<T> {
    pub(super) fn item_mut(&mut self, at: usize) -> &mut T {
        Arc::make_mut(&mut self.0)[at].as_mut().expect("the index is below the length")
    }

    /// Inserts an item at `at`. If the node has `MAX` items, splits it and returns the right part.
    pub(super) fn insert<const MAX: usize>(&mut self, at: usize, item: T) -> Option<Self> {
        let length = self.len();
        assert!(length <= MAX && at <= length, "node size or index out of range");
        if length < MAX {
            if length == self.capacity() {
                // Ascending keys will fill the node.
                let more = if at == length { 2 * step(MAX) } else { step(MAX) };
                *self = self.split_off(0, (length + more).min(MAX));
            }
            let moved = &mut Arc::make_mut(&mut self.0)[at..=length];
            moved.rotate_right(1);
            moved[0] = Some(item);
            return None;
        }
        if at == MAX {
            // Ascending keys end up here: the full node stays full.
            return Some(Self::new([item], 2 * step(MAX)));
        }
        // Splitting at the new item lets a run of ascending keys between other keys continue at the end of a
        // node. The clamp keeps both parts large enough to be worth their overhead.
        let split = at.clamp(MAX / 4, MAX - MAX / 4);
        let mut right = self.split_off(split, MAX - split + if at > split { step(MAX) } else { 0 });
        *self = self.split_off(0, split + 1);
        if at <= split {
            self.insert::<MAX>(at, item);
        } else {
            right.insert::<MAX>(at - split, item);
        }
        Some(right)
    }

    pub(super) fn remove<const MAX: usize>(&mut self, at: usize) -> T {
        let length = self.len();
        let moved = &mut Arc::make_mut(&mut self.0)[at..length];
        let item = moved[0].take().expect("the index is below the length");
        moved.rotate_left(1);
        // Removing keys in ascending order will empty the node.
        let spare_max = if at == 0 { MAX / 2 } else { 2 * step(MAX) };
        if self.capacity() - (length - 1) > spare_max {
            *self = self.split_off(0, length - 1 + step(MAX));
        }
        item
    }

    pub(super) fn append(&mut self, mut right: Self) {
        let length = self.len() + right.len();
        *self = Self::new(self.drain().chain(right.drain()), length);
    }

    /// Moves the items from `start` on into a new node.
    fn split_off(&mut self, start: usize, capacity: usize) -> Self {
        let (length, mut new) = (self.len(), Arc::from_iter((0..capacity).map(|_| None)));
        Arc::make_mut(&mut new)[..length - start]
            .swap_with_slice(&mut Arc::make_mut(&mut self.0)[start..length]);
        Self(new)
    }

    fn drain(&mut self) -> impl Iterator<Item = T> {
        Arc::make_mut(&mut self.0).iter_mut().map_while(Option::take)
    }
}

/// By how many items a node's memory grows: doubling would waste a quarter of it.
fn step(max: usize) -> usize {
    (max / 8).max(1)
}

/// Counts the leading items that satisfy `is_before`, like `partition_point`. It compares every eighth item, and then
/// neighbours. In a large tree most nodes are not in the processor's cache: these loads overlap, while each step of a
/// binary search waits for the one before.
#[inline(always)]
pub(super) fn count_before<T>(slots: &[Option<T>], is_before: impl Fn(&T) -> bool) -> usize {
    let is_before = |slot: &Option<T>| slot.as_ref().is_some_and(&is_before);
    let start = 8 * slots.as_chunks::<8>().0.iter().take_while(|run| is_before(&run[7])).count();
    start + slots[start..].iter().take_while(|slot| is_before(slot)).count()
}
