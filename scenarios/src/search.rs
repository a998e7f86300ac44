//! Finds the scenario and the oracle that catch each of several new planted bugs.
//!
//! A bug that nothing catches costs every seed of every scenario. So each run activates all bugs that are not caught
//! yet, and they share that cost. A failure counts for a bug only if the seed fails with that bug alone, and passes
//! without it.

use crate::errln;
use crate::sweep::{run_caught, thread_time};
use crate::variation::Variation;
use mooseng_core::plant;
use mooseng_core::sync::Mutex;
use mooseng_sim_cluster::run::RunOptions;
use mooseng_sim_oracle::Violation;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

pub struct Search {
    pub bugs: Vec<String>,
    pub scenarios: Vec<String>,
    /// The seeds of each scenario.
    pub seeds: Range<u64>,
    /// The max processor time of each scenario.
    pub time_max: Duration,
    pub threads: usize,
}

/// The results of a search.
#[derive(Default, Debug, Serialize)]
pub struct Catches {
    pub caught: BTreeMap<String, Catch>,
    /// The other bugs, each with the number of runs that reached it.
    pub missed: BTreeMap<String, u64>,
    pub scenarios: BTreeMap<String, Effort>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Catch {
    pub scenario: String,
    pub seed: u64,
    pub oracle: &'static str,
}

/// How far the search has got in one scenario.
#[derive(Clone, Copy, Default, Debug, Serialize)]
pub struct Effort {
    pub seeds: u64,
    pub time: Duration,
}

/// One seed, and the bugs to activate in it.
struct Trial {
    scenario: String,
    seed: u64,
    /// The bugs that passing runs have reached least often come first: they are the likeliest cause of a failure.
    bugs: Vec<String>,
}

impl Search {
    pub fn run(&self) -> Catches {
        let catches = Mutex::new(Catches {
            caught: BTreeMap::new(),
            missed: self.bugs.iter().map(|bug| (bug.clone(), 0)).collect(),
            scenarios: self.scenarios.iter().map(|scenario| (scenario.clone(), Effort::default())).collect(),
        });
        let lock = || catches.lock();
        let next = || self.next(&mut lock());
        std::thread::scope(|scope| {
            for _ in 0..self.threads.max(1) {
                scope.spawn(|| {
                    while let Some(trial) = next() {
                        let start = thread_time();
                        let (failure, reached) = plant::with_places(|| trial.failure(&trial.bugs.join(",")));
                        let took = thread_time().saturating_sub(start);
                        let cause = failure.and_then(|failure| trial.cause(&failure, &reached));
                        lock().add(&trial, took, &reached, cause);
                    }
                });
            }
        });
        catches.into_inner()
    }

    /// The next seed of the scenario that has used the least time.
    fn next(&self, catches: &mut Catches) -> Option<Trial> {
        let mut bugs: Vec<String> = catches.missed.keys().cloned().collect();
        bugs.sort_by_key(|bug| catches.missed[bug]);
        let has_more = |effort: &Effort| {
            effort.seeds < self.seeds.end - self.seeds.start
                && effort.time < self.time_max
                && !bugs.is_empty()
        };
        let unfinished = catches.scenarios.iter_mut().filter(|(_, effort)| has_more(effort));
        let (scenario, effort) = unfinished.min_by_key(|(_, effort)| (effort.time, effort.seeds))?;
        let seed = self.seeds.start + effort.seeds;
        effort.seeds += 1;
        Some(Trial { scenario: scenario.clone(), seed, bugs })
    }
}

impl Trial {
    fn failure(&self, bugs: &str) -> Option<Violation> {
        let plan = Variation::default().draw(&self.scenario, self.seed).expect("there are no options");
        run_caught(&plan.with_bug(bugs), &RunOptions::default()).failure
    }

    /// Finds a bug that fails this seed by itself.
    fn cause(&self, failure: &Violation, reached: &BTreeSet<&str>) -> Option<(String, Catch)> {
        let Self { scenario, seed, .. } = self;
        let replay = format!("cargo sim replay {scenario} --seed {seed:#x}");
        if let Some(failure) = self.failure("") {
            errln!("{replay}   # fails without a bug: {} {}", failure.oracle, failure.what);
            return None;
        }
        let suspects = || self.bugs.iter().filter(|bug| reached.contains(bug.as_str()));
        let Some((bug, alone)) = suspects().find_map(|bug| Some((bug, self.failure(bug)?))) else {
            let bugs = suspects().cloned().collect::<Vec<_>>().join(",");
            errln!("{replay} --bug {bugs}   # no single bug fails: {} {:.200}", failure.oracle, failure.what);
            return None;
        };
        errln!("{replay} --bug {bug}   # {} {:.200}", alone.oracle, alone.what);
        Some((bug.clone(), Catch { scenario: scenario.clone(), seed: *seed, oracle: alone.oracle }))
    }
}

impl Catches {
    fn add(
        &mut self,
        trial: &Trial,
        took: Duration,
        reached: &BTreeSet<&str>,
        cause: Option<(String, Catch)>,
    ) {
        self.scenarios.entry(trial.scenario.clone()).or_default().time += took;
        for (bug, runs) in &mut self.missed {
            *runs += u64::from(reached.contains(bug.as_str()));
        }
        if let Some((bug, catch)) = cause.filter(|(bug, _)| self.missed.remove(bug).is_some()) {
            self.caught.insert(bug, catch);
        }
    }
}

impl fmt::Display for Catches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (scenario, Effort { seeds, time }) in &self.scenarios {
            writeln!(f, "{scenario:<15} {seeds:>5} seeds in {:.0} s", time.as_secs_f64())?;
        }
        for (bug, Catch { scenario, seed, oracle }) in &self.caught {
            writeln!(f, "caught {bug:<42} by {oracle} in {scenario}, seed {seed}")?;
        }
        for (bug, runs) in &self.missed {
            writeln!(f, "missed {bug:<42} although {runs} runs reached it")?;
        }
        write!(f, "{} of {} bugs caught", self.caught.len(), self.caught.len() + self.missed.len())
    }
}
