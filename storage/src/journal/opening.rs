//! Formats and opens a journal. Opening reads every segment, analyzes them with [`super::recovery`] and makes
//! the result durable before the caller can rely on it.

use super::allocator::{self, Allocator};
use super::layout::{BatchEncoder, JournalState, SEGMENT, SegmentHeader, TailIssue, TailIssueKind};
use super::recovery::{Analysis, Scan, SegmentScans, WalkEnd, analyze};
use super::shared::{CloseGuard, JournalShared, LogState, Segment};
use super::writer::Writer;
use super::{Journal, JournalConfig, JournalRecord, Position, Recovered, Tail};
use crate::disk::create_dir_durably;
use crate::envelope::EnvelopeError;
use crate::error::{Result, StorageError};
use crate::field::join;
use crate::segment::{
    SECTOR_BYTES_MIN, SEGMENT_BYTES_MAX, check_sector_bytes, new_id, read, read_used, segment_name,
    sequence_of,
};
use bytes::Bytes;
use mooseng_core::env::{Env, File, OpenMode, list_if_exists};
use mooseng_core::{plant, probe};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

const SEGMENT_BYTES_MIN: u64 = 8 << 10;

impl JournalConfig {
    fn check(&self) -> Result<()> {
        let refuse = |field, why: String| Err(StorageError::Config { field, why });
        let sector = self.sector_bytes;
        check_sector_bytes(sector)?;
        let segment = self.segment_bytes;
        if !(SEGMENT_BYTES_MIN.max(2 * u64::from(sector))..=SEGMENT_BYTES_MAX).contains(&segment) {
            return refuse(
                "segment_bytes",
                format!("{segment} must be 8 KiB to 1 GiB, and two sectors or more"),
            );
        }
        if !segment.is_multiple_of(u64::from(sector)) {
            return refuse("segment_bytes", format!("{segment} is not a multiple of sector_bytes, {sector}"));
        }
        Ok(())
    }
}

impl Journal {
    /// Creates `directory` and an empty journal in it. Refused if a journal exists there.
    pub async fn format(env: &Env, directory: &str, config: &JournalConfig) -> Result<()> {
        config.check()?;
        create_dir_durably(env, directory).await?;
        if let Some(name) = env.disk().list(directory).await?.iter().find(|name| sequence_of(name).is_some())
        {
            return Err(StorageError::Refused {
                file: join(directory, name),
                why: "a journal already exists".to_owned(),
                remedy: "open it, or empty the data directory if its server is decommissioned",
            });
        }
        let journal = new_id(env, "journal", directory);
        let header = allocator::header(env, config, journal, 1, Position(0), Position(0));
        allocator::prepare(env, directory, &header).await?;
        Ok(())
    }

    /// Opens the journal in `directory` and returns its records.
    ///
    /// The journal accepts appends even if the tail is not clean. Later opens report the same tail until
    /// [`Journal::resolve_tail`] has returned.
    pub async fn open(env: &Env, directory: &str, config: JournalConfig) -> Result<(Self, Recovered)> {
        Self::open_checked(env, directory, config, |_| Ok(())).await
    }

    /// Like [`Journal::open`], but first passes all recovered records to `check`. If `check` fails, the disk
    /// is left unchanged.
    pub async fn open_checked(
        env: &Env,
        directory: &str,
        config: JournalConfig,
        check: impl FnOnce(&[JournalRecord]) -> Result<()> + Send,
    ) -> Result<(Self, Recovered)> {
        config.check()?;
        let mut opening = JournalOpening::read(env, directory, config).await?;
        let found = std::mem::take(&mut opening.found);
        let sequences: Vec<u64> = found.keys().copied().collect();
        let mut analysis = analyze(found);
        let first = analysis.state.first;
        let retire = sequences.into_iter().filter(|sequence| *sequence < first).collect();
        let records = std::mem::take(&mut analysis.records);
        check(&records)?;
        opening.remove_mismatched_spares(&mut analysis).await?;
        let tail = tail(&analysis.end, analysis.state.issue.as_ref());
        let journal = opening.activate(analysis, retire).await?;
        Ok((journal, Recovered { records, tail }))
    }
}

/// The tail to report, given the end found now and any earlier unresolved issue.
pub(super) fn tail(end: &WalkEnd, issue: Option<&TailIssue>) -> Tail {
    let Some(issue) = merge(end, issue) else { return Tail::Clean };
    match issue.kind {
        TailIssueKind::Ambiguous => {
            probe!("journal tail ambiguous");
            Tail::Ambiguous { after: issue.at, why: issue.why }
        }
        TailIssueKind::Damaged => {
            probe!("journal damage found");
            Tail::Damaged { at: issue.at, proven: issue.proven, why: issue.why }
        }
    }
}

/// Picks the more severe of two issues. Of two ambiguous tails, the earlier one counts. New damage always counts,
/// because it may have destroyed the record that the known issue was resolved.
fn merge(end: &WalkEnd, known: Option<&TailIssue>) -> Option<TailIssue> {
    let WalkEnd::Uncertain(fresh) = end else {
        return known.cloned();
    };
    match known {
        Some(known) if fresh.kind == TailIssueKind::Ambiguous => Some(known.clone()),
        _ => Some(fresh.clone()),
    }
}

