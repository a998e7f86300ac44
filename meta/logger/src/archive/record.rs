//! The records of a log file, and the progress that follows from them. Pure.

use crate::replay::CommittedEntry;
use mooseng_core::codec::{Field, Reader, Sink};
use mooseng_core::fields;
use mooseng_core::id::GroupId;
use mooseng_core::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, PartialEq, Debug)]
pub enum Record {
    /// Consecutive entries. Those of different groups are in no order.
    Entries {
        group: GroupId,
        entries: Vec<CommittedEntry>,
    },
    /// The group was removed, and all its entries came before.
    Removed(GroupId),
    Gap(Gap),
    /// Begins each file, and follows each gap. A [`super::Reader`] keeps it to itself, like `End`.
    Progress(Progress),
    /// Ends a closed file.
    End,
}

/// Entries were lost, or the cluster was restored. A replay must begin anew at this backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Gap {
    pub backup: u64,
    pub time: WallTime,
    pub reason: String,
}

/// All that a metalogger needs to go on fetching.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Progress {
    /// 0 until the first backup.
    pub cluster: u64,
    pub generation: u64,
    /// The index of each group's last entry.
    pub positions: BTreeMap<GroupId, u64>,
    pub removed: BTreeSet<GroupId>,
    /// The number of gaps since the first backup, and the last of them.
    pub gaps: u64,
    pub last_gap: Option<Gap>,
}

impl Progress {
    pub fn apply(&mut self, record: &Record) {
        match record {
            Record::Entries { group, entries } => {
                self.positions.extend(entries.last().map(|entry| (*group, entry.index)));
            }
            Record::Removed(group) => {
                self.positions.remove(group);
                self.removed.insert(*group);
            }
            Record::Progress(progress) => self.clone_from(progress),
            Record::Gap(_) | Record::End => {}
        }
    }
}

fields!(struct Gap { backup, time, reason });
fields!(struct Progress { cluster, generation, positions, removed, gaps, last_gap });

impl Field for Record {
    fn write<S: Sink>(&self, sink: &mut S) {
        match self {
            Self::Entries { group, entries } => {
                tagged(1, group, sink);
                sink.u64(entries.len() as u64);
                for entry in entries {
                    sink.u64(entry.index);
                    sink.u64(entry.term);
                    sink.long(&entry.context);
                    sink.long(&entry.data);
                }
            }
            Self::Removed(group) => tagged(2, group, sink),
            Self::Gap(gap) => tagged(3, gap, sink),
            Self::Progress(progress) => tagged(4, progress, sink),
            Self::End => sink.u8(5),
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        Ok(match reader.u8("kind of record")? {
            1 => {
                let group = Field::read(reader)?;
                let count = reader.u64("number of entries")?;
                Self::Entries { group, entries: (0..count).map(|_| entry(reader)).collect::<Result<_, _>>()? }
            }
            2 => Self::Removed(Field::read(reader)?),
            3 => Self::Gap(Field::read(reader)?),
            4 => Self::Progress(Field::read(reader)?),
            5 => Self::End,
            _ => return Err("kind of record"),
        })
    }
}

fn tagged<S: Sink>(tag: u8, value: &impl Field, sink: &mut S) {
    sink.u8(tag);
    value.write(sink);
}

fn entry(reader: &mut Reader<'_>) -> Result<CommittedEntry, &'static str> {
    Ok(CommittedEntry {
        index: reader.count("index")?,
        term: reader.u64("term")?,
        context: Field::read(reader)?,
        data: Field::read(reader)?,
    })
}
