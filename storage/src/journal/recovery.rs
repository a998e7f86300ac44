//! Crash recovery: determines from the segment images which records are valid, and whether acknowledged
//! records may be missing. Pure: no I/O and no repair.
//!
//! One batch is in flight at a time, and each records how far the log was synced when it was written. So any
//! valid batch, wherever it is, proves that the log was complete up to its `proven`. The highest such value
//! is the *proven point*. Recovery walks consecutive batches and stops at the first gap:
//!
//! ```text
//!        batch  batch  batch   proven point            batch  ?        zeros
//!   |----x------x------x-----|                    |----x------|------|00000000
//!                ^ the walk ends here: damaged                  ^ here: ambiguous, or clean if
//!                                                                 nothing but zeros follows
//! ```
//!
//! - Below the proven point: synced data is lost. The tail is *damaged*.
//! - At or above it, followed only by a batch whose stamps show that its write never finished: the tail is
//!   *torn*. Nothing acknowledged is missing, so the journal reports it as clean.
//! - At or above it, followed by other non-zero bytes: either the crash tore an unacknowledged batch, or
//!   the disk lost an acknowledged one. Both look the same, so the tail is *ambiguous*. Valid batches
//!   beyond the gap are ignored, because writes can reach the disk in any order.
//! - At or above it, followed only by zeros: the tail is *clean*. But if a batch for those zeros lies
//!   elsewhere, such as on an idle marker, the disk has misdirected it, and the tail is *ambiguous*.
//!
//! After a tail that is not clean, the journal continues in a new segment, with a *resume* batch. The
//! skipped bytes stay on disk as evidence and are not analyzed again. The issue stays in the journal's state
//! record until the groups resolve it.

use super::layout::{JournalBatch, JournalState, SegmentHeader, TailIssue, TailIssueKind};
use super::pins::Pins;
use super::stamp::{self, BLOCK_BYTES, BatchStamp};
use super::{JournalRecord, Position};
use crate::field::is_zero;
use bytes::Bytes;
use mooseng_core::plant;
use std::collections::BTreeMap;

/// The decoded contents of one segment.
#[derive(Clone, Debug)]
pub(super) struct Scan {
    pub(super) header: SegmentHeader,
    /// All valid batches in order, including those after a gap.
    pub(super) batches: Vec<JournalBatch>,
    /// The last non-zero sector outside any valid batch.
    pub(super) malformed: Option<Position>,
    /// The last such block that has no valid stamp either.
    unstamped: Option<Position>,
    /// The highest position whose batch lies somewhere else.
    misplaced: Option<Position>,
    /// The invalid batches that stamps name, each with the number of its blocks that were found.
    fragments: BTreeMap<BatchStamp, u32>,
}

impl Scan {
    /// Scans a segment image. It may lack sectors of zeros at its end.
    pub(super) fn new(header: SegmentHeader, image: &Bytes) -> Self {
        let sector = header.sector_bytes as usize;
        assert!(image.len() as u64 <= header.segment_bytes, "an image is at most a segment");
        assert!(image.len().is_multiple_of(sector), "an image has whole sectors");
        let mut scan = Self {
            header,
            batches: Vec::new(),
            malformed: None,
            unstamped: None,
            misplaced: None,
            fragments: BTreeMap::new(),
        };
        let mut offset = sector;
        while offset < image.len() {
            match JournalBatch::decode(&scan.header, image, offset) {
                Some(batch) => {
                    offset = (batch.end.0 - scan.header.base.0) as usize;
                    scan.batches.push(batch);
                }
                None => {
                    if !is_zero(&image[offset..offset + sector]) {
                        scan.add_malformed(
                            scan.header.base.0 + offset as u64,
                            &image[offset..offset + sector],
                        );
                    }
                    offset += sector;
                }
            }
        }
        scan
    }

    fn add_malformed(&mut self, start: u64, sector: &[u8]) {
        self.malformed = Some(Position(start));
        let intended = JournalBatch::intended_position(&self.header, sector);
        self.misplaced = self.misplaced.max(intended.filter(|intended| intended.0 != start));
        let blocks = (start..).step_by(BLOCK_BYTES).map(Position).zip(sector.chunks(BLOCK_BYTES));
        for (position, block) in blocks.filter(|(_, block)| !is_zero(block)) {
            match stamp::decode(block, self.header.epoch, position) {
                Some(batch) => *self.fragments.entry(batch).or_default() += 1,
                None => self.unstamped = Some(position),
            }
        }
    }

    /// Prepared and never written to.
    fn is_pristine(&self) -> bool {
        self.batches.is_empty() && self.malformed.is_none()
    }
}

