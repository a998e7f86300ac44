//! The journal of one replica, beside a model of what its records mean. The model never releases a record.

use super::GROUP;
use crate::consensus::same;
use crate::{Checked, ensure};
use bytes::Bytes;
use mooseng_meta_raft::Members;
use mooseng_meta_raft::ambiguity::LogEnd;
use mooseng_meta_raft::records::{GroupRecord, decode};
use mooseng_meta_raft::recovery::{RecoveredReplica, Recovery, recover};
use raft::eraftpb::{Entry, HardState};

#[derive(Clone, Default)]
pub(super) struct LogModel {
    pub(super) hard_state: HardState,
    pub(super) snapshot: LogEnd,
    pub(super) members: Members,
    pub(super) entries: Vec<Entry>,
}

impl LogModel {
    pub(super) fn add(&mut self, record: &Bytes) -> Checked {
        match decode(record.clone()).map_err(|error| error.to_string())? {
            GroupRecord::Append { hard_state, entries } => {
                self.entries.retain(|old| entries.first().is_none_or(|new| old.index < new.index));
                self.entries.extend(entries);
                self.hard_state = hard_state;
            }
            GroupRecord::Checkpoint(point) => {
                ensure!(point.index >= self.snapshot.index, "a checkpoint goes back to {}", point.index);
                self.entries.retain(|old| !point.installed && old.index > point.index);
                self.snapshot = LogEnd { term: point.term, index: point.index };
                (self.hard_state, self.members) = (point.hard_state, point.members);
            }
            GroupRecord::Fenced { .. } => unreachable!("only a server writes this record"),
        }
        self.hard_state.commit = self.hard_state.commit.max(self.snapshot.index);
        Ok(())
    }

    pub(super) fn end(&self) -> LogEnd {
        self.entries.last().map_or(self.snapshot, |entry| LogEnd { term: entry.term, index: entry.index })
    }

    pub(super) fn has(&self, index: u64, term: u64) -> bool {
        index <= self.snapshot.index
            || self.entries.iter().any(|entry| (entry.index, entry.term) == (index, term))
    }
}

#[derive(Default)]
pub(super) struct Journal {
    /// By position: each durable record, and the position of the first record of its write.
    pub(super) records: Vec<(Bytes, u64)>,
    pub(super) model: LogModel,
    released: u64,
    /// The position of the newest checkpoint.
    checkpoint: u64,
}

impl Journal {
    /// Makes records durable. Power may fail after each of them. Returns the position of the first.
    pub(super) fn append(&mut self, records: &[Bytes]) -> Checked<u64> {
        let first = self.records.len() as u64;
        for record in records {
            if matches!(decode(record.clone()), Ok(GroupRecord::Checkpoint(_))) {
                self.checkpoint = self.records.len() as u64;
            }
            self.records.push((record.clone(), first));
            self.model.add(record)?;
            self.replay(0)?;
        }
        Ok(first)
    }

    /// Checks that the replica keeps the writes that it needs, and no older ones.
    pub(super) fn release(&mut self, below: u64) -> Checked {
        let is_later = |entry: &Entry| entry.index > self.model.snapshot.index;
        let is_needed = |(record, _): &&(Bytes, u64)| match decode(record.clone()) {
            Ok(GroupRecord::Append { entries, .. }) => entries.iter().any(is_later),
            _ => false,
        };
        let needed = self.records.iter().find(is_needed).map_or(u64::MAX, |(_, first)| *first);
        ensure!(below >= needed.min(self.checkpoint), "it needlessly keeps the records from {below}");
        self.released = self.released.max(below);
        self.replay(0).map(drop)
    }

    /// Loses up to `count` records that were durable.
    pub(super) fn lose_tail(&mut self, count: usize) -> Checked {
        self.records.truncate(self.records.len().saturating_sub(count).max(self.checkpoint as usize + 1));
        self.model = LogModel::default();
        self.records.iter().try_for_each(|(record, _)| self.model.add(record))
    }

    /// Recovers the replica from a journal that still has `surplus` of the released records.
    pub(super) fn replay(&self, surplus: u64) -> Checked<RecoveredReplica> {
        let kept = self.released.saturating_sub(surplus)..self.records.len() as u64;
        let recovered = match recover(GROUP, kept.map(|at| (at, self.records[at as usize].0.clone()))) {
            Recovery::Replica(recovered) => *recovered,
            other => return Err(format!("a restart would find {other:?}")),
        };
        let (log, model) = (&recovered.log, &self.model);
        same("recovered hard state", &log.hard_state, &model.hard_state)?;
        same("recovered members", &recovered.members, &model.members)?;
        same("recovered snapshot", log.base(), model.snapshot.index)?;
        same("position of the checkpoint", recovered.checkpoint, self.checkpoint)?;
        ensure!(log.iter().eq(&model.entries), "a restart would find other entries, up to {}", log.last());
        Ok(recovered)
    }
}
