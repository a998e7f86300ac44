//! G10: no node busy-loops. A node may poll its tasks at a sustained rate for background work (ticks,
//! heartbeats, timers), plus an allowance per client operation. A node that exceeds both is spinning, for
//! example by retrying a write to a full disk without a delay.
//!
//! Each node has a leaky bucket that fills with polls and drains at the sustained rate. An overflow is a
//! violation.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::time::Instant;
use mooseng_sim_plan::NodeName;
use std::collections::BTreeMap;

/// The sustained poll rate allowed per node, in simulated time. A metadata server gets it for each group.
pub const POLLS_PER_SECOND: u64 = 2_000;
/// The polls allowed in a burst, such as at startup, to catch up, or to fetch a snapshot.
pub const POLLS_BURST: u64 = 10_000;
/// The polls allowed per node for one client operation, including retries.
pub const POLLS_PER_OPERATION: u64 = 50;
/// A completed slot move has at least this many log entries. A plan does not show how many moves there will be.
const OPERATIONS_PER_MOVE: u64 = 8;

/// The bucket capacity for a run with this many operations.
pub fn burst_max(operations: u64) -> u64 {
    POLLS_BURST + POLLS_PER_OPERATION * operations
}

#[derive(Default)]
struct Bucket {
    at: Instant,
    polls: u64,
    /// Polls above the sustained rate that have not drained yet.
    level: u64,
}

pub struct Spin {
    level_max: u64,
    groups: u32,
    buckets: BTreeMap<NodeName, Bucket>,
}

impl Spin {
    pub fn new(level_max: u64, groups: u32) -> Self {
        Self { level_max, groups, buckets: BTreeMap::new() }
    }
}

impl Oracle for Spin {
    fn identity(&self) -> (&'static str, Promise) {
        ("spin", Promise(10))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        if matches!(seen.fact, Fact::SlotsMoved(moved) if moved.group == moved.target) {
            let polls = OPERATIONS_PER_MOVE * POLLS_PER_OPERATION;
            let servers = self.buckets.iter_mut().filter(|(node, _)| matches!(node, NodeName::Server(_)));
            servers.for_each(|(_, bucket)| bucket.level = bucket.level.saturating_sub(polls));
        }
        let Fact::Polled { node, polls } = seen.fact else { return Ok(()) };
        let replicas = if matches!(node, NodeName::Server(_)) { self.groups } else { 1 };
        let rate = POLLS_PER_SECOND * u64::from(replicas);
        let bucket = self.buckets.entry(node).or_default();
        let drained = seen.at.since(bucket.at).as_millis() as u64 * rate / 1_000;
        let taken = polls.saturating_sub(bucket.polls);
        let level = (bucket.level + taken).saturating_sub(drained);
        *bucket = Bucket { at: seen.at, polls, level };
        if level <= self.level_max {
            return Ok(());
        }
        let what = format!(
            "{node} is spinning: {taken} polls since the last check, {level} above the rate of \
             {rate} per second (limit {})",
            self.level_max
        );
        Err(self.violation(seen.at, what))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, feed};
    use super::*;
    use std::time::Duration;

    const NODE: NodeName = NodeName::Server(2);

    /// Reports `polls_each` polls every 100 ms for a minute. Returns the first violation and its time.
    fn found(polls_each: u64, operations: u64) -> Option<(Duration, Violation)> {
        let mut script = Script::new();
        let mut oracle = Spin::new(burst_max(operations), 1);
        (1..=600).find_map(|step| {
            script.wait(Duration::from_millis(100));
            let fact = Fact::Polled { node: NODE, polls: step * polls_each };
            let violation = feed(&mut oracle, &script, fact).err()?;
            Some((script.now.since(Instant::ZERO), violation))
        })
    }

    #[test]
    fn steady_work_is_not_reported() {
        assert_eq!(found(POLLS_PER_SECOND / 10, 0), None);
    }

    #[test]
    fn a_burst_within_the_allowance_passes() {
        let mut script = Script::new();
        let mut oracle = Spin::new(burst_max(100), 1);
        for (millis, polls) in [(1, burst_max(100)), (1_000, burst_max(100) + 1_000)] {
            script.wait(Duration::from_millis(millis));
            assert_eq!(feed(&mut oracle, &script, Fact::Polled { node: NODE, polls }), Ok(()));
        }
    }

    #[test]
    fn a_busy_loop_is_found() {
        let (after, violation) = found(5_000, 100).unwrap();
        assert_eq!((violation.oracle, violation.promise), ("spin", Promise(10)));
        assert!(violation.what.starts_with("meta-2 is spinning: 5000 polls"), "{violation}");
        assert!(after < Duration::from_secs(1), "{after:?}");
        // Slow spinning is detected too, only later.
        assert!(found(250, 0).is_some());
    }
}
