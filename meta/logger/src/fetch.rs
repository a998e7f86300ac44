//! Decides what to ask of each metadata server, what to store of its reply, and when entries are lost. Pure.
//!
//! Every server hears all positions, so that it keeps the later entries. A leader is asked for them. Another replica is
//! asked only if it was ahead of the archive, so a hung leader delays nothing by more than one call.

#[cfg(test)]
mod tests;

use crate::archive::{Gap, Progress, Record};
use crate::replay::{CommittedEntry, NEW_GROUP_POSITION};
use mooseng_core::env::Address;
use mooseng_core::id::GroupId;
use mooseng_core::probe;
use mooseng_core::time::Instant;
use mooseng_meta_state::GROUPS_MAX;
use mooseng_net::proto::metalogger::{GroupLog, LogEntry, LogPosition, ReadLogReply, ReadLogRequest};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const FIRST_BACKUP: u64 = 1;

#[derive(Default)]
pub(crate) struct Fetch {
    loss_timeout: Duration,
    /// 0 until the first reply, if the archive is new.
    cluster: u64,
    /// The highest that any server has named. The archive follows with its next backup.
    generation: u64,
    /// A server has heard these two numbers, and so keeps the entries that follow a backup. It has named the groups.
    is_heard: bool,
    groups: BTreeMap<GroupId, Group>,
    removed: BTreeSet<GroupId>,
    /// Each server's replicas as of its last reply, without entries.
    replicas: BTreeMap<Address, BTreeMap<GroupId, GroupLog>>,
    /// When the archive last had the entries of all groups.
    complete_at: Instant,
}

struct Group {
    /// The highest index that a replica has reported.
    applied: Option<u64>,
    complete_at: Instant,
    /// Since when no entry has come, although a replica has compacted the next one, or the group is removed.
    stuck_since: Option<Instant>,
}

/// How a reply relates to the history that the archive follows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    Current,
    EarlierGeneration,
    OtherCluster,
}

#[derive(Default, PartialEq, Debug)]
pub(crate) struct Fetched {
    pub(crate) records: Vec<Record>,
    /// Why only a new backup helps.
    pub(crate) loss: Option<String>,
    /// The server has more entries than its reply.
    pub(crate) has_more: bool,
}

/// What is known when a backup begins.
pub(crate) struct BackupPlan {
    pub(crate) generation: u64,
    /// The groups that the backup must have, because earlier logs have entries that later ones continue.
    pub(crate) needed: BTreeSet<GroupId>,
    removed: BTreeSet<GroupId>,
}

impl Fetch {
    pub(crate) fn new(cluster: u64, generation: u64, loss_timeout: Duration, now: Instant) -> Self {
        Self { loss_timeout, cluster, generation, complete_at: now, ..Self::default() }
    }

    fn is_followed_by(&self, archived: &Progress) -> bool {
        !archived.positions.is_empty() && archived.generation == self.generation
    }

    /// Includes the added groups of which the archive has no entry yet.
    fn positions(&self, archived: &Progress) -> BTreeMap<GroupId, u64> {
        if !self.is_followed_by(archived) {
            return BTreeMap::new();
        }
        let added = self.groups.keys().filter(|group| !archived.removed.contains(group));
        added.map(|group| (*group, NEW_GROUP_POSITION)).chain(archived.positions.clone()).collect()
    }

    pub(crate) fn request(&self, server: &Address, archived: &Progress) -> ReadLogRequest {
        let position = |(group, after): (GroupId, u64)| {
            let replica = self.replicas.get(server).and_then(|replicas| replicas.get(&group));
            let wants_entries = replica.is_none_or(|replica| replica.leads || replica.applied > after);
            LogPosition { group: group.0 as u32, after, wants_entries }
        };
        let groups = self.positions(archived).into_iter().map(position).collect();
        ReadLogRequest { cluster: self.cluster, generation: self.generation, groups, notes: None }
    }

    /// Follows a later generation. Only a reply of [`Origin::Current`] may go to [`Self::accept`].
    pub(crate) fn origin(&mut self, reply: &ReadLogReply) -> Origin {
        if self.cluster != 0 && reply.cluster != self.cluster {
            return Origin::OtherCluster;
        }
        if reply.generation < self.generation {
            return Origin::EarlierGeneration;
        }
        if (reply.cluster, reply.generation) != (self.cluster, self.generation) {
            *self = Self::new(reply.cluster, reply.generation, self.loss_timeout, self.complete_at);
        }
        Origin::Current
    }

