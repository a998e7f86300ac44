//! Model of file contents: decides which data a read may return. It favors simplicity over speed, and stores
//! the list of changes instead of the files.
//!
//! Each write has a unique pattern derived from its id and the offset, so read data identifies its writer.
//! Several writes may be valid for one byte: clients write concurrently, and a change without a reply may
//! take effect at any time. The guarantee: a change acknowledged before an open is visible through that
//! handle, and data that it definitely replaced is not.

use mooseng_core::id::InodeId;
use mooseng_core::random::mix;
use std::collections::{BTreeMap, BTreeSet};

/// Data that may have passed through a longer chain of copies is not checked.
const COPIES_MAX: usize = 4;

/// Sequence number of a change, starting at 1.
pub type ChangeId = u64;

/// Logical time. Orders all events, including those at the same simulated instant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Tick(u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DataChange {
    /// Writes a unique pattern at a fixed offset.
    Write { offset: u64, length: u64 },
    /// A write at the end of the file. Uses the pattern of a write at offset `base`.
    Append { base: u64, length: u64 },
    /// Sets the file size.
    Truncate { size: u64 },
    /// Grows the file to at least `size`. Never removes data.
    Lengthen { size: u64 },
    /// Punches a hole, which reads as zeros. The size is unchanged.
    Punch { offset: u64, length: u64 },
    /// Copies the data that the source range holds during the call.
    Copy { offset: u64, length: u64, origin: Origin },
}

/// Where bytes are copied from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Origin {
    pub file: InodeId,
    pub offset: u64,
    /// When the open of the source handle began.
    pub opened: Tick,
}

impl DataChange {
    /// Does it put bytes at `at`?
    fn covers(self, at: u64) -> bool {
        let (DataChange::Write { offset, length } | DataChange::Copy { offset, length, .. }) = self else {
            return false;
        };
        offset <= at && at < offset + length
    }

    /// Does it remove the data at `at`?
    fn clears(self, at: u64) -> bool {
        self.truncates(at) || self.punches(at)
    }

    /// Does it truncate the file to `at` bytes or fewer?
    fn truncates(self, at: u64) -> bool {
        matches!(self, DataChange::Truncate { size } if size <= at)
    }

    fn punches(self, at: u64) -> bool {
        matches!(self, DataChange::Punch { offset, length } if offset <= at && at < offset + length)
    }

    /// Does it make the file longer than `at`?
    fn extends(self, at: u64) -> bool {
        match self {
            DataChange::Write { offset, length } => offset + length > at,
            DataChange::Copy { offset, length, .. } => length > 0 && offset + length > at,
            DataChange::Truncate { size } | DataChange::Lengthen { size } => size > at,
            DataChange::Append { .. } | DataChange::Punch { .. } => false,
        }
    }
}

#[derive(Clone, Debug)]
struct ChangeEntry {
    id: ChangeId,
    client: usize,
    /// The handle used for the change. Its fsync or close makes the change durable.
    handle: u64,
    change: DataChange,
    /// Pattern offset of the first byte. Differs from the file offset for an append.
    base: u64,
    /// The offset at which an append landed, once it has returned.
    appended_at: Option<u64>,
    begun: Tick,
    /// When the call returned. A write is only buffered at that point.
    returned: Option<Tick>,
    /// When the change became known to be durable and visible to later opens.
    durable_since: Option<Tick>,
    /// A write through a mount: it is dropped rather than committed after a change that began after it returned.
    keeps_order: bool,
    /// When the call failed in a way that leaves no trace.
    refused: Option<Tick>,
}

impl ChangeEntry {
    /// A client sees its own changes through any handle. Other clients must reopen the file.
    fn must_be_visible_to(&self, read: &SeenRead<'_>) -> bool {
        let since = if self.client == read.client { read.began } else { read.opened };
        self.durable_since.is_some_and(|durable| durable <= since)
    }

    /// Did this change definitely take effect before `other`?
    fn precedes(&self, other: &ChangeEntry) -> bool {
        let program_order =
            self.client == other.client && self.returned.is_some_and(|returned| returned <= other.begun);
        self.id < other.id
            && self.durable_since.is_some_and(|durable| program_order || durable <= other.begun)
    }