/// A journal that has been read from disk, before its tasks start.
struct JournalOpening<'a> {
    env: &'a Env,
    directory: &'a str,
    config: JournalConfig,
    found: SegmentScans,
    /// The valid segment headers, by sequence.
    headers: BTreeMap<u64, SegmentHeader>,
    files: BTreeMap<u64, Arc<dyn File>>,
    /// The segment contents that recovery analyzed.
    images: BTreeMap<u64, Bytes>,
    journal: [u8; 16],
    /// Sequence and base position of the next segment to prepare.
    next_sequence: u64,
    next_base: Position,
}

impl<'a> JournalOpening<'a> {
    async fn read(env: &'a Env, directory: &'a str, config: JournalConfig) -> Result<Self> {
        let names = list_if_exists(env, directory).await?;
        let sequences: Vec<u64> = names.iter().filter_map(|name| sequence_of(name)).collect();
        let Some(last) = sequences.last().copied() else {
            return Err(StorageError::Absent { file: join(directory, &segment_name(1)) });
        };
        let mut opening = Self {
            env,
            directory,
            config,
            found: SegmentScans::new(),
            headers: BTreeMap::new(),
            files: BTreeMap::new(),
            images: BTreeMap::new(),
            journal: [0; 16],
            next_sequence: last + 1,
            next_base: Position(0),
        };
        let mut broken = None;
        for sequence in sequences {
            if let Some(fault) = opening.read_segment(sequence).await? {
                broken.get_or_insert((sequence, fault));
            }
        }
        if let Some((sequence, fault)) = broken.filter(|_| opening.headers.is_empty()) {
            let file = opening.path(sequence);
            let why = "no segment of this journal has a valid header".to_owned();
            return Err(match fault {
                EnvelopeError::Broken => StorageError::Damaged { file, why },
                _ => SEGMENT.explain(fault, &file),
            });
        }
        if broken.is_some_and(|_| !opening.headers.contains_key(&last)) {
            // The last segment is unreadable, so its size is unknown. Skip ahead to never reuse a position.
            opening.next_base.0 += SEGMENT_BYTES_MAX;
        }
        Ok(opening)
    }

    fn path(&self, sequence: u64) -> String {
        join(self.directory, &segment_name(sequence))
    }

    /// Reads one segment. Returns the fault if its header is invalid.
    async fn read_segment(&mut self, sequence: u64) -> Result<Option<EnvelopeError>> {
        let path = self.path(sequence);
        let file = self.env.disk().open(&path, OpenMode::Existing).await?;
        let length = file.length().await?;
        let start = read(&file, 0, length.min(u64::from(SECTOR_BYTES_MIN))).await?;
        let header = match SegmentHeader::decode(&start) {
            Ok(header) => header,
            Err(fault @ EnvelopeError::Version(_)) => return Err(SEGMENT.explain(fault, &path)),
            Err(fault) => {
                self.found.insert(sequence, None);
                self.next_base.0 += length;
                return Ok(Some(fault));
            }
        };
        self.check(&path, sequence, &header)?;
        // The length in the header is authoritative. Missing bytes count as lost; extra bytes are ignored.
        if length != header.segment_bytes {
            probe!("journal segment of another length");
        }
        let image = read_used(&file, header.segment_bytes).await?;
        self.next_base = header.end();
        self.found.insert(sequence, Some(Scan::new(header.clone(), &image)));
        self.headers.insert(sequence, header);
        self.files.insert(sequence, file);
        self.images.insert(sequence, image);
        Ok(None)
    }

    /// Checks that a valid header belongs to this journal and to this file.
    fn check(&mut self, path: &str, sequence: u64, header: &SegmentHeader) -> Result<()> {
        let refuse = |why: String, remedy| Err(StorageError::Refused { file: path.to_owned(), why, remedy });
        if self.headers.is_empty() {
            self.journal = header.journal;
        }
        if header.journal != self.journal || header.sequence != sequence || header.base < self.next_base {
            return refuse(
                "this segment belongs to another journal or to another place in this one".to_owned(),
                "move it back to where it was, or empty the data directory and let the server join again",
            );
        }
        Ok(())
    }

    /// Removes unused segments whose sizes differ from the configuration. Removes the last one first, so that
    /// a crash leaves no gap.
    async fn remove_mismatched_spares(&mut self, analysis: &mut Analysis) -> Result<()> {
        let wanted = (self.config.segment_bytes, self.config.sector_bytes);
        let fits = |header: &SegmentHeader| (header.segment_bytes, header.sector_bytes) == wanted;
        if analysis.pristine.iter().all(|sequence| fits(&self.headers[sequence])) {
            return Ok(());
        }
        while let Some(sequence) = analysis.pristine.pop() {
            self.env.disk().remove(&self.path(sequence)).await?;
            self.env.disk().sync_dir(self.directory).await?;
            self.files.remove(&sequence);
            self.next_sequence = sequence;
            self.next_base = self.headers.remove(&sequence).map_or(self.next_base, |header| header.base);
        }
        Ok(())
    }

