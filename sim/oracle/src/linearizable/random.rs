//! Tests with random histories. Both checks must accept the histories of a correct system. With one reply
//! altered, the search must give the same result with and without partitioning.

use super::partition::{Partition, partition};
use super::search::{search, search_partition};
use super::{SearchResult, witness};
use crate::agreement::{OpGenerator, RealShard};
use crate::history::{CallInput, CommitLog, Committed, Ending, History, Operation, RequestId};
use mooseng_core::namespace::{Answer, Caller, Outcome, Refusal};
use mooseng_core::random::{self, Rng};
use mooseng_core::time::Instant;
use mooseng_meta_state::StateConfig;
use mooseng_meta_state::query::query;

const STEPS_MAX: usize = 200_000;
const LINKS_MAX: u32 = 6;
const CLIENTS: usize = 3;

/// The progress of a call in flight.
enum CallStage {
    Called(usize),
    Effective(usize, Outcome, u64),
}

struct RandomRun {
    history: History,
    log: CommitLog,
    shard: RealShard,
    generator: OpGenerator,
    stages: [Option<CallStage>; CLIENTS],
    now: u64,
}

impl RandomRun {
    fn run(seed: u64, operations: usize) -> Self {
        let config = StateConfig { links_max: LINKS_MAX, ..StateConfig::default() };
        let generator = OpGenerator::new(random::stream(seed, "concurrent", 0, 0));
        let stages = [const { None }; CLIENTS];
        let (history, log) = (History::default(), CommitLog::default());
        let mut run = Self { history, log, shard: RealShard::new(config), generator, stages, now: 0 };
        while run.history.operations().len() < operations || run.stages.iter().any(Option::is_some) {
            let client = run.generator.rng.below(CLIENTS as u64) as usize;
            run.now += 1;
            run.advance(client, operations);
        }
        run
    }

    fn advance(&mut self, client: usize, operations: usize) {
        let at = Instant::from_nanos(self.now);
        self.stages[client] = match self.stages[client].take() {
            None if self.history.operations().len() < operations => Some(self.call(client, at)),
            None => None,
            Some(CallStage::Called(number)) => self.take_effect(number, at),
            Some(CallStage::Effective(number, outcome, index)) => {
                if self.generator.rng.chance(150_000) {
                    self.history.end(number, Ending::Unknown { at });
                    return;
                }
                match &self.history.operations()[number].input {
                    CallInput::Change(op) => self.generator.learn(op, &outcome),
                    CallInput::Query(query) => self.generator.learn_map(query, &outcome),
                }
                self.history.end(number, Ending::Answered { at, outcome, index, cached: false });
                None
            }
        };
    }

    fn call(&mut self, client: usize, at: Instant) -> CallStage {
        let change = self.generator.rng.chance(700_000);
        let input = if change {
            CallInput::Change(self.generator.op())
        } else {
            CallInput::Query(self.generator.query())
        };
        let random_caller = self.generator.rng.chance(250_000);
        let caller = if random_caller { self.generator.caller() } else { Caller::ROOT };
        let number = self.history.call(client, caller, input, at);
        if change {
            // All clients share the shard's single session.
            let request = RequestId { session: self.shard.session, sequence: number as u64 + 1 };
            assert_eq!(self.history.set_request(number, request), None);
        }
        CallStage::Called(number)
    }

    /// Executes a call. Occasionally the client gives up first and the call is never executed.
    fn take_effect(&mut self, number: usize, at: Instant) -> Option<CallStage> {
        if self.generator.rng.chance(50_000) {
            self.history.end(number, Ending::Unknown { at });
            return None;
        }
        let operation = &self.history.operations()[number];
        let outcome = match &operation.input {
            CallInput::Query(input) => query(&self.shard.state, &operation.caller, input),
            CallInput::Change(op) => {
                let outcome = self.shard.change(&operation.caller, op);
                let entry = Committed { term: 1, request: operation.request, outcome: None };
                self.log.record(self.shard.index, &entry).unwrap();
                outcome
            }
        };
        Some(CallStage::Effective(number, outcome, self.shard.index))
    }