    /// Has `other` replaced this write, if it took effect at all? Its own mount may still buffer it, and show it.
    fn is_fenced_by(&self, other: &ChangeEntry, read: &SeenRead<'_>) -> bool {
        self.keeps_order && self.client != read.client && self.returned.is_some_and(|at| at <= other.begun)
    }

    /// May the mount have placed `append` behind this buffered write, and then dropped only the write?
    fn may_leave_hole_before(&self, append: &ChangeEntry) -> bool {
        self.client == append.client
            && self.durable_since.is_none()
            && self.returned.is_some_and(|at| at <= append.begun)
    }

    /// The data of this write, starting at file offset `at`.
    fn bytes(&self, at: u64, length: usize) -> Vec<u8> {
        let offset = if let DataChange::Write { offset, .. } = self.change { offset } else { self.base };
        bytes_of(self.id, at - offset + self.base, length)
    }
}

/// A read as its client saw it.
#[derive(Clone, Debug)]
pub struct SeenRead<'a> {
    pub file: InodeId,
    pub client: usize,
    /// When the open of its handle began.
    pub opened: Tick,
    pub began: Tick,
    pub ended: Tick,
    pub offset: u64,
    /// Requested length. `bytes` is shorter only at the end of the file.
    pub wanted: u64,
    pub bytes: &'a [u8],
}

impl<'a> SeenRead<'a> {
    /// The data read in the file range `from..to`.
    fn between(&self, from: u64, to: u64) -> &'a [u8] {
        &self.bytes[(from - self.offset) as usize..(to - self.offset) as usize]
    }
}

/// The result of checking a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadVerdict {
    Valid,
    /// The read returned data that an acknowledged change had replaced.
    Stale(String),
    /// The read returned data that was never written at that offset.
    Foreign(String),
}

/// The history of data changes for every file.
#[derive(Clone, Debug, Default)]
pub struct ContentModel {
    last: ChangeId,
    ticks: u64,
    files: BTreeMap<InodeId, Vec<ChangeEntry>>,
}

/// A text in the contents of files. No disk of an encrypted cluster may hold it.
pub const MARKER: &[u8; 8] = b"CONTENTS";

/// Repeats a word. Each 32nd one is the [`MARKER`] instead.
pub fn marked(word: u64, words: usize) -> Vec<u8> {
    (0..words).flat_map(|index| if index % 32 == 31 { *MARKER } else { word.to_le_bytes() }).collect()
}

/// The pattern of write `id`, starting at `offset`. Each third write is compressible, and has the [`MARKER`].
pub fn bytes_of(id: ChangeId, offset: u64, length: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(length + 16);
    let first = offset / 8;
    let words = (offset + length as u64).div_ceil(8) - first;
    for word in first..first + words {
        bytes.extend_from_slice(&match id % 3 {
            0 if word % 64 == 63 => *MARKER,
            // The second half of each 512 bytes repeats the first, so no two sectors are equal.
            0 => mix(id << 40 ^ (word & !32)).to_le_bytes(),
            _ => mix(id << 40 ^ word).to_le_bytes(),
        });
    }
    bytes.drain(..(offset % 8) as usize);
    bytes.truncate(length);
    bytes
}

impl ContentModel {
    /// Advances the logical clock and returns the new time.
    pub fn tick(&mut self) -> Tick {
        self.ticks += 1;
        Tick(self.ticks)
    }

    /// Records the start of a change.
    pub fn begin(
        &mut self,
        file: InodeId,
        client: usize,
        handle: u64,
        change: DataChange,
        begun: Tick,
    ) -> ChangeId {
        self.last += 1;
        let base = match change {
            DataChange::Write { offset: base, .. } | DataChange::Append { base, .. } => base,
            _ => 0,
        };
        let entry = ChangeEntry {
            id: self.last,
            client,
            handle,
            change,
            base,
            appended_at: None,
            begun,
            returned: None,
            durable_since: None,
            keeps_order: false,
            refused: None,
        };
        self.files.entry(file).or_default().push(entry);
        self.last
    }

    /// Records that the call returned. A write is now buffered.
    pub fn returned(&mut self, file: InodeId, id: ChangeId, at: Tick) {
        if let Some(entry) = self.entry(file, id) {
            entry.returned = Some(at);
        }
    }

