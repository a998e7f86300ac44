//! G9: the cluster recovers by itself after the last fault is healed. Every call gets a reply, every replica
//! serves, and all replicas reach the same index. A change may wait or fail while the memory for file maps is
//! full. The call through which a client learns of its eviction fails, too.

use super::full_maps::{FullMaps, blocks};
use crate::history::{Ending, History, Operation};
use crate::{Fact, FinalState, Observation, Oracle, Promise, Violation, seconds};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::Op;
use mooseng_core::time::Instant;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long a rename into or out of a quota may wait for other groups to end their allowances.
const ALLOWANCES_END_WITHIN: Duration = Duration::from_secs(3);

pub struct Progress {
    clients: usize,
    /// How soon after healing the cluster must have fully recovered.
    limit: Duration,
    healed: Option<Instant>,
    maps: FullMaps,
    /// Max changes in flight in one session.
    window: u64,
    has_allowances: bool,
    evicted: BTreeSet<SessionId>,
    /// Each client that has given up an evicted session, and when. An idle one may not know until its next renewal.
    notices: BTreeSet<(usize, Instant)>,
}

impl Progress {
    pub fn new(clients: usize, limit: Duration) -> Self {
        let (evicted, notices) = Default::default();
        Self {
            clients,
            limit,
            healed: None,
            maps: FullMaps::new(u64::MAX),
            window: 1,
            has_allowances: false,
            evicted,
            notices,
        }
    }

    /// Sets the max extents per group and the max changes in flight per session.
    pub fn with_map_limit(self, extents_max: u64, window: u64) -> Self {
        Self { maps: FullMaps::new(extents_max), window, ..self }
    }

    /// Says whether quotas can span groups.
    pub fn with_allowances(self, has_allowances: bool) -> Self {
        Self { has_allowances, ..self }
    }

    /// Has the client given up a rename before the allowances in its way had to end?
    fn is_given_up_early(&self, operation: &Operation, ended: Instant, history: &History) -> bool {
        let Some(Op::Rename { source_parent, target_parent, .. }) = operation.change() else { return false };
        self.has_allowances
            && source_parent != target_parent
            && ended.since(operation.called) < ALLOWANCES_END_WITHIN
            && history.operations().iter().any(|other| other.called <= ended && may_set_inner_quota(other))
    }

    /// Has such a rename kept this change out of the session's window?
    fn waits_behind_rename(&self, operation: &Operation, history: &History) -> bool {
        history.operations().iter().any(|other| {
            other.answered().is_none()
                && other.ended().is_some_and(|at| self.is_given_up_early(other, at, history))
                && blocks(other, operation, history, self.window)
        })
    }

    fn stuck(&self, operation: &Operation, healed: Instant, end: &FinalState<'_>) -> Option<String> {
        let delayed = self.maps.delayed_last(operation, end.history, self.window);
        let waits_from = operation.called.max(healed).max(delayed.unwrap_or(healed));
        match operation.ending {
            Ending::Answered { at, .. } if at.since(waits_from) > self.limit => {
                Some(format!("got a reply only after {}", seconds(at.since(waits_from))))
            }
            Ending::Answered { .. } | Ending::StoreFirst { .. } | Ending::Denied { .. } => None,
            Ending::Never if end.at.since(waits_from) > self.limit => {
                Some(format!("has no reply after {}", seconds(end.at.since(waits_from))))
            }
            Ending::Never => None,
            Ending::NotExecuted { at } | Ending::Unknown { at }
                if delayed.is_some_and(|delayed| at.since(delayed) <= self.limit) =>
            {
                None
            }
            // A call that began during recovery may fail, but no later than its reply was due.
            Ending::NotExecuted { at } | Ending::Unknown { at }
                if operation.called < healed + self.limit && at.since(waits_from) <= self.limit =>
            {
                None
            }
            Ending::Unknown { at } if self.meets_eviction(operation, at) => None,
            Ending::NotExecuted { at } | Ending::Unknown { at }
                if self.is_given_up_early(operation, at, end.history)
                    || self.waits_behind_rename(operation, end.history) =>
            {
                None
            }
            Ending::NotExecuted { at } | Ending::Unknown { at } => {
                Some(format!("failed at {at}, {} after healing", seconds(at.since(healed))))
            }
        }
    }

    fn meets_eviction(&self, operation: &Operation, ended: Instant) -> bool {
        let during = operation.called..=ended;
        self.notices.iter().any(|(client, at)| *client == operation.client && during.contains(at))
    }

    fn check_caught_up(&self, end: &FinalState<'_>) -> Result<(), Violation> {
        let serving: Vec<_> = end.serving_replicas().collect();
        if serving.len() < end.serving {
            let what = format!("{} replicas serve, but {} have to", serving.len(), end.serving);
            return Err(self.violation(end.at, what));
        }
        match serving.iter().find(|replica| replica.applied < end.log.last()) {
            None => Ok(()),
            Some(behind) => {
                let (node, applied, last) = (behind.node, behind.applied, end.log.last());
                Err(self.violation(end.at, format!("{node} has applied index {applied} of {last}")))
            }
        }
    }
}