    /// Makes the recovery result durable and starts the tasks.
    async fn activate(mut self, analysis: Analysis, mut retire: Vec<u64>) -> Result<Journal> {
        let mut pristine: VecDeque<u64> = analysis.pristine.iter().copied().collect();
        self.env.disk().sync_dir(self.directory).await?;
        self.rewrite_unproven(&analysis).await?;
        let issue = merge(&analysis.end, analysis.state.issue.as_ref());
        let JournalState { first, .. } = analysis.state;
        let appendable = if analysis.end == WalkEnd::Clean { analysis.active } else { None };
        let (active, end) = match appendable {
            Some(active) => (active, analysis.position),
            None => {
                let fresh = match pristine.pop_front() {
                    Some(prepared) => prepared,
                    None => {
                        let free = retire.extract_if(.., |sequence| *sequence < analysis.first_confirmed);
                        self.prepare(free.collect(), analysis.proven).await?
                    }
                };
                let state = JournalState { first, issue: issue.clone() };
                let end = self.resume(fresh, analysis.position, &state).await?;
                (fresh, end)
            }
        };
        let segment = self.segment(active);
        let log = LogState {
            pins: analysis.pins,
            active,
            end,
            first,
            first_written: first,
            prepared: pristine.into_iter().map(|sequence| self.segment(sequence)).collect(),
            next_sequence: self.next_sequence,
            next_base: self.next_base,
            retire,
        };
        let shared = Arc::new(JournalShared::new(self.directory, &self.config, log));
        self.start(&shared, segment, end, analysis.proven, issue);
        let guard = Arc::new(CloseGuard(shared.clone()));
        Ok(Journal { shared, _handles: guard, hook: None })
    }

    fn segment(&self, sequence: u64) -> Segment {
        Segment { file: self.files[&sequence].clone(), header: self.headers[&sequence].clone() }
    }

    fn start(
        self,
        shared: &Arc<JournalShared>,
        segment: Segment,
        end: Position,
        proven_written: Position,
        issue: Option<TailIssue>,
    ) {
        let writer = Writer {
            env: self.env.clone(),
            shared: shared.clone(),
            segment,
            end,
            proven: end,
            proven_written,
            issue,
            idle_timer: None,
        };
        let (env, config, journal) = (self.env.clone(), self.config, self.journal);
        let allocator = Allocator { env, config, journal, shared: shared.clone() };
        self.env.spawn("journal writer", writer.run());
        self.env.spawn("journal allocator", allocator.run());
    }

    /// Rewrites and syncs the recovered batches above the proven point.
    ///
    /// They may exist only in the page cache, which marks pages clean after a failed write-back. They must be
    /// durable before any reply depends on them.
    async fn rewrite_unproven(&self, analysis: &Analysis) -> Result<()> {
        let Some(active) = analysis.active else { return Ok(()) };
        let (header, file) = (&self.headers[&active], &self.files[&active]);
        let from = analysis.proven.max(header.data_start());
        if analysis.position <= from {
            return Ok(());
        }
        let (start, end) = (from.0 - header.base.0, analysis.position.0 - header.base.0);
        // Use the analyzed image: a second read might return different bytes.
        let bytes = self.images[&active].slice(start as usize..end as usize);
        plant!("unproven-batches-only-synced", file.write_at(start, bytes).await?, ());
        file.sync().await?;
        probe!("journal confirmed an unproven batch");
        Ok(())
    }

    /// Prepares a segment, after retiring the unneeded segments in `free` to reclaim space. If the disk is
    /// still full, waits as the allocator does: failing would require a server restart.
    async fn prepare(&mut self, free: Vec<u64>, proven: Position) -> Result<u64> {
        for sequence in free {
            allocator::retire(self.env, self.directory, sequence).await?;
        }
        let sequence = self.next_sequence;
        let header =
            allocator::header(self.env, &self.config, self.journal, sequence, self.next_base, proven);
        let mut disk_full = false;
        let file = loop {
            if let Some(file) =
                allocator::try_prepare(self.env, self.directory, &header, &mut disk_full).await?
            {
                break file;
            }
        };
        self.next_sequence += 1;
        self.next_base = header.end();
        self.headers.insert(sequence, header);
        self.files.insert(sequence, file);
        Ok(sequence)
    }

    /// Starts segment `fresh` with a resume batch, which abandons everything from `log_end` on and persists
    /// the tail issue. The abandoned bytes stay on disk.
    async fn resume(&self, fresh: u64, log_end: Position, state: &JournalState) -> Result<Position> {
        let (header, file) = (&self.headers[&fresh], &self.files[&fresh]);
        let mut encoder = BatchEncoder::new(header, header.data_start(), log_end, 0);
        encoder.resume();
        encoder.state(state);
        let bytes = encoder.finish(header.sector_bytes);
        let end = Position(header.data_start().0 + bytes.len() as u64);
        file.write_at(u64::from(header.sector_bytes), bytes).await?;
        file.sync().await?;
        probe!("journal resumed after an uncertain tail");
        Ok(end)
    }
}
