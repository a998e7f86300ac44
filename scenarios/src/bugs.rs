//! The scoreboard: plants each known bug and reports whether it was reached and caught, by which oracle and
//! after how many seeds. A missed bug is a blind spot of the simulator. A reported control is a false
//! positive.
//!
//! A planted bug changes nothing before its place is reached. So a run that never reaches its bug equals the run
//! without a bug, and shows which other bugs that seed cannot catch. Their searches skip the seed.

use crate::sweep::{run_caught, shrink_counting};
use crate::{draw, errln};
use mooseng_core::plant;
use mooseng_sim::bugs::{BUGS, Bug, CONTROLS, bugs_of_scenarios};
use mooseng_sim::oracle::Violation;
use mooseng_sim::plan::Plan;
use mooseng_sim::run::RunOptions;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

const SWARM: &str = "swarm";
/// The seed that caught each bug last time: one line of scenario, bug and seed.
const CATCHES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/catches.txt");

/// The planted bugs whose places a run without a bug reaches, by scenario and seed.
pub type Places = Mutex<BTreeMap<(&'static str, u64), BTreeSet<&'static str>>>;

#[derive(Clone, Debug)]
pub struct SearchConfig {
    pub seeds: u64,
    /// Seeds per control. Lower than `seeds`, because a control always runs all of them.
    pub control_seeds: u64,
    /// Start with the seed that caught the bug last time, then search as usual.
    pub recorded_first: bool,
    pub threads: usize,
    pub shrink: bool,
    /// The bugs to search for; all if empty.
    pub only: Vec<String>,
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

/// Scores every bug, in list order.
pub fn scoreboard(config: &SearchConfig) -> Vec<Score> {
    let wanted = |bug: &Bug| config.only.is_empty() || config.only.iter().any(|only| only == bug.name);
    let others = bugs_of_scenarios().map(|(scenario, bug)| (bug, false, *scenario));
    let all: Vec<(&Bug, bool, &'static str)> = BUGS
        .iter()
        .map(|bug| (bug, false, SWARM))
        .chain(others)
        .chain(CONTROLS.iter().map(|(scenario, bug)| (bug, true, *scenario)))
        .filter(|(bug, ..)| wanted(bug))
        .collect();
    let next = AtomicUsize::new(0);
    let (scores, places) = (Mutex::new(Vec::new()), Places::default());
    std::thread::scope(|scope| {
        for _ in 0..config.threads.max(1) {
            scope.spawn(|| {
                while let Some((bug, control, scenario)) = all.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let score = score(bug, *control, scenario, config, &places);
                    errln!("{}", line(&score));
                    scores.lock().expect("the lock is not poisoned").push(score);
                }
            });
        }
    });
    let mut scores = scores.into_inner().expect("the lock is not poisoned");
    scores.sort_by_key(|score| {
        all.iter().position(|(bug, _, scenario)| bug.name == score.bug && *scenario == score.scenario)
    });
    scores
}

/// Searches for a seed that catches `bug`. Uses and extends `places`.
pub fn score(
    bug: &Bug,
    control: bool,
    scenario: &'static str,
    config: &SearchConfig,
    places: &Places,
) -> Score {
    let places = || places.lock().expect("the lock is not poisoned");
    let seeds = if control { config.control_seeds } else { config.seeds };
    let mut score =
        Score { bug: bug.name.to_owned(), scenario, control, passed: control, ..Score::default() };
    let first = recorded(scenario, bug.name).filter(|seed| config.recorded_first && *seed < seeds);
    for seed in first.into_iter().chain((0..seeds).filter(|seed| Some(*seed) != first)) {
        score.seeds += 1;
        if places().get(&(scenario, seed)).is_some_and(|reached| !reached.contains(bug.name)) {
            score.skipped += 1;
            continue;
        }
        let plan = draw(scenario, seed).with_bug(bug.name);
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

#[allow(clippy::disallowed_methods, reason = "the file belongs to the runner, not to a simulation")]
fn recorded(scenario: &str, bug: &str) -> Option<u64> {
    let (catches, start) = (std::fs::read_to_string(CATCHES).ok()?, format!("{scenario} {bug} "));
    catches.lines().find_map(|line| line.strip_prefix(&start)?.parse().ok())
}

/// Records the seed that caught each bug. If the scores are `partial`, the lines of other bugs stay.
#[allow(clippy::disallowed_methods, reason = "the file belongs to the runner, not to a simulation")]
pub fn record(scores: &[Score], partial: bool) -> Result<(), String> {
    let explain = |error| format!("{CATCHES}: {error}");
    let earlier = if partial { std::fs::read_to_string(CATCHES).map_err(explain)? } else { String::new() };
    std::fs::write(CATCHES, updated(&earlier, scores)).map_err(explain)
}

/// Replaces or appends the line of each bug that was caught, and removes the line of each that was not.
fn updated(catches: &str, scores: &[Score]) -> String {
    let mut lines: Vec<String> = catches.lines().map(|line| format!("{line}\n")).collect();
    for score in scores {
        let start = format!("{} {} ", score.scenario, score.bug);
        let line =
            score.seed.filter(|_| score.passed).map_or_else(String::new, |seed| format!("{start}{seed}\n"));
        match lines.iter_mut().find(|earlier| earlier.starts_with(&start)) {
            Some(earlier) => *earlier = line,
            None => lines.push(line),
        }
    }
    lines.concat()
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
    let suffix = if score.scenario == SWARM { String::new() } else { format!(" ({})", score.scenario) };
    format!("{mark} {:<36} {outcome}{skipped}{reached}{shrunk}", format!("{}{suffix}", score.bug))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_record_changes_only_its_own_lines() {
        let score = |bug: &str, seed: Option<u64>| Score {
            bug: bug.into(),
            scenario: SWARM,
            seed,
            passed: seed.is_some(),
            ..Score::default()
        };
        let scores = [score("new", Some(7)), score("a", Some(9)), score("missed", None)];
        let earlier = "swarm a 1\nswarm a-b 2\nswarm missed 3\ncluster a 4\n";
        assert_eq!(updated(earlier, &scores), "swarm a 9\nswarm a-b 2\ncluster a 4\nswarm new 7\n");
    }
}
