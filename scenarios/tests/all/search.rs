//! The searches for planted bugs: which seeds they try, and which bug they blame for a failure.

use mooseng_scenarios::bugs::{BUGS, Bug, Check, Hints, Places, SearchConfig, score, scoreboard};
use mooseng_scenarios::draw;
use mooseng_scenarios::search::Search;
use mooseng_sim_cluster::run::{RunOptions, run};
use std::path::Path;
use std::time::Duration;

fn config(seeds: u64) -> SearchConfig {
    SearchConfig { seeds, control_seeds: 0, threads: 1, shrink: false }
}

fn canary(oracle: &str) -> &'static Bug {
    let found = BUGS.iter().find(|bug| bug.check == Check::Canary && bug.oracles == [oracle]);
    found.expect("the oracle has a canary")
}

#[test]
fn exactly_the_seeds_that_do_not_reach_a_bug_are_skipped() {
    const SEEDS: u64 = 6;
    let places = Places::default();
    let search = |name| {
        // Without an oracle, the search tries every seed.
        let bug = Bug { name, check: Check::Seeds, scenario: "swarm", oracles: Vec::new() };
        score(&bug, None, &config(SEEDS), &places)
    };
    assert_eq!(search("planted-nowhere").skipped, 0, "no seed is known yet");
    assert_eq!(search("planted-nowhere").skipped, SEEDS);
    let known: Vec<_> = places.lock().values().cloned().collect();
    let seeds_with = |name: &&str| known.iter().filter(|reached| reached.contains(name)).count();
    let rarest = known.iter().flatten().copied().min_by_key(seeds_with).unwrap();
    let mut unreached = 0;
    for (seed, reached) in (0..).zip(&known) {
        let report = run(&draw("swarm", seed).with_bug(rarest), &RunOptions::default());
        assert_eq!(report.bug_reached > 0, reached.contains(rarest), "{rarest}, seed {seed}");
        unreached += u64::from(report.bug_reached == 0);
    }
    assert_eq!(search(rarest).skipped, unreached);
}

#[test]
fn hints_change_only_the_order_of_a_search() {
    let bug = canary("times");
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("hints-{}", std::process::id()));
    let search = || scoreboard(&[bug], &config(200), Hints::load(path.clone()), |_| ()).remove(0);
    let is_caught = |seed: &u64| {
        let report = run(&draw(bug.scenario, *seed).with_bug(bug.name), &RunOptions::default());
        report.failure.is_some_and(|failure| failure.oracle == "times")
    };
    std::fs::write(&path, format!("damaged\n{} {} 200\n", bug.scenario, bug.name)).unwrap();
    let first = search().seed.unwrap();
    assert_eq!(Some(first), (0..200).find(is_caught));
    assert_eq!(Hints::load(path.clone()).get(bug), Some(first));
    let later = (first + 1..200).find(is_caught).unwrap();
    Hints::load(path.clone()).set(bug, later);
    assert_eq!(search().seed, Some(later));
    std::fs::remove_file(&path).unwrap();
}

#[test]
fn a_search_for_several_bugs_blames_only_those_that_fail_alone() {
    let control = "control-short-listings";
    let bugs = [control, canary("times").name, canary("linearizable").name].map(str::to_owned);
    let search = |seeds| {
        let scenarios = vec!["swarm".into()];
        Search { bugs: bugs.to_vec(), scenarios, seeds: 0..seeds, time_max: Duration::MAX, threads: 1 }.run()
    };
    // The control makes a search run all its seeds, so short searches come first.
    let mut searches = [10, 40, 200].into_iter().map(search);
    let catches = searches.find(|catches| catches.caught.len() >= 2).expect("both canaries are caught");
    assert_eq!(Vec::from_iter(catches.missed.keys()), [control], "{catches}");
    assert!(catches.missed[control] > 0, "{catches}");
    assert_eq!(catches.caught[&bugs[1]].oracle, "times");
}
