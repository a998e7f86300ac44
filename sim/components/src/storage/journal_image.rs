//! What the files of a journal contain, by the rules of "Journal recovery" in `docs/development/formats.md`.

use super::fields::{envelope, is_zero, number, u32_at, u64_at};
use super::host::{Files, SECTOR_BYTES};
use bytes::Bytes;
use mooseng_core::checksum::{crc32c, crc32c_of};
use mooseng_sim_machine::FileView;
use mooseng_storage::{JournalRecord, Position, StreamId, Tail};
use std::collections::BTreeMap;

/// The bytes of a block before its stamp.
pub(super) const DATA_BYTES: usize = 496;

/// A [`Tail`] without its message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Verdict {
    #[default]
    Clean,
    Ambiguous {
        after: u64,
    },
    Damaged {
        at: u64,
        proven: u64,
    },
}

impl From<&Tail> for Verdict {
    fn from(tail: &Tail) -> Self {
        match tail {
            Tail::Clean => Self::Clean,
            Tail::Ambiguous { after, .. } => Self::Ambiguous { after: after.0 },
            Tail::Damaged { at, proven, .. } => Self::Damaged { at: at.0, proven: proven.0 },
        }
    }
}

/// The positions of a segment's first batch and of its end.
#[derive(Clone, Copy)]
pub(super) struct SegmentSpan {
    start: u64,
    pub(super) end: u64,
    sector_bytes: u64,
}

struct FoundBatch {
    segment: u64,
    start: u64,
    end: u64,
    proven: u64,
    resumes: bool,
    issue: Option<Verdict>,
    records: Vec<JournalRecord>,
}

/// What a block says about its batch.
#[derive(Clone, Copy, PartialEq)]
struct FoundStamp {
    start: u64,
    blocks: usize,
    proven: u64,
}

#[derive(Default)]
pub(super) struct JournalImage {
    /// `None` if the header is damaged.
    pub(super) segments: BTreeMap<u64, Option<SegmentSpan>>,
    /// The first needed segment, and the one in which the log ends.
    pub(super) first: u64,
    pub(super) active: u64,
    pub(super) end: u64,
    pub(super) proven: u64,
    pub(super) records: Vec<JournalRecord>,
    pub(super) tail: Verdict,
    batches: Vec<FoundBatch>,
    /// The written blocks outside valid batches, by position.
    strays: BTreeMap<u64, Option<FoundStamp>>,
}

impl JournalImage {
    pub(super) fn read(files: &Files) -> Self {
        let mut image = Self { first: 1, ..Self::default() };
        for (path, file) in files {
            if let Some(sequence) = number(path, ".segment") {
                let span = image.read_segment(sequence, file);
                image.segments.insert(sequence, span);
            }
        }
        image.walk();
        image.classify();
        image
    }

    pub(super) fn span(&self, sequence: u64) -> Option<SegmentSpan> {
        *self.segments.get(&sequence)?
    }

    fn read_segment(&mut self, sequence: u64, file: &FileView) -> Option<SegmentSpan> {
        let header = envelope(file.read(0..84)?, b"MOOSEJNL")?;
        let [base, length, epoch, proven] = [32, 40, 48, 56].map(|at| u64_at(header, at));
        let (sector, bytes) = (u32_at(header, 0), file.salvage(length as usize));
        self.proven = self.proven.max(proven);
        let mut offset = sector;
        while offset < bytes.len() {
            let (position, block) = (base + offset as u64, &bytes[offset..offset + SECTOR_BYTES]);
            let length = (u32_at(block, 32).div_ceil(DATA_BYTES) * SECTOR_BYTES).next_multiple_of(sector);
            if block.starts_with(b"MJB1")
                && (u64_at(block, 8), u64_at(block, 16)) == (position, epoch)
                && let Some(covered) = bytes.get(offset + 8..offset + length)
                && crc32c(covered) as usize == u32_at(block, 4)
            {
                self.add_batch(sequence, &bytes[offset..offset + length]);
                offset += length;
                continue;
            }
            if !is_zero(block) {
                self.strays.insert(position, stamp(&block[DATA_BYTES..], epoch, position));
            }
            offset += SECTOR_BYTES;
        }
        Some(SegmentSpan { start: base + sector as u64, end: base + length, sector_bytes: sector as u64 })
    }

