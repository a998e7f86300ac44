//! In-order iteration over a tree.

use super::node::{TreeNode, child_of, position_of};
use mooseng_core::visits;

/// The pairs of a tree in ascending order, from a chosen key on.
pub struct Walk<'a, K, V> {
    leaf: std::slice::Iter<'a, Option<(K, V)>>,
    /// The unvisited children of each branch above the leaf.
    above: Vec<Children<'a, K, V>>,
}

type Children<'a, K, V> = std::slice::Iter<'a, Option<(K, TreeNode<K, V>)>>;

impl<'a, K: Ord, V> Walk<'a, K, V> {
    pub(super) fn new(root: Option<&'a TreeNode<K, V>>, from: Option<&K>) -> Self {
        let mut walk = Self { leaf: [].iter(), above: Vec::new() };
        if let Some(root) = root {
            walk.descend(root, from);
        }
        walk
    }

    fn descend(&mut self, mut node: &'a TreeNode<K, V>, from: Option<&K>) {
        loop {
            match node {
                TreeNode::Leaf(pairs) => {
                    let at = from.map_or(0, |key| position_of(pairs, key));
                    self.leaf = pairs.slots()[at..].iter();
                    return;
                }
                TreeNode::Branch(children) => {
                    let at = from.map_or(0, |key| child_of(children, key));
                    self.above.push(children.slots()[at + 1..].iter());
                    node = &children[at].1;
                }
            }
        }
    }
}

impl<'a, K: Ord, V> Iterator for Walk<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        visits::add(1);
        loop {
            if let Some(Some((key, value))) = self.leaf.next() {
                return Some((key, value));
            }
            match self.above.last_mut()?.next() {
                Some(Some((_, child))) => self.descend(child, None),
                Some(None) | None => drop(self.above.pop()),
            }
        }
    }
}
