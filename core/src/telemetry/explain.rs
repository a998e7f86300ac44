//! Finds the critical path of an operation: the calls that it had to wait for. Pure.
//!
//! The search goes backward from the end. The call that ended last has held the operation up; before its start, the
//! same holds again. So of several calls in parallel, only the slowest counts.
//!
//! ```text
//! fsync        |-------------------------------------|
//! put to 101   |----|
//! put to 104   |==========================|
//! commit                                    |======|
//! ```

use super::trace::{CallOutcome, CallRecord, Operation};
use super::{Callee, ServerTimes, Stage, TraceId};
use crate::id::InodeId;
use crate::plant;
use crate::time::Instant;
use std::collections::BTreeSet;
use std::time::Duration;

/// Beyond this many waits, those with the same callee and stage are added up.
const WAITS_MAX: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlowOperation {
    pub id: TraceId,
    pub name: &'static str,
    pub inode: Option<InodeId>,
    pub start: Instant,
    pub duration: Duration,
    /// In order. Their durations add up to that of the operation.
    pub waits: Vec<Wait>,
    /// The background operations that it waited for.
    pub links: BTreeSet<TraceId>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Wait {
    /// `None`: this process.
    pub callee: Option<Callee>,
    pub stage: Stage,
    pub duration: Duration,
}

impl SlowOperation {
    fn new(operation: Operation, end: Instant) -> Self {
        let Operation { id, name, inode, start, .. } = operation;
        Self { id, name, inode, start, duration: end.since(start), waits: Vec::new(), links: BTreeSet::new() }
    }

    pub(super) fn served(operation: Operation, times: ServerTimes) -> Self {
        let mut slow = Self::new(operation, operation.start + times.total());
        times.stages().for_each(|(stage, duration)| slow.add(None, stage, duration));
        slow
    }

    /// `calls` are its own, and those of the background work on its file. `is_hanging`: it has not ended at `end`.
    pub(super) fn explain(
        operation: Operation,
        calls: &[CallRecord],
        end: Instant,
        is_hanging: bool,
    ) -> Self {
        let mut slow = Self::new(operation, end);
        let mut reached = operation.start;
        let mut failed = None;
        for call in critical_path(calls, operation.start, end, is_hanging) {
            slow.add_pause(failed, call.start.since(reached));
            reached = reached.max(call.start);
            let mut stage_end = call.start;
            for (stage, duration) in stages(call) {
                // The clocks differ, and a server may report any time.
                stage_end = (stage_end + duration).min(call.end).min(end);
                slow.add(Some(&call.callee), stage, stage_end.since(reached));
                reached = reached.max(stage_end);
            }
            failed = (!matches!(call.outcome, CallOutcome::Replied(_))).then_some(&call.callee);
            slow.links.extend((call.trace != operation.id).then_some(call.trace));
        }
        slow.add_pause(failed, end.since(reached));
        slow
    }

    fn add_pause(&mut self, failed: Option<&Callee>, duration: Duration) {
        self.add(failed, if failed.is_some() { Stage::Retry } else { Stage::Client }, duration);
    }

    fn add(&mut self, callee: Option<&Callee>, stage: Stage, duration: Duration) {
        let searched = if self.waits.len() < WAITS_MAX { 1 } else { self.waits.len() };
        let mut earlier = self.waits.iter_mut().rev().take(searched);
        if let Some(same) = earlier.find(|wait| wait.stage == stage && wait.callee.as_ref() == callee) {
            same.duration += duration;
        } else if !duration.is_zero() {
            self.waits.push(Wait { callee: callee.cloned(), stage, duration });
        }
    }
}

/// The last stage takes the rest of the call.
fn stages(call: &CallRecord) -> impl Iterator<Item = (Stage, Duration)> {
    let (times, rest) = match call.outcome {
        CallOutcome::Replied(times) if call.is_link_full => (times, Stage::Link),
        CallOutcome::NoReply if call.is_link_full && call.end == Instant::MAX => {
            (ServerTimes::default(), Stage::Link)
        }
        CallOutcome::Replied(times) => (times, Stage::Network),
        CallOutcome::Aborted(times) => (times, Stage::NoReply),
        CallOutcome::Refused => (ServerTimes::default(), Stage::Retry),
        CallOutcome::NoReply => (ServerTimes::default(), Stage::NoReply),
    };
    times.stages().chain([(rest, Duration::MAX)])
}

fn critical_path(calls: &[CallRecord], start: Instant, end: Instant, is_hanging: bool) -> Vec<&CallRecord> {
    let mut path = Vec::new();
    // An operation that has ended did not need the calls that are still open, unless it gave up on them.
    if is_hanging || !calls.iter().any(|call| start < call.end && call.end <= end) {
        path.extend(
            calls.iter().filter(|call| call.start < end && end < call.end).min_by_key(|call| call.start),
        );
    }
    let mut ended: Vec<_> = calls.iter().filter(|call| call.end > start).collect();
    ended.sort_by_key(|call| (std::cmp::Reverse(call.end), call.start));
    plant!("fastest-call-blamed", (), ended.reverse());
    for call in ended {
        if call.end <= path.last().map_or(end, |later: &&CallRecord| later.start) {
            path.push(call);
        }
    }
    path.reverse();
    path
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::{Rng, stream};
    use crate::telemetry::{Family, Peer};

    #[test]
    fn the_waits_add_up_whatever_the_servers_report() {
        let mut rng = stream(1, "calls", 0, 0);
        let id = TraceId { process: 1, number: 1 };
        let start = Instant::from_nanos(200);
        let operation = Operation { id, family: Family::Request, name: "read", inode: None, start };
        for round in 0..500 {
            let call = |number| {
                let start = Instant::from_nanos(rng.below(1_000));
                let times = ServerTimes([0; 4].map(|_| Duration::from_nanos(rng.below(20))));
                let length = Duration::from_nanos(rng.below(60));
                CallRecord {
                    trace: id,
                    number,
                    callee: Callee { peer: Peer::Known("chunk/1".parse().unwrap()), method: "Chunk.Read" },
                    start,
                    end: if rng.chance(20_000) { Instant::MAX } else { start + length },
                    outcome: *rng.pick(&[
                        CallOutcome::Replied(times),
                        CallOutcome::Refused,
                        CallOutcome::NoReply,
                    ]),
                    is_link_full: rng.chance(200_000),
                }
            };
            let calls: Vec<_> = (0..round % 99).map(call).collect();
            let slow = SlowOperation::explain(operation, &calls, Instant::from_nanos(900), round % 2 == 0);
            assert_eq!(
                slow.waits.iter().map(|wait| wait.duration).sum::<Duration>(),
                slow.duration,
                "{slow:?}"
            );
            assert!(slow.waits.len() <= WAITS_MAX + 8);
        }
    }
}
