//! G6: if the leader crashes, hangs or is partitioned, a new leader serves in under a second.
//!
//! Measures true time from the failure (or from the first write issued after it) to the next acknowledged
//! write. The guarantee covers one failure at a time, so an outage that overlaps another fault is ignored.

use crate::{Down, Fact, Observation, Oracle, Promise, Violation, seconds};
use mooseng_core::event::Event;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_sim_machine::lock;
use mooseng_sim_plan::NodeName;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long the group must have been free of faults for a failure to count as the only one.
const FAULT_FREE_MIN: Duration = Duration::from_secs(2);

/// How long a client failure excuses a slow failover. After that, its leases have expired and the log records
/// it. Each election restarts the period, because the new leader may have to wait for the expiry itself.
const CLIENT_GRACE: Duration = Duration::from_secs(7);

/// A failover is measured only if a client issues a write this soon after the leader fails.
const WRITE_WITHIN: Duration = Duration::from_millis(100);

/// A leader may take this long to tell a hung disk from a slow one.
const DISK_GRACE: Duration = Duration::from_secs(1);

/// The measured failover times, shared with the judge, which publishes them.
#[derive(Clone, Default)]
pub struct FailoverTimes(Arc<Mutex<Vec<Duration>>>);

impl FailoverTimes {
    pub(super) fn all(&self) -> Vec<Duration> {
        lock(&self.0).clone()
    }

    fn push(&self, span: Duration) {
        lock(&self.0).push(span);
    }
}

/// The period from a leader failure to the next acknowledged write.
struct Outage {
    since: Instant,
    how: Down,
    leader: NodeName,
    replaced: bool,
}

pub struct Failover {
    /// `None` if the run's settings guarantee no limit. Failovers are still measured.
    limit: Option<Duration>,
    measured: FailoverTimes,
    leader: Option<NodeName>,
    down: BTreeMap<NodeName, Down>,
    /// When the last fault ended. `None` while a fault is active.
    healthy_since: Option<Instant>,
    /// Until when a client failure excuses a slow failover.
    grace_until: Instant,
    client_failed: bool,
    /// A disk may hang beyond the end of its server's other faults, so no later failure counts as the only one.
    has_disk_hung: bool,
    outage: Option<Outage>,
    /// The start times of the changes in flight.
    writes: BTreeMap<usize, Instant>,
}

impl Failover {
    pub fn new(limit: Option<Duration>, measured: FailoverTimes) -> Self {
        Self {
            limit,
            measured,
            leader: None,
            down: BTreeMap::new(),
            healthy_since: Some(Instant::ZERO),
            grace_until: Instant::ZERO,
            client_failed: false,
            has_disk_hung: false,
            outage: None,
            writes: BTreeMap::new(),
        }
    }

    fn went_down(&mut self, at: Instant, node: NodeName, how: Down) {
        let healthy = at >= self.grace_until
            && self.healthy_since.is_some_and(|since| at.since(since) >= FAULT_FREE_MIN);
        if let NodeName::Client(_) = node {
            self.outage = None;
            self.grace_until = at + CLIENT_GRACE;
            self.client_failed = true;
            return;
        }
        let only_failure = self.outage.is_none() && self.down.is_empty() && !self.has_disk_hung;
        self.has_disk_hung |= how == Down::DiskHung;
        self.outage = (self.leader == Some(node) && healthy && only_failure).then_some(Outage {
            since: at,
            how,
            leader: node,
            replaced: false,
        });
        self.down.insert(node, how);
        self.healthy_since = None;
    }

    fn came_up(&mut self, at: Instant, node: NodeName) {
        if self.down.remove(&node).is_some() && self.down.is_empty() {
            self.healthy_since = Some(at);
        }
    }

    /// Since when the oldest write in flight has been waiting during this outage.
    fn waiting_since(&self, outage: &Outage) -> Option<Instant> {
        self.writes.values().min().map(|called| (*called).max(outage.since))
    }

    fn check_deadline(&self, at: Instant) -> Result<(), Violation> {
        let (Some(limit), Some(outage)) = (self.limit, &self.outage) else { return Ok(()) };
        let Some(since) = self.waiting_since(outage) else { return Ok(()) };
        let grace = if outage.how == Down::DiskHung { DISK_GRACE } else { Duration::ZERO };
        if at.since(since) <= limit + grace {
            return Ok(());
        }
        let what = format!(
            "leader {} was {:?} at {}, and no write was acknowledged for {}",
            outage.leader,
            outage.how,
            outage.since,
            seconds(at.since(since))
        );
        Err(self.violation(at, what))
    }

    fn ended(&mut self, at: Instant, number: usize, answered: bool) {
        let called = self.writes.get(&number).copied().filter(|_| answered);
        // Only a write issued after the failure shows that the group serves again. The reply to an earlier
        // write may have been in flight already, or may be a cached reply to a retry.
        if let Some(outage) = &self.outage
            && called.is_some_and(|called| called >= outage.since)
            && (outage.replaced || !self.down.contains_key(&outage.leader))
        {
            // Record a time only if a write came promptly and the leader changed.
            let prompt =
                self.waiting_since(outage).is_some_and(|since| since.since(outage.since) <= WRITE_WITHIN);
            if prompt && outage.replaced {
                self.measured.push(at.since(outage.since));
            }
            self.outage = None;
        }
        self.writes.remove(&number);
    }
}

