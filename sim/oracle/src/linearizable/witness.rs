//! Checks the execution order that the system reports against real time and the model. A reply from a
//! client's cache is placed as early as real time allows, because the client claims that nothing has changed
//! since.
//!
//! With several groups, the log is the merged one, and every query is placed that early. It cannot have seen a
//! later change of another group, because a participant logs an effect before it shows it.

use super::refusals::{Refusals, Refused};
use crate::history::{CallInput, CommitLog, History, Operation, Owners};
use mooseng_core::namespace::{Answer, Outcome};
use mooseng_core::time::Instant;
use mooseng_sim_model::{Expected, Model, ModelLimits};

/// The position of an operation in the order. A query sorts after the change with the same index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct WitnessPosition {
    index: u64,
    is_query: bool,
}

#[derive(Clone, Copy)]
struct Placed<'a> {
    operation: &'a Operation,
    position: WitnessPosition,
    /// The highest index of the operations that completed before the call. Set by `place_early`.
    earliest: u64,
}

impl<'a> Placed<'a> {
    fn new(operation: &'a Operation, index: u64) -> Self {
        let position = WitnessPosition { index, is_query: operation.change().is_none() };
        Self { operation, position, earliest: 0 }
    }

    /// The outcome of a change, as a replica reported it.
    fn reported<'b>(&self, log: &'b CommitLog) -> Option<&'b Outcome> {
        log.get(self.position.index)?.outcome.as_ref()
    }

    fn refused(&self, log: &CommitLog) -> Option<Refused<'a>> {
        let Self { operation, earliest, .. } = *self;
        let change = operation.change()?;
        let reason = *operation.outcome().or(self.reported(log))?.as_ref().err()?;
        Some(Refused { operation, change, reason, earliest })
    }
}

/// Why the reported order is invalid.
#[derive(Debug)]
pub(super) struct WitnessError {
    pub(super) at: Option<Instant>,
    pub(super) what: String,
    pub(super) operation: Option<usize>,
    pub(super) expected: Option<String>,
}

impl WitnessError {
    fn of(operation: &Operation, what: String) -> Self {
        Self { at: operation.ended(), what, operation: Some(operation.number), expected: None }
    }

    fn wrong_reply(operation: &Operation, expected: &Expected) -> Self {
        let got = match operation.outcome() {
            Some(Ok(answer)) => format!("{answer:?}"),
            Some(Err(refusal)) => format!("a refusal ({refusal})"),
            None => "no reply, but a replica reported the outcome".to_owned(),
        };
        let expected = Some(expected.to_string());
        Self { expected, ..Self::of(operation, format!("{operation} got {got}")) }
    }
}

/// Returns the model after all operations.
pub(super) fn check(history: &History, log: &CommitLog, limits: ModelLimits) -> Result<Model, WitnessError> {
    if let Some(hole) = log.hole() {
        let what = format!("no replica reported the entry at index {hole}: the order is unknown");
        return Err(WitnessError { at: None, what, operation: None, expected: None });
    }
    let mut placed = execution_order(history, log)?;
    let owners = history.owners();
    if !owners.is_single() {
        for group in owners.groups() {
            let is_own = |one: &Placed<'_>| one.operation.group == group && !one.operation.is_cached();
            check_real_time_order(&placed.iter().copied().filter(is_own).collect::<Vec<_>>())?;
        }
        place_early(&mut placed, owners, |operation| operation.change().is_none());
    } else if placed.iter().any(|one| one.operation.is_cached()) {
        place_early(&mut placed, owners, Operation::is_cached);
    }
    check_real_time_order(&placed)?;
    replay(&placed, log, limits, history)
}

/// Every operation that took effect, in execution order.
fn execution_order<'a>(history: &'a History, log: &CommitLog) -> Result<Vec<Placed<'a>>, WitnessError> {
    let mut placed = Vec::with_capacity(history.operations().len());
    let mut index_of = vec![None; history.operations().len()];
    for (index, entry) in log.iter() {
        let Some(request) = entry.request else { continue };
        let Some(operation) = history.of_request(request) else {
            let what = format!("request {request} took effect at index {index}, but no client sent it");
            return Err(WitnessError { at: None, what, operation: None, expected: None });
        };
        if operation.is_not_executed() {
            let what = format!("{operation} took effect at index {index}, but was reported as not executed");
            return Err(WitnessError::of(operation, what));
        }
        index_of[operation.number] = Some(index);
        placed.push(Placed::new(operation, index));
    }
    for operation in history.operations() {
        let Some((_, _, index)) = operation.answered() else { continue };
        if operation.change().is_none() {
            placed.push(Placed::new(operation, index));
        } else if index_of[operation.number] != Some(index) {
            let committed = index_of[operation.number].map_or("nowhere".to_owned(), |at| at.to_string());
            let what = format!("{operation} returned index {index}, but took effect at index {committed}");
            return Err(WitnessError::of(operation, what));
        }
    }
    placed.sort_by_key(|one| (one.position, one.operation.number));
    Ok(placed)
}

