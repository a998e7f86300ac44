//! The committed logs of all groups, and one order of their entries.
//!
//! An entry takes its place in that order when it becomes visible: a leader applies it, or a client gets a reply
//! with its index. A follower may apply it earlier, while the leader still answers reads without it.

use super::{CommitLog, Ending, History};
use mooseng_core::id::{GroupId, ReplicaId};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct CommitLogs {
    logs: BTreeMap<GroupId, CommitLog>,
    empty: CommitLog,
    leaders: BTreeMap<(GroupId, u64), ReplicaId>,
    /// In the order of simulated time: a group's log became visible up to this index.
    visible: Vec<(GroupId, u64)>,
}

impl CommitLogs {
    pub fn of(&self, group: GroupId) -> &CommitLog {
        self.logs.get(&group).unwrap_or(&self.empty)
    }

    pub fn of_mut(&mut self, group: GroupId) -> &mut CommitLog {
        self.logs.entry(group).or_default()
    }

    pub fn elected(&mut self, group: GroupId, replica: ReplicaId, term: u64) {
        self.leaders.insert((group, term), replica);
    }

    /// Records that a replica applied an entry of `term`. A new leader's first entry reveals all earlier ones.
    pub fn applied(&mut self, group: GroupId, replica: ReplicaId, term: u64, index: u64) {
        if self.leaders.get(&(group, term)) == Some(&replica) {
            self.reveal(group, index);
        }
    }

    pub fn reveal(&mut self, group: GroupId, index: u64) {
        self.visible.push((group, index.min(self.of(group).last())));
    }

    /// One log with the entries of all groups, and the history with the indexes of that log. Gaps remain gaps.
    pub fn merge(&self, history: &History) -> (History, CommitLog) {
        let mut merged = CommitLog::default();
        let mut positions: BTreeMap<GroupId, BTreeMap<u64, u64>> = BTreeMap::new();
        let ends = self.logs.iter().map(|(group, log)| (*group, log.last()));
        for (group, end) in self.visible.iter().copied().chain(ends) {
            let positions = positions.entry(group).or_default();
            let next = positions.last_key_value().map_or(0, |(index, _)| index + 1);
            for (index, entry) in self.of(group).entries.range(next..).take_while(|(index, _)| **index <= end)
            {
                let is_gap = positions.last_key_value().is_some_and(|(before, _)| before + 1 < *index);
                let position = merged.last() + 1 + u64::from(is_gap);
                merged.entries.insert(position, entry.clone());
                positions.insert(*index, position);
            }
        }
        let mut history = history.clone();
        for operation in &mut history.operations {
            if let Ending::Answered { index, .. } = &mut operation.ending {
                let known = positions.get(&operation.group);
                *index = match known.and_then(|known| known.range(..=*index).next_back()) {
                    // An index beyond a group's log is also beyond the merged one.
                    _ if *index > self.of(operation.group).last() => merged.last() + 1,
                    Some((_, position)) => *position,
                    None => 0,
                };
            }
        }
        (history, merged)
    }
}
