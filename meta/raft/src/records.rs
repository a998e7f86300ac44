//! The format of a group's journal records. The journal stores and verifies them as opaque bytes.
//!
//! ```text
//!  u8 version (1) | u8 kind | body
//!
//!  kind 1, checkpoint: u64 group | u64 replica | hard state | u64 index | u64 term | u32 n | members
//!  kind 2, append:     hard state | u64 first index | u32 count | count of entry
//!  kind 3, fenced:     the reason, as text
//!  kind 4, installed:  as a checkpoint
//!
//!  hard state: u64 term | u64 vote | u64 commit
//!  entry:      u8 kind | u64 term | u32 n | context | u32 n | data
//! ```
//!
//! A checkpoint records that the state as of (index, term) is durable in a snapshot, so entries up to it are
//! not needed. It repeats the replica's identity and hard state, so earlier records may be released. An
//! installed checkpoint refers to a snapshot from another replica and invalidates all previously written
//! entries, whatever their index.
//!
//! Every append record includes the commit index known at the time. A restarted replica that holds a
//! configuration entry must know that the previous one was committed.

use super::members::Members;
use super::wire::{WireError, WireReader, malformed, put_string};
use bytes::Bytes;
use mooseng_core::id::{GroupId, ReplicaId};
use raft::eraftpb::{Entry, EntryType, HardState};

const VERSION: u8 = 1;
const CHECKPOINT: u8 = 1;
const APPEND: u8 = 2;
const FENCED: u8 = 3;
const INSTALLED: u8 = 4;

const RECORD_ENTRIES_MAX: usize = 1 << 16;
/// Fixed overhead of an append record, and of each entry in it.
pub const APPEND_BYTES: usize = 38;
pub const ENTRY_BYTES: usize = 17;

#[derive(Clone, PartialEq, Debug)]
pub struct GroupCheckpoint {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub hard_state: HardState,
    /// The last entry included in the snapshot.
    pub index: u64,
    pub term: u64,
    pub members: Members,
    /// The snapshot came from another replica, so previously written entries are invalid.
    pub installed: bool,
}

