//! What clients wrote to files, and what a read of them may show. Small, slow and obviously right:
//! it keeps every change of a file's bytes and no file.
//!
//! Every write has bytes of its own, a function of its number and of the offset, so that it can be told
//! whose bytes a read has brought. Which of several writes a byte is from is not always decided: two
//! clients write at the same time, a change whose client heard nothing may have taken effect or may
//! yet. What is decided is this: a change that was acknowledged before a file was opened is seen
//! through it, and what it replaced for certain is not.

use mooseng_core::chance::mix;
use mooseng_core::id::InodeId;
use std::collections::{BTreeMap, BTreeSet};

/// Bytes that may have been copied more often, one copy from the other, are not judged.
const COPIES_MAX: usize = 4;

/// Which change of all that were made, from 1.
pub type Stamp = u64;

/// A place in the order in which everything happened, also of what happened at one instant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Moment(u64);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change {
    Write {
        offset: u64,
        length: u64,
    },
    /// A write behind the end of the file, wherever that is. Its bytes are those of a write at `base`.
    Append {
        base: u64,
        length: u64,
    },
    /// The file is so long from then on.
    Cut {
        size: u64,
    },
    /// The file is at least so long from then on, and nothing is taken away.
    Lengthen {
        size: u64,
    },
    /// There is nothing in this range, which reads as zeros; the length is as it was.
    Punch {
        offset: u64,
        length: u64,
    },
    /// The range has the bytes that another one had while it was copied.
    Copy {
        offset: u64,
        length: u64,
        origin: Origin,
    },
}

/// Where bytes are copied from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Origin {
    pub file: InodeId,
    pub offset: u64,
    /// When the opening began through which they are read.
    pub opened: Moment,
}

impl Change {
    /// Does it put bytes at `at`?
    fn covers(self, at: u64) -> bool {
        let (Change::Write { offset, length } | Change::Copy { offset, length, .. }) = self else {
            return false;
        };
        offset <= at && at < offset + length
    }

    /// Does it leave nothing at `at`?
    fn clears(self, at: u64) -> bool {
        self.ends(at) || self.punches(at)
    }

    /// Does the file end before `at`, or there?
    fn ends(self, at: u64) -> bool {
        matches!(self, Change::Cut { size } if size <= at)
    }

    fn punches(self, at: u64) -> bool {
        matches!(self, Change::Punch { offset, length } if offset <= at && at < offset + length)
    }

    /// Does it make the file longer than `at`?
    fn extends(self, at: u64) -> bool {
        match self {
            Change::Write { offset, length } => offset + length > at,
            Change::Copy { offset, length, .. } => length > 0 && offset + length > at,
            Change::Cut { size } | Change::Lengthen { size } => size > at,
            Change::Append { .. } | Change::Punch { .. } => false,
        }
    }
}

#[derive(Clone, Debug)]
struct Entry {
    stamp: Stamp,
    client: usize,
    /// What was open when it was asked for: it answers for what went through it.
    handle: u64,
    change: Change,
    /// The offset for which the bytes at the beginning of a write were made: an append moves them.
    base: u64,
    /// Of an append that has returned: where the file ended.
    appended_at: Option<u64>,
    begun: Moment,
    /// When its caller went on. A write is then taken in, and no more than that.
    taken: Option<Moment>,
    /// Since when it is known to be durable and seen by whoever opens the file.
    kept: Option<Moment>,
}

impl Entry {
    /// Has a read to see it? Whoever made it sees it at once, through whatever is open.
    fn is_due_to(&self, read: &Read<'_>) -> bool {
        let since = if self.client == read.client { read.began } else { read.opened };
        self.kept.is_some_and(|kept| kept <= since)
    }

    /// Did it take effect before the other one, for certain?
    fn precedes(&self, other: &Entry) -> bool {
        let in_turn = self.client == other.client && self.taken.is_some_and(|taken| taken <= other.begun);
        self.stamp < other.stamp && self.kept.is_some_and(|kept| in_turn || kept <= other.begun)
    }