/// May this call have set a quota that a rename can enter or leave? The root's quota is over both parents.
fn may_set_inner_quota(operation: &Operation) -> bool {
    let Some(Op::SetQuota { directory, limits }) = operation.change() else { return false };
    let has_failed = operation.is_not_executed() || matches!(operation.outcome(), Some(Err(_)));
    *directory != InodeId::ROOT && !limits.is_unlimited() && !has_failed
}

impl Oracle for Progress {
    fn identity(&self) -> (&'static str, Promise) {
        ("progress", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        self.maps.observe(seen);
        match seen.fact {
            Fact::Healed => self.healed = Some(seen.at),
            Fact::Eviction { session, .. } => _ = self.evicted.insert(session),
            Fact::SessionLost { client, session, .. } if self.evicted.contains(&session) => {
                self.notices.insert((client, seen.at));
            }
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        let Some(healed) = self.healed else { return Ok(()) };
        if end.at.since(healed) <= self.limit {
            return Ok(()); // The run ended before the recovery deadline.
        }
        let mut progressed = BTreeSet::new();
        for operation in end.history.operations() {
            if let Some(how) = self.stuck(operation, healed, end) {
                let what = format!("{operation} {how}");
                return Err(self.violation(end.at, what).of_operation(operation.number));
            }
            if operation.answered().is_some_and(|(at, _, _)| at >= healed) {
                progressed.insert(operation.client);
            }
        }
        if let Some(client) = (0..self.clients).find(|client| !progressed.contains(client)) {
            let what = format!("client-{} had no reply since healing at {healed}", client + 1);
            return Err(self.violation(end.at, what));
        }
        self.check_caught_up(end)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, feed, verdict};
    use super::*;
    use crate::history::{CallInput, RequestId};
    use mooseng_core::event::Event;
    use mooseng_core::namespace::{Limit, QuotaLimits, RenameMode};
    use mooseng_sim_model::testing::{directory, name};
    use mooseng_sim_plan::NodeName;

    const LIMIT: Duration = Duration::from_secs(5);

    fn healed(script: &Script) -> Progress {
        let mut oracle = Progress::new(1, LIMIT);
        assert_eq!(feed(&mut oracle, script, Fact::Healed), Ok(()));
        oracle
    }

    #[test]
    fn progress_after_healing_passes() {
        let mut script = Script::new();
        let oracle = healed(&script);
        let created = script.mkdir(0, "a");
        script.wait(LIMIT * 2);
        let replica = script.replica(1, created.tree());
        assert_eq!(verdict(oracle, &script, &[replica]), None);
    }

    #[test]
    fn a_call_that_is_never_answered_is_found() {
        let mut script = Script::new();
        let number = script.call_mkdir(0, "a");
        let oracle = healed(&script);
        script.wait(LIMIT * 2);
        let violation = verdict(oracle, &script, &[]).unwrap();
        assert_eq!((violation.oracle, violation.promise), ("progress", Promise(9)));
        assert_eq!(violation.operation, Some(number));
        assert!(violation.what.contains("has no reply after 10.000 s"), "{violation}");
    }

    #[test]
    fn a_call_that_fails_long_after_the_healing_is_found() {
        let mut script = Script::new();
        let oracle = healed(&script);
        script.mkdir(0, "a");
        script.wait(LIMIT * 2);
        let number = script.call_mkdir(0, "b");
        script.wait(Duration::from_secs(1));
        script.history.end(number, Ending::Unknown { at: script.now });
        assert_eq!(verdict(oracle, &script, &[]).unwrap().operation, Some(number));
    }

    #[test]
    fn a_call_during_recovery_may_fail_only_within_the_limit() {
        for (wait, reported) in [(LIMIT, None), (LIMIT + Duration::from_millis(1), Some(0))] {
            let mut script = Script::new();
            let oracle = healed(&script);
            script.wait(LIMIT / 2);
            let number = script.call_mkdir(0, "a");
            script.wait(wait);
            let at = script.history.operations()[number].called + wait;
            script.history.end(number, Ending::Unknown { at });
            assert_eq!(verdict(oracle, &script, &[]).and_then(|violation| violation.operation), reported);
        }
    }

    #[test]
    fn an_eviction_excuses_only_the_call_that_finds_it() {
        for (evicted, reported) in [(4, 2), (5, 1)] {
            let mut script = Script::new();
            let mut oracle = healed(&script);
            script.mkdir(0, "a");
            feed(&mut oracle, &script, Fact::Eviction { session: SessionId(evicted), is_accepted: true })
                .unwrap();
            script.wait(LIMIT * 2);
            let (first, now) = (script.call_mkdir(0, "b"), script.now);
            script.history.end(first, Ending::Unknown { at: now });
            let lost =
                Fact::SessionLost { client: 0, session: SessionId(4), notified: now, granted_until: now };
            feed(&mut oracle, &script, lost).unwrap();
            script.wait(Duration::from_secs(1));
            let second = script.call_mkdir(0, "c");
            script.history.end(second, Ending::Unknown { at: script.now });
            assert_eq!(verdict(oracle, &script, &[]).unwrap().operation, Some(reported));
        }
    }

    /// A punch is denied with `extents` of 64 extents in use. After `wait`, it and the next change fail. Returns the
    /// operation that is reported.
    fn reported_at_map_limit(extents: u64, window: u64, wait: Duration) -> Option<usize> {
        let mut script = Script::new();
        let mut oracle = healed(&script).with_map_limit(64, window);
        script.wait(LIMIT * 2);
        let punch =
            script.call(0, CallInput::Change(Op::Punch { inode: InodeId::ROOT, offset: 1, length: 1 }));
        let next = script.call_mkdir(0, "a");
        let RequestId { session, sequence } = script.history.operations()[punch].request.unwrap();
        let event = &Event::MapsFull { session, sequence, extents };
        assert_eq!(feed(&mut oracle, &script, Fact::Event { node: NodeName::Server(1), event }), Ok(()));
        script.wait(wait);
        for number in [punch, next] {
            script.history.end(number, Ending::NotExecuted { at: script.now });
        }
        verdict(oracle, &script, &[])?.operation
    }

    #[test]
    fn full_map_memory_excuses_only_the_changes_that_it_delays() {
        assert_eq!(reported_at_map_limit(60, 1, Duration::ZERO), None);
        assert_eq!(reported_at_map_limit(55, 1, Duration::ZERO), Some(0), "the memory is not full");
        assert_eq!(reported_at_map_limit(60, 1, LIMIT * 2), Some(0), "it was full long before");
        assert_eq!(reported_at_map_limit(60, 2, Duration::ZERO), Some(1), "the window is open");
    }

    /// Sets a limit on `quota`. Later, the client gives up a rename into directory 2 after `seconds`.
    fn is_rename_reported(quota: InodeId, hard: Option<u64>, seconds: u64) -> bool {
        let mut script = Script::new();
        let oracle = healed(&script).with_allowances(true);
        let limits = QuotaLimits { inodes: Limit { soft: None, hard }, ..QuotaLimits::default() };
        let set = script.call(0, CallInput::Change(Op::SetQuota { directory: quota, limits }));
        script.history.end(set, Ending::Unknown { at: script.now });
        script.wait(LIMIT * 2);
        let rename = Op::Rename {
            source_parent: InodeId::ROOT,
            source_name: name("a"),
            target_parent: directory(2),
            target_name: name("a"),
            mode: RenameMode::Replace,
            expected: None,
        };
        let number = script.call(0, CallInput::Change(rename));
        script.wait(Duration::from_secs(seconds));
        script.history.end(number, Ending::Unknown { at: script.now });
        verdict(oracle, &script, &[]).is_some_and(|violation| violation.operation == Some(number))
    }

    #[test]
    fn only_a_quota_below_the_root_excuses_a_slow_rename() {
        assert!(!is_rename_reported(directory(2), Some(9), 1));
        assert!(is_rename_reported(directory(2), Some(9), 4), "the allowances had to end");
        assert!(is_rename_reported(directory(2), None, 1), "there is no quota");
        assert!(is_rename_reported(InodeId::ROOT, Some(9), 1), "the rename stays within the quota");
    }

    #[test]
    fn a_stalled_client_is_found() {
        let mut script = Script::new();
        script.mkdir(0, "a");
        script.wait(Duration::from_secs(1));
        let oracle = healed(&script);
        script.wait(LIMIT * 2);
        let violation = verdict(oracle, &script, &[]).unwrap();
        assert!(violation.what.contains("client-1 had no reply since"), "{violation}");
    }

    #[test]
    fn a_lagging_or_absent_replica_is_found() {
        let mut script = Script::new();
        let created = script.mkdir(0, "a");
        let mut replica = script.replica(1, created.tree());
        script.mkdir(0, "b");
        let oracle = healed(&script);
        script.mkdir(0, "c");
        script.wait(LIMIT * 2);
        let violation = verdict(oracle, &script, &[replica.clone()]).unwrap();
        assert_eq!(violation.what, "meta-1 has applied index 1 of 3");
        replica.serving = false;
        let mut oracle = Progress::new(1, LIMIT);
        oracle.healed = Some(Instant::ZERO);
        let violation = verdict(oracle, &script, &[replica]).unwrap();
        assert_eq!(violation.what, "0 replicas serve, but 1 have to");
    }
}
