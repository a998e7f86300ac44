//! Finds what may differ between two clones of a tree, in time proportional to the nodes that they have copied.

use super::Tree;
use super::node::{TreeNode, child_of, first_of};
use mooseng_core::visits;

impl<K: Ord + Clone, V: Clone, const LEAF: usize, const FAN: usize> Tree<K, V, LEAF, FAN> {
    /// The pairs of the leaves that `other` does not share, in order.
    pub fn unshared(self, other: Self) -> impl Iterator<Item = (K, V)> {
        let mut unvisited = Vec::from_iter(self.root.filter(|root| root.len() > 0));
        let leaves = std::iter::from_fn(move || {
            loop {
                match unvisited.pop()? {
                    node if other.has_node(&node) => {}
                    TreeNode::Leaf(pairs) => {
                        return Some(Vec::from_iter(pairs.slots().iter().flatten().cloned()));
                    }
                    TreeNode::Branch(children) => {
                        unvisited
                            .extend(children.slots().iter().rev().flatten().map(|(_, child)| child.clone()));
                    }
                }
            }
        });
        leaves.flatten().inspect(|_| visits::add(1))
    }

    fn has_node(&self, wanted: &TreeNode<K, V>) -> bool {
        let (key, _) = first_of(wanted);
        let mut path = std::iter::successors(self.root.as_ref(), |node| match node {
            TreeNode::Leaf(_) => None,
            TreeNode::Branch(children) => Some(&children[child_of(children, key)].1),
        });
        path.any(|node| match (node, wanted) {
            (TreeNode::Leaf(one), TreeNode::Leaf(other)) => std::ptr::eq(one.slots(), other.slots()),
            (TreeNode::Branch(one), TreeNode::Branch(other)) => std::ptr::eq(one.slots(), other.slots()),
            _ => false,
        })
    }
}
