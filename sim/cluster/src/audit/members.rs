//! The members of a group are a function of the log index: all replicas and checkpoints agree on them, and only a
//! configuration entry changes them.

use bytes::Bytes;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_meta_raft::Members;
use mooseng_meta_raft::records::{GroupRecord, decode};
use mooseng_sim_plan::NodeName;
use mooseng_storage::{JournalChange, StreamId};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, PartialEq, Eq, Debug)]
struct Roles {
    voters: Vec<ReplicaId>,
    with_outgoing: Vec<ReplicaId>,
    learners: Vec<ReplicaId>,
}

#[derive(Default)]
pub(super) struct MemberAudit {
    /// The indexes at which any replica has logged a configuration entry, committed or not.
    changes: BTreeSet<(GroupId, u64)>,
    seen: BTreeMap<(GroupId, u64), Roles>,
}

impl MemberAudit {
    pub(super) fn on_journal(&mut self, node: NodeName, change: JournalChange<'_>) -> Result<(), String> {
        match change {
            JournalChange::Opened(records) => {
                records.iter().try_for_each(|record| self.on_record(node, record.stream, &record.bytes))
            }
            JournalChange::Appended { stream, records, .. } => {
                records.iter().try_for_each(|record| self.on_record(node, stream, record))
            }
            JournalChange::Released { .. } => Ok(()),
        }
    }

    fn on_record(&mut self, node: NodeName, stream: StreamId, record: &Bytes) -> Result<(), String> {
        let (group, Ok(record)) = (GroupId(stream.0), decode(record.clone())) else { return Ok(()) };
        self.changes.extend(record.member_changes().map(|index| (group, index)));
        let GroupRecord::Checkpoint(checkpoint) = record else { return Ok(()) };
        self.compare(node, (group, checkpoint.index), &checkpoint.members)
    }

    pub(super) fn compare(
        &mut self,
        node: NodeName,
        at: (GroupId, u64),
        members: &Members,
    ) -> Result<(), String> {
        let (group, index) = at;
        // A replica that has just joined knows only addresses.
        if index == 0 {
            return Ok(());
        }
        let roles = Roles {
            voters: members.voters(),
            with_outgoing: members.all_voters(),
            learners: members.learners(),
        };
        let neighbours =
            [self.seen.range((group, 0)..=at).next_back(), self.seen.range(at..=(group, u64::MAX)).next()];
        for ((_, other_index), other) in
            neighbours.into_iter().flatten().filter(|(_, other)| **other != roles)
        {
            let (first, last) = (index.min(*other_index), index.max(*other_index));
            if self.changes.range((group, first + 1)..(group, last + 1)).next().is_none() {
                return Err(format!(
                    "{node} has {roles:?} at index {index}, but index {other_index} has {other:?}"
                ));
            }
        }
        self.seen.insert(at, roles);
        Ok(())
    }
}