/// The scan of each segment file, by sequence. `None` if its header is invalid.
pub(super) type SegmentScans = BTreeMap<u64, Option<Scan>>;

/// Why the walk ended where it did.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum WalkEnd {
    Clean,
    /// The write of the next batch never finished.
    Torn,
    Uncertain(TailIssue),
}

/// The recovery result for a whole journal.
#[derive(Debug)]
pub(super) struct Analysis {
    pub(super) records: Vec<JournalRecord>,
    pub(super) pins: Pins,
    pub(super) state: JournalState,
    /// The first needed segment according to the recovered batches only. Earlier segments are unneeded,
    /// whatever the uncertain tail held.
    pub(super) first_confirmed: u64,
    /// Where the log ends, and why there.
    pub(super) position: Position,
    pub(super) end: WalkEnd,
    /// The proven point: the highest position known to have been synced.
    pub(super) proven: Position,
    /// The segment in which the log ends. `None` if even the first one is unreadable.
    pub(super) active: Option<u64>,
    /// The trailing segments that are prepared but unused, in order.
    pub(super) pristine: Vec<u64>,
}

/// Analyzes the scanned segments. Their position ranges must not overlap.
pub(super) fn analyze(found: SegmentScans) -> Analysis {
    let states = || found.values().flatten().flat_map(|scan| &scan.batches);
    let first = states().filter_map(|batch| Some(batch.state.as_ref()?.first)).max().unwrap_or(1);
    let in_headers = found.values().flatten().map(|scan| scan.header.proven);
    let proven = states().map(|batch| batch.proven).chain(in_headers).max().unwrap_or_default();
    let mut walk = SegmentWalk::new(first, found);
    walk.run();
    let active = walk.active;
    let end = walk.classify_end(proven);
    let later =
        walk.found.iter().rev().take_while(|(sequence, _)| active.is_none_or(|last| **sequence > last));
    let pristine = later.take_while(|(_, scan)| scan.as_ref().is_some_and(|scan| scan.pristine));
    let pristine: Vec<u64> = pristine.map(|(sequence, _)| *sequence).collect();
    Analysis {
        records: walk.records,
        pins: walk.pins,
        state: JournalState { first, issue: walk.issue },
        first_confirmed: walk.first_confirmed,
        position: walk.position,
        end,
        proven,
        active,
        pristine: pristine.into_iter().rev().collect(),
    }
}

/// A segment's scan without its batches.
struct SegmentInfo {
    data_start: Position,
    sector_bytes: u32,
    pristine: bool,
    malformed: Option<Position>,
}

/// Follows the chain of consecutive batches and collects their records.
#[derive(Default)]
struct SegmentWalk {
    first: u64,
    found: BTreeMap<u64, Option<SegmentInfo>>,
    /// Unvisited batches, each with the sequence of its segment.
    batches: BTreeMap<Position, (u64, JournalBatch)>,
    /// Maps the start of each abandoned range to the position of its resume batch.
    resumes: BTreeMap<Position, Position>,
    /// As in [`Scan`], for all needed segments.
    unstamped: Option<Position>,
    misplaced: Option<Position>,
    fragments: BTreeMap<BatchStamp, u32>,
    active: Option<u64>,
    position: Position,
    records: Vec<JournalRecord>,
    pins: Pins,
    issue: Option<TailIssue>,
    first_confirmed: u64,
}

impl SegmentWalk {
    fn new(first: u64, found: SegmentScans) -> Self {
        let mut walk = Self { first, ..Self::default() };
        for (sequence, scan) in found {
            let info = scan.map(|scan| SegmentInfo {
                data_start: scan.header.data_start(),
                sector_bytes: scan.header.sector_bytes,
                pristine: scan.is_pristine(),
                malformed: walk.add_batches(sequence, scan),
            });
            if sequence >= first {
                walk.found.insert(sequence, info);
            }
        }
        walk.find_resumes();
        walk
    }

    fn add_batches(&mut self, sequence: u64, scan: Scan) -> Option<Position> {
        if sequence >= self.first {
            self.unstamped = self.unstamped.max(scan.unstamped);
            self.misplaced = self.misplaced.max(scan.misplaced);
            self.fragments.extend(scan.fragments);
            self.batches.extend(scan.batches.into_iter().map(|batch| (batch.position, (sequence, batch))));
        }
        scan.malformed
    }