    /// Records that a write has failed, and must not be visible from now on.
    pub fn refused(&mut self, file: InodeId, id: ChangeId, at: Tick) {
        if let Some(entry) = self.entry(file, id) {
            entry.refused = Some(at);
        }
    }

    /// Records that a write is never committed over a later change, even if it is never synced.
    pub fn keep_order(&mut self, file: InodeId, id: ChangeId) {
        if let Some(entry) = self.entry(file, id) {
            entry.keeps_order = true;
        }
    }

    /// Records the offset at which an append landed.
    pub fn placed(&mut self, file: InodeId, id: ChangeId, offset: u64) {
        if let Some(entry) = self.entry(file, id)
            && let DataChange::Append { length, .. } = entry.change
        {
            entry.change = DataChange::Write { offset, length };
            entry.appended_at = Some(offset);
        }
    }

    /// Records that a truncate, punch or lengthen was acknowledged.
    pub fn committed(&mut self, file: InodeId, id: ChangeId, at: Tick) {
        if let Some(entry) = self.entry(file, id) {
            (entry.returned, entry.durable_since) = (Some(at), Some(at));
        }
    }

    /// Records that `copied` bytes were copied and committed.
    pub fn copied(&mut self, file: InodeId, id: ChangeId, copied: u64, at: Tick) {
        if let Some(entry) = self.entry(file, id)
            && let DataChange::Copy { length, .. } = &mut entry.change
        {
            *length = copied;
        }
        self.committed(file, id, at);
    }

    /// Records a successful fsync or close. The handle's writes that returned by `begun` are now durable.
    pub fn synced(&mut self, file: InodeId, handle: u64, begun: Tick, at: Tick) {
        for entry in self.files.get_mut(&file).into_iter().flatten() {
            let before = entry.returned.is_some_and(|returned| returned <= begun);
            if entry.handle == handle && before && entry.durable_since.is_none() {
                entry.durable_since = Some(at);
            }
        }
    }

    fn entry(&mut self, file: InodeId, id: ChangeId) -> Option<&mut ChangeEntry> {
        self.files.get_mut(&file)?.iter_mut().find(|entry| entry.id == id)
    }