    /// Another reply may have moved `archived` since the request.
    pub(crate) fn accept(
        &mut self,
        server: &Address,
        request: &ReadLogRequest,
        reply: ReadLogReply,
        archived: &Progress,
        now: Instant,
    ) -> Fetched {
        let mut fetched = Fetched::default();
        if (request.cluster, request.generation) != (self.cluster, self.generation) {
            return fetched;
        }
        self.is_heard |= reply.last_group > 0;
        for group in (1..=u64::from(reply.last_group).min(GROUPS_MAX)).map(GroupId) {
            let complete_at = self.complete_at;
            self.groups.entry(group).or_insert(Group { applied: None, complete_at, stuck_since: None });
        }
        let removed = reply.removed_groups.iter().map(|group| GroupId((*group).into()));
        self.removed.extend(removed.filter(|group| self.groups.contains_key(group)));
        if !archived.positions.is_empty() && !self.is_followed_by(archived) {
            fetched.loss = Some("the cluster was restored or recovered".into());
        }
        let asked =
            BTreeMap::from_iter(request.groups.iter().map(|position| (position.group, position.after)));
        let positions = self.positions(archived);
        let mut replicas = BTreeMap::new();
        for mut log in reply.groups {
            let group = GroupId(log.group.into());
            let (Some(known), Some(position)) = (self.groups.get_mut(&group), positions.get(&group)) else {
                continue;
            };
            known.applied = known.applied.max(Some(log.applied));
            let entries = following(*position, std::mem::take(&mut log.entries));
            if let Some(last) = entries.last() {
                known.stuck_since = None;
                fetched.has_more |= last.index < log.applied;
                fetched.records.push(Record::Entries { group, entries });
            } else if log.is_compacted
                && asked.get(&log.group) == Some(position)
                && now.since(*known.stuck_since.get_or_insert(now)) >= self.loss_timeout
            {
                probe!("no replica has the entries that a metalogger needs");
                fetched.loss =
                    Some(format!("no server has the entries of group {} after {position}", group.0));
            }
            replicas.insert(group, log);
        }
        self.replicas.insert(server.clone(), replicas);
        self.finish_removed(&positions, now, &mut fetched);
        fetched
    }

    /// One replica may lag, so all get some time to show further entries.
    fn finish_removed(&mut self, positions: &BTreeMap<GroupId, u64>, now: Instant, fetched: &mut Fetched) {
        for group in &self.removed {
            let (Some(known), Some(position)) = (self.groups.get_mut(group), positions.get(group)) else {
                continue;
            };
            if now.since(*known.stuck_since.get_or_insert(now)) < self.loss_timeout {
                continue;
            }
            let was_seen_since = known.complete_at >= known.stuck_since.unwrap_or(now);
            if was_seen_since && known.applied <= Some(*position) {
                fetched.records.push(Record::Removed(*group));
            } else {
                fetched.loss =
                    Some(format!("group {} was removed before all its entries were read", group.0));
            }
        }
    }

    /// Call it when the records of a server's reply are durable. Returns when the archive last had everything.
    pub(crate) fn stored(&mut self, server: &Address, sent: Instant, archived: &Progress) -> Instant {
        let mut oldest = None;
        for (group, position) in self.positions(archived) {
            let Some(known) = self.groups.get_mut(&group) else { return self.complete_at };
            let is_hosted = self.replicas.get(server).is_some_and(|replicas| replicas.contains_key(&group));
            if is_hosted && known.applied <= Some(position) {
                known.complete_at = known.complete_at.max(sent);
            }
            oldest = Some(known.complete_at.min(oldest.unwrap_or(Instant::MAX)));
        }
        self.complete_at = oldest.unwrap_or(self.complete_at);
        self.complete_at
    }

    pub(crate) fn forget(&mut self, server: &Address) {
        self.replicas.remove(server);
    }

    /// `None` until a server keeps entries for this metalogger.
    pub(crate) fn plan_backup(&self, archived: &Progress, is_for_gap: bool) -> Option<BackupPlan> {
        let is_needed = |(group, position): &(GroupId, u64)| match self.removed.contains(group) {
            true => !is_for_gap,
            false => *position > NEW_GROUP_POSITION,
        };
        self.is_heard.then(|| BackupPlan {
            generation: self.generation,
            needed: self.positions(archived).into_iter().filter(is_needed).map(|(group, _)| group).collect(),
            removed: self.removed.clone(),
        })
    }

    /// The records with which the archive goes on from a backup, whose groups are at `positions`.
    pub(crate) fn begin_anew(
        &mut self,
        plan: &BackupPlan,
        positions: BTreeMap<GroupId, u64>,
        gap: Gap,
        archived: &Progress,
    ) -> Vec<Record> {
        let mut progress = archived.clone();
        if gap.backup > FIRST_BACKUP {
            progress.gaps += 1;
            progress.last_gap = Some(gap.clone());
        }
        if archived.generation != plan.generation {
            progress.positions.clear();
            progress.removed.clear();
        }
        progress.cluster = self.cluster;
        progress.generation = plan.generation;
        progress.removed.extend(&plan.removed);
        progress.positions.retain(|group, _| !plan.removed.contains(group));
        for (group, index) in positions {
            let position = progress.positions.entry(group).or_default();
            *position = index.max(*position);
        }
        self.groups.values_mut().for_each(|group| group.stuck_since = None);
        vec![Record::Gap(gap), Record::Progress(progress)]
    }
}

/// The entries that continue the log after `position` without a hole.
fn following(position: u64, entries: Vec<LogEntry>) -> Vec<CommittedEntry> {
    let later = entries.into_iter().skip_while(|entry| entry.index <= position);
    let consecutive =
        later.zip(1..).take_while(|(entry, count)| position.checked_add(*count) == Some(entry.index));
    consecutive
        .map(|(LogEntry { index, term, context, data }, _)| CommittedEntry { index, term, context, data })
        .collect()
}
