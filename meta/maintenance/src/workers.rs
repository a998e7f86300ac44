//! Tells each worker which groups to ask for jobs. Only the root group's leader hears from all workers. Pure.
//!
//! Three workers poll each group, chosen by rendezvous hashing. All workers ask a group that has a backlog.

use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::random::mix;
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const WORKERS_PER_GROUP: usize = 3;
/// A worker that has not asked for this long is busy or gone, and others take its groups.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A job, or a group's report of one, counts as a backlog for this long.
pub const BACKLOG_LIFETIME: Duration = Duration::from_secs(2);
/// About how many groups without recent changes a worker asks in one round. They take turns.
const IDLE_PER_ROUND: usize = 16;

#[derive(Default)]
pub struct WorkerTable {
    workers: BTreeMap<SessionId, Worker>,
    /// When each backlog ends.
    backlogs: BTreeMap<GroupId, Instant>,
}

struct Worker {
    heard: Instant,
    round: usize,
}

impl WorkerTable {
    pub fn report_backlog(&mut self, group: GroupId, now: Instant) {
        self.backlogs.insert(group, now + BACKLOG_LIFETIME);
    }

    /// Those of `groups` that the worker should ask in its next round.
    pub fn next_round(
        &mut self,
        worker: SessionId,
        groups: impl Iterator<Item = GroupId>,
        idle: &BTreeSet<GroupId>,
        now: Instant,
    ) -> Vec<GroupId> {
        // A worker with long pauses must not begin with the same turn each time.
        let round =
            self.workers.get(&worker).map_or(mix(now.as_nanos()) as u16 as usize, |last| last.round + 1);
        self.workers.insert(worker, Worker { heard: now, round });
        self.workers.retain(|_, other| now < other.heard + SILENCE_MAX);
        self.backlogs.retain(|_, end| now < *end);
        let (mut asked, taking_turns): (Vec<_>, Vec<_>) = groups
            .filter(|group| self.backlogs.contains_key(group) || self.polls(worker, *group))
            .partition(|group| self.backlogs.contains_key(group) || !idle.contains(group));
        let rounds = taking_turns.len().div_ceil(IDLE_PER_ROUND).max(1);
        asked.extend(taking_turns.into_iter().skip(round % rounds).step_by(rounds));
        asked
    }

    fn polls(&self, worker: SessionId, group: GroupId) -> bool {
        let rank = |worker: SessionId| mix(mix(group.0) ^ worker.0);
        let own = rank(worker);
        let ahead = self.workers.keys().filter(|other| rank(**other) < own).take(WORKERS_PER_GROUP);
        ahead.count() < WORKERS_PER_GROUP
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_meta_state::fixtures::at_second;

    fn groups() -> impl Iterator<Item = GroupId> {
        (2..42).map(GroupId)
    }

    /// How many of the first `workers` ask each group.
    fn polls(table: &mut WorkerTable, workers: u64, second: u64) -> Vec<usize> {
        let round =
            |worker| table.next_round(SessionId(worker), groups(), &BTreeSet::new(), at_second(second));
        let asked = Vec::from_iter((1..=workers).flat_map(round));
        groups().map(|group| asked.iter().filter(|other| **other == group).count()).collect()
    }

    #[test]
    fn three_live_workers_poll_a_group_and_all_ask_one_with_a_backlog() {
        let mut table = WorkerTable::default();
        polls(&mut table, 20, 0);
        assert_eq!(polls(&mut table, 20, 1), [3; 40]);
        table.report_backlog(GroupId(2), at_second(1));
        assert_eq!(polls(&mut table, 20, 2)[..2], [20, 3]);
        polls(&mut table, 4, 4);
        assert_eq!(polls(&mut table, 4, 5), [3; 40]);
    }

    #[test]
    fn idle_groups_take_turns() {
        let mut table = WorkerTable::default();
        let idle = BTreeSet::from_iter(groups());
        let rounds =
            [0, 1, 2].map(|second| table.next_round(SessionId(1), groups(), &idle, at_second(second)));
        assert!(rounds.iter().all(|round| round.len() <= IDLE_PER_ROUND));
        assert_eq!(BTreeSet::from_iter(rounds.concat()), idle);
    }
}
