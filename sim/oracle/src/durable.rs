//! G2: every acknowledged change survives to the end of the run, both in the committed log and in the state
//! of every serving replica that has applied its index. One replica may lag. If all of them lag, the change
//! is lost.

use crate::history::{CallInput, History};
use crate::{FinalReplica, FinalState, Oracle, Promise, Violation, linearizable};
use mooseng_core::namespace::{Caller, Outcome, Query};
use mooseng_sim_model::{Model, ModelLimits};

pub struct Durable {
    limits: ModelLimits,
}

impl Durable {
    pub fn new(limits: impl Into<ModelLimits>) -> Self {
        Self { limits: limits.into() }
    }

    /// Checks that every acknowledged change is in the committed log at its index.
    fn check_committed(&self, end: &FinalState<'_>) -> Result<(), Violation> {
        for (operation, _, index) in end.history.acknowledged() {
            let entry = end.log.get(index);
            if operation.request.is_none() || entry.is_none_or(|entry| entry.request != operation.request) {
                let held = entry.map_or("nothing".to_owned(), |entry| match entry.request {
                    Some(request) => format!("request {request}"),
                    None => "no change".to_owned(),
                });
                let what = format!("{operation} was acknowledged at index {index}, which holds {held}");
                return Err(self.violation(end.at, what).of_operation(operation.number));
            }
        }
        Ok(())
    }

    /// Checks that some serving replica has applied every acknowledged change.
    fn check_applied(&self, end: &FinalState<'_>) -> Result<(), Violation> {
        let Some(furthest) = end.newest_served() else { return Ok(()) };
        match end.history.acknowledged().find(|(_, _, index)| *index > furthest.applied) {
            None => Ok(()),
            Some((operation, _, index)) => {
                let (node, applied) = (furthest.node, furthest.applied);
                let what = format!(
                    "the newest served state is at index {applied} on {node}, and lacks {operation} of \
                     index {index}"
                );
                Err(self.violation(end.at, what).of_operation(operation.number))
            }
        }
    }

    /// Replays the log up to the replica's applied index. Queries are replayed too: if the reply to a create was
    /// lost, they reveal which inode it created. `None` after a wrong reply, which `linearizable` reports.
    fn replay(&self, replica: &FinalReplica, end: &FinalState<'_>) -> Option<Model> {
        // The union of several groups has applied the whole log, and only the witness can place their queries.
        if !end.history.owners().is_single() {
            return linearizable::final_model(end, self.limits);
        }
        let mut model = Model::new(self.limits);
        let mut queries = queries(end.history).into_iter().peekable();
        for (index, entry) in end.log.iter().take_while(|(index, _)| *index <= replica.applied) {
            while let Some((_, caller, query, outcome)) = queries.next_if(|(seen, ..)| *seen < index) {
                model.check_query_as(caller, query, outcome).ok()?;
            }
            let operation = entry.request.and_then(|request| end.history.of_request(request));
            let Some((operation, change)) = operation.and_then(|one| Some((one, one.change()?))) else {
                continue;
            };
            let reply = operation.outcome().or(entry.outcome.as_ref());
            let session = operation.request.map(|request| request.session);
            let caller = &operation.caller;
            model.apply_as(session, caller, operation.model_key(), change, reply).ok()?;
        }
        Some(model)
    }

    fn check_state(&self, replica: &FinalReplica, end: &FinalState<'_>) -> Result<(), Violation> {
        let Some(mut model) = self.replay(replica, end) else { return Ok(()) };
        model.compare(&replica.tree).map_err(|expected| Violation {
            expected: Some(expected),
            ..self.violation(end.at, format!("the state of {} differs from the committed log", replica.node))
        })
    }
}

/// The queries that got a reply, ordered by the index that they saw.
fn queries(history: &History) -> Vec<(u64, &Caller, &Query, &Outcome)> {
    let answered = history.operations().iter().filter_map(|operation| {
        let CallInput::Query(query) = &operation.input else { return None };
        let (_, outcome, index) = operation.answered()?;
        Some((index, &operation.caller, query, outcome))
    });
    let mut queries: Vec<_> = answered.collect();
    queries.sort_by_key(|(index, ..)| *index);
    queries
}

impl Oracle for Durable {
    fn identity(&self) -> (&'static str, Promise) {
        ("durable", Promise(2))
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        self.check_committed(end)?;
        self.check_applied(end)?;
        end.serving_replicas().try_for_each(|replica| self.check_state(replica, end))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, verdict};
    use super::*;
    use mooseng_sim_model::testing::root_tree;

    #[test]
    fn a_durable_change_passes() {
        let mut script = Script::new();
        let created = script.mkdir(0, "a");
        let replica = script.replica(1, created.tree());
        assert_eq!(verdict(Durable::new(100), &script, &[replica]), None);
    }

    #[test]
    fn an_acknowledged_change_that_was_never_committed_is_found() {
        let mut script = Script::new();
        let created = script.mkdir(0, "a");
        script.forget(created.number);
        let violation = verdict(Durable::new(100), &script, &[]).unwrap();
        assert_eq!(
            (violation.oracle, violation.promise, violation.operation),
            ("durable", Promise(2), Some(0))
        );
    }

    #[test]
    fn stale_state_on_all_serving_replicas_is_found() {
        let mut script = Script::new();
        let created = script.mkdir(0, "a");
        let mut replica = script.replica(2, root_tree());
        replica.applied = 0;
        let violation = verdict(Durable::new(100), &script, std::slice::from_ref(&replica)).unwrap();
        assert!(violation.what.contains("at index 0 on meta-2"), "{violation}");
        let ahead = script.replica(1, created.tree());
        assert_eq!(verdict(Durable::new(100), &script, &[replica.clone(), ahead]), None);
        replica.serving = false;
        assert_eq!(verdict(Durable::new(100), &script, &[replica]), None);
    }

    #[test]
    fn a_replica_that_lost_the_effect_is_found() {
        let mut script = Script::new();
        script.mkdir(0, "a");
        let replica = script.replica(3, root_tree());
        let violation = verdict(Durable::new(100), &script, &[replica]).unwrap();
        assert!(violation.expected.unwrap().contains("the name \"a\""), "{}", violation.what);
    }
}