/// Moves each reply that `is_movable` after all operations that completed before its call. With several groups, that
/// includes the instant of the call: a lookup tells the model the ID that the next query asks another group for.
fn place_early(placed: &mut [Placed<'_>], owners: Owners, is_movable: impl Fn(&Operation) -> bool) {
    let mut by_call: Vec<usize> = (0..placed.len()).collect();
    by_call.sort_by_key(|one| placed[*one].operation.called);
    let answered =
        |one: usize| Some((placed[one].operation.answered()?.0, placed[one].operation.called, one));
    let mut by_reply: Vec<(Instant, Instant, usize)> = (0..placed.len()).filter_map(answered).collect();
    by_reply.sort_unstable();
    let mut completed = by_reply.into_iter().peekable();
    let mut furthest = 0;
    for one in by_call {
        let called = placed[one].operation.called;
        let precedes = |at: Instant, began: Instant| {
            at < called || (!owners.is_single() && at == called && began < called)
        };
        while let Some((_, _, earlier)) = completed.next_if(|(at, began, _)| precedes(*at, *began)) {
            furthest = furthest.max(placed[earlier].position.index);
        }
        placed[one].earliest = furthest;
        if is_movable(placed[one].operation) {
            placed[one].position.index = placed[one].position.index.max(furthest);
        }
    }
    placed.sort_by_key(|one| (one.position, one.operation.number));
}

/// Checks that an operation that completed before another was called is not ordered after it.
fn check_real_time_order(placed: &[Placed<'_>]) -> Result<(), WitnessError> {
    let mut by_call: Vec<&Placed<'_>> = placed.iter().collect();
    by_call.sort_by_key(|one| one.operation.called);
    let answered = placed.iter().filter_map(|one| Some((one.operation.answered()?.0, one)));
    let mut by_reply: Vec<(Instant, &Placed<'_>)> = answered.collect();
    by_reply.sort_by_key(|(at, _)| *at);

    let mut completed = by_reply.into_iter().peekable();
    let mut furthest: Option<&Placed<'_>> = None;
    for one in by_call {
        while let Some((_, earlier)) = completed.next_if(|(at, _)| *at < one.operation.called) {
            if furthest.is_none_or(|furthest| furthest.position < earlier.position) {
                furthest = Some(earlier);
            }
        }
        if let Some(earlier) = furthest
            && earlier.position > one.position
        {
            let what = format!(
                "{} saw the state of index {}, but was called after {} returned index {}",
                one.operation, one.position.index, earlier.operation, earlier.position.index
            );
            return Err(WitnessError::of(one.operation, what));
        }
    }
    Ok(())
}

fn replay(
    placed: &[Placed<'_>],
    log: &CommitLog,
    limits: ModelLimits,
    history: &History,
) -> Result<Model, WitnessError> {
    let mut model = Model::new(limits);
    let refused = placed.iter().filter(|_| !history.owners().is_single()).filter_map(|one| one.refused(log));
    let mut refusals = Refusals::new(history, refused.collect());
    for one in placed {
        let operation = one.operation;
        let reply = operation.outcome();
        let result = match &operation.input {
            CallInput::Change(change) => {
                let reported = one.reported(log);
                if let (Some(reply), Some(reported)) = (reply, reported)
                    && reply != reported
                {
                    let what = format!("{operation} got {reply:?}, but the replicas reported {reported:?}");
                    return Err(WitnessError::of(operation, what));
                }
                if refusals.before_change(&model, operation, one.position.index) {
                    continue;
                }
                let session = operation.request.map(|request| request.session);
                let caller = &operation.caller;
                model.apply_as(session, caller, operation.model_key(), change, reply.or(reported))
            }
            CallInput::Query(query) => match reply.expect("placed queries have a reply") {
                // A cached reply was checked when the client got it. The inode's slot may have arrived since.
                Ok(Answer::Elsewhere { inode, .. })
                    if !operation.is_cached() && !history.is_remote(operation, *inode) =>
                {
                    Err(Expected::Reply("the attributes, which this group has".to_owned()))
                }
                reply => model.check_query_as(&operation.caller, query, reply),
            },
        };
        result.map_err(|expected| WitnessError::wrong_reply(operation, &expected))?;
    }
    Ok(model)
}