impl GroupCheckpoint {
    /// A replica's first record, in term 1. Its log starts after `index`, which is 0 if it has no snapshot.
    pub fn first(group: GroupId, replica: ReplicaId, (index, term): (u64, u64), members: Members) -> Self {
        let hard_state = HardState { term: 1, commit: index, ..HardState::default() };
        Self { group, replica, hard_state, index, term, members, installed: false }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub enum GroupRecord {
    Checkpoint(GroupCheckpoint),
    Append { hard_state: HardState, entries: Vec<Entry> },
    Fenced { reason: String },
}

impl GroupRecord {
    /// The indexes of the entries that change the membership.
    pub fn member_changes(&self) -> impl Iterator<Item = u64> + '_ {
        let entries = if let Self::Append { entries, .. } = self { &entries[..] } else { &[] };
        let changes = entries.iter().filter(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        changes.map(|entry| entry.index)
    }
}

fn begin(kind: u8, bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes + 2);
    out.extend_from_slice(&[VERSION, kind]);
    out
}

fn put_hard_state(out: &mut Vec<u8>, hard_state: &HardState) {
    for number in [hard_state.term, hard_state.vote, hard_state.commit] {
        out.extend_from_slice(&number.to_le_bytes());
    }
}

pub fn encode_checkpoint(checkpoint: &GroupCheckpoint) -> Bytes {
    let members = checkpoint.members.encode();
    let kind = if checkpoint.installed { INSTALLED } else { CHECKPOINT };
    let mut out = begin(kind, 64 + members.len());
    out.extend_from_slice(&checkpoint.group.0.to_le_bytes());
    out.extend_from_slice(&checkpoint.replica.0.to_le_bytes());
    put_hard_state(&mut out, &checkpoint.hard_state);
    out.extend_from_slice(&checkpoint.index.to_le_bytes());
    out.extend_from_slice(&checkpoint.term.to_le_bytes());
    put_string(&mut out, &members);
    out.into()
}

/// Splits entries into runs that each fit a record of `bytes_max`. Returns at least one run, so that the hard
/// state is written even without entries.
pub fn runs(entries: &[Entry], bytes_max: usize) -> Vec<&[Entry]> {
    let mut runs = Vec::with_capacity(1);
    let (mut start, mut bytes) = (0, APPEND_BYTES);
    for (at, entry) in entries.iter().enumerate() {
        let more = ENTRY_BYTES + entry.context.len() + entry.data.len();
        if at > start && (bytes + more > bytes_max || at - start >= RECORD_ENTRIES_MAX) {
            runs.push(&entries[start..at]);
            (start, bytes) = (at, APPEND_BYTES);
        }
        bytes += more;
    }
    runs.push(&entries[start..]);
    runs
}

/// Encodes consecutive entries. The commit index must not cover entries that are not yet written: the record
/// must be valid without the ones after it.
pub fn encode_append(hard_state: &HardState, entries: &[Entry]) -> Bytes {
    assert!(entries.len() <= RECORD_ENTRIES_MAX, "{} entries in one record", entries.len());
    let first = entries.first().map_or(0, |entry| entry.index);
    let payload: usize =
        entries.iter().map(|entry| ENTRY_BYTES + entry.context.len() + entry.data.len()).sum();
    let mut out = begin(APPEND, APPEND_BYTES - 2 + payload);
    put_hard_state(&mut out, hard_state);
    out.extend_from_slice(&first.to_le_bytes());
    out.extend_from_slice(&(entries.len() as u32).to_le_bytes());
    for (offset, entry) in entries.iter().enumerate() {
        assert_eq!(entry.index, first + offset as u64, "a record's entries must be consecutive");
        out.push(entry.get_entry_type() as u8);
        out.extend_from_slice(&entry.term.to_le_bytes());
        put_string(&mut out, &entry.context);
        put_string(&mut out, &entry.data);
    }
    out.into()
}

pub fn encode_fenced(reason: &str) -> Bytes {
    let mut out = begin(FENCED, reason.len());
    out.extend_from_slice(reason.as_bytes());
    out.into()
}

/// Checks that this build supports the record's version and kind. A record from a newer build must not be
/// interpreted or treated as corruption.
pub fn check_supported(bytes: &[u8]) -> Result<(), String> {
    match bytes {
        [VERSION, CHECKPOINT..=INSTALLED, ..] => Ok(()),
        [VERSION, kind, ..] => Err(format!("unsupported record kind {kind}")),
        [version, ..] => {
            Err(format!("unsupported record format version {version} (this build supports {VERSION})"))
        }
        [] => Err("unsupported empty record".into()),
    }
}

pub fn decode(bytes: Bytes) -> Result<GroupRecord, WireError> {
    let mut reader = WireReader { rest: bytes };
    match reader.read_u8("record.version")? {
        VERSION => {}
        other => return malformed("record.version", format!("expected {VERSION}, got {other}")),
    }
    match reader.read_u8("record.kind")? {
        CHECKPOINT => decode_checkpoint(reader, false),
        INSTALLED => decode_checkpoint(reader, true),
        APPEND => decode_append(reader),
        FENCED => {
            let reason = String::from_utf8_lossy(&reader.rest).into_owned();
            Ok(GroupRecord::Fenced { reason })
        }
        other => malformed("record.kind", format!("{other} is unknown")),
    }
}

fn decode_hard_state(reader: &mut WireReader) -> Result<HardState, WireError> {
    let mut hard_state = HardState::default();
    hard_state.set_term(reader.read_u64("record.term")?);
    hard_state.set_vote(reader.read_u64("record.vote")?);
    hard_state.set_commit(reader.read_u64("record.commit")?);
    Ok(hard_state)
}

fn decode_checkpoint(mut reader: WireReader, installed: bool) -> Result<GroupRecord, WireError> {
    let group = GroupId(reader.read_u64("checkpoint.group")?);
    let replica = ReplicaId(reader.read_u64("checkpoint.replica")?);
    let hard_state = decode_hard_state(&mut reader)?;
    let index = reader.read_u64("checkpoint.index")?;
    let term = reader.read_u64("checkpoint.term")?;
    let members = Members::decode(reader.string("checkpoint.members")?)?;
    reader.end("checkpoint")?;
    if replica.0 == 0 {
        return malformed("checkpoint.replica", "must not be 0");
    }
    let checkpoint = GroupCheckpoint { group, replica, hard_state, index, term, members, installed };
    Ok(GroupRecord::Checkpoint(checkpoint))
}

fn decode_append(mut reader: WireReader) -> Result<GroupRecord, WireError> {
    let hard_state = decode_hard_state(&mut reader)?;
    let first = reader.read_u64("append.first")?;
    let count = reader.read_u32("append.count")? as usize;
    if count > RECORD_ENTRIES_MAX || first > super::check::NUMBER_MAX {
        return malformed("append.count", format!("{count} entries from {first}"));
    }
    let mut entries = Vec::with_capacity(count.min(1024));
    for offset in 0..count as u64 {
        let mut entry = Entry::default();
        entry.set_entry_type(match reader.read_u8("entry.kind")? {
            0 => EntryType::EntryNormal,
            1 => EntryType::EntryConfChange,
            2 => EntryType::EntryConfChangeV2,
            other => return malformed("entry.kind", format!("{other} is unknown")),
        });
        entry.set_index(first + offset);
        entry.set_term(reader.read_u64("entry.term")?);
        entry.set_context(reader.string("entry.context")?);
        entry.set_data(reader.string("entry.data")?);
        entries.push(entry);
    }
    reader.end("append")?;
    Ok(GroupRecord::Append { hard_state, entries })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{entry, members};

    fn hard_state() -> HardState {
        HardState { term: 7, vote: 2, commit: 40, ..HardState::default() }
    }

    fn samples() -> [(Bytes, GroupRecord); 4] {
        let first = GroupCheckpoint::first(GroupId(1), ReplicaId(3), (39, 6), members(&[3]));
        let checkpoint = GroupCheckpoint { hard_state: hard_state(), ..first };
        let install = GroupCheckpoint { installed: true, ..checkpoint.clone() };
        let entries = vec![
            Entry { data: "data".into(), context: "ctx".into(), ..entry(41, 7) },
            Entry { entry_type: EntryType::EntryConfChangeV2, ..entry(42, 7) },
        ];
        let append = encode_append(&hard_state(), &entries);
        [
            (encode_checkpoint(&checkpoint), GroupRecord::Checkpoint(checkpoint)),
            (append, GroupRecord::Append { hard_state: hard_state(), entries }),
            (encode_checkpoint(&install), GroupRecord::Checkpoint(install)),
            (encode_fenced("why"), GroupRecord::Fenced { reason: "why".into() }),
        ]
    }

    #[test]
    fn records_round_trip() {
        for (bytes, record) in samples() {
            assert_eq!(decode(bytes), Ok(record));
        }
    }

    /// This is the on-disk format; it must not change.
    #[test]
    fn on_disk_format_is_stable() {
        let hex = |bytes: &Bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let append = &samples()[1].0;
        assert_eq!(
            hex(append),
            "01020700000000000000020000000000000028000000000000002900000000000000020000000007000000\
             000000000300000063747804000000646174610207000000000000000000000000000000"
        );
    }

    #[test]
    fn long_runs_of_entries_are_split() {
        let entry = |index| Entry { data: Bytes::from_static(&[7; 100]), ..entry(index, 0) };
        let entries: Vec<Entry> = (1..=10).map(entry).collect();
        let lengths = |bytes_max| runs(&entries, bytes_max).iter().map(|run| run.len()).collect::<Vec<_>>();
        assert_eq!(lengths(APPEND_BYTES + 4 * 117), [4, 4, 2]);
        assert_eq!(lengths(1), [1; 10]);
        assert_eq!(runs(&[], 1), [&[] as &[Entry]]);
    }

    #[test]
    fn truncated_and_unsupported_records_are_rejected() {
        for (bytes, _) in &samples()[..3] {
            for cut in 0..bytes.len() {
                assert!(decode(bytes.slice(..cut)).is_err(), "truncated at {cut}");
            }
        }
        assert!(decode(Bytes::from_static(&[2, 1])).is_err(), "a newer version");
        assert_eq!(check_supported(&encode_fenced("why")), Ok(()));
        let version = "unsupported record format version 2 (this build supports 1)";
        assert_eq!(check_supported(&[2, 1]), Err(version.to_owned()));
        assert_eq!(check_supported(&[1, 5]), Err("unsupported record kind 5".to_owned()));
        assert!(check_supported(&[]).is_err() && check_supported(&[1, 0]).is_err());
    }
}