    /// What a write put at `at` and behind.
    fn bytes(&self, at: u64, length: usize) -> Vec<u8> {
        let offset = if let Change::Write { offset, .. } = self.change { offset } else { self.base };
        bytes_of(self.stamp, at - offset + self.base, length)
    }
}

/// A read as its client saw it.
#[derive(Clone, Debug)]
pub struct Read<'a> {
    pub file: InodeId,
    pub client: usize,
    /// When the opening began through which it went, and when it began itself.
    pub opened: Moment,
    pub began: Moment,
    pub ended: Moment,
    pub offset: u64,
    /// So many bytes were asked for; fewer came where the file ended.
    pub wanted: u64,
    pub bytes: &'a [u8],
}

impl<'a> Read<'a> {
    /// What it shows of a part of its range.
    fn between(&self, from: u64, to: u64) -> &'a [u8] {
        &self.bytes[(from - self.offset) as usize..(to - self.offset) as usize]
    }
}

/// What is wrong with a read, if anything is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    Right,
    /// Something is shown that an acknowledged change had replaced.
    Stale(String),
    /// Bytes are shown that nobody wrote there.
    Foreign(String),
}

/// Every change of every file's bytes.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    last: Stamp,
    moments: u64,
    files: BTreeMap<InodeId, Vec<Entry>>,
}

/// The bytes that a write puts at `offset` and behind.
pub fn bytes_of(stamp: Stamp, offset: u64, length: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(length + 16);
    let first = offset / 8;
    let words = (offset + length as u64).div_ceil(8) - first;
    for word in first..first + words {
        bytes.extend_from_slice(&mix(stamp << 40 ^ word).to_le_bytes());
    }
    bytes.drain(..(offset % 8) as usize);
    bytes.truncate(length);
    bytes
}

impl Ledger {
    /// Now: after all that was given before.
    pub fn moment(&mut self) -> Moment {
        self.moments += 1;
        Moment(self.moments)
    }

    /// A change is asked for.
    pub fn begin(
        &mut self,
        file: InodeId,
        client: usize,
        handle: u64,
        change: Change,
        begun: Moment,
    ) -> Stamp {
        self.last += 1;
        let base = match change {
            Change::Write { offset: base, .. } | Change::Append { base, .. } => base,
            _ => 0,
        };
        let entry = Entry {
            stamp: self.last,
            client,
            handle,
            change,
            base,
            appended_at: None,
            begun,
            taken: None,
            kept: None,
        };
        self.files.entry(file).or_default().push(entry);
        self.last
    }

    /// Its caller goes on: a write is taken in.
    pub fn taken(&mut self, file: InodeId, stamp: Stamp, at: Moment) {
        if let Some(entry) = self.entry(file, stamp) {
            entry.taken = Some(at);
        }
    }

    /// The caller of an append heard where its bytes are.
    pub fn placed(&mut self, file: InodeId, stamp: Stamp, offset: u64) {
        if let Some(entry) = self.entry(file, stamp)
            && let Change::Append { length, .. } = entry.change
        {
            entry.change = Change::Write { offset, length };
            entry.appended_at = Some(offset);
        }
    }

    /// A cut, a hole or a lengthening was acknowledged.
    pub fn cut(&mut self, file: InodeId, stamp: Stamp, at: Moment) {
        if let Some(entry) = self.entry(file, stamp) {
            (entry.taken, entry.kept) = (Some(at), Some(at));
        }
    }

    /// So many bytes were copied, and are committed.
    pub fn copied(&mut self, file: InodeId, stamp: Stamp, copied: u64, at: Moment) {
        if let Some(entry) = self.entry(file, stamp)
            && let Change::Copy { length, .. } = &mut entry.change
        {
            *length = copied;
        }
        self.cut(file, stamp, at);
    }

    /// An fsync or a close that began at `begun` was acknowledged: what went through the handle before
    /// is kept.
    pub fn kept(&mut self, file: InodeId, handle: u64, begun: Moment, at: Moment) {
        for entry in self.files.get_mut(&file).into_iter().flatten() {
            let before = entry.taken.is_some_and(|taken| taken <= begun);
            if entry.handle == handle && before && entry.kept.is_none() {
                entry.kept = Some(at);
            }
        }
    }

