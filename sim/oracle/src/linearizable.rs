//! G1: operations are linearizable: each takes effect at one instant between its call and its reply.
//!
//! There are two checks. The **witness** is the order that the system reports: each change at its log index,
//! each query after the index that it saw. It is checked against real-time order and replayed on the model,
//! in linear time. If the replies contradict the witness, that is a violation even if another order would
//! explain them, because the replicas did not execute that order. The **search** ignores the log and looks
//! for any order that explains the replies. It runs only on small histories.

mod partition;
mod refusals;
mod search;
mod witness;

#[cfg(test)]
mod random;
#[cfg(test)]
mod tests;

pub use search::{SearchResult, search};

use crate::{FinalState, Oracle, Promise, Violation};
use mooseng_sim_model::{Model, ModelLimits};

/// How many steps a search may take before it gives up without a verdict.
const SEARCH_STEPS_MAX: usize = 20_000;

pub struct Linearizable {
    limits: ModelLimits,
    search_max: usize,
}

impl Linearizable {
    pub fn new(limits: impl Into<ModelLimits>, search_max: usize) -> Self {
        Self { limits: limits.into(), search_max }
    }
}

/// The model after all operations. `None` if the witness is invalid.
pub(super) fn final_model(end: &FinalState<'_>, limits: ModelLimits) -> Option<Model> {
    witness::check(end.history, end.log, limits).ok()
}

impl Oracle for Linearizable {
    fn identity(&self) -> (&'static str, Promise) {
        ("linearizable", Promise(1))
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        witness::check(end.history, end.log, self.limits).map_err(|error| Violation {
            operation: error.operation,
            expected: error.expected,
            ..self.violation(error.at.unwrap_or(end.at), error.what)
        })?;
        if end.history.operations().len() > self.search_max {
            return Ok(());
        }
        match search(end.history, self.limits, SEARCH_STEPS_MAX) {
            SearchResult::Explained | SearchResult::GaveUp => Ok(()),
            SearchResult::Unexplained { operation } => {
                let about = &end.history.operations()[operation];
                let at = about.ended().unwrap_or(end.at);
                let what = format!("no order of the operations explains the replies; stuck at {about}");
                Err(self.violation(at, what).of_operation(operation))
            }
        }
    }
}
