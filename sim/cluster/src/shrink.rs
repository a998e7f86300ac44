//! Shrinks a failing plan: fewer events, clients, servers and chunk servers, default knobs, rounder numbers,
//! and one schedule.
//!
//! The caller supplies the function that runs a plan. A candidate is accepted if the same oracle fails
//! under any of a few schedules. Events after the violation are dropped first, then large groups of
//! events. Numbers are rounded when nothing else can be removed. Shrinking is deterministic.

mod reductions;

#[cfg(test)]
mod tests;

use crate::run::{Reached, Report};
use mooseng_core::random::{self, Rng};
use mooseng_core::time::Instant;
use mooseng_sim_machine::MachineConfig;
use mooseng_sim_oracle::Violation;
use mooseng_sim_plan::{Differences, Knobs, Plan, Topology};
use std::collections::BTreeSet;
use std::time::Duration;

/// A plan with at most this many events is small enough to read.
const EVENTS_ENOUGH: usize = 12;
/// Pairs are tried only up to this many events, because their number grows quadratically.
const PAIRS_EVENTS_MAX: usize = 30;
/// The smallest snapshot interval to try, in log entries.
const SNAPSHOT_ENTRIES: u64 = 4;
/// The number of random subsets of events to try for each drop probability.
const DRAWS: u64 = 12;

/// Limits on the shrinker's work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Effort {
    pub runs_max: u32,
    /// How many schedules a candidate may fail under, the plan's own included.
    pub schedules: u32,
}

impl Default for Effort {
    fn default() -> Self {
        Self { runs_max: 2_000, schedules: 3 }
    }
}

/// Returns the smallest plan found that fails like `failure`, with the default effort.
pub fn shrink(plan: &Plan, failure: &Violation, attempt: &mut dyn FnMut(&Plan) -> Report) -> Plan {
    shrink_with(plan, failure, attempt, Effort::default())
}

pub fn shrink_with(
    plan: &Plan,
    failure: &Violation,
    attempt: &mut dyn FnMut(&Plan) -> Report,
    effort: Effort,
) -> Plan {
    let mut schedules = plan.schedules.clone();
    let others = (0..u64::from(effort.schedules)).map(|number| random::once(plan.seed, "shrink", 0, number));
    schedules.extend(others);
    schedules.truncate(effort.schedules.max(1) as usize);
    let mut shrinker = Shrinker {
        attempt,
        failure,
        schedules,
        runs_left: effort.runs_max,
        runs_reserved: 0,
        tried: BTreeSet::new(),
        best: plan.clone(),
        reached: Reached::default(),
        failed_at: Instant::ZERO,
    };
    shrinker.shrink();
    shrinker.best
}

/// The schedules under which a candidate is tried.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Under {
    /// Only the schedule that failed last. For coarse reductions, most of which lose the failure.
    OneSchedule,
    AnySchedule,
}

struct Shrinker<'a> {
    attempt: &'a mut dyn FnMut(&Plan) -> Report,
    failure: &'a Violation,
    /// The schedule that failed last comes first.
    schedules: Vec<u64>,
    runs_left: u32,
    /// The part of `runs_left` that is reserved for the second pass.
    runs_reserved: u32,
    /// The hashes of the text of all plans already run.
    tried: BTreeSet<[u8; 32]>,
    best: Plan,
    /// The steps and faults that `best` reaches before it fails.
    reached: Reached,
    failed_at: Instant,
}