    fn entry(&mut self, file: InodeId, stamp: Stamp) -> Option<&mut Entry> {
        self.files.get_mut(&file)?.iter_mut().find(|entry| entry.stamp == stamp)
    }

    /// The files of which something was written.
    pub fn files(&self) -> impl Iterator<Item = InodeId> + '_ {
        self.files.keys().copied()
    }

    /// Was anything in it acknowledged?
    pub fn is_promised(&self, file: InodeId) -> bool {
        self.files.get(&file).is_some_and(|entries| entries.iter().any(|entry| entry.kept.is_some()))
    }

    /// Longer than the file can be.
    pub fn length_max(&self, file: InodeId) -> u64 {
        let (mut end, mut appended) = (0, 0);
        for entry in self.files.get(&file).into_iter().flatten() {
            match entry.change {
                Change::Write { offset, length } | Change::Copy { offset, length, .. } => {
                    end = end.max(offset + length);
                }
                Change::Append { length, .. } => appended += length,
                Change::Cut { size } | Change::Lengthen { size } => end = end.max(size),
                Change::Punch { .. } => {}
            }
        }
        end + appended + 1
    }

    /// Checks that every durable append began at the end of the file, and so replaced nothing.
    pub fn check_appends(&self, file: InodeId) -> Result<(), String> {
        let all = || self.files.get(&file).into_iter().flatten();
        let durable = || all().filter(|entry| entry.kept.is_some());
        // An append begins below the end of an earlier change only if a truncation came between them.
        let may_be_in_order = |first: &Entry, second: &Entry| {
            let is_cut =
                |at| all().any(|cut| cut.change.ends(at) && !cut.precedes(first) && !second.precedes(cut));
            !second.precedes(first)
                && second.appended_at.is_none_or(|at| !first.change.extends(at) || is_cut(at))
        };
        for append in durable() {
            let Some(at) = append.appended_at else { continue };
            for other in durable().filter(|other| other.stamp != append.stamp && other.change.extends(at)) {
                if !may_be_in_order(other, append) && !may_be_in_order(append, other) {
                    return Err(format!(
                        "appends at the end of the file: change {} at offset {at} conflicts with change {}, {:?}",
                        append.stamp, other.stamp, other.change
                    ));
                }
            }
        }
        Ok(())
    }

    pub fn judge(&self, read: &Read<'_>) -> Verdict {
        let known = self.known(read);
        for (from, to) in segments(&known, read) {
            let shown = read.between(from, to);
            let segment = Segment::new(&known, from, read);
            let explained = self.explain(&segment, shown, read, &[]);
            if let Some(place) = segment.unexplained(&explained, shown) {
                return segment.wrong(place, shown);
            }
        }
        let end = read.offset + read.bytes.len() as u64;
        if (read.bytes.len() as u64) < read.wanted { ends(&known, end, read) } else { Verdict::Right }
    }

    /// The changes that a read may show.
    fn known(&self, read: &Read<'_>) -> Vec<&Entry> {
        let all = self.files.get(&read.file).into_iter().flatten();
        all.filter(|entry| entry.begun <= read.ended).collect()
    }

    /// Which of these bytes may be there, appends aside? They came through these copies, and no copy twice.
    fn explain(&self, segment: &Segment<'_>, shown: &[u8], read: &Read<'_>, through: &[Stamp]) -> Vec<bool> {
        let mut explained = segment.explain(shown);
        for copy in segment.copies.iter().filter(|copy| !through.contains(&copy.stamp)) {
            if explained.iter().all(|explained| *explained) {
                break;
            }
            let Change::Copy { offset, origin, .. } = copy.change else { continue };
            let source = Read {
                file: origin.file,
                client: copy.client,
                opened: origin.opened,
                began: copy.begun,
                ended: copy.taken.unwrap_or(read.ended),
                offset: segment.at - offset + origin.offset,
                wanted: shown.len() as u64,
                bytes: shown,
            };
            let copied = self.explain_all(&source, &[through, &[copy.stamp]].concat());
            explained.iter_mut().zip(copied).for_each(|(explained, copied)| *explained |= copied);
        }
        explained
    }

    fn explain_all(&self, read: &Read<'_>, through: &[Stamp]) -> Vec<bool> {
        let known = self.known(read);
        let explain = |(from, to)| {
            let (segment, shown) = (Segment::new(&known, from, read), read.between(from, to));
            // Of such bytes nobody knows enough.
            if through.len() > COPIES_MAX || !segment.appends.is_empty() {
                return vec![true; shown.len()];
            }
            self.explain(&segment, shown, read, through)
        };
        segments(&known, read).into_iter().flat_map(explain).collect()
    }
}

