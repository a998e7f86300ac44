//! Rebuilds a replica's log and hard state by replaying its group's journal records in order. Does no I/O:
//! the caller checks that the snapshot they refer to exists.

use super::log::RaftLog;
use super::records::{GroupCheckpoint, GroupRecord};
use crate::{Members, records};
use bytes::Bytes;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::plant;
use raft::eraftpb::{Entry, HardState};
use std::collections::VecDeque;

/// The journal position of a run of entries, used to release records that are no longer needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntrySpan {
    pub last: u64,
    pub position: u64,
}

/// A replica's state as rebuilt from its records.
#[derive(Debug)]
pub struct RecoveredReplica {
    pub replica: ReplicaId,
    /// The entries after the snapshot.
    pub log: RaftLog,
    /// As of the log's base.
    pub members: Members,
    pub spans: VecDeque<EntrySpan>,
    pub checkpoint: u64,
    /// The reason, if an earlier incarnation was fenced.
    pub fenced: Option<String>,
}

/// The result of replaying a group's records.
#[derive(Debug)]
pub enum Recovery {
    /// This server has no replica of the group.
    Absent,
    Replica(Box<RecoveredReplica>),
    /// The records are malformed or contradictory. The replica ID and member addresses may still be useful.
    Inconsistent {
        replica: Option<ReplicaId>,
        members: Members,
        why: String,
        /// The reason, if the replica was fenced. Its records may have been released in part since.
        fenced: Option<String>,
    },
}

/// Reads the records of `group`, each with its position in the journal.
pub fn recover(group: GroupId, records: impl IntoIterator<Item = (u64, Bytes)>) -> Recovery {
    let mut replay = Replay::default();
    for (position, bytes) in records {
        let step = match records::decode(bytes) {
            Ok(record) => replay.step(group, position, record),
            Err(error) => Err(format!("record at {position}: {error}")),
        };
        if let Err(why) = step {
            replay.broken.get_or_insert(why);
        }
    }
    replay.finish()
}

#[derive(Default)]
struct Replay {
    checkpoint: Option<(u64, GroupCheckpoint)>,
    hard_state: HardState,
    /// Consecutive entries. There may be a gap before the first.
    entries: VecDeque<Entry>,
    spans: VecDeque<EntrySpan>,
    fenced: Option<String>,
    /// The first inconsistency found. Only the start of a new replica clears it.
    broken: Option<String>,
}

impl Replay {
    fn replica(&self) -> Option<ReplicaId> {
        self.checkpoint.as_ref().map(|(_, checkpoint)| checkpoint.replica)
    }

    fn step(&mut self, group: GroupId, position: u64, record: GroupRecord) -> Result<(), String> {
        match record {
            GroupRecord::Checkpoint(checkpoint) if self.starts_new_replica(&checkpoint) => {
                let hard_state = checkpoint.hard_state.clone();
                *self = Self { checkpoint: Some((position, checkpoint)), hard_state, ..Self::default() };
            }
            GroupRecord::Fenced { reason } => self.fenced = Some(reason),
            _ if self.broken.is_some() => {}
            GroupRecord::Checkpoint(checkpoint) => {
                if checkpoint.group != group {
                    return Err(format!("record at {position} is for {}, not for {group}", checkpoint.group));
                }
                if self.replica().is_some_and(|replica| replica != checkpoint.replica) {
                    return Err(format!("record at {position} is for {}", checkpoint.replica));
                }
                self.apply_checkpoint(&checkpoint)?;
                let hard_state = checkpoint.hard_state.clone();
                plant!("checkpoint-hard-state-not-replayed", self.hard_state = hard_state, ());
                self.checkpoint = Some((position, checkpoint));
            }
            GroupRecord::Append { hard_state, entries } => {
                self.hard_state = hard_state;
                self.append(position, entries);
            }
        }
        Ok(())
    }

    /// After a fence, the server may start over as a new, empty replica.
    fn starts_new_replica(&self, checkpoint: &GroupCheckpoint) -> bool {
        self.fenced.is_some() && (checkpoint.index == 0 || self.replica() != Some(checkpoint.replica))
    }