impl Shrinker<'_> {
    /// Reduces events before settings. If too many events remain, starts over with settings first: neither
    /// order is always better.
    fn shrink(&mut self) {
        let original = self.best.clone();
        self.runs_reserved = self.runs_left / 2;
        self.reduce(&original, [Self::drop_events, Self::reset_settings]);
        self.runs_reserved = 0;
        if self.best.events() > EVENTS_ENOUGH {
            let small = std::mem::replace(&mut self.best, original.clone());
            self.tried.clear();
            self.reduce(&original, [Self::reset_settings, Self::drop_events]);
            if small.events() <= self.best.events() {
                self.best = small;
            }
        }
    }

    fn reduce(&mut self, original: &Plan, order: [fn(&mut Self); 2]) {
        if !self.fails(original, Under::AnySchedule) {
            return;
        }
        while self.runs_left > self.runs_reserved {
            let before = self.best.clone();
            self.shorten_safety_phase();
            self.drop_clients();
            self.drop_kinds();
            self.simplify_triggers();
            order.iter().for_each(|pass| pass(self));
            self.drop_servers();
            self.drop_chunk_servers();
            self.reset_each_setting();
            if self.best == before && !self.drop_random() {
                self.round_numbers();
                if self.best == before {
                    return;
                }
            }
        }
    }

    /// Runs the candidate; keeps it as the best if it fails in the same way.
    fn fails(&mut self, candidate: &Plan, under: Under) -> bool {
        if candidate.check().is_err() {
            return false;
        }
        let count = if under == Under::OneSchedule { 1 } else { self.schedules.len() };
        for index in 0..count {
            if self.runs_left <= self.runs_reserved {
                return false;
            }
            let schedule = self.schedules[index];
            let plan = Plan { schedules: vec![schedule], ..candidate.clone() };
            if !self.tried.insert(*blake3::hash(plan.to_text().as_bytes()).as_bytes()) {
                continue;
            }
            self.runs_left -= 1;
            let Report { failure, reached, .. } = (self.attempt)(&plan);
            if let Some(failure) = failure.filter(|found| found.oracle == self.failure.oracle) {
                self.schedules[..=index].rotate_right(1);
                let trimmed = reductions::without_unreached(&plan, &reached, failure.at);
                (self.best, self.reached, self.failed_at) = (plan, reached, failure.at);
                self.fails(&trimmed, Under::OneSchedule);
                return true;
            }
        }
        false
    }

    /// Runs the candidates until one fails.
    fn try_in_turn(&mut self, candidates: Vec<Plan>, under: Under) {
        _ = candidates.iter().any(|candidate| self.fails(candidate, under));
    }

    /// Tries the plan without these events. Milestone counts are first lowered so that faults trigger at the
    /// same point as before, then tried unchanged.
    fn drop(&mut self, removed: &BTreeSet<usize>, under: Under) -> bool {
        if removed.is_empty() {
            return false;
        }
        let lowered = reductions::with_counts_lowered(&self.best, &self.reached, removed);
        let [lowered, counted] = [&lowered, &self.best].map(|plan| reductions::without_events(plan, removed));
        self.fails(&lowered, under) || self.fails(&counted, under)
    }

    /// Halves the safety phase repeatedly, which makes all later runs cheaper. Not needed if the failure is
    /// in the safety phase: the time after the violation has already been removed.
    fn shorten_safety_phase(&mut self) {
        while self.failed_at > Instant::ZERO + self.best.faults_end {
            let Plan { faults_end, end, .. } = self.best;
            let shorter = Duration::from_millis(faults_end.as_millis() as u64 / 2);
            let calm = end.saturating_sub(faults_end);
            let candidate = Plan { faults_end: shorter, end: shorter + calm, ..self.best.clone() };
            if shorter.is_zero() || !self.fails(&candidate, Under::OneSchedule) {
                return;
            }
        }
    }

    fn drop_clients(&mut self) {
        for client in (0..self.best.clients.len()).rev() {
            // One reduction may have removed several clients.
            if client < self.best.clients.len() {
                let candidate = reductions::without_client(&self.best, client);
                self.fails(&candidate, Under::AnySchedule);
            }
        }
    }

    /// Tries dropping all events of one kind, then all steps on one path.
    fn drop_kinds(&mut self) {
        for kind in reductions::kinds(&self.best) {
            self.drop(&reductions::of_kind(&self.best, &kind), Under::OneSchedule);
        }
        for path in reductions::paths(&self.best) {
            self.drop(&reductions::at_path(&self.best, &path), Under::OneSchedule);
        }
    }

    /// Delta debugging: drops ever smaller ranges of events, starting from the end. Ranges are taken both in
    /// time order and per client.
    fn drop_events(&mut self) {
        let mut length = self.best.events().div_ceil(2);
        while length > 1 {
            self.drop_ranges(length, reductions::by_time, Under::OneSchedule);
            self.drop_ranges(length, reductions::by_number, Under::OneSchedule);
            length /= 2;
        }
        self.drop_ranges(1, reductions::by_number, Under::AnySchedule);
        self.drop_pairs();
    }

    fn drop_ranges(&mut self, length: usize, order: fn(&Plan, &Reached) -> Vec<usize>, under: Under) {
        let mut end = self.best.events();
        while end > 0 {
            let start = end.saturating_sub(length);
            let removed = order(&self.best, &self.reached)[start..end].iter().copied().collect();
            self.drop(&removed, under);
            end = start.min(self.best.events());
        }
    }

    /// Drops pairs of events that depend on each other, such as a create and its unlink.
    fn drop_pairs(&mut self) {
        let mut last = self.best.events();
        if last > PAIRS_EVENTS_MAX {
            return;
        }
        while last > 1 {
            last -= 1;
            for first in (0..last).rev() {
                if self.drop(&BTreeSet::from([first, last]), Under::OneSchedule) {
                    last = last.min(self.best.events());
                    break;
                }
            }
        }
    }

    /// Drops random subsets of events, which may succeed where systematic reductions fail. True if any did.
    fn drop_random(&mut self) -> bool {
        let events = self.best.events();
        for (number, share) in [(1, 500_000), (2, 250_000), (3, 100_000)] {
            for draw in 0..DRAWS {
                let mut rng = random::stream(self.best.seed, "shrink: drawn", number, draw);
                let removed = (0..self.best.events()).filter(|_| rng.chance(share)).collect();
                self.drop(&removed, Under::OneSchedule);
            }
        }
        self.best.events() < events
    }

    fn drop_servers(&mut self) {
        for spares in 0..self.best.topology.spares {
            if self.fails(&reductions::with_spares(&self.best, spares), Under::AnySchedule) {
                break;
            }
        }
        for servers in [1, 3, 5] {
            if servers < self.best.topology.servers
                && self.fails(&reductions::with_servers(&self.best, servers), Under::AnySchedule)
            {
                return;
            }
        }
    }

    fn drop_chunk_servers(&mut self) {
        for number in (1..=self.best.topology.chunk_servers).rev() {
            // One reduction may have removed several chunk servers.
            if number <= self.best.topology.chunk_servers {
                self.fails(&reductions::without_chunk_server(&self.best, number), Under::AnySchedule);
            }
        }
        if self.best.topology.racks > 1 {
            let topology = Topology { racks: 1, ..self.best.topology };
            self.fails(&Plan { topology, ..self.best.clone() }, Under::AnySchedule);
        }
    }

    /// Resets many settings to their defaults at once.
    fn reset_settings(&mut self) {
        let default = (Knobs::default(), MachineConfig::calm());
        let candidate = Plan { knobs: default.0.clone(), machine: default.1.clone(), ..self.best.clone() };
        if !self.fails(&candidate, Under::AnySchedule) {
            self.fails(&Plan { machine: default.1, ..self.best.clone() }, Under::AnySchedule);
            self.fails(&Plan { knobs: default.0, ..self.best.clone() }, Under::AnySchedule);
            // Concurrent steps make the order of events unstable, which hinders all later reductions.
            let knobs = Knobs { concurrent_steps: 1, ..self.best.knobs.clone() };
            self.fails(&Plan { knobs, ..self.best.clone() }, Under::AnySchedule);
            // A failure that needs a snapshot then needs fewer changes.
            if self.best.knobs.snapshot_entries != Knobs::default().snapshot_entries {
                let knobs = Knobs { snapshot_entries: SNAPSHOT_ENTRIES, ..self.best.knobs.clone() };
                self.fails(&Plan { knobs, ..self.best.clone() }, Under::AnySchedule);
            }
        }
    }

    fn reset_each_setting(&mut self) {
        let default = (Knobs::default(), MachineConfig::calm());
        for number in (0..Differences::of(&self.best.knobs, &default.0).len()).rev() {
            let differences = Differences::of(&self.best.knobs, &default.0);
            if let Some(knobs) = differences.keep(|other| other != number) {
                self.fails(&Plan { knobs, ..self.best.clone() }, Under::OneSchedule);
            }
        }
        for number in (0..Differences::of(&self.best.machine, &default.1).len()).rev() {
            let differences = Differences::of(&self.best.machine, &default.1);
            if let Some(machine) = differences.keep(|other| other != number) {
                self.fails(&Plan { machine, ..self.best.clone() }, Under::OneSchedule);
            }
        }
    }

    /// Replaces counted triggers with times where possible: dropping an event shifts counts, but not times.
    fn simplify_triggers(&mut self) {
        for fault in (0..self.best.faults.len()).rev() {
            let reached = self.reached.faults.get(fault).copied().flatten();
            self.try_in_turn(reductions::simpler_triggers(&self.best, fault, reached), Under::AnySchedule);
        }
    }

    /// Rounds times and waits to make them easy to read.
    fn round_numbers(&mut self) {
        for fault in 0..self.best.faults.len() {
            self.try_in_turn(reductions::rounder_faults(&self.best, fault), Under::OneSchedule);
        }
        let all_at_once = reductions::without_waits(&self.best);
        if self.fails(&all_at_once, Under::AnySchedule) {
            return;
        }
        let steps = self.best.clients.iter().map(Vec::len).sum();
        for number in 0..steps {
            self.try_in_turn(reductions::rounder_waits(&self.best, number), Under::OneSchedule);
        }
    }
}
