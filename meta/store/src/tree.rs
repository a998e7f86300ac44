//! A copy-on-write B+tree: an ordered map that is cloned in constant time. Clones share each node until one
//! of them changes it, so a snapshot of a million inodes does not stall `apply`.
//!
//! Nodes are shared by `Arc`. A change copies the nodes on the path from the root to its leaf only if another
//! clone still refers to them. Leaves have little spare capacity. Because ids ascend, a split caused by an
//! ascending key leaves the old node full.
//!
//! Unlike a textbook B+tree, it guarantees no minimum fill: see the invariants in `check`.

mod check;
mod node;
mod slots;
mod unshared;
mod walk;

#[cfg(test)]
mod tests;

use mooseng_core::visits;
use node::{Inserted, TreeNode};
use slots::Slots;

pub use walk::Walk;

/// An ordered map that is cloned in constant time. `LEAF` is the max pairs per leaf, `FAN` the max children
/// per branch.
#[derive(Clone)]
pub struct Tree<K, V, const LEAF: usize = 32, const FAN: usize = 64> {
    /// `None` until the first insertion. An empty leaf stays, because many small tables empty and refill all the time.
    root: Option<TreeNode<K, V>>,
    length: usize,
}

impl<K, V, const LEAF: usize, const FAN: usize> Default for Tree<K, V, LEAF, FAN> {
    fn default() -> Self {
        const { assert!(LEAF >= 4 && FAN >= 4, "smaller nodes cannot be split") };
        Self { root: None, length: 0 }
    }
}

impl<K: Ord, V, const LEAF: usize, const FAN: usize> Tree<K, V, LEAF, FAN> {
    pub fn len(&self) -> usize {
        self.length
    }

    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        visits::add(1);
        let mut node = self.root.as_ref()?;
        loop {
            match node {
                TreeNode::Leaf(pairs) => {
                    let at = node::search(pairs, key).ok()?;
                    return Some(&pairs[at].1);
                }
                TreeNode::Branch(children) => node = &children[node::child_of(children, key)].1,
            }
        }
    }

    pub fn contains(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub fn first(&self) -> Option<(&K, &V)> {
        let (key, value) = node::first_of(self.root.as_ref().filter(|root| root.len() > 0)?);
        Some((key, value))
    }

    /// The pair with the smallest key that is not smaller than `key`.
    pub fn first_from(&self, key: &K) -> Option<(&K, &V)> {
        visits::add(1);
        let mut node = self.root.as_ref()?;
        let mut right = None;
        loop {
            match node {
                TreeNode::Leaf(pairs) => {
                    let at = node::position_of(pairs, key);
                    let pair = pairs.get(at).or_else(|| right.map(node::first_of))?;
                    return Some((&pair.0, &pair.1));
                }
                TreeNode::Branch(children) => {
                    let at = node::child_of(children, key);
                    right = children.get(at + 1).map(|(_, child)| child).or(right);
                    node = &children[at].1;
                }
            }
        }
    }

    /// All pairs in order.
    pub fn iter(&self) -> Walk<'_, K, V> {
        Walk::new(self.root.as_ref(), None)
    }

    /// The pairs whose keys are not smaller than `key`, in order.
    pub fn iter_from(&self, key: &K) -> Walk<'_, K, V> {
        Walk::new(self.root.as_ref(), Some(key))
    }
}

impl<K: Ord + Clone, V: Clone, const LEAF: usize, const FAN: usize> Tree<K, V, LEAF, FAN> {
    /// Returns a value for changing in place. No other clone sees the change.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        visits::add(1);
        let mut node = self.root.as_mut()?;
        loop {
            match node {
                TreeNode::Leaf(pairs) => {
                    let at = node::search(pairs, key).ok()?;
                    return Some(&mut pairs.item_mut(at).1);
                }
                TreeNode::Branch(children) => {
                    let at = node::child_of(children, key);
                    node = &mut children.item_mut(at).1;
                }
            }
        }
    }

    /// Inserts a value and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        visits::add(1);
        let Some(root) = &mut self.root else {
            self.root = Some(TreeNode::Leaf(Slots::new((key, value), 1)));
            self.length = 1;
            return None;
        };
        match node::insert::<K, V, LEAF, FAN>(root, key, value) {
            Inserted::Replaced(before) => return Some(before),
            Inserted::Added => {}
            Inserted::Split(bound, right) => {
                // The first child's bound is never read, so any key will do.
                let mut children = Slots::new((bound.clone(), root.clone()), 2);
                children.insert::<FAN>(1, (bound, right));
                *root = TreeNode::Branch(children);
            }
        }
        self.length += 1;
        None
    }

    /// Removes a key and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        // Check first, so that removing an absent key copies no shared nodes.
        if !self.contains(key) {
            return None;
        }
        let root = self.root.as_mut().expect("the tree has the key");
        let value = node::remove::<K, V, LEAF, FAN>(root, key);
        while let TreeNode::Branch(children) = root
            && children.len() == 1
        {
            *root = children[0].1.clone();
        }
        self.length -= 1;
        Some(value)
    }
}
