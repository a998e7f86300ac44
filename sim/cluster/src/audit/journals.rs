//! Power may fail after any journal record, and the journal may then have dropped every released record. The rest must
//! still replay. So each run tests far more recoveries than it has crashes.

use bytes::Bytes;
use mooseng_core::id::GroupId;
use mooseng_meta_raft::records::{GroupRecord, decode};
use mooseng_meta_raft::recovery::{Recovery, recover};
use mooseng_sim_plan::NodeName;
use mooseng_storage::{JournalChange, StreamId};
use std::collections::BTreeMap;

/// With more records, an append of entries is not replayed at once. That would take quadratic time.
const RECORDS_MAX: usize = 16;

#[derive(Default)]
pub struct JournalAudit(BTreeMap<(NodeName, StreamId), Stream>);

#[derive(Default)]
struct Stream {
    /// The durable records that are not released, by position.
    records: BTreeMap<u64, Bytes>,
    /// The records have replayed since the journal was opened. Until then, a fault may have damaged them.
    is_sound: bool,
}

impl JournalAudit {
    /// Does the node keep records of this group?
    pub(super) fn has_records(&self, node: NodeName, group: GroupId) -> bool {
        self.0.get(&(node, StreamId(group.0))).is_some_and(|stream| !stream.records.is_empty())
    }

    pub fn on_change(&mut self, node: NodeName, change: JournalChange<'_>) -> Result<(), String> {
        let (id, stream) = match change {
            JournalChange::Opened(records) => {
                self.0.retain(|(other, _), _| *other != node);
                for record in records {
                    let stream = self.0.entry((node, record.stream)).or_default();
                    stream.records.insert(record.position.0, record.bytes.clone());
                }
                let mut streams = self.0.iter_mut().filter(|((other, _), _)| *other == node);
                return streams.try_for_each(|((_, id), stream)| stream.replay(*id));
            }
            JournalChange::Appended { stream: id, position, records } => {
                let stream = self.0.entry((node, id)).or_default();
                stream.records.extend((position.0..).zip(records.iter().cloned()));
                let is_append =
                    |record: &Bytes| matches!(decode(record.clone()), Ok(GroupRecord::Append { .. }));
                if stream.records.len() > RECORDS_MAX && records.iter().all(is_append) {
                    return Ok(());
                }
                (id, stream)
            }
            JournalChange::Released { stream: id, below } => {
                let stream = self.0.entry((node, id)).or_default();
                stream.records = stream.records.split_off(&below.0);
                (id, stream)
            }
        };
        stream.replay(id).map_err(|why| format!("a power cut now would lose the replica on {node}: {why}"))
    }
}

impl Stream {
    fn replay(&mut self, id: StreamId) -> Result<(), String> {
        let records = self.records.iter().map(|(position, record)| (*position, record.clone()));
        let why = match recover(GroupId(id.0), records) {
            Recovery::Replica(replica) => {
                // A group other than the root may move away, and release all records of its fenced replica.
                self.is_sound = replica.fenced.is_none() || id.0 == GroupId::ROOT.0;
                return Ok(());
            }
            Recovery::Absent => "no record is left".to_owned(),
            Recovery::Inconsistent { why, .. } => why,
        };
        if self.is_sound { Err(why) } else { Ok(()) }
    }
}
