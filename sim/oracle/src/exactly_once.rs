//! G7: a request takes effect once, however often it is sent, and only in the group that owns its slot.

use crate::history::{Ending, Operation, RequestId};
use crate::{FinalState, Oracle, Promise, Violation};
use mooseng_core::id::GroupId;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;

pub struct ExactlyOnce;

/// The violation for two calls with the same request ID: the second would get the cached reply of the first.
pub(super) fn duplicate_request(at: Instant, request: RequestId, number: usize, other: usize) -> Violation {
    let what = format!("operations {other} and {number} share the request ID {request}");
    ExactlyOnce.violation(at, what).of_operation(number)
}

/// The violation for a change that took effect in another group than its own.
pub(super) fn wrong_group(at: Instant, operation: &Operation, group: GroupId) -> Violation {
    let what = format!("{operation} took effect in {group}, which did not own its slot");
    ExactlyOnce.violation(at, what).of_operation(operation.number)
}

impl Oracle for ExactlyOnce {
    fn identity(&self) -> (&'static str, Promise) {
        ("exactly-once", Promise(7))
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        let mut first: BTreeMap<RequestId, u64> = BTreeMap::new();
        for (index, entry) in end.log.iter() {
            let Some(request) = entry.request else { continue };
            let operation = end.history.of_request(request);
            // All IDs of a call count as its last one.
            let before =
                first.insert(operation.and_then(|operation| operation.request).unwrap_or(request), index);
            let number = operation.map(|operation| operation.number);
            let about = operation.map_or_else(|| format!("request {request}"), |one| one.to_string());
            let what = match (before, operation.map(|operation| &operation.ending)) {
                (Some(before), _) => format!("{about} took effect at index {before} and again at {index}"),
                (
                    None,
                    Some(Ending::NotExecuted { .. } | Ending::StoreFirst { .. } | Ending::Denied { .. }),
                ) => {
                    format!("{about} took effect at index {index}, but was reported as not executed")
                }
                (None, _) => continue,
            };
            return Err(Violation { operation: number, ..self.violation(end.at, what) });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, verdict};
    use super::*;
    use mooseng_core::namespace::Caller;
    use mooseng_core::time::Instant;

    #[test]
    fn a_retry_that_takes_effect_again_is_found() {
        let mut script = Script::new();
        let created = script.mkdir(0, "a");
        assert_eq!(verdict(ExactlyOnce, &script, &[]), None);
        script.commit(created.number);
        let violation = verdict(ExactlyOnce, &script, &[]).unwrap();
        assert_eq!((violation.oracle, violation.promise), ("exactly-once", Promise(7)));
        assert!(violation.what.contains("at index 1 and again at 2"), "{violation}");
    }

    #[test]
    fn an_applied_change_reported_as_not_executed_is_found() {
        let mut script = Script::new();
        let number = script.call_mkdir(0, "a");
        script.commit(number);
        script.history.end(number, Ending::NotExecuted { at: Instant::from_nanos(9_000) });
        let violation = verdict(ExactlyOnce, &script, &[]).unwrap();
        assert_eq!(violation.operation, Some(number));
    }

    #[test]
    fn a_duplicate_request_id_is_found() {
        let mut script = Script::new();
        let first = script.call_mkdir(0, "a");
        let second = script.call_mkdir(1, "a");
        let request = script.history.operations()[first].request.unwrap();
        let mut history = crate::history::History::default();
        for number in [first, second] {
            let input = script.history.operations()[number].input.clone();
            assert_eq!(history.call(number, Caller::ROOT, input, script.now), number);
        }
        assert_eq!(history.set_request(first, request), None);
        assert_eq!(history.set_request(first, request), None);
        let holder = history.set_request(second, request).unwrap();
        let violation = duplicate_request(script.now, request, second, holder);
        assert_eq!((violation.oracle, violation.operation), ("exactly-once", Some(second)));
    }
}