    /// The files with at least one recorded change.
    pub fn files(&self) -> impl Iterator<Item = InodeId> + '_ {
        self.files.keys().copied()
    }

    pub fn has_durable_change(&self, file: InodeId) -> bool {
        self.files.get(&file).is_some_and(|entries| entries.iter().any(|entry| entry.durable_since.is_some()))
    }

    /// An exclusive upper bound on the file size.
    pub fn length_max(&self, file: InodeId) -> u64 {
        let (mut end, mut appended) = (0, 0);
        for entry in self.files.get(&file).into_iter().flatten() {
            match entry.change {
                DataChange::Write { offset, length } | DataChange::Copy { offset, length, .. } => {
                    end = end.max(offset + length);
                }
                DataChange::Append { length, .. } => appended += length,
                DataChange::Truncate { size } | DataChange::Lengthen { size } => end = end.max(size),
                DataChange::Punch { .. } => {}
            }
        }
        end + appended + 1
    }

    /// Checks that every durable append began at the end of the file, and so replaced nothing.
    pub fn check_appends(&self, file: InodeId) -> Result<(), String> {
        let all = || self.files.get(&file).into_iter().flatten();
        let durable = || all().filter(|entry| entry.durable_since.is_some());
        // An append begins below the end of an earlier change only if a truncation came between them.
        let may_be_in_order = |first: &ChangeEntry, second: &ChangeEntry| {
            let is_truncated = |at| {
                all().any(|truncate| {
                    truncate.change.truncates(at) && !truncate.precedes(first) && !second.precedes(truncate)
                })
            };
            !second.precedes(first)
                && second.appended_at.is_none_or(|at| !first.change.extends(at) || is_truncated(at))
        };
        for append in durable() {
            let Some(at) = append.appended_at else { continue };
            for other in durable().filter(|other| other.id != append.id && other.change.extends(at)) {
                if !may_be_in_order(other, append) && !may_be_in_order(append, other) {
                    return Err(format!(
                        "appends at the end of the file: change {} at offset {at} conflicts with change {}, {:?}",
                        append.id, other.id, other.change
                    ));
                }
            }
        }
        Ok(())
    }

    pub fn check_read(&self, read: &SeenRead<'_>) -> ReadVerdict {
        let changes = self.changes(read);
        if let Some((segment, place, observed)) = self.first_invalid(&changes, read) {
            return segment.diagnose(place, observed);
        }
        let end = read.offset + read.bytes.len() as u64;
        if (read.bytes.len() as u64) < read.wanted {
            check_eof(&changes, end, read)
        } else {
            ReadVerdict::Valid
        }
    }

    /// Describes what an invalid read should have returned.
    pub fn expected(&self, read: &SeenRead<'_>) -> String {
        match self.first_invalid(&self.changes(read), read) {
            Some((segment, place, observed)) => segment.expected(place, excerpt(observed, place).len()),
            None => format!("more than {} bytes from offset {}", read.bytes.len(), read.offset),
        }
    }

    /// The first segment with an invalid byte, the index of that byte, and the segment's data.
    fn first_invalid<'a>(
        &self,
        changes: &[&'a ChangeEntry],
        read: &SeenRead<'a>,
    ) -> Option<(ByteSegment<'a>, usize, &'a [u8])> {
        segments(changes, read).into_iter().find_map(|(from, to)| {
            let (segment, observed) = (ByteSegment::new(changes, from, read), read.between(from, to));
            let place = segment.unexplained(&self.explain(&segment, observed, read, &[]), observed)?;
            Some((segment, place, observed))
        })
    }

    /// The changes that may be visible to a read.
    fn changes(&self, read: &SeenRead<'_>) -> Vec<&ChangeEntry> {
        let all = self.files.get(&read.file).into_iter().flatten();
        all.filter(|entry| entry.begun <= read.ended && entry.refused.is_none_or(|at| read.began < at))
            .collect()
    }

    /// Marks the bytes that are valid here, ignoring appends.
    ///
    /// `through` lists the copies already followed, so that none is followed twice.
    fn explain(
        &self,
        segment: &ByteSegment<'_>,
        observed: &[u8],
        read: &SeenRead<'_>,
        through: &[ChangeId],
    ) -> Vec<bool> {
        let mut explained = segment.explain(observed);
        for copy in segment.copies.iter().filter(|copy| !through.contains(&copy.id)) {
            if explained.iter().all(|explained| *explained) {
                break;
            }
            let DataChange::Copy { offset, origin, .. } = copy.change else { continue };
            let source = SeenRead {
                file: origin.file,
                client: copy.client,
                opened: origin.opened,
                began: copy.begun,
                ended: copy.returned.unwrap_or(read.ended),
                offset: segment.at - offset + origin.offset,
                wanted: observed.len() as u64,
                bytes: observed,
            };
            let copied = self.explain_all(&source, &[through, &[copy.id]].concat());
            explained.iter_mut().zip(copied).for_each(|(explained, copied)| *explained |= copied);
        }
        explained
    }

    fn explain_all(&self, read: &SeenRead<'_>, through: &[ChangeId]) -> Vec<bool> {
        let changes = self.changes(read);
        let explain = |(from, to)| {
            let (segment, observed) = (ByteSegment::new(&changes, from, read), read.between(from, to));
            // The model cannot predict these bytes.
            if through.len() > COPIES_MAX || !segment.appends.is_empty() {
                return vec![true; observed.len()];
            }
            self.explain(&segment, observed, read, through)
        };
        segments(&changes, read).into_iter().flat_map(explain).collect()
    }
}

/// Splits the read range into segments that each change affects fully or not at all.
fn segments(changes: &[&ChangeEntry], read: &SeenRead<'_>) -> Vec<(u64, u64)> {
    let end = read.offset + read.bytes.len() as u64;
    let mut boundaries = BTreeSet::from([read.offset, end]);
    for entry in changes {
        let (from, to) = match entry.change {
            DataChange::Write { offset, length }
            | DataChange::Punch { offset, length }
            | DataChange::Copy { offset, length, .. } => (offset, offset + length),
            DataChange::Truncate { size } | DataChange::Lengthen { size } => (size, size),
            DataChange::Append { .. } => continue,
        };
        boundaries.extend([from, to].into_iter().filter(|at| (read.offset..end).contains(at)));
    }
    let boundaries: Vec<u64> = boundaries.into_iter().collect();
    boundaries.windows(2).map(|pair| (pair[0], pair[1])).collect()
}