    /// Collects the resume batches, except those in a range that a later one abandoned.
    fn find_resumes(&mut self) {
        let mut abandoned_from = Position(u64::MAX);
        for (_, batch) in self.batches.values().rev().filter(|(_, batch)| batch.resume) {
            if batch.position < abandoned_from {
                self.resumes.insert(batch.proven, batch.position);
                abandoned_from = batch.proven;
            }
        }
    }

    fn run(&mut self) {
        if let Some(Some(info)) = self.found.get(&self.first) {
            self.position = info.data_start;
            self.active = Some(self.first);
        }
        while let Some(next) = self.next() {
            let Some((sequence, batch)) = self.batches.remove(&next) else { return };
            self.take(sequence, batch);
        }
    }

    /// The position of the next batch in the chain.
    fn next(&self) -> Option<Position> {
        if let Some(resumed) = self.resumes.get(&self.position).filter(|at| self.batches.contains_key(at)) {
            return Some(*resumed);
        }
        if self.batches.contains_key(&self.position) {
            return Some(self.position);
        }
        // An idle marker has no records and is not synced, so a crash may lose it and keep the next batch.
        let active = self.found.get(&self.active?)?.as_ref()?;
        let after_marker = Position(self.position.0 + u64::from(active.sector_bytes));
        let following = self.found.get(&(self.active? + 1)).and_then(Option::as_ref);
        std::iter::once(after_marker).chain(following.map(|info| info.data_start)).find(|at| {
            self.batches.get(at).is_some_and(|(_, batch)| batch.proven == self.position && !batch.resume)
        })
    }

    fn take(&mut self, sequence: u64, batch: JournalBatch) {
        assert!(batch.end > self.position, "the walk goes forward");
        for record in &batch.records {
            self.pins.add(sequence, record.stream, record.position);
        }
        self.records.extend(batch.records);
        if let Some(state) = batch.state {
            self.issue = state.issue;
            self.first_confirmed = state.first;
        }
        self.active = Some(sequence);
        self.position = batch.end;
    }

    fn classify_end(&self, proven: Position) -> WalkEnd {
        let at = self.position;
        let damaged = |proven: Position, why| {
            WalkEnd::Uncertain(TailIssue { kind: TailIssueKind::Damaged, at, proven: proven.max(at), why })
        };
        if proven > at {
            let why = format!("nothing readable at {at}, though everything below {proven} was synced");
            return damaged(proven, why);
        }
        if let Some(sequence) = self.gap() {
            return damaged(
                proven,
                format!("segment {sequence} is missing or unreadable, but later ones exist"),
            );
        }
        let ambiguous =
            |why| WalkEnd::Uncertain(TailIssue { kind: TailIssueKind::Ambiguous, at, proven, why });
        if let Some((sequence, _)) = self.found.last_key_value().filter(|(_, info)| info.is_none()) {
            return ambiguous(format!("the header of segment {sequence} is unreadable"));
        }
        if let Some((position, _)) = self.batches.range(at..).next() {
            return ambiguous(format!("a batch at {position} lies beyond a hole at {at}"));
        }
        if let Some(position) = self.misplaced.filter(|position| *position >= at) {
            return ambiguous(format!("the disk wrote the batch for {position} to another place"));
        }
        let malformed =
            self.found.values().flatten().filter_map(|info| Some((info.malformed?, info.sector_bytes))).max();
        match malformed.filter(|(start, _)| *start >= at) {
            Some(_) if plant!("torn-write-is-uncertain", self.is_torn(), false) => WalkEnd::Torn,
            Some((start, sector_bytes)) => {
                let end = Position(start.0 + u64::from(sector_bytes));
                ambiguous(format!("unreadable bytes between {at} and {end}"))
            }
            None => WalkEnd::Clean,
        }
    }

    /// Do all bytes after the walk belong to a batch that was never written completely?
    fn is_torn(&self) -> bool {
        let at = self.position;
        let mut fragments = self.fragments.iter().filter(|(batch, _)| batch.position >= at);
        let (Some((batch, found)), None) = (fragments.next(), fragments.next()) else { return false };
        let unfinished = plant!("damaged-batch-taken-for-torn", *found < batch.blocks, true);
        unfinished && batch.proven <= at && self.unstamped.is_none_or(|block| block < at)
    }

    /// Finds a missing or unreadable segment between the active one and the last one. Segments are prepared
    /// in order, so a crash cannot cause this.
    fn gap(&self) -> Option<u64> {
        let next = self.active.map_or(self.first, |active| active + 1);
        let last = self.found.last_key_value().map_or(u64::MAX, |(last, _)| *last);
        (next..last).find(|sequence| !matches!(self.found.get(sequence), Some(Some(_))))
    }
}