/// The parts of what was read of which every change concerns all or nothing.
fn segments(known: &[&Entry], read: &Read<'_>) -> Vec<(u64, u64)> {
    let end = read.offset + read.bytes.len() as u64;
    let mut borders = BTreeSet::from([read.offset, end]);
    for entry in known {
        let (from, to) = match entry.change {
            Change::Write { offset, length }
            | Change::Punch { offset, length }
            | Change::Copy { offset, length, .. } => (offset, offset + length),
            Change::Cut { size } | Change::Lengthen { size } => (size, size),
            Change::Append { .. } => continue,
        };
        borders.extend([from, to].into_iter().filter(|at| (read.offset..end).contains(at)));
    }
    let borders: Vec<u64> = borders.into_iter().collect();
    borders.windows(2).map(|pair| (pair[0], pair[1])).collect()
}

/// May the file end at `at`?
fn ends(known: &[&Entry], at: u64, read: &Read<'_>) -> Verdict {
    let longer = || known.iter().filter(|entry| entry.is_due_to(read) && entry.change.extends(at));
    let cuts = known.iter().filter(|entry| entry.change.ends(at));
    let still = |cut: &&Entry| !longer().any(|entry| cut.precedes(entry));
    match longer().next() {
        Some(entry) if !cuts.copied().any(|cut| still(&cut)) => Verdict::Stale(format!(
            "the file ends at offset {at}, and change {} of client-{}, acknowledged before, made it longer",
            entry.stamp,
            entry.client + 1
        )),
        _ => Verdict::Right,
    }
}

/// A write that may be seen, and by which change it is replaced for certain, if it is.
type Candidate<'a> = (&'a Entry, Option<&'a Entry>);

/// A run of bytes of which every change concerns all or nothing.
struct Segment<'a> {
    at: u64,
    writes: Vec<Candidate<'a>>,
    /// Copies that nothing has replaced for certain.
    copies: Vec<&'a Entry>,
    /// Appends of which nobody knows where they are.
    appends: Vec<&'a Entry>,
    /// May there be nothing, which reads as zeros? Otherwise who wrote there.
    zeros: Result<(), Option<&'a Entry>>,
}

