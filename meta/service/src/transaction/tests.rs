//! Tests of several groups: a model of a cluster against a single group, and single rules.

mod oracle;
mod rules;
mod workload;
mod world;

use mooseng_core::plant::with_bug;
use workload::{Script, Workload};
use world::World;

const RANDOM: Script =
    &["mkdir / a, mkdir / b, mkdir a c, mkdir b d, touch c, touch d", "? * 20", "? * 20", "? * 20", "? * 20"];
/// Two moves that would form a cycle together, as in JuiceFS issue 4800.
const CROSSING: Script = &["mkdir / a, mkdir / b, mkdir a c, mkdir b d, mkdir d e", "mv a e", "mv d c"];
/// Three moves of which any two are harmless.
const TRIANGLE: Script =
    &["mkdir / a, mkdir / b, mkdir / c, mkdir a x, mkdir b y, mkdir c z", "mv a y", "mv b z", "mv c x"];
/// The common ancestor of a move gets below the directory that is being moved.
const OVERTAKEN: Script =
    &["mkdir / a1, mkdir a1 m1, mkdir m1 p2, mkdir p2 s2, mkdir a1 t2", "mv s2 t2", "mv m1 /, mv a1 s2"];
/// Readers look at both names, and at a directory that changes otherwise, too.
const OBSERVED: Script = &[
    "mkdir / s, mkdir / t, mkdir s f",
    "mv f t, mv f s, mv f t, mv f s, mv f t",
    "touch s * 12",
    "ls s * 12",
    "stat t f, stat s f, stat t f, stat s f, ls s * 8",
];
/// A directory is removed while it gets entries.
const REMOVED: Script = &["mkdir / d", "rmdir d", "touch d", "mkdir d e"];

fn run(script: Script, seed: u64, is_thorough: bool) -> Result<u64, String> {
    let run = || {
        let mut world = World::new(seed, Workload::new(script), is_thorough);
        world.run().map(|()| world.transactions)
    };
    std::panic::catch_unwind(run).unwrap_or(Err("panic".into()))
}

fn check_seeds(script: Script, seeds: u64) {
    let run = |seed| run(script, seed, true).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    let transactions: u64 = (0..seeds).map(run).sum();
    assert!(transactions >= seeds / 2, "only {transactions} transactions have committed");
}

#[test]
fn random_operations_in_several_groups_match_a_single_group() {
    check_seeds(RANDOM, 40);
}

#[test]
fn concurrent_moves_form_no_cycle() {
    [CROSSING, TRIANGLE, OVERTAKEN].into_iter().for_each(|script| check_seeds(script, 30));
}

#[test]
fn a_rename_is_atomic_for_readers() {
    check_seeds(OBSERVED, 15);
}

#[test]
fn a_removed_directory_gets_no_entry() {
    check_seeds(REMOVED, 30);
}

/// Searches for a seed that fails with each bug, and passes without it.
fn assert_caught(bugs: &[(&'static str, Script)]) {
    /// A rare bug can take thousands of seeds.
    const SEEDS_MAX: u64 = 50_000;
    for (bug, script) in bugs {
        let seed = with_bug(bug, || (0..SEEDS_MAX).find(|seed| run(script, *seed, false).is_err()));
        let seed = seed.unwrap_or_else(|| panic!("{bug} is not caught"));
        assert_eq!(run(script, seed, false).err(), None, "seed {seed} also fails without {bug}");
    }
}

#[test]
fn the_model_catches_the_planted_bugs() {
    assert_caught(&[("path-not-pinned", CROSSING), ("read-ignores-intent", OBSERVED)]);
}

#[test]
#[ignore = "`.ci/long rare_bugs` runs it"]
fn long_search_catches_the_rare_planted_bugs() {
    assert_caught(&[("commit-in-later-term", OBSERVED), ("local-move-ignores-pins", OVERTAKEN)]);
}