impl Oracle for Failover {
    fn identity(&self) -> (&'static str, Promise) {
        ("failover", Promise(6))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        self.check_deadline(seen.at)?;
        match seen.fact {
            Fact::Event { node, event: Event::Elected { .. } } => {
                self.leader = Some(node);
                if self.client_failed {
                    self.grace_until = self.grace_until.max(seen.at + CLIENT_GRACE);
                }
                if let Some(outage) = &mut self.outage {
                    outage.replaced |= outage.leader != node;
                }
            }
            Fact::Event { node, event: Event::SteppedDown { .. } } => {
                self.leader.take_if(|leader| *leader == node);
            }
            Fact::WentDown { node, how } => self.went_down(seen.at, node, how),
            Fact::CameUp { node } => self.came_up(seen.at, node),
            Fact::FaultBegan { .. } => {
                self.outage = None;
                self.healthy_since = None;
            }
            Fact::Healed => {
                // Healing ends all partitions. Crashed nodes are reported separately when they boot.
                let back = self.down.iter().filter(|(_, how)| **how == Down::CutOff);
                let back: Vec<NodeName> = back.map(|(node, _)| *node).collect();
                back.into_iter().for_each(|node| self.came_up(seen.at, node));
                if self.down.is_empty() {
                    self.healthy_since = Some(seen.at);
                }
            }
            Fact::FaultsOver if self.down.is_empty() => self.healthy_since = Some(seen.at),
            Fact::Called { number } if seen.history.operations()[number].change().is_some() => {
                self.writes.insert(number, seen.at);
            }
            Fact::Redirected { number } => self.ended(seen.at, number, false),
            Fact::Ended { number } => {
                let answered = seen.history.operations()[number].answered().is_some();
                self.ended(seen.at, number, answered);
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, elected, feed};
    use super::*;

    const ONE: NodeName = NodeName::Server(1);
    const TWO: NodeName = NodeName::Server(2);

    fn oracle() -> (Failover, FailoverTimes) {
        let measured = FailoverTimes::default();
        (Failover::new(Some(Duration::from_secs(1)), measured.clone()), measured)
    }

    /// Server 1 leads without faults, then crashes, and a client issues a write.
    fn leader_crashes(oracle: &mut Failover, script: &mut Script) -> usize {
        assert_eq!(feed(oracle, script, Fact::Event { node: ONE, event: &elected(1, 1) }), Ok(()));
        script.wait(Duration::from_secs(3));
        let down = Fact::WentDown { node: ONE, how: Down::Crashed };
        assert_eq!(feed(oracle, script, down), Ok(()));
        let number = script.call_mkdir(0, "a");
        assert_eq!(feed(oracle, script, Fact::Called { number }), Ok(()));
        number
    }

    #[test]
    fn a_fast_failover_is_measured() {
        let (mut oracle, measured) = oracle();
        let mut script = Script::new();
        let number = leader_crashes(&mut oracle, &mut script);
        script.wait(Duration::from_millis(500));
        assert_eq!(feed(&mut oracle, &script, Fact::Event { node: TWO, event: &elected(2, 2) }), Ok(()));
        script.wait(Duration::from_millis(200));
        script.answer_mkdir(number);
        assert_eq!(feed(&mut oracle, &script, Fact::Ended { number }), Ok(()));
        assert_eq!(measured.all().iter().map(Duration::as_millis).collect::<Vec<_>>(), [700]);
    }

    #[test]
    fn a_slow_failover_is_found() {
        let (mut oracle, _) = oracle();
        let mut script = Script::new();
        leader_crashes(&mut oracle, &mut script);
        script.wait(Duration::from_millis(1_200));
        let late = Fact::Event { node: TWO, event: &elected(2, 2) };
        let violation = feed(&mut oracle, &script, late).unwrap_err();
        assert_eq!((violation.oracle, violation.promise), ("failover", Promise(6)));
        assert!(violation.what.contains("no write was acknowledged for 1.200 s"), "{violation}");
    }

    #[test]
    fn overlapping_failures_are_ignored() {
        let (mut oracle, measured) = oracle();
        let mut script = Script::new();
        leader_crashes(&mut oracle, &mut script);
        assert_eq!(feed(&mut oracle, &script, Fact::FaultBegan { excuses: true }), Ok(()));
        script.wait(Duration::from_secs(9));
        assert_eq!(feed(&mut oracle, &script, Fact::Healed), Ok(()));
        assert_eq!(measured.all(), []);
    }

    #[test]
    fn an_outage_without_writes_passes() {
        let (mut oracle, _) = oracle();
        let mut script = Script::new();
        assert_eq!(feed(&mut oracle, &script, Fact::Event { node: ONE, event: &elected(1, 1) }), Ok(()));
        script.wait(Duration::from_secs(3));
        let down = Fact::WentDown { node: ONE, how: Down::Paused };
        assert_eq!(feed(&mut oracle, &script, down), Ok(()));
        script.wait(Duration::from_secs(9));
        assert_eq!(feed(&mut oracle, &script, Fact::Healed), Ok(()));
    }
}