impl<'a> Segment<'a> {
    fn new(known: &[&'a Entry], at: u64, read: &Read<'_>) -> Self {
        let seen = |entry: &&&Entry| entry.is_due_to(read);
        let replaces: Vec<&Entry> = known
            .iter()
            .filter(seen)
            .filter(|entry| entry.change.covers(at) || entry.change.clears(at))
            .copied()
            .collect();
        let covering = known.iter().filter(|entry| entry.change.covers(at)).copied();
        let replaced = |write: &'a Entry| replaces.iter().find(|by| write.precedes(by)).copied();
        // The newest is the likeliest.
        let mut covering: Vec<_> = covering.map(|write| (write, replaced(write))).collect();
        covering.reverse();
        let (copies, writes): (Vec<_>, Vec<_>) =
            covering.into_iter().partition(|(entry, _)| matches!(entry.change, Change::Copy { .. }));
        let copies = copies.into_iter().filter(|(_, by)| by.is_none()).map(|(copy, _)| copy).collect();
        let over: Vec<&Entry> = replaces.iter().filter(|by| by.change.covers(at)).copied().collect();
        let cuts: Vec<&Entry> = known.iter().filter(|entry| entry.change.clears(at)).copied().collect();
        let empty = over.is_empty() || cuts.iter().any(|cut| !over.iter().any(|by| cut.precedes(by)));
        // The end of a long write may come after a cut that took its beginning away.
        let torn = |write: &Entry| cuts.iter().any(|cut| !cut.precedes(write) && !write.precedes(cut));
        // A hole takes bytes away, and no length.
        let punched = cuts.iter().any(|cut| cut.change.punches(at));
        let extends =
            |entry: &&Entry| entry.change.extends(at) && (!entry.change.covers(at) || punched || torn(entry));
        let inside = known.iter().any(extends);
        let zeros = if empty && inside { Ok(()) } else { Err(over.first().copied()) };
        let appends = known.iter().filter(|entry| matches!(entry.change, Change::Append { .. }));
        Self { at, writes, copies, appends: appends.copied().collect(), zeros }
    }

    /// Which of these bytes may be there, copies and appends aside?
    fn explain(&self, shown: &[u8]) -> Vec<bool> {
        let zeros = self.zeros.is_ok();
        if zeros && shown.iter().all(|byte| *byte == 0) {
            return vec![true; shown.len()];
        }
        let mut explained: Vec<bool> = shown.iter().map(|byte| zeros && *byte == 0).collect();
        for (write, _) in self.writes.iter().filter(|(_, replaced)| replaced.is_none()) {
            let bytes = write.bytes(self.at, shown.len());
            if bytes == shown {
                return vec![true; shown.len()];
            }
            let alike = bytes.iter().zip(shown).map(|(one, other)| one == other);
            explained.iter_mut().zip(alike).for_each(|(explained, alike)| *explained |= alike);
        }
        explained
    }

    /// The first byte that cannot be there. Appends may be anywhere.
    fn unexplained(&self, explained: &[bool], shown: &[u8]) -> Option<usize> {
        let mut place = 0;
        while place < shown.len() {
            let run = if explained[place] { 1 } else { self.appended(&shown[place..]) };
            if run == 0 {
                return Some(place);
            }
            place += run;
        }
        None
    }

    /// How many of these bytes are from an append that may be here.
    fn appended(&self, shown: &[u8]) -> usize {
        /// So many bytes are not alike by chance.
        const SURE: usize = 8;
        let alike = |bytes: &[u8]| bytes.iter().zip(shown).take_while(|(one, other)| one == other).count();
        let run = |entry: &&Entry| {
            let Change::Append { base, length } = entry.change else { return 0 };
            let bytes = entry.bytes(base, length as usize);
            let runs = (0..bytes.len()).map(|from| (alike(&bytes[from..]), bytes.len() - from));
            runs.filter(|(run, rest)| *run >= SURE.min(*rest).min(shown.len()))
                .map(|(run, _)| run)
                .max()
                .unwrap_or(0)
        };
        self.appends.iter().map(run).max().unwrap_or(0)
    }

    fn wrong(&self, place: usize, shown: &[u8]) -> Verdict {
        let at = self.at + place as u64;
        let old = self.writes.iter().find(|(write, _)| write.bytes(at, 1) == shown[place..=place]).copied();
        let run = &shown[place..shown.len().min(place + 8)];
        match (old, self.zeros) {
            (Some((write, Some(by))), _) => Verdict::Stale(format!(
                "at offset {at} is what change {} wrote, and change {} of client-{}, acknowledged before, replaced it",
                write.stamp,
                by.stamp,
                by.client + 1
            )),
            (_, Err(Some(by))) if run.iter().all(|byte| *byte == 0) => Verdict::Stale(format!(
                "at offset {at} are zeros, and change {} of client-{}, acknowledged before, wrote there",
                by.stamp,
                by.client + 1
            )),
            _ => Verdict::Foreign(format!("at offset {at} is {run:02x?}, which nobody wrote there")),
        }
    }
}

#[cfg(test)]
mod tests;