    /// A copy of the history with one reply altered. `None` if it has no replies.
    fn with_a_wrong_reply(&mut self) -> Option<History> {
        let answered: Vec<usize> = (0..self.history.operations().len())
            .filter(|number| self.history.operations()[*number].answered().is_some())
            .collect();
        if answered.is_empty() {
            return None;
        }
        let changed = *self.generator.rng.pick(&answered);
        let mut history = History::default();
        for operation @ Operation { client, caller, input, called, .. } in self.history.operations() {
            history.call(*client, caller.clone(), input.clone(), *called);
            if let Some(request) = operation.request {
                assert_eq!(history.set_request(operation.number, request), None);
            }
        }
        for operation in self.history.operations() {
            let mut ending = operation.ending.clone();
            if let (true, Ending::Answered { outcome, .. }) = (operation.number == changed, &mut ending) {
                *outcome = self.generator.corrupt(outcome);
            }
            if ending != Ending::Never {
                history.end(operation.number, ending);
            }
        }
        Some(history)
    }
}

impl OpGenerator {
    fn corrupt(&mut self, outcome: &Outcome) -> Outcome {
        let refusals = [Refusal::NotFound, Refusal::Exists, Refusal::Stale, Refusal::NotEmpty];
        match outcome {
            Ok(Answer::Attr(attr)) if self.rng.chance(500_000) => {
                let mut attr = *attr;
                match self.rng.below(3) {
                    0 => attr.links += 1,
                    1 => attr.version = attr.version.saturating_sub(1),
                    _ => attr.inode = *self.rng.pick(&self.ids),
                }
                Ok(Answer::Attr(attr))
            }
            Ok(Answer::Entries { entries, end }) if !entries.is_empty() => {
                Ok(Answer::Entries { entries: entries.iter().skip(1).collect(), end: *end })
            }
            Ok(Answer::Map { attr, extents, slices, end }) if !extents.is_empty() => {
                let (attr, extents, slices) = (*attr, extents[1..].to_vec(), slices.clone());
                Ok(Answer::Map { attr, extents, slices, end: *end })
            }
            Err(_) if self.rng.chance(300_000) => Ok(Answer::Done),
            _ => Err(*self.rng.pick(&refusals)),
        }
    }
}

fn search_unsplit(history: &History) -> SearchResult {
    let part = Partition { initial: Vec::new(), operations: history.operations().iter().collect() };
    search_partition(&part, LINKS_MAX.into(), &mut { STEPS_MAX })
}

#[test]
fn histories_of_a_correct_system_pass() {
    for seed in 0..150 {
        let run = RandomRun::run(seed, 12);
        let witnessed = witness::check(&run.history, &run.log, LINKS_MAX.into());
        assert!(witnessed.is_ok(), "seed {seed}: {witnessed:?}");
        assert_eq!(search(&run.history, LINKS_MAX.into(), STEPS_MAX), SearchResult::Explained, "seed {seed}");
    }
}

#[test]
fn partitioning_does_not_change_the_result() {
    let (mut counts, mut splits) = ([0, 0], 0);
    for seed in 0..600 {
        let mut run = RandomRun::run(seed, 9);
        let Some(history) = run.with_a_wrong_reply() else { continue };
        let explained = |verdict| match verdict {
            SearchResult::Explained => Some(true),
            SearchResult::Unexplained { .. } => Some(false),
            SearchResult::GaveUp => None,
        };
        let (split, unsplit) = (search(&history, LINKS_MAX.into(), STEPS_MAX), search_unsplit(&history));
        let (Some(split), Some(unsplit)) = (explained(split), explained(unsplit)) else { continue };
        assert_eq!(split, unsplit, "seed {seed}: {:#?}", history.operations());
        counts[usize::from(split)] += 1;
        splits += usize::from(partition(&history).iter().any(|part| !part.initial.is_empty()));
    }
    let [unexplained, explained] = counts;
    assert!(unexplained > 150 && explained > 5 && splits > 30, "{counts:?}, {splits} split");
}
