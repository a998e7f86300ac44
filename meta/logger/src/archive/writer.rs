//! Appends records durably, and closes logs. After an error, any call may be repeated.

use super::frame::{self, Tail};
use super::reader::{LogFile, is_ended};
use super::{ArchiveError, DIRECTORY, FileKind, Listing, Mark, Progress, Record};
use crate::Config;
use mooseng_core::env::{DiskError, Env, File, OpenMode, remove_if_exists};
use mooseng_core::plant;
use mooseng_core::time::Instant;
use std::sync::Arc;
use std::time::Duration;

/// A new log has this name until its first frame is durable.
const NEXT_LOG: &str = "archive/log.new";

pub struct Writer {
    env: Env,
    bytes_max: u64,
    age_max: Duration,
    /// The open log, and since when. `None` if the log has its `End`, but maybe not its final name.
    open: Option<(Arc<dyn File>, Instant)>,
    end: Mark,
    /// A failed write or a crash may have left bytes after `end`.
    has_remains: bool,
    progress: Progress,
    /// Why the last log must not be continued.
    damage: Option<ArchiveError>,
}

impl Writer {
    /// Reads only the last log. It needs no free space if the archive exists.
    pub async fn open(env: &Env, config: &Config) -> Result<Self, ArchiveError> {
        env.disk().create_dir(DIRECTORY).await?;
        env.disk().sync_dir("").await?;
        env.disk().sync_dir(DIRECTORY).await?;
        let listing = Listing::read(env).await?;
        let last = listing.logs.last().max(listing.backups.last()).copied().unwrap_or(0);
        let mut writer = Self {
            env: env.clone(),
            bytes_max: config.log_bytes_max,
            age_max: config.log_age_max,
            open: None,
            end: Mark { log: last, offset: 0 },
            has_remains: false,
            progress: Progress::default(),
            damage: None,
        };
        if let Some(log) = LogFile::open(env, last).await? {
            writer.resume(log).await?;
        }
        Ok(writer)
    }

    async fn resume(&mut self, log: LogFile) -> Result<(), ArchiveError> {
        let bytes = log.read(0, None).await?;
        let decoded = frame::decode(self.end, &bytes);
        decoded.records.iter().for_each(|record| self.progress.apply(record));
        self.end.offset = decoded.end as u64;
        let is_open = log.kind == FileKind::OpenLog;
        match decoded.tail {
            Tail::OtherVersion(_) => return Err(log.defect(0, decoded.tail)),
            Tail::Nothing | Tail::Torn if is_open || is_ended(&decoded) => {}
            _ => {
                self.damage = Some(log.defect(self.end.offset, decoded.tail));
                return Ok(());
            }
        }
        if is_open {
            // The last process may have died before its sync, or because that failed.
            let last = bytes.slice(decoded.last_start..decoded.end);
            match log.file.write_at(decoded.last_start as u64, last).await {
                Ok(()) | Err(DiskError::NoSpace { .. }) => log.file.sync().await?,
                Err(error) => return Err(error.into()),
            }
            self.has_remains = decoded.tail == Tail::Torn;
            if !is_ended(&decoded) {
                self.open = Some((log.file, self.env.clock().now()));
            }
        }
        Ok(())
    }

    /// What follows from the durable records.
    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    pub fn end(&self) -> Mark {
        self.end
    }

    /// If the last log was damaged at the start, it stays as it is. No replay gets past it without a new backup.
    pub fn damage(&self) -> Option<&ArchiveError> {
        self.damage.as_ref()
    }

    /// Stores all records or none.
    pub async fn append(&mut self, records: &[Record]) -> Result<(), DiskError> {
        assert!(!records.is_empty() && !records.contains(&Record::End));
        let may_grow = matches!(&self.open, Some((_, since))
            if self.end.offset < self.bytes_max && self.env.clock().now().since(*since) < self.age_max);
        if !may_grow {
            self.begin_log().await?;
        }
        self.write(records).await
    }

    /// The number for a backup that begins now. The logs from that number on get all later records.
    pub async fn number_for_backup(&mut self) -> Result<u64, ArchiveError> {
        let is_taken = Listing::read(&self.env).await?.backups.contains(&self.end.log);
        if is_taken || self.open.is_none() {
            self.begin_log().await?;
        }
        Ok(self.end.log)
    }

    async fn write(&mut self, records: &[Record]) -> Result<(), DiskError> {
        let Some((file, _)) = &self.open else { unreachable!("the caller has begun a log") };
        if std::mem::replace(&mut self.has_remains, true) {
            file.set_len(self.end.offset).await?;
            file.sync().await?;
        }
        let bytes = frame::encode(self.end, records);
        let length = bytes.len() as u64;
        let offset = self.end.offset;
        let bytes = bytes.into();
        plant!("archive-does-not-sync", file.write_durably(offset, bytes), file.write_at(offset, bytes))
            .await?;
        self.has_remains = false;
        self.end.offset += length;
        records.iter().for_each(|record| self.progress.apply(record));
        Ok(())
    }

    async fn begin_log(&mut self) -> Result<(), DiskError> {
        if self.open.is_some() {
            self.write(&[Record::End]).await?;
            self.open = None;
        }
        let disk = self.env.disk();
        let log = self.end.log;
        match disk.rename(&FileKind::OpenLog.path(log), &FileKind::ClosedLog.path(log)).await {
            Ok(()) | Err(DiskError::NotFound { .. }) => disk.sync_dir(DIRECTORY).await?,
            Err(error) => return Err(error),
        }
        let start = Mark { log: log + 1, offset: 0 };
        let bytes = frame::encode(start, &[Record::Progress(self.progress.clone())]);
        let end = Mark { offset: bytes.len() as u64, ..start };
        remove_if_exists(&self.env, NEXT_LOG).await?;
        let file = disk.open(NEXT_LOG, OpenMode::New).await?;
        file.write_durably(0, bytes.into()).await?;
        disk.rename(NEXT_LOG, &FileKind::OpenLog.path(end.log)).await?;
        disk.sync_dir(DIRECTORY).await?;
        self.open = Some((file, self.env.clock().now()));
        self.end = end;
        self.has_remains = false;
        Ok(())
    }
}