/// The bytes from index `place` on that a report shows.
fn excerpt(observed: &[u8], place: usize) -> &[u8] {
    &observed[place..observed.len().min(place + 8)]
}

/// Checks that the file may end at `at`.
fn check_eof(changes: &[&ChangeEntry], at: u64, read: &SeenRead<'_>) -> ReadVerdict {
    let longer = || changes.iter().filter(|entry| entry.must_be_visible_to(read) && entry.change.extends(at));
    let truncations = changes.iter().filter(|entry| entry.change.truncates(at));
    let may_be_last = |truncate: &&ChangeEntry| !longer().any(|entry| truncate.precedes(entry));
    match longer().next() {
        Some(entry) if !truncations.copied().any(|truncate| may_be_last(&truncate)) => {
            ReadVerdict::Stale(format!(
                "the file ends at offset {at}, but change {} of client-{}, acknowledged before, extended it",
                entry.id,
                entry.client + 1
            ))
        }
        _ => ReadVerdict::Valid,
    }
}

/// A write, and the change that definitely replaced it, if any.
type Candidate<'a> = (&'a ChangeEntry, Option<&'a ChangeEntry>);

/// A byte range that each change affects fully or not at all.
struct ByteSegment<'a> {
    at: u64,
    writes: Vec<Candidate<'a>>,
    /// Copies that may still be visible.
    copies: Vec<&'a ChangeEntry>,
    /// Appends whose offset is unknown.
    appends: Vec<&'a ChangeEntry>,
    /// `Ok` if the range may be a hole. Otherwise the change that wrote there, if any.
    zeros: Result<(), Option<&'a ChangeEntry>>,
}

impl<'a> ByteSegment<'a> {
    fn new(changes: &[&'a ChangeEntry], at: u64, read: &SeenRead<'_>) -> Self {
        let seen = |entry: &&&ChangeEntry| entry.must_be_visible_to(read);
        let replaces: Vec<&ChangeEntry> = changes
            .iter()
            .filter(seen)
            .filter(|entry| entry.change.covers(at) || entry.change.clears(at))
            .copied()
            .collect();
        let covering = changes.iter().filter(|entry| entry.change.covers(at)).copied();
        let replaced = |write: &'a ChangeEntry| {
            replaces.iter().find(|by| write.precedes(by) || write.is_fenced_by(by, read)).copied()
        };
        // Try the newest write first: it is the most likely match.
        let mut covering: Vec<_> = covering.map(|write| (write, replaced(write))).collect();
        covering.reverse();
        let (copies, writes): (Vec<_>, Vec<_>) =
            covering.into_iter().partition(|(entry, _)| matches!(entry.change, DataChange::Copy { .. }));
        let copies = copies.into_iter().filter(|(_, by)| by.is_none()).map(|(copy, _)| copy).collect();
        let over: Vec<&ChangeEntry> = replaces.iter().filter(|by| by.change.covers(at)).copied().collect();
        let removals: Vec<&ChangeEntry> =
            changes.iter().filter(|entry| entry.change.clears(at)).copied().collect();
        let empty =
            over.is_empty() || removals.iter().any(|removal| !over.iter().any(|by| removal.precedes(by)));
        // The tail of a long write may land after a truncate removed its start.
        let torn = |write: &ChangeEntry| {
            removals.iter().any(|removal| !removal.precedes(write) && !write.precedes(removal))
        };
        // A punch removes data but keeps the size.
        let punched = removals.iter().any(|removal| removal.change.punches(at));
        let extends = |entry: &&ChangeEntry| {
            entry.change.extends(at) && (!entry.change.covers(at) || punched || torn(entry))
        };
        let appends = changes.iter().filter(|entry| matches!(entry.change, DataChange::Append { .. }));
        let appends: Vec<&ChangeEntry> = appends.copied().collect();
        let inside = changes.iter().any(extends)
            || writes
                .iter()
                .any(|(write, _)| appends.iter().any(|append| write.may_leave_hole_before(append)));
        let zeros = if empty && inside { Ok(()) } else { Err(over.first().copied()) };
        Self { at, writes, copies, appends, zeros }
    }

