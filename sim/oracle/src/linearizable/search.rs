//! Wing and Gong's linearizability search with Lowe's memoization. It applies operations to the model depth
//! first, in every order that real time allows, and never revisits the same set of operations with the same
//! state.

use super::partition::{Partition, partition};
use crate::history::{CallInput, Ending, History, Operation};
use mooseng_core::time::Instant;
use mooseng_sim_model::{Model, ModelLimits};
use std::collections::BTreeSet;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SearchResult {
    /// Some order explains every reply.
    Explained,
    /// No order explains the replies. The longest attempt got stuck at `operation`.
    Unexplained { operation: usize },
    /// The search ran out of steps.
    GaveUp,
}

/// Searches each partition for an order that explains its replies.
pub fn search(history: &History, limits: ModelLimits, steps_max: usize) -> SearchResult {
    let mut steps = steps_max;
    let mut verdict = SearchResult::Explained;
    for part in partition(history) {
        match search_partition(&part, limits, &mut steps) {
            SearchResult::Explained => {}
            SearchResult::GaveUp => verdict = SearchResult::GaveUp,
            unexplained => return unexplained,
        }
    }
    verdict
}

/// One operation to be put in order.
struct SearchCandidate<'a> {
    operation: &'a Operation,
    /// `Instant::MAX` if there was no reply: the operation may take effect at any later time.
    answered: Instant,
    /// Whether it has to be part of the order.
    required: bool,
}

struct Level {
    /// The state before the choice at this level.
    model: Model,
    /// The candidate chosen at this level. Backtracking resumes after it.
    chosen: usize,
}

fn candidates<'a>(part: &Partition<'a>) -> Vec<SearchCandidate<'a>> {
    let mut candidates: Vec<SearchCandidate<'a>> = part
        .operations
        .iter()
        .filter_map(|operation| {
            let (answered, required) = match &operation.ending {
                Ending::Answered { at, .. } => (*at, true),
                Ending::NotExecuted { .. } | Ending::StoreFirst { .. } | Ending::Denied { .. } => {
                    return None;
                }
                // A query without a reply constrains nothing.
                Ending::Never | Ending::Unknown { .. } if operation.change().is_none() => return None,
                Ending::Never | Ending::Unknown { .. } => (Instant::MAX, false),
            };
            Some(SearchCandidate { operation, answered, required })
        })
        .collect();
    candidates.sort_by_key(|candidate| (candidate.operation.called, candidate.answered));
    candidates
}

pub(super) fn search_partition(part: &Partition<'_>, limits: ModelLimits, steps: &mut usize) -> SearchResult {
    let candidates = candidates(part);
    let mut model = Model::new(limits);
    for (model_key, operation, outcome) in &part.initial {
        if model.adopt(*model_key, operation, outcome).is_err() {
            return SearchResult::Unexplained { operation: *model_key as usize - 1 };
        }
    }
    let mut placed = vec![false; candidates.len()];
    let mut tried: BTreeSet<(Vec<bool>, u128)> = BTreeSet::new();
    let mut path: Vec<Level> = Vec::new();
    let mut from = 0;
    let mut furthest = (0, 0);
    loop {
        let Some(due) = first_due(&candidates, &placed) else { return SearchResult::Explained };
        let (limit, stuck_at) = (due.answered, due.operation.number);
        let mut stepped = None;
        for choice in from..candidates.len() {
            let candidate = &candidates[choice];
            if candidate.operation.called > limit {
                break;
            }
            if placed[choice] {
                continue;
            }
            if *steps == 0 {
                return SearchResult::GaveUp;
            }
            *steps -= 1;
            let mut next = model.clone();
            if !try_apply(&mut next, candidate.operation) {
                continue;
            }
            placed[choice] = true;
            if tried.insert((placed.clone(), next.fingerprint())) {
                stepped = Some((choice, next));
                break;
            }
            placed[choice] = false;
        }
        if let Some((chosen, next)) = stepped {
            path.push(Level { model: std::mem::replace(&mut model, next), chosen });
            from = 0;
            continue;
        }
        if path.len() >= furthest.0 {
            furthest = (path.len(), stuck_at);
        }
        let Some(back) = path.pop() else { return SearchResult::Unexplained { operation: furthest.1 } };
        placed[back.chosen] = false;
        model = back.model;
        from = back.chosen + 1;
    }
}

/// The required operation with the earliest reply among those not yet placed. An operation called after that
/// reply cannot come next. `None` if all required operations are placed.
fn first_due<'a>(candidates: &'a [SearchCandidate<'a>], placed: &[bool]) -> Option<&'a SearchCandidate<'a>> {
    let left = candidates.iter().zip(placed).filter(|(candidate, placed)| candidate.required && !**placed);
    left.map(|(candidate, _)| candidate).min_by_key(|candidate| candidate.answered)
}

fn try_apply(model: &mut Model, operation: &Operation) -> bool {
    let reply = operation.outcome();
    let session = operation.request.map(|request| request.session);
    match (&operation.input, reply) {
        (CallInput::Change(change), reply) => {
            let caller = &operation.caller;
            model.apply_as(session, caller, operation.model_key(), change, reply).is_ok()
        }
        (CallInput::Query(query), Some(reply)) => {
            model.check_query_as(&operation.caller, query, reply).is_ok()
        }
        (CallInput::Query(_), None) => unreachable!("queries without a reply are skipped"),
    }
}
