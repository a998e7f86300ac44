//! The scoreboard: plants each known bug and reports whether it was reached and caught, by which oracle and
//! after how many seeds. A missed bug is a blind spot of the simulator. A reported control is a false
//! positive.
//!
//! A planted bug changes nothing before its place is reached. So a run that never reaches its bug equals the run
//! without a bug, and shows which other bugs that seed cannot catch. Their searches skip the seed.

mod hints;
mod table;

pub use hints::Hints;
pub use table::{BUGS, Bug, Check};

use crate::sweep::{run_caught, shrink_counting};
use crate::{corpus, draw};
use mooseng_core::plant;
use mooseng_core::sync::Mutex;
use mooseng_sim_cluster::run::RunOptions;
use mooseng_sim_oracle::Violation;
use mooseng_sim_plan::Plan;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};

/// The planted bugs whose places a run without a bug reaches, by scenario and seed.
pub type Places = Mutex<BTreeMap<(&'static str, u64), BTreeSet<&'static str>>>;

#[derive(Clone, Debug)]
pub struct SearchConfig {
    pub seeds: u64,
    /// Seeds per control. Lower than `seeds`, because a control always runs all of them.
    pub control_seeds: u64,
    pub threads: usize,
    pub shrink: bool,
}

/// The result for one planted bug.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Score {
    pub bug: String,
    pub scenario: &'static str,
    pub control: bool,
    pub reached: bool,
    pub caught_by: Option<String>,
    pub promise: Option<String>,
    /// Seeds searched, up to and including the one that caught the bug.
    pub seeds: u64,
    /// How many of them were not run, because they do not reach the bug.
    pub skipped: u64,
    pub seed: Option<u64>,
    pub shrunk: Option<Shrunk>,
    pub passed: bool,
}

/// The size of the failing plan before and after shrinking.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Shrunk {
    pub events_before: usize,
    pub events: usize,
    pub runs: u32,
}

/// Scores these rows of the table, and passes each score to `progress` as soon as it is known.
pub fn scoreboard(bugs: &[&Bug], config: &SearchConfig, hints: Hints, progress: fn(&Score)) -> Vec<Score> {
    let next = AtomicUsize::new(0);
    let scores = Mutex::new(BTreeMap::new());
    let places = Places::default();
    let hints = Mutex::new(hints);
    let hints = || hints.lock();
    std::thread::scope(|scope| {
        for _ in 0..config.threads.max(1) {
            scope.spawn(|| {
                loop {
                    let index = next.fetch_add(1, Ordering::Relaxed);
                    let Some(bug) = bugs.get(index) else { return };
                    let hint = hints().get(bug);
                    let score = score(bug, hint, config, &places);
                    if score.passed
                        && let Some(seed) = score.seed
                    {
                        hints().set(bug, seed);
                    }
                    progress(&score);
                    scores.lock().insert(index, score);
                }
            });
        }
    });
    scores.into_inner().into_values().collect()
}

/// Searches for a seed that catches `bug`, starting with `hint`. Uses and extends `places`.
pub fn score(bug: &Bug, hint: Option<u64>, config: &SearchConfig, places: &Places) -> Score {
    assert_ne!(bug.check, Check::Test, "{} has no scenario", bug.name);
    let control = bug.check == Check::Control;
    let scenario = bug.scenario;
    let places = || places.lock();
    let seeds = if control { config.control_seeds } else { config.seeds };
    let mut score =
        Score { bug: bug.name.to_owned(), scenario, control, passed: control, ..Score::default() };
    let first = hint.filter(|seed| *seed < seeds);
    for seed in first.into_iter().chain((0..seeds).filter(|seed| Some(*seed) != first)) {
        score.seeds += 1;
        if places().get(&(scenario, seed)).is_some_and(|reached| !reached.contains(bug.name)) {
            score.skipped += 1;
            continue;
        }
        let plan = match bug.check {
            Check::Plan => corpus::variant(corpus::load(scenario), seed),
            _ => draw(scenario, seed),
        };
        let plan = plan.with_bug(bug.name);
        let (report, reached) = plant::with_places(|| run_caught(&plan, &RunOptions::default()));
        if !reached.contains(bug.name) && report.failure.is_none() {
            places().insert((scenario, seed), reached);
        }
        score.reached |= report.bug_reached > 0;
        let Some(failure) = report.failure else { continue };
        // A failure of an unrelated oracle does not count as a catch. `cargo sim run` reports those.
        let expected = control || bug.oracles.contains(&failure.oracle);
        score.passed = !control && expected;
        score.seed = Some(seed);
        score.promise = Some(failure.promise.to_string());
        score.caught_by = Some(failure.oracle.to_owned());
        if config.shrink && expected && !control {
            score.shrunk = Some(shrunk(&plan, &failure));
        }
        if expected {
            break;
        }
    }
    score.passed &= score.reached;
    score
}

fn shrunk(plan: &Plan, failure: &Violation) -> Shrunk {
    let (small, runs) = shrink_counting(plan, failure);
    Shrunk { events_before: plan.events(), events: small.events(), runs }
}

/// One line of the scoreboard.
pub fn line(score: &Score) -> String {
    let mark = if score.passed { "ok   " } else { "WRONG" };
    let promise = score.promise.as_deref().unwrap_or("-");
    let outcome = match (&score.caught_by, score.control) {
        (Some(oracle), _) => format!("caught by {oracle} ({promise}) after {} seeds", score.seeds),
        (None, true) => format!("a control, not reported in {} seeds", score.seeds),
        (None, false) => format!("not caught in {} seeds", score.seeds),
    };
    let reached = if score.reached { "" } else { ", never reached" };
    let skipped = if score.skipped > 0 { format!(", {} skipped", score.skipped) } else { String::new() };
    let shrunk = score.shrunk.map_or_else(String::new, |Shrunk { events_before, events, runs }| {
        format!(", shrunk from {events_before} events to {events} in {runs} runs")
    });
    format!(
        "{mark} {:<56} {outcome}{skipped}{reached}{shrunk}",
        format!("{} ({})", score.bug, score.scenario)
    )
}