    /// Marks the bytes that are valid here, ignoring copies and appends.
    fn explain(&self, observed: &[u8]) -> Vec<bool> {
        let zeros = self.zeros.is_ok();
        if zeros && observed.iter().all(|byte| *byte == 0) {
            return vec![true; observed.len()];
        }
        let mut explained: Vec<bool> = observed.iter().map(|byte| zeros && *byte == 0).collect();
        for (write, _) in self.writes.iter().filter(|(_, replaced)| replaced.is_none()) {
            let bytes = write.bytes(self.at, observed.len());
            if bytes == observed {
                return vec![true; observed.len()];
            }
            let matching = bytes.iter().zip(observed).map(|(one, other)| one == other);
            explained.iter_mut().zip(matching).for_each(|(explained, matching)| *explained |= matching);
        }
        explained
    }

    /// Returns the index of the first invalid byte. Appends may be anywhere.
    fn unexplained(&self, explained: &[bool], observed: &[u8]) -> Option<usize> {
        let mut place = 0;
        while place < observed.len() {
            let run = if explained[place] { 1 } else { self.appended(&observed[place..]) };
            if run == 0 {
                return Some(place);
            }
            place += run;
        }
        None
    }

    /// Length of the longest prefix that matches an append with an unknown offset.
    fn appended(&self, observed: &[u8]) -> usize {
        /// A match of this length is not a coincidence.
        const MATCH_BYTES_MIN: usize = 8;
        let matching =
            |bytes: &[u8]| bytes.iter().zip(observed).take_while(|(one, other)| one == other).count();
        let run = |entry: &&ChangeEntry| {
            let DataChange::Append { base, length } = entry.change else { return 0 };
            let bytes = entry.bytes(base, length as usize);
            let runs = (0..bytes.len()).map(|from| (matching(&bytes[from..]), bytes.len() - from));
            runs.filter(|(run, rest)| *run >= MATCH_BYTES_MIN.min(*rest).min(observed.len()))
                .map(|(run, _)| run)
                .max()
                .unwrap_or(0)
        };
        self.appends.iter().map(run).max().unwrap_or(0)
    }

    /// Lists the valid values of `length` bytes from index `place` on.
    fn expected(&self, place: usize, length: usize) -> String {
        let at = self.at + place as u64;
        let writes = self.writes.iter().filter(|(_, replaced)| replaced.is_none());
        let mut valid: Vec<String> = writes
            .map(|(write, _)| format!("{:02x?} of change {}", write.bytes(at, length), write.id))
            .collect();
        valid.extend(
            self.copies.iter().chain(&self.appends).map(|entry| format!("data of change {}", entry.id)),
        );
        valid.extend(self.zeros.ok().map(|()| "zeros".to_owned()));
        let valid = if valid.is_empty() { "no data".to_owned() } else { valid.join(" or ") };
        format!("{valid} at offset {at}")
    }

    fn diagnose(&self, place: usize, observed: &[u8]) -> ReadVerdict {
        let at = self.at + place as u64;
        let old =
            self.writes.iter().find(|(write, _)| write.bytes(at, 1) == observed[place..=place]).copied();
        let run = excerpt(observed, place);
        match (old, self.zeros) {
            (Some((write, Some(by))), _) => ReadVerdict::Stale(format!(
                "offset {at} holds {run:02x?} of change {}, but change {} of client-{}, acknowledged before, replaced it",
                write.id,
                by.id,
                by.client + 1
            )),
            (_, Err(Some(by))) if run.iter().all(|byte| *byte == 0) => ReadVerdict::Stale(format!(
                "offset {at} holds zeros, but change {} of client-{}, acknowledged before, wrote there",
                by.id,
                by.client + 1
            )),
            _ => ReadVerdict::Foreign(format!("data at offset {at} is {run:02x?}, never written there")),
        }
    }
}

#[cfg(test)]
mod tests;
