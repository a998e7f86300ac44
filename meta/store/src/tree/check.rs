//! Invariant checks and memory accounting for the tree.

use super::Tree;
use super::node::TreeNode;

impl<K: Ord, V, const LEAF: usize, const FAN: usize> Tree<K, V, LEAF, FAN> {
    /// Checks every invariant:
    ///
    /// - keys ascend, and lie within the bounds of the branches above them;
    /// - all leaves lie at the same depth;
    /// - only the root may be empty, and no node is over its limit, in pairs or in memory.
    ///
    /// There is no minimum fill. A removal merges neighbours that together fill at most half a node, and a
    /// node's memory shrinks with its contents, so underfull nodes are few and cheap.
    pub fn check(&self) -> Result<(), String> {
        let Some(root) =
            self.root.as_ref().filter(|root| !matches!(root, TreeNode::Leaf(pairs) if pairs.len() == 0))
        else {
            return if self.length == 0 { Ok(()) } else { Err("no pairs, but a nonzero length".into()) };
        };
        if matches!(root, TreeNode::Branch(children) if children.len() < 2) {
            return Err("a root with a single child".into());
        }
        let mut seen = 0;
        check_node::<K, V, LEAF, FAN>(root, None, None, &mut seen)?;
        if seen != self.length {
            return Err(format!("{seen} pairs, but a length of {}", self.length));
        }
        Ok(())
    }

    /// Memory used by the nodes in bytes, without the values' own allocations or nodes that clones have
    /// copied.
    pub fn footprint(&self) -> usize {
        self.root.as_ref().map_or(0, footprint)
    }
}

/// Checks a subtree and returns its height.
fn check_node<K: Ord, V, const LEAF: usize, const FAN: usize>(
    node: &TreeNode<K, V>,
    low: Option<&K>,
    high: Option<&K>,
    seen: &mut usize,
) -> Result<usize, String> {
    let within = |key: &K| low.is_none_or(|low| low <= key) && high.is_none_or(|high| key < high);
    match node {
        TreeNode::Leaf(pairs) => {
            *seen += pairs.len();
            let mut is_valid = pairs.len() > 0 && pairs.capacity() <= LEAF;
            for at in 0..pairs.len() {
                is_valid &= within(&pairs[at].0) && (at == 0 || pairs[at - 1].0 < pairs[at].0);
            }
            if !is_valid {
                return Err(format!("a leaf of {} pairs out of order or bounds", pairs.len()));
            }
            Ok(0)
        }
        TreeNode::Branch(children) => {
            if !(1..=FAN).contains(&children.len()) {
                return Err(format!("a branch of {} children", children.len()));
            }
            let mut height = None;
            for index in 0..children.len() {
                let (bound, child) = &children[index];
                if index > 0 && !within(bound) {
                    return Err("a bound outside its parent's bounds".into());
                }
                let child_low = if index == 0 { low } else { Some(bound) };
                let child_high = children.get(index + 1).map(|(bound, _)| bound).or(high);
                let below = check_node::<K, V, LEAF, FAN>(child, child_low, child_high, seen)?;
                if height.is_some_and(|height| height != below) {
                    return Err("leaves at different depths".into());
                }
                height = Some(below);
            }
            Ok(height.unwrap_or(0) + 1)
        }
    }
}

fn footprint<K, V>(node: &TreeNode<K, V>) -> usize {
    match node {
        TreeNode::Leaf(pairs) => pairs.footprint(),
        TreeNode::Branch(children) => {
            children.footprint() + (0..children.len()).map(|at| footprint(&children[at].1)).sum::<usize>()
        }
    }
}