    fn add_batch(&mut self, segment: u64, stamped: &[u8]) {
        let blocks: Vec<_> = stamped.chunks(SECTOR_BYTES).map(|block| &block[..DATA_BYTES]).collect();
        let data = Bytes::from(blocks.concat());
        let (start, proven, resumes) = (u64_at(&data, 8), u64_at(&data, 24), data[40] == 1);
        let (mut at, mut issue, mut records) = (48, None, Vec::new());
        for _ in 0..u32_at(&data, 36) {
            let end = at + 16 + u32_at(&data, at);
            let (stream, bytes) = (StreamId(u64_at(&data, at + 8)), data.slice(at + 16..end));
            if data[at + 4] == 0 {
                records.push(JournalRecord { position: Position(start + at as u64), stream, bytes });
            } else {
                self.first = self.first.max(u64_at(&bytes, 0));
                issue = Some(match bytes[8] {
                    0 => Verdict::Clean,
                    1 => Verdict::Ambiguous { after: u64_at(&bytes, 16) },
                    _ => Verdict::Damaged { at: u64_at(&bytes, 16), proven: u64_at(&bytes, 24) },
                });
            }
            at = end;
        }
        self.proven = self.proven.max(proven);
        let end = start + stamped.len() as u64;
        self.batches.push(FoundBatch { segment, start, end, proven, resumes, issue, records });
    }

    /// Follows consecutive batches. Leaves those behind the first hole in `batches`.
    fn walk(&mut self) {
        let mut abandoned_from = u64::MAX;
        self.batches.reverse();
        self.batches.retain(|batch| {
            let counts = batch.segment >= self.first && batch.start < abandoned_from;
            if counts && batch.resumes {
                abandoned_from = batch.proven;
            }
            counts
        });
        (self.active, self.end) = (self.first, self.span(self.first).map_or(0, |span| span.start));
        while self.batches.last().is_some_and(|batch| self.continues(batch))
            && let Some(batch) = self.batches.pop()
        {
            (self.active, self.end, self.tail) = (batch.segment, batch.end, batch.issue.unwrap_or(self.tail));
            self.records.extend(batch.records);
        }
    }

    fn continues(&self, batch: &FoundBatch) -> bool {
        let after_marker = self.span(self.active).map(|span| self.end + span.sector_bytes);
        let next_segment = self.span(self.active + 1).map(|span| span.start);
        let may_skip = batch.resumes || [after_marker, next_segment].contains(&Some(batch.start));
        batch.start == self.end || (may_skip && batch.proven == self.end)
    }

    fn classify(&mut self) {
        let last = self.segments.keys().next_back().copied().unwrap_or(0);
        let strays: Vec<_> = self.strays.range(self.end..).map(|(_, stamp)| *stamp).collect();
        let is_unfinished = |stamp: FoundStamp| strays.len() < stamp.blocks && stamp.proven <= self.end;
        let is_harmless = strays.iter().all(|stamp| *stamp == strays[0] && stamp.is_some_and(is_unfinished));
        let is_certain = is_harmless && self.batches.is_empty() && self.span(last).is_some();
        if self.proven > self.end || (self.active..last).any(|sequence| self.span(sequence).is_none()) {
            self.tail = Verdict::Damaged { at: self.end, proven: self.proven.max(self.end) };
        } else if !is_certain && self.tail == Verdict::Clean {
            self.tail = Verdict::Ambiguous { after: self.end };
        }
    }
}

fn stamp(bytes: &[u8], epoch: u64, position: u64) -> Option<FoundStamp> {
    let checksum = crc32c_of(&[&epoch.to_le_bytes(), &position.to_le_bytes(), &bytes[..12]]);
    (checksum as usize == u32_at(bytes, 12)).then(|| {
        let start = position - (u32_at(bytes, 0) * SECTOR_BYTES) as u64;
        FoundStamp { start, blocks: u32_at(bytes, 4), proven: start - u32_at(bytes, 8) as u64 }
    })
}
