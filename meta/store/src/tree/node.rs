//! Tree nodes: insertion, removal, splitting and merging.
//!
//! ```text
//!   branch   (bound, child) (bound, child) ...     the first bound is never read
//!   leaf     (key, value) (key, value) ...         every leaf at the same depth
//! ```

use super::slots::{Slots, count_before};

/// A reference to a node. Clones share the node.
#[derive(Clone)]
pub(super) enum TreeNode<K, V> {
    Leaf(Slots<(K, V)>),
    /// Each child with a lower bound of its keys, above every key of the child before it.
    Branch(Slots<(K, TreeNode<K, V>)>),
}

pub(super) enum Inserted<K, V> {
    Replaced(V),
    Added,
    /// The node was split: the lower bound of the new right node, and that node.
    Split(K, TreeNode<K, V>),
}

impl<K, V> TreeNode<K, V> {
    pub(super) fn len(&self) -> usize {
        match self {
            TreeNode::Leaf(pairs) => pairs.len(),
            TreeNode::Branch(children) => children.len(),
        }
    }
}

/// The position of the first key in a leaf that is not smaller than `key`.
pub(super) fn position_of<K: Ord, V>(pairs: &Slots<(K, V)>, key: &K) -> usize {
    count_before(pairs.slots(), |(other, _)| other < key)
}

/// The position of a key in a leaf, or else the position where it belongs.
#[inline]
pub(super) fn search<K: Ord, V>(pairs: &Slots<(K, V)>, key: &K) -> Result<usize, usize> {
    let at = position_of(pairs, key);
    if pairs.get(at).is_some_and(|(other, _)| other == key) { Ok(at) } else { Err(at) }
}

/// The index of the child whose range contains the key.
#[inline]
pub(super) fn child_of<K: Ord, C>(children: &Slots<(K, C)>, key: &K) -> usize {
    count_before(&children.slots()[1..], |(bound, _)| bound <= key)
}

/// The first pair under a node that is not empty.
pub(super) fn first_of<K, V>(mut node: &TreeNode<K, V>) -> &(K, V) {
    loop {
        match node {
            TreeNode::Leaf(pairs) => return &pairs[0],
            TreeNode::Branch(children) => node = &children[0].1,
        }
    }
}

pub(super) fn insert<K: Ord + Clone, V: Clone, const LEAF: usize, const FAN: usize>(
    node: &mut TreeNode<K, V>,
    key: K,
    value: V,
) -> Inserted<K, V> {
    match node {
        TreeNode::Leaf(pairs) => match search(pairs, &key) {
            Ok(at) => Inserted::Replaced(std::mem::replace(&mut pairs.item_mut(at).1, value)),
            Err(at) => match pairs.insert::<LEAF>(at, (key, value)) {
                None => Inserted::Added,
                Some(right) => Inserted::Split(right[0].0.clone(), TreeNode::Leaf(right)),
            },
        },
        TreeNode::Branch(children) => {
            let at = child_of(children, &key);
            match insert::<K, V, LEAF, FAN>(&mut children.item_mut(at).1, key, value) {
                Inserted::Split(bound, right) => match children.insert::<FAN>(at + 1, (bound, right)) {
                    None => Inserted::Added,
                    Some(right) => Inserted::Split(right[0].0.clone(), TreeNode::Branch(right)),
                },
                other => other,
            }
        }
    }
}

/// Removes a key that exists. The node may become empty; the caller handles that.
pub(super) fn remove<K: Ord + Clone, V: Clone, const LEAF: usize, const FAN: usize>(
    node: &mut TreeNode<K, V>,
    key: &K,
) -> V {
    match node {
        TreeNode::Leaf(pairs) => pairs.remove::<LEAF>(position_of(pairs, key)).1,
        TreeNode::Branch(children) => {
            let at = child_of(children, key);
            let removed = remove::<K, V, LEAF, FAN>(&mut children.item_mut(at).1, key);
            rebalance::<K, V, LEAF, FAN>(children, at);
            removed
        }
    }
}

/// After a removal under `children[at]`, drops that child if it is empty, or merges it with a neighbour if
/// the two fill at most half a node.
fn rebalance<K: Ord + Clone, V: Clone, const LEAF: usize, const FAN: usize>(
    children: &mut Slots<(K, TreeNode<K, V>)>,
    at: usize,
) {
    let length = children[at].1.len();
    if length == 0 {
        children.remove::<FAN>(at);
        return;
    }
    let half = if matches!(children[at].1, TreeNode::Leaf(_)) { LEAF / 2 } else { FAN / 2 };
    let fits = |other: usize| children.get(other).is_some_and(|(_, node)| node.len() + length <= half);
    let left = if at > 0 && fits(at - 1) {
        at - 1
    } else if fits(at + 1) {
        at
    } else {
        return;
    };
    let (bound, right) = children.remove::<FAN>(left + 1);
    match (&mut children.item_mut(left).1, right) {
        (TreeNode::Leaf(left), TreeNode::Leaf(right)) => left.append(right),
        (TreeNode::Branch(left), TreeNode::Branch(mut right)) => {
            // The first child's bound is arbitrary, so replace it with the bound of its node.
            right.item_mut(0).0 = bound;
            left.append(right);
        }
        _ => unreachable!("all leaves lie at the same depth"),
    }
}
