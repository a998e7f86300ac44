//! Reads the records that follow a backup, also while the archive is written.

use super::frame::{self, Decoded, Tail};
use super::{ArchiveError, Backup, FileKind, Listing, Mark, Record};
use bytes::Bytes;
use mooseng_core::env::{DiskError, Env, File, OpenMode};
use mooseng_core::id::GroupId;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A log is read into memory. No writer makes one as long as this.
const LOG_BYTES_MAX: u64 = 256 << 20;

#[derive(Clone)]
pub struct Reader {
    backup: u64,
    generation: u64,
    /// The logs may begin, or go on, with entries of another generation.
    is_in_generation: bool,
    positions: BTreeMap<GroupId, u64>,
    mark: Mark,
    /// The records before `mark` that were not returned yet, and their file.
    records: VecDeque<Record>,
    path: String,
    torn_end: Option<ArchiveError>,
}

impl Reader {
    pub fn new(backup: &Backup) -> Self {
        Self {
            backup: backup.number,
            generation: backup.info.generation,
            is_in_generation: false,
            positions: backup.positions(),
            mark: Mark { log: backup.number, offset: 0 },
            records: VecDeque::new(),
            path: FileKind::Backup.path(backup.number),
            torn_end: None,
        }
    }

    /// The file of the last record.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The bytes that the reader has left out at the end of the open log. A crash leaves such bytes, but so does damage.
    pub fn torn_end(&self) -> Option<&ArchiveError> {
        self.torn_end.as_ref()
    }

    /// The next record before `end`, or without one before the end of the files. Damage is an error only after all
    /// records before it were returned. The future may be dropped.
    pub async fn next(&mut self, env: &Env, end: Option<Mark>) -> Result<Option<Record>, ArchiveError> {
        loop {
            while let Some(record) = self.records.pop_front() {
                if let Some(record) = self.select(record) {
                    return Ok(Some(record));
                }
            }
            if end.is_some_and(|end| self.mark >= end) || !self.fill(env, end).await? {
                return Ok(None);
            }
        }
    }

    /// Leaves out what the backup has already.
    fn select(&mut self, record: Record) -> Option<Record> {
        match record {
            Record::Progress(progress) => {
                self.is_in_generation = progress.generation == self.generation;
                None
            }
            Record::Gap(gap) if gap.backup > self.backup => Some(Record::Gap(gap)),
            Record::Removed(_) if self.is_in_generation => Some(record),
            Record::Entries { group, mut entries } if self.is_in_generation => {
                let position = self.positions.entry(group).or_default();
                entries.retain(|entry| entry.index > *position);
                *position = entries.last()?.index;
                Some(Record::Entries { group, entries })
            }
            _ => None,
        }
    }

    /// Reads the rest of the current log. False at the end of the archive.
    async fn fill(&mut self, env: &Env, end: Option<Mark>) -> Result<bool, ArchiveError> {
        let log = self.mark.log;
        let may_end_here =
            end.is_none() && Listing::read(env).await?.logs.last().is_none_or(|last| *last <= log);
        let Some(file) = LogFile::open(env, log).await? else {
            let is_after_last = may_end_here && log > self.backup;
            return if is_after_last { Ok(false) } else { Err(missing(log)) };
        };
        let limit = end.filter(|end| end.log == log).map(|end| end.offset);
        let decoded = frame::decode(self.mark, &file.read(self.mark.offset, limit).await?);
        if decoded.records.is_empty() {
            let defect = file.defect(self.mark.offset, decoded.tail);
            if !may_end_here || !file.may_end_with(decoded.tail) {
                return Err(defect);
            }
            self.torn_end = (decoded.tail == Tail::Torn).then_some(defect);
            return Ok(false);
        }
        self.mark = match is_ended(&decoded) {
            true => Mark { log: log + 1, offset: 0 },
            false => Mark { log, offset: self.mark.offset + decoded.end as u64 },
        };
        self.path = file.kind.path(log);
        self.records = decoded.records.into();
        Ok(true)
    }
}

/// Verifies the checksums of one log, and that it is whole. Returns a warning if the open log ends amid a record.
pub async fn check_log(env: &Env, log: u64) -> Result<Option<String>, ArchiveError> {
    let file = LogFile::open(env, log).await?.ok_or_else(|| missing(log))?;
    let decoded = frame::decode(Mark { log, offset: 0 }, &file.read(0, None).await?);
    let defect = file.defect(decoded.end as u64, decoded.tail);
    if file.may_end_with(decoded.tail) || (is_ended(&decoded) && decoded.tail == Tail::Nothing) {
        let why = "that is harmless only if the metalogger was writing it, so check when the archive ends";
        return Ok((decoded.tail == Tail::Torn).then(|| format!("{defect}; {why}")));
    }
    Err(defect)
}

pub(super) fn is_ended(decoded: &Decoded) -> bool {
    decoded.records.last() == Some(&Record::End)
}

fn missing(log: u64) -> ArchiveError {
    ArchiveError::Damaged { file: FileKind::ClosedLog.path(log), why: "is missing".into() }
}

pub(super) struct LogFile {
    number: u64,
    pub(super) kind: FileKind,
    pub(super) file: Arc<dyn File>,
}

impl LogFile {
    pub(super) async fn open(env: &Env, number: u64) -> Result<Option<Self>, DiskError> {
        // The writer may close it between the first two attempts.
        for kind in [FileKind::ClosedLog, FileKind::OpenLog, FileKind::ClosedLog] {
            match env.disk().open(&kind.path(number), OpenMode::Existing).await {
                Err(DiskError::NotFound { .. }) => {}
                file => return Ok(Some(Self { number, kind, file: file? })),
            }
        }
        Ok(None)
    }

    pub(super) async fn read(&self, start: u64, end: Option<u64>) -> Result<Bytes, DiskError> {
        let end = match end {
            Some(end) => end,
            None => self.file.length().await?,
        };
        self.file.read_at(start, end.min(LOG_BYTES_MAX).saturating_sub(start) as usize).await
    }

    fn may_end_with(&self, tail: Tail) -> bool {
        self.kind == FileKind::OpenLog && matches!(tail, Tail::Nothing | Tail::Torn)
    }

    pub(super) fn defect(&self, offset: u64, tail: Tail) -> ArchiveError {
        let why = match tail {
            Tail::Nothing => format!("is truncated at byte {offset}"),
            Tail::Torn => format!("is truncated or damaged after byte {offset}"),
            Tail::Damaged => format!("is damaged after byte {offset}"),
            Tail::OtherVersion(version) => {
                format!("has format version {version}; use the version of MooseNG that wrote it")
            }
        };
        ArchiveError::Damaged { file: self.kind.path(self.number), why }
    }
}
