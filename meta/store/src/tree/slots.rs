//! The items of one node, in a single shared allocation.
//!
//! ```text
//!   reference counts | Some(item) Some(item) ... | None None
//! ```
//!
//! The parent holds the address and the size, so the processor can fetch the whole node at once. An `Arc<Vec<T>>` would
//! make it wait for memory twice on each level. `Option` costs nothing if the item contains an enum or a pointer.
//!
//! The compiler copies this code for over 200 types, and each iterator adapter with it. So it prefers plain loops.

use std::sync::Arc;

#[derive(Clone)]
pub(super) struct Slots<T>(Arc<[Option<T>]>);

impl<T> Slots<T> {
    fn empty(capacity: usize) -> Self {
        // A range has a known length, so this allocates once.
        Self((0..capacity).map(|_| None).collect())
    }

    pub(super) fn len(&self) -> usize {
        let mut length = self.0.len();
        while length > 0 && self.0[length - 1].is_none() {
            length -= 1;
        }
        length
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
    pub(super) fn new(first: T, capacity: usize) -> Self {
        let mut new = Self::empty(capacity);
        Arc::make_mut(&mut new.0)[0] = Some(first);
        new
    }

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
            return Some(Self::new(item, 2 * step(MAX)));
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
        let length = self.len();
        let added = right.len();
        *self = self.split_off(0, length + added);
        Arc::make_mut(&mut self.0)[length..].swap_with_slice(&mut Arc::make_mut(&mut right.0)[..added]);
    }

    /// Moves the items from `start` on into a new node.
    fn split_off(&mut self, start: usize, capacity: usize) -> Self {
        let length = self.len();
        let mut new = Self::empty(capacity);
        Arc::make_mut(&mut new.0)[..length - start]
            .swap_with_slice(&mut Arc::make_mut(&mut self.0)[start..length]);
        new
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
    let mut count = 0;
    while matches!(slots.get(count + 7), Some(Some(item)) if is_before(item)) {
        count += 8;
    }
    while matches!(slots.get(count), Some(Some(item)) if is_before(item)) {
        count += 1;
    }
    count
}
