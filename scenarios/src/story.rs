//! A story is a short handwritten plan of clients and faults. It runs with several seeds, so that it cannot
//! pass by luck.

use crate::sweep::run_caught;
use mooseng_sim_cluster::run::{Report, RunOptions};
use mooseng_sim_machine::Fault;
use mooseng_sim_plan::{Plan, PlannedFault, Step, When};
use std::time::Duration;

/// Seeds per story.
const SEEDS: u64 = 16;
/// Max seeds in the search for a planted bug.
const SEARCH_SEEDS_MAX: u64 = 200;

#[derive(Clone)]
pub struct Story {
    plan: Plan,
}

impl Story {
    /// Starts with three servers, no clients and no faults.
    pub fn new(name: &str) -> Self {
        Self { plan: Plan::quiet(name, 0) }
    }

    /// Sets the durations of the fault phase and of the recovery phase after it.
    #[must_use]
    pub fn lasting(mut self, seconds: u64, recovery_seconds: u64) -> Self {
        self.plan.faults_end = Duration::from_secs(seconds);
        self.plan.end = Duration::from_secs(seconds + recovery_seconds);
        self
    }

    /// Adds a client that runs `steps`.
    #[must_use]
    pub fn client(mut self, steps: &[&str]) -> Self {
        let read = |step: &&str| step.parse::<Step>().unwrap_or_else(|line| panic!("{step}: {line}"));
        self.plan.clients.push(steps.iter().map(read).collect());
        self
    }

    /// Adds a client that repeats `steps` `times` times. `#` in a step is replaced by the round number.
    #[must_use]
    pub fn busy_client(self, times: u32, steps: &[&str]) -> Self {
        let rounds: Vec<String> = (0..times)
            .flat_map(|round| steps.iter().map(move |step| step.replace('#', &round.to_string())))
            .collect();
        let rounds: Vec<&str> = rounds.iter().map(String::as_str).collect();
        self.client(&rounds)
    }

    /// Adds a fault.
    #[must_use]
    pub fn fault(mut self, when: When, fault: Fault) -> Self {
        self.plan.faults.push(PlannedFault { when, fault });
        self
    }

    /// Adds a fault `millis` after the start.
    #[must_use]
    pub fn at(self, millis: u64, fault: Fault) -> Self {
        self.fault(When::at(Duration::from_millis(millis)), fault)
    }

    /// Edits the plan directly.
    #[must_use]
    pub fn with(mut self, change: impl FnOnce(&mut Plan)) -> Self {
        change(&mut self.plan);
        self
    }

    /// Runs all seeds and returns their reports. Panics if an oracle fails.
    pub fn check(self) -> Vec<Report> {
        (0..SEEDS).map(|seed| self.run_seed(seed)).collect()
    }

    /// Whether `oracle` catches a planted bug under some seed.
    pub fn catches(&self, bug: &str, oracle: &str) -> bool {
        let failure = |seed| run_caught(&self.plan(seed).with_bug(bug), &RunOptions::default()).failure;
        (0..SEARCH_SEEDS_MAX).filter_map(failure).any(|failure| failure.oracle == oracle)
    }

    pub fn plan(&self, seed: u64) -> Plan {
        Plan { seed, ..self.plan.clone() }
    }

    fn run_seed(&self, seed: u64) -> Report {
        let plan = self.plan(seed);
        let report = run_caught(&plan, &RunOptions::default());
        if let Some(failure) = &report.failure {
            panic!("{}, seed {seed}: {failure}\n{}", plan.story, plan.to_text());
        }
        report
    }
}
