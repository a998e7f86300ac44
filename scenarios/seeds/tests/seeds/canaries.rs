//! Shows that the oracles still fire. A canary is a planted bug that at least one seed in ten catches.

use mooseng_scenarios::bugs::{BUGS, Check, Hints, SearchConfig, line, scoreboard};
use std::collections::BTreeSet;

/// Whatever the traces are, this many seeds miss a canary less than once in a billion.
const SEEDS_MAX: u64 = 200;

#[test]
fn each_canary_is_caught_by_its_oracle() {
    let canaries: Vec<_> = BUGS.iter().filter(|bug| bug.check == Check::Canary).collect();
    let oracles: BTreeSet<_> = canaries.iter().flat_map(|bug| &bug.oracles).collect();
    assert_eq!(oracles.len(), canaries.len(), "an oracle has two canaries");
    assert!(!canaries.is_empty());
    let config = SearchConfig { seeds: SEEDS_MAX, control_seeds: 0, threads: 1, shrink: false };
    let scores = scoreboard(&canaries, &config, Hints::default(), |score| println!("{}", line(score)));
    let missed: Vec<_> = scores.iter().filter(|score| !score.passed).map(line).collect();
    assert!(missed.is_empty(), "{missed:#?}");
}
