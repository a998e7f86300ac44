//! Tree nodes: insertion, removal, splitting and merging.
//!
//! ```text
//!   branch   (bound, child) (bound, child) ...     the first bound is never read
//!   leaf     (key, value) (key, value) ...         every leaf at the same depth
//! ```

use std::sync::Arc;

#[derive(Clone)]
pub(super) enum TreeNode<K, V> {
    Leaf(Vec<(K, V)>),
    /// Each child with a lower bound of its keys, above every key of the child before it.
    Branch(Vec<(K, Arc<TreeNode<K, V>>)>),
}

pub(super) enum Inserted<K, V> {
    Replaced(V),
    Added,
    /// The node was split: the lower bound of the new right node, and that node.
    Split(K, Arc<TreeNode<K, V>>),
}

impl<K, V> TreeNode<K, V> {
    fn len(&self) -> usize {
        match self {
            TreeNode::Leaf(pairs) => pairs.len(),
            TreeNode::Branch(children) => children.len(),
        }
    }
}

/// Counts the leading items that satisfy `is_before`, like `partition_point`. It compares every fourth item and
/// then three more. In a large tree most nodes are not in the processor's cache: these loads overlap, while each
/// step of a binary search waits for the one before.
pub(super) fn count_before<T>(items: &[T], is_before: impl Fn(&T) -> bool) -> usize {
    let start = 4 * items.as_chunks::<4>().0.iter().filter(|four| is_before(&four[3])).count();
    start + items[start..].iter().take(3).filter(|item| is_before(item)).count()
}

/// The position of a key in a leaf, or else the position where it belongs.
pub(super) fn search<K: Ord, V>(pairs: &[(K, V)], key: &K) -> Result<usize, usize> {
    let at = count_before(pairs, |(other, _)| other < key);
    if pairs.get(at).is_some_and(|(other, _)| other == key) { Ok(at) } else { Err(at) }
}

/// The index of the child whose range contains the key.
pub(super) fn child_of<K: Ord, C>(children: &[(K, C)], key: &K) -> usize {
    count_before(&children[1..], |(bound, _)| bound <= key)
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
            Ok(at) => Inserted::Replaced(std::mem::replace(&mut pairs[at].1, value)),
            Err(at) => match insert_or_split::<_, LEAF>(pairs, at, (key, value)) {
                None => Inserted::Added,
                Some(right) => Inserted::Split(right[0].0.clone(), Arc::new(TreeNode::Leaf(right))),
            },
        },
        TreeNode::Branch(children) => {
            let at = child_of(children, &key);
            let child = Arc::make_mut(&mut children[at].1);
            match insert::<K, V, LEAF, FAN>(child, key, value) {
                Inserted::Split(bound, right) => {
                    match insert_or_split::<_, FAN>(children, at + 1, (bound, right)) {
                        None => Inserted::Added,
                        Some(right) => Inserted::Split(right[0].0.clone(), Arc::new(TreeNode::Branch(right))),
                    }
                }
                other => other,
            }
        }
    }
}

/// Inserts an item at `at`. If the node is full, splits it and returns the right part.
fn insert_or_split<T, const MAX: usize>(items: &mut Vec<T>, at: usize, item: T) -> Option<Vec<T>> {
    assert!(items.len() <= MAX && at <= items.len(), "node size or index out of range");
    if items.len() < MAX {
        insert_tight::<_, MAX>(items, at, item);
        return None;
    }
    if at == items.len() {
        // Ascending keys end up here: the full node stays full.
        let mut right = Vec::with_capacity(step(MAX));
        right.push(item);
        items.shrink_to_fit();
        return Some(right);
    }
    // Splitting at the new item lets a run of ascending keys between other keys continue at the end of a
    // node. The clamp keeps both parts large enough to be worth their overhead.
    let split = at.clamp(MAX / 4, MAX - MAX / 4);
    let mut right = items.split_off(split);
    items.shrink_to(split + 1);
    if at <= split {
        insert_tight::<_, MAX>(items, at, item);
    } else {
        insert_tight::<_, MAX>(&mut right, at - split, item);
    }
    Some(right)
}

/// By how many items a node's memory grows: doubling would waste a quarter of it.
fn step(max: usize) -> usize {
    (max / 8).max(1)
}

fn insert_tight<T, const MAX: usize>(items: &mut Vec<T>, at: usize, item: T) {
    if items.len() == items.capacity() {
        items.reserve_exact(step(MAX).min(MAX - items.len()));
    }
    items.insert(at, item);
}

/// Removes a key if present. The node may become empty; the caller handles that.
pub(super) fn remove<K: Ord + Clone, V: Clone, const LEAF: usize, const FAN: usize>(
    node: &mut TreeNode<K, V>,
    key: &K,
) -> Option<V> {
    match node {
        TreeNode::Leaf(pairs) => {
            let at = search(pairs, key).ok()?;
            let (_, value) = pairs.remove(at);
            if pairs.capacity() - pairs.len() > 2 * step(LEAF) {
                pairs.shrink_to(pairs.len() + step(LEAF));
            }
            Some(value)
        }
        TreeNode::Branch(children) => {
            let at = child_of(children, key);
            let value = remove::<K, V, LEAF, FAN>(Arc::make_mut(&mut children[at].1), key);
            rebalance::<K, V, LEAF, FAN>(children, at);
            value
        }
    }
}

/// After a removal under `children[at]`, drops that child if it is empty, or merges it with a neighbour if
/// the two fill at most half a node.
fn rebalance<K: Ord + Clone, V: Clone, const LEAF: usize, const FAN: usize>(
    children: &mut Vec<(K, Arc<TreeNode<K, V>>)>,
    at: usize,
) {
    let length = children[at].1.len();
    if length == 0 {
        children.remove(at);
        return;
    }
    let half = if matches!(&*children[at].1, TreeNode::Leaf(_)) { LEAF / 2 } else { FAN / 2 };
    let fits = |other: usize| children.get(other).is_some_and(|(_, node)| node.len() + length <= half);
    let left = if at > 0 && fits(at - 1) {
        at - 1
    } else if fits(at + 1) {
        at
    } else {
        return;
    };
    let (bound, right) = children.remove(left + 1);
    join(Arc::make_mut(&mut children[left].1), bound, Arc::unwrap_or_clone(right));
}

fn join<K, V>(left: &mut TreeNode<K, V>, bound: K, right: TreeNode<K, V>) {
    match (left, right) {
        (TreeNode::Leaf(left), TreeNode::Leaf(right)) => {
            left.reserve_exact(right.len());
            left.extend(right);
        }
        (TreeNode::Branch(left), TreeNode::Branch(mut right)) => {
            // The first child's bound is arbitrary, so replace it with the bound of its node.
            right[0].0 = bound;
            left.reserve_exact(right.len());
            left.extend(right);
        }
        _ => unreachable!("all leaves lie at the same depth"),
    }
}
