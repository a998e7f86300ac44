//! Compares the tree with a `BTreeMap` while clones exist.

use super::Tree;
use mooseng_core::random::{self, Rng};
use std::collections::BTreeMap;
use std::num::NonZeroU64;

/// Nodes so small that a hundred keys make a tree of many levels.
type Small = Tree<u64, u64, 4, 4>;

fn assert_same<const LEAF: usize, const FAN: usize>(
    tree: &Tree<u64, u64, LEAF, FAN>,
    model: &BTreeMap<u64, u64>,
) {
    assert_eq!(tree.check(), Ok(()));
    assert_eq!(tree.len(), model.len());
    assert!(tree.iter().eq(model.iter()));
}

/// Applies random operations to a tree and a `BTreeMap`. Clones taken along the way must not change.
fn random_walk<const LEAF: usize, const FAN: usize>(seed: u64, steps: u64, keys: u64) {
    let mut rng = random::stream(seed, "tree", 0, 0);
    let mut tree: Tree<u64, u64, LEAF, FAN> = Tree::default();
    let mut model = BTreeMap::new();
    let mut clones = Vec::new();
    for step in 0..steps {
        let key = rng.below(keys);
        // Alternate between growing and shrinking, so that the tree is sometimes empty.
        let growing = (step / keys).is_multiple_of(2);
        match rng.below(8) {
            0 => assert_eq!(tree.get(&key), model.get(&key)),
            1 => {
                if let Some(value) = tree.get_mut(&key) {
                    *value += 1;
                }
                model.entry(key).and_modify(|value| *value += 1);
            }
            2 => {
                let found = tree.first_from(&key);
                assert_eq!(found, model.range(key..).next());
                assert!(tree.iter_from(&key).eq(model.range(key..)));
            }
            roll if (roll < 7) == growing => {
                assert_eq!(tree.insert(key, step), model.insert(key, step));
            }
            _ => assert_eq!(tree.remove(&key), model.remove(&key)),
        }
        if rng.chance(10_000) {
            clones.push((tree.clone(), model.clone()));
        }
        if step % 64 == 0 {
            assert_same(&tree, &model);
        }
    }
    assert!(clones.len() > 3, "the walk took clones");
    for (tree, model) in &clones {
        assert_same(tree, model);
    }
    for key in model.keys().copied().collect::<Vec<_>>() {
        tree.remove(&key);
        model.remove(&key);
        assert_eq!(tree.check(), Ok(()));
    }
    assert!(tree.is_empty() && tree.iter().next().is_none());
}

#[test]
fn behaves_as_a_btreemap_at_every_size() {
    for seed in 0..8 {
        random_walk::<4, 4>(seed, 6_000, 200);
        random_walk::<5, 7>(seed, 4_000, 60);
        random_walk::<32, 64>(seed, 6_000, 3_000);
    }
}

#[test]
fn two_clones_differ_only_in_a_few_unshared_pairs() {
    let mut rng = random::stream(0, "unshared", 0, 0);
    let mut tree = Small::default();
    for step in 0..1_000 {
        let before = tree.clone();
        let changes = rng.below(4);
        for _ in 0..changes {
            let key = rng.below(300);
            _ = if rng.below(2) == 0 { tree.remove(&key) } else { tree.insert(key, step) };
        }
        let removed = Vec::from_iter(before.clone().unshared(tree.clone()));
        let added = Vec::from_iter(tree.clone().unshared(before.clone()));
        assert!(added.is_sorted() && added.len() as u64 <= changes * 5);
        let mut model = BTreeMap::from_iter(before.unshared(Small::default()));
        model.retain(|key, value| !removed.contains(&(*key, *value)));
        model.extend(added);
        assert_same(&tree, &model);
    }
}

#[test]
fn a_clone_shares_nodes_until_one_of_the_two_changes() {
    let mut tree = Small::default();
    (0..1_000).for_each(|key| _ = tree.insert(key, key));
    let clone = tree.clone();
    (0..1_000).step_by(3).for_each(|key| _ = tree.remove(&key));
    *tree.get_mut(&1).unwrap() = 77;
    assert!(clone.iter().map(|(_, value)| *value).eq(0..1_000));
    assert_eq!((tree.get(&1), clone.get(&1)), (Some(&77), Some(&1)));
    assert_eq!((tree.check(), clone.check()), (Ok(()), Ok(())));
}

#[test]
fn removing_an_absent_key_copies_nothing() {
    let mut tree = Small::default();
    (0..100).for_each(|key| _ = tree.insert(key * 2, key));
    let clone = tree.clone();
    assert_eq!(tree.remove(&7), None);
    assert!(tree.iter().zip(clone.iter()).all(|(own, shared)| std::ptr::eq(own.1, shared.1)));
}

/// As with inodes, entries and slices, an `Option` of a pair is no larger than the pair.
type Dense = Tree<u64, NonZeroU64>;

/// Node bytes per 100 pairs. A pair itself has 16 bytes.
fn footprint(keys: impl Iterator<Item = u64>) -> usize {
    let mut tree = Dense::default();
    keys.for_each(|key| _ = tree.insert(key, NonZeroU64::MIN));
    assert_eq!(tree.check(), Ok(()));
    tree.footprint() * 100 / tree.len()
}

#[test]
fn memory_overhead_is_small() {
    let ascending = footprint(0..20_000);
    let descending = footprint((0..20_000).rev());
    let random = footprint((0..20_000).map(random::mix));
    // Ids of sixteen slots, each ascending, interleaved.
    let interleaved = footprint((0..20_000).map(|key| ((key % 16) << 32) + key / 16));
    assert!(ascending < 1_900, "{ascending}");
    assert!(descending < 2_100, "{descending}");
    assert!(random < 2_300, "{random}");
    assert!(interleaved < 2_100, "{interleaved}");
}

#[test]
fn memory_shrinks_after_removals() {
    let mut tree = Dense::default();
    (0..20_000).for_each(|key| _ = tree.insert(random::mix(key), NonZeroU64::MIN));
    (0..20_000).filter(|key| key % 10 != 0).for_each(|key| _ = tree.remove(&random::mix(key)));
    assert_eq!((tree.check(), tree.len()), (Ok(()), 2_000));
    let per_pair = tree.footprint() / tree.len();
    assert!(per_pair < 40, "{per_pair}");
}