    /// Drops the entries that the checkpoint covers. Later entries stay valid unless the snapshot came from
    /// another replica. They may precede the checkpoint in the journal, and may even start after a gap, if a
    /// later checkpoint released the entries in between.
    fn apply_checkpoint(&mut self, checkpoint: &GroupCheckpoint) -> Result<(), String> {
        if checkpoint.installed {
            self.entries.clear();
        }
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.index <= checkpoint.index) {
            if entry.index == checkpoint.index && entry.term != checkpoint.term {
                return Err(format!("entry {} has a different term than its snapshot", entry.index));
            }
        }
        Ok(())
    }

    fn append(&mut self, position: u64, entries: Vec<Entry>) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        self.spans.push_back(EntrySpan { last: last.index, position });
        let start = self.entries.front().map_or(first.index, |entry| entry.index);
        let next = start + self.entries.len() as u64;
        if first.index < start || first.index > next {
            self.entries.clear();
        } else {
            self.entries.truncate((first.index - start) as usize);
        }
        self.entries.extend(entries);
    }

    fn finish(mut self) -> Recovery {
        let broken = self.broken.take();
        let Some((position, checkpoint)) = self.checkpoint.take() else {
            if broken.is_none() && self.entries.is_empty() && self.fenced.is_none() {
                return Recovery::Absent;
            }
            let no_checkpoint = || "the journal has entries but no checkpoint".into();
            let why = broken.unwrap_or_else(no_checkpoint);
            let members = Members::default();
            return Recovery::Inconsistent { replica: None, members, why, fenced: self.fenced };
        };
        let inconsistent = |why: String| Recovery::Inconsistent {
            replica: Some(checkpoint.replica),
            members: checkpoint.members.clone(),
            why,
            fenced: self.fenced.clone(),
        };
        if let Some(why) = broken {
            return inconsistent(why);
        }
        // An append record may overlap the snapshot; drop the entries that the snapshot covers.
        self.entries.retain(|entry| entry.index > checkpoint.index);
        if let Some(first) = self.entries.front()
            && first.index != checkpoint.index + 1
        {
            return inconsistent(format!("entries {}..{} are missing", checkpoint.index + 1, first.index));
        }
        let mut log =
            RaftLog::new((checkpoint.index, checkpoint.term), HardState::default(), &checkpoint.members);
        log.append(self.entries.into());
        let mut hard_state = self.hard_state;
        hard_state.commit = hard_state.commit.max(checkpoint.index);
        if hard_state.commit > log.last() || hard_state.term < log.last_term() {
            return inconsistent(format!("log end {} conflicts with {hard_state:?}", log.last()));
        }
        log.hard_state = hard_state;
        self.spans.retain(|span| {
            plant!("restart-releases-later-entries", span.last > checkpoint.index, span.position > position)
        });
        Recovery::Replica(Box::new(RecoveredReplica {
            replica: checkpoint.replica,
            log,
            members: checkpoint.members,
            spans: self.spans,
            checkpoint: position,
            fenced: self.fenced,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::super::records::{encode_append, encode_checkpoint, encode_fenced};
    use super::*;
    use crate::fixtures::{entry, members};

    const GROUP: GroupId = GroupId(1);

    fn hard_state(term: u64, commit: u64) -> HardState {
        HardState { term, commit, ..HardState::default() }
    }

    fn checkpoint(replica: u64, index: u64, term: u64) -> Bytes {
        let first = GroupCheckpoint::first(GROUP, ReplicaId(replica), (index, term), members(&[replica]));
        encode_checkpoint(&GroupCheckpoint { hard_state: hard_state(term, index), ..first })
    }

    fn installed(index: u64, term: u64) -> Bytes {
        let Ok(GroupRecord::Checkpoint(own)) = records::decode(checkpoint(1, index, term)) else { panic!() };
        encode_checkpoint(&GroupCheckpoint { installed: true, ..own })
    }

    fn append(first: u64, terms: &[u64], commit: u64) -> Bytes {
        let entries: Vec<Entry> = (first..).zip(terms).map(|(index, term)| entry(index, *term)).collect();
        encode_append(&hard_state(*terms.last().unwrap(), commit), &entries)
    }

    fn replica(records: Vec<Bytes>) -> RecoveredReplica {
        match recover(GROUP, (10..).zip(records)) {
            Recovery::Replica(recovered) => *recovered,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn entries_are_overwritten_in_the_order_of_the_records() {
        let recovered = replica(vec![checkpoint(1, 1, 1), append(2, &[2, 2, 2], 2), append(3, &[3], 2)]);
        assert_eq!((recovered.log.base(), recovered.log.last(), recovered.log.last_term()), (1, 3, 3));
        assert_eq!((recovered.log.hard_state.term, recovered.log.hard_state.commit), (3, 2));
        let spans = [EntrySpan { last: 4, position: 11 }, EntrySpan { last: 3, position: 12 }];
        assert_eq!(recovered.spans, spans);
    }

    #[test]
    fn checkpoint_replaces_earlier_entries() {
        // Earlier records were released, so the first one may start at any index.
        let recovered = replica(vec![append(7, &[2, 2], 6), checkpoint(1, 8, 2), append(9, &[2], 8)]);
        assert_eq!((recovered.log.base(), recovered.log.last()), (8, 9));
        assert_eq!(recovered.log.hard_state.commit, 8);
        assert_eq!(recovered.spans, [EntrySpan { last: 9, position: 12 }]);
        let jump = replica(vec![checkpoint(1, 1, 1), append(2, &[2, 2], 1), installed(90, 4)]);
        assert_eq!((jump.log.base(), jump.log.last(), jump.log.last_term()), (90, 90, 4));
    }

    #[test]
    fn installed_checkpoint_drops_all_previously_written_entries() {
        let recovered = replica(vec![checkpoint(1, 1, 1), append(2, &[2, 2, 2, 2], 1), installed(3, 3)]);
        assert_eq!((recovered.log.base(), recovered.log.last()), (3, 3));
    }

    /// Entries 9 and 10 were written before the checkpoint at 7. The entries before them were released after
    /// the checkpoint at 8.
    #[test]
    fn older_checkpoint_does_not_drop_newer_entries() {
        let records = vec![append(9, &[2, 2], 7), checkpoint(1, 7, 2), checkpoint(1, 8, 2)];
        let recovered = replica(records);
        assert_eq!((recovered.log.base(), recovered.log.last()), (8, 10));
    }

    #[test]
    fn inconsistent_records_are_detected() {
        let inconsistent = |records: Vec<Bytes>| match recover(GROUP, (10..).zip(records)) {
            Recovery::Inconsistent { why, .. } => why,
            other => panic!("{other:?}"),
        };
        let gap = inconsistent(vec![checkpoint(1, 1, 1), append(2, &[2], 1), append(9, &[2], 1)]);
        assert_eq!(gap, "entries 2..9 are missing");
        inconsistent(vec![checkpoint(1, 1, 1), checkpoint(2, 1, 1)]);
        inconsistent(vec![checkpoint(1, 1, 1), append(2, &[2, 2], 1), checkpoint(1, 3, 1)]);
        inconsistent(vec![append(2, &[2], 1)]);
        inconsistent(vec![checkpoint(1, 1, 1), append(2, &[2], 8)]);
        inconsistent(vec![Bytes::from_static(b"rubbish")]);
    }

    #[test]
    fn fence_survives_recovery() {
        let recovered = replica(vec![checkpoint(1, 1, 1), encode_fenced("its state differed")]);
        assert_eq!(recovered.fenced.as_deref(), Some("its state differed"));
        assert!(matches!(recover(GROUP, []), Recovery::Absent));
        let again = replica(vec![checkpoint(1, 9, 1), encode_fenced("why"), checkpoint(1, 20, 1)]);
        assert!(again.fenced.is_some(), "an in-flight checkpoint must not lift the fence");
    }

    #[test]
    fn fence_survives_the_release_of_earlier_records() {
        let records = [checkpoint(1, 1, 1), append(9, &[2], 1), encode_fenced("removed")];
        let Recovery::Inconsistent { fenced, .. } = recover(GROUP, (10..).zip(records)) else { panic!() };
        assert_eq!(fenced.as_deref(), Some("removed"));
    }

    #[test]
    fn new_replica_starts_after_a_fenced_or_broken_one() {
        let malformed = Bytes::from_static(b"rubbish");
        for before in [append(90, &[2], 8), malformed, checkpoint(7, 1, 1)] {
            let records = vec![checkpoint(1, 9, 1), before, encode_fenced("why"), checkpoint(2, 0, 0)];
            let recovered = replica(records);
            assert_eq!((recovered.replica, recovered.log.last(), recovered.fenced), (ReplicaId(2), 0, None));
        }
    }
}
