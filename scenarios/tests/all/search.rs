//! The search for a planted bug skips the seeds that cannot catch it, and no others.

use mooseng_scenarios::bugs::{Places, SearchConfig, score};
use mooseng_sim::bugs::find;
use mooseng_sim::plan::Plan;
use mooseng_sim::run::{RunOptions, run};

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
