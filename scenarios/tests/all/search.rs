//! The searches for planted bugs: which seeds they skip, and which bug they blame for a failure.

use mooseng_scenarios::bugs::{Places, SearchConfig, score};
use mooseng_scenarios::search::Search;
use mooseng_sim::bugs::find;
use mooseng_sim::plan::Plan;
use mooseng_sim::run::{RunOptions, run};
use std::time::Duration;

const SEEDS: u64 = 12;

#[test]
fn exactly_the_seeds_that_do_not_reach_a_bug_are_skipped() {
    let config = SearchConfig {
        seeds: SEEDS,
        control_seeds: 0,
        recorded_first: false,
        threads: 1,
        shrink: false,
        only: Vec::new(),
    };
    let places = Places::default();
    let search = |name| score(find(name).unwrap(), false, "swarm", &config, &places);
    let first = search("damaged-batch-taken-for-torn");
    assert_eq!(first.skipped, 0, "no seed is known yet");
    let known = places.lock().unwrap().clone();
    assert!(!known.is_empty());
    let name = "copy-ignores-holes";
    for ((_, seed), reached) in &known {
        let report = run(&Plan::swarm(*seed).with_bug(name), &RunOptions::default());
        assert_eq!(report.bug_reached > 0, reached.contains(name), "seed {seed}");
    }
    let second = search(name);
    let unreached =
        known.iter().filter(|((_, seed), reached)| *seed < second.seeds && !reached.contains(name));
    assert_eq!(second.skipped, unreached.count() as u64);
    assert!(second.skipped > 0);
}

#[test]
fn a_search_for_several_bugs_blames_only_those_that_fail_alone() {
    let bugs = ["control-small-chunks", "link-keeps-ctime", "chown-keeps-setuid"].map(str::to_owned).to_vec();
    let search =
        Search { bugs, scenarios: vec!["swarm".into()], seeds: 0..40, time_max: Duration::MAX, threads: 1 };
    let catches = search.run();
    assert_eq!(Vec::from_iter(catches.missed.keys()), ["control-small-chunks"], "{catches}");
    assert!(catches.missed["control-small-chunks"] > 0, "{catches}");
    assert_eq!(catches.caught["link-keeps-ctime"].oracle, "times");
}
