//! Lets oracles that know one log judge a cluster of several groups. With one group, all scopes are the same.

use crate::history::{CommitLogs, History, Owners};
use crate::{Fact, FinalReplica, FinalState, Oracle, Violation};
use mooseng_core::event::Event;
use mooseng_core::id::GroupId;
use std::collections::BTreeSet;

/// Each group has its own instance of these oracles.
const PER_GROUP: &[&str] = &[
    "catch-up",
    "drains",
    "failover",
    "intents",
    "leaders",
    "locks",
    "log-tail",
    "members",
    "needless-repair",
    "permits",
    "progress",
    "promises",
    "rebalance",
    "repair-order",
    "replicas",
    "restarts",
    "snapshots",
    "space",
    "steady",
    "timestamps",
    "totals",
    "voters",
];

/// These oracles judge only the root group. Those in neither list judge the whole cluster.
const OF_ROOT_GROUP: &[&str] = &["evictions", "levels", "renewed", "settings"];

/// An oracle, and the part of the cluster that it judges.
pub(super) struct Scoped {
    /// If set, the oracle gets no facts of other groups, and this group's log and replicas. Otherwise it gets all
    /// facts, the merged log, and one replica that holds the union of all states.
    pub(super) group: Option<GroupId>,
    pub(super) oracle: Box<dyn Oracle>,
}

/// Creates every instance of the oracles, in the order of `create`.
pub(super) fn instances(owners: Owners, create: impl Fn() -> Vec<Box<dyn Oracle>>) -> Vec<Scoped> {
    let mut all = Vec::new();
    for group in owners.groups() {
        for (rank, oracle) in create().into_iter().enumerate() {
            let name = oracle.identity().0;
            let is_own = PER_GROUP.contains(&name) || group == GroupId::ROOT && OF_ROOT_GROUP.contains(&name);
            if is_own || group == GroupId::ROOT {
                all.push((rank, Scoped { group: (is_own && !owners.is_single()).then_some(group), oracle }));
            }
        }
    }
    all.sort_by_key(|(rank, _)| *rank);
    all.into_iter().map(|(_, scoped)| scoped).collect()
}

impl Scoped {
    /// Adds the group to a violation of this oracle.
    pub(super) fn locate(&self, violation: Violation) -> Violation {
        match self.group {
            Some(group) => Violation { what: format!("in {group}: {}", violation.what), ..violation },
            None => violation,
        }
    }
}

/// The only group that a fact concerns. `source` is the group that reported it, if the fact does not say so.
pub(super) fn concerned(fact: &Fact<'_>, source: Option<GroupId>, history: &History) -> Option<GroupId> {
    match *fact {
        Fact::Event { event, .. } => group_of_event(event),
        Fact::Called { number } | Fact::Ended { number } | Fact::NoSpace { number } => {
            Some(history.operations()[number].group)
        }
        Fact::LockWaitBegan { inode, .. } => Some(history.tenures().of_inode(inode)),
        _ => source,
    }
}

fn group_of_event(event: &Event) -> Option<GroupId> {
    match *event {
        Event::Recovered { group, .. }
        | Event::Cleared { group, .. }
        | Event::Elected { group, .. }
        | Event::SteppedDown { group, .. }
        | Event::Voted { group, .. }
        | Event::Acknowledged { group, .. }
        | Event::Committed { group, .. }
        | Event::HandingOver { group, .. }
        | Event::Applied { group, .. }
        | Event::LeaseRead { group, .. }
        | Event::SnapshotTaken { group, .. }
        | Event::SnapshotInstalled { group, .. }
        | Event::SnapshotFetchFailed { group, .. }
        | Event::Members { group, .. }
        | Event::Fenced { group, .. }
        | Event::SessionEnded { group, .. }
        | Event::DiskSpace { group, .. } => Some(group),
        Event::WriteBackFailed { .. }
        | Event::DiskStalled { .. }
        | Event::MapsFull { .. }
        | Event::Info(_)
        | Event::Note(_) => None,
    }
}

/// Runs the final checks of a cluster with several groups. `end` has the replicas of all groups.
pub(super) fn finish(
    oracles: &mut [Scoped],
    end: &FinalState<'_>,
    logs: &CommitLogs,
    removed: &BTreeSet<GroupId>,
) -> Vec<Violation> {
    let (history, log) = logs.merge(end.history);
    // The states fit together only if none lacks an entry. `progress` reports a group that stays behind.
    let is_complete = |group| {
        let is_current = |one: &FinalReplica| one.group == group && one.applied >= logs.of(group).last();
        removed.contains(&group) || end.serving_replicas().any(is_current)
    };
    let whole = union(end.replicas).filter(|_| history.owners().groups().all(is_complete));
    let whole = whole.map(|whole| FinalReplica { applied: log.last(), ..whole });
    let cluster = FinalState {
        history: &history,
        log: &log,
        replicas: whole.as_slice(),
        serving: end.serving.min(1),
        quorum: 1,
        ..end.clone()
    };
    let finish = |scoped: &mut Scoped| {
        let Some(group) = scoped.group else { return scoped.oracle.finish(&cluster).err() };
        let replicas: Vec<_> = end.replicas.iter().filter(|one| one.group == group).cloned().collect();
        let own = FinalState { log: logs.of(group), replicas: &replicas, ..end.clone() };
        scoped.oracle.finish(&own).err().map(|violation| scoped.locate(violation))
    };
    oracles.iter_mut().filter_map(finish).collect()
}

/// One replica that holds the newest served state of every group.
pub fn union(replicas: &[FinalReplica]) -> Option<FinalReplica> {
    let mut newest: Vec<&FinalReplica> = replicas.iter().filter(|replica| replica.serving).collect();
    newest.sort_by_key(|replica| (replica.group, std::cmp::Reverse(replica.applied)));
    newest.dedup_by_key(|replica| replica.group);
    newest.into_iter().cloned().reduce(|mut whole, part| {
        whole.tree.extend(part.tree);
        whole.slices.extend(part.slices);
        whole.referred.extend(part.referred);
        whole
    })
}

#[cfg(test)]
mod tests;
