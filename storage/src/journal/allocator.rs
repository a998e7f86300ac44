//! The segment allocator: a task that prepares the next segment and recycles unneeded ones.
//!
//! A segment is prepared under the name `spare`. The allocator writes its header, zero-fills the rest, syncs
//! it, renames it and syncs the directory. So a segment with its final name is always complete. An unneeded
//! segment becomes the spare and is zeroed before reuse. If a spare exists already, the segment is removed.

use super::layout::SegmentHeader;
use super::shared::{AllocatorJob, JournalShared, Segment};
use super::{JournalConfig, Position};
use crate::error::{Result, StorageError};
use crate::field::join;
use crate::segment::{fill, segment_name};
use mooseng_core::env::{DiskError, Env, File, OpenMode, open_if_exists, sleep};
use mooseng_core::event::Event;
use mooseng_core::random::Rng;
use mooseng_core::{plant, probe};
use std::sync::Arc;
use std::time::Duration;

const SPARE: &str = "spare";
/// How long to wait for space on a full disk before trying again.
const FULL_WAIT: Duration = Duration::from_millis(500);
/// This many segments are retired before any is prepared, because a full disk needs their space.
const RETIRED_FIRST: usize = 8;

pub(super) struct Allocator {
    pub(super) env: Env,
    pub(super) config: JournalConfig,
    pub(super) journal: [u8; 16],
    pub(super) shared: Arc<JournalShared>,
}

impl Allocator {
    pub(super) async fn run(self) {
        let mut disk_full = false;
        loop {
            let done = match self.shared.allocator_job().await {
                AllocatorJob::End => return,
                AllocatorJob::Retire(sequences) => self.retire(&sequences, &mut disk_full).await,
                AllocatorJob::Prepare { sequence, base, proven } => {
                    self.prepare(sequence, base, proven, &mut disk_full).await
                }
            };
            if let Err(error) = done {
                return self.shared.halt(&self.env, error, "no segment can be prepared");
            }
        }
    }

    async fn prepare(
        &self,
        sequence: u64,
        base: Position,
        proven: Position,
        disk_full: &mut bool,
    ) -> Result<()> {
        if self.env.buggify("journal prepares late") {
            sleep(&self.env, Duration::from_millis(50)).await;
        }
        let header = header(&self.env, &self.config, self.journal, sequence, base, proven);
        if let Some(file) = try_prepare(&self.env, &self.shared.directory, &header, disk_full).await? {
            self.shared.add_prepared(Segment { file, header });
        } else {
            self.shared.on_no_space();
        }
        Ok(())
    }

    /// An idle group releases many segments at once. Appends must not wait until all are gone.
    async fn retire(&self, sequences: &[u64], disk_full: &mut bool) -> Result<()> {
        for (retired, sequence) in sequences.iter().enumerate() {
            if retired >= RETIRED_FIRST
                && !*disk_full
                && let Some((next, base, proven)) = self.shared.missing_segment()
            {
                self.prepare(next, base, proven, disk_full).await?;
            }
            retire(&self.env, &self.shared.directory, *sequence).await?;
        }
        Ok(())
    }
}

/// Builds the header for a new segment.
pub(super) fn header(
    env: &Env,
    config: &JournalConfig,
    journal: [u8; 16],
    sequence: u64,
    base: Position,
    proven: Position,
) -> SegmentHeader {
    let epoch = env.rng("journal epoch", sequence).word();
    let (segment_bytes, sector_bytes) = (config.segment_bytes, config.sector_bytes);
    SegmentHeader { journal, sequence, base, segment_bytes, sector_bytes, epoch, proven }
}

/// Prepares a segment. If the disk is full, sleeps and returns `None`.
///
/// A full disk is not fatal: appends wait until releases free some space. `disk_full` tracks this state, so
/// that its start and its end are each logged once.
pub(super) async fn try_prepare(
    env: &Env,
    directory: &str,
    header: &SegmentHeader,
    disk_full: &mut bool,
) -> Result<Option<Arc<dyn File>>> {
    match prepare(env, directory, header).await {
        Ok(file) => {
            if std::mem::take(disk_full) {
                env.note(Event::Note(format!("{directory}: there is space for journal segments again")));
            }
            Ok(Some(file))
        }
        Err(StorageError::Disk(DiskError::NoSpace { path })) => {
            probe!("journal found no space for a segment");
            if !std::mem::replace(disk_full, true) {
                env.note(Event::Note(format!("{path}: no space for the next journal segment; waiting")));
            }
            sleep(env, FULL_WAIT).await;
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Prepares a segment; when this returns it and its name are durable.
pub(super) async fn prepare(env: &Env, directory: &str, header: &SegmentHeader) -> Result<Arc<dyn File>> {
    let disk = env.disk();
    let spare = join(directory, SPARE);
    let (file, reused) = match open_if_exists(env, &spare).await? {
        Some(file) => (file, true),
        None => (disk.open(&spare, OpenMode::New).await?, false),
    };
    if reused {
        probe!("journal segment used again");
        // Even a length that reads correctly may exist only in memory, if the last sync of this file failed.
        if plant!("length-of-spare-segment-trusted", true, file.length().await? != header.segment_bytes) {
            file.set_len(header.segment_bytes).await?;
        }
    }
    // Zero a reused file, so that stale batches cannot be mistaken for new ones.
    fill(&file, &header.encode(), header.segment_bytes, || ()).await?;
    file.sync().await?;
    disk.rename(&spare, &join(directory, &segment_name(header.sequence))).await?;
    disk.sync_dir(directory).await?;
    Ok(file)
}

/// Recycles or removes a segment that the journal state marks as unneeded.
///
/// The rename must be durable before the file is overwritten. Otherwise recovery could find the old name with
/// new contents and treat that as damage.
pub(super) async fn retire(env: &Env, directory: &str, sequence: u64) -> Result<()> {
    let disk = env.disk();
    let name = join(directory, &segment_name(sequence));
    let spare = join(directory, SPARE);
    let has_spare = open_if_exists(env, &spare).await?.is_some();
    let retired = if has_spare { disk.remove(&name).await } else { disk.rename(&name, &spare).await };
    match retired {
        Ok(()) => Ok(disk.sync_dir(directory).await?),
        // Some segments below the first needed one never got a durable name.
        Err(DiskError::NotFound { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
