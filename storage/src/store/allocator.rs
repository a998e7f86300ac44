//! The background task that preallocates segments, writes the tables of full ones, and punches holes.
//!
//! One prepared segment is a reserve that new parts cannot use, so that deletes and compaction still work on
//! a full disk.

use super::StoreConfig;
use super::holes::punch_next;
use super::layout::{SEQUENCE_MAX, SegmentRecord, StoreSegmentHeader};
use super::shared::{StoreSegment, StoreShared};
use super::table::SegmentTable;
use crate::error::StorageError;
use crate::field::join;
use crate::segment::{fill, segment_name};
use bytes::Bytes;
use futures::StreamExt;
use futures::channel::mpsc::UnboundedReceiver;
use mooseng_core::env::{DiskError, Env, File, OpenMode, remove_if_exists, sleep};
use mooseng_core::probe;
use mooseng_core::random::Rng;
use std::sync::Arc;
use std::time::Duration;

pub(super) const SPARE: &str = "spare";
const TABLE_SUFFIX: &str = ".table";
pub(super) const TABLE_PARTIAL: &str = "table.partial";
/// How many segments to keep prepared, and how many of those are the reserve.
const PREPARED_MAX: usize = 2;
const RESERVE: usize = 1;

pub(super) enum StoreAllocatorJob {
    /// Write the table of a full segment.
    Full { header: StoreSegmentHeader, used: u64, records: Vec<SegmentRecord> },
    /// Retry preallocation: space may have been freed.
    Prepare,
    /// Remove the file of an abandoned upload.
    Discard(String),
    /// Look for holes to punch.
    Punch,
}

pub(super) fn table_name(sequence: u32) -> String {
    format!("{sequence:020}{TABLE_SUFFIX}")
}

/// Parses the segment number from a table's file name.
pub(super) fn table_of(name: &str) -> Option<u64> {
    crate::segment::numbered(name, TABLE_SUFFIX)
}

pub(super) async fn run(shared: Arc<StoreShared>, mut jobs: UnboundedReceiver<StoreAllocatorJob>) {
    let mut job = Some(StoreAllocatorJob::Prepare);
    while let Some(next) = job {
        let refills = !matches!(next, StoreAllocatorJob::Punch);
        let done = match next {
            StoreAllocatorJob::Full { header, used, records } => {
                write_table(&shared, &header, used, records).await
            }
            StoreAllocatorJob::Prepare | StoreAllocatorJob::Punch => Ok(()),
            StoreAllocatorJob::Discard(path) => {
                remove_if_exists(&shared.env, &path).await.map_err(Into::into)
            }
        };
        if refills && let Err(error) = done.and(refill(&shared).await) {
            return shared.halt(&error);
        }
        job = next_job(&shared, &mut jobs).await;
    }
}

/// Punches holes until there is another job.
async fn next_job(
    shared: &StoreShared,
    jobs: &mut UnboundedReceiver<StoreAllocatorJob>,
) -> Option<StoreAllocatorJob> {
    while punch_next(shared).await {
        while let Ok(job) = jobs.try_recv() {
            if !matches!(job, StoreAllocatorJob::Punch) {
                return Some(job);
            }
        }
    }
    jobs.next().await
}

/// Prepares segments until there are enough or the disk is full.
async fn refill(shared: &StoreShared) -> Result<(), StorageError> {
    if shared.env.buggify("store prepares late") {
        sleep(&shared.env, Duration::from_millis(50)).await;
    }
    loop {
        let _preparing = shared.preparing.lock().await;
        let count = shared.lock().prepared.len();
        if count >= PREPARED_MAX {
            return Ok(());
        }
        match prepare_next(shared, count < RESERVE).await {
            Ok(()) => {}
            Err(StorageError::Disk(DiskError::NoSpace { path })) => {
                shared.lock().is_reserve_missing = count < RESERVE;
                shared.note(format!("{path}: no space for the next segment of the chunk store"));
                return Ok(());
            }
            Err(error) => return Err(error),
        }
    }
}

/// Prepares the reserve if an earlier attempt found no space for it.
pub(super) async fn restore_reserve(shared: &StoreShared) -> Result<(), StorageError> {
    let _preparing = shared.preparing.lock().await;
    if shared.lock().is_reserve_missing {
        prepare_next(shared, true).await?;
    }
    Ok(())
}

/// Returns the next segment to write. Deletes and moves set `reserve` to allow taking the last one.
pub(super) async fn next_segment(shared: &StoreShared, reserve: bool) -> Result<StoreSegment, StorageError> {
    let keep = if reserve { 0 } else { RESERVE };
    loop {
        if let Some(segment) = take(shared, keep) {
            return Ok(segment);
        }
        let _preparing = shared.preparing.lock().await;
        if shared.lock().prepared.len() <= keep {
            prepare_next(shared, reserve).await?;
        }
    }
}

fn take(shared: &StoreShared, keep: usize) -> Option<StoreSegment> {
    let prepared = &mut shared.lock().prepared;
    if prepared.len() > keep { prepared.pop_front() } else { None }
}

/// Prepares one more segment. The caller must hold `preparing`.
async fn prepare_next(shared: &StoreShared, reserve: bool) -> Result<(), StorageError> {
    let sequence = shared.lock().next_sequence;
    let space = shared.env.disk().space().await?;
    let left_free = if reserve { 0 } else { shared.config.free_bytes_min };
    if space.free < shared.config.segment_bytes.saturating_add(left_free) {
        return Err(DiskError::NoSpace { path: shared.segment_path(sequence) }.into());
    }
    let header = header(&shared.env, &shared.config, shared.store, sequence);
    let file = prepare(&shared.env, &shared.directory, &shared.config, &header, || shared.count_ended_sync())
        .await?;
    shared.count_ended_sync();
    let mut state = shared.lock();
    state.next_sequence += 1;
    state.is_reserve_missing = false;
    state.prepared.push_back(StoreSegment { file, header });
    Ok(())
}

pub(super) fn header(env: &Env, config: &StoreConfig, store: [u8; 16], sequence: u32) -> StoreSegmentHeader {
    assert!(sequence <= SEQUENCE_MAX, "segments are numbered up to {SEQUENCE_MAX}");
    let mut rng = env.rng("store epoch", u64::from(sequence));
    let (segment_bytes, sector_bytes) = (config.segment_bytes, config.sector_bytes);
    StoreSegmentHeader { store, sequence, segment_bytes, sector_bytes, epoch: rng.word() }
}

/// Prepares a segment; when this returns, it and its name are durable.
pub(super) async fn prepare(
    env: &Env,
    directory: &str,
    config: &StoreConfig,
    header: &StoreSegmentHeader,
    on_sync: impl Fn(),
) -> Result<Arc<dyn File>, StorageError> {
    let disk = env.disk();
    let spare = join(directory, SPARE);
    remove_if_exists(env, &spare).await?;
    let file = disk.open(&spare, OpenMode::New).await?;
    let filled = async {
        if config.writes_zeros {
            fill(&file, &header.encode(), header.segment_bytes, on_sync).await?;
        } else {
            file.allocate(header.segment_bytes).await?;
            file.write_at(0, header.encode().into()).await?;
        }
        Ok(file.sync().await?)
    };
    if let Err(error) = filled.await {
        if matches!(error, StorageError::Disk(DiskError::NoSpace { .. })) {
            remove_if_exists(env, &spare).await?;
        }
        return Err(error);
    }
    disk.rename(&spare, &join(directory, &segment_name(u64::from(header.sequence)))).await?;
    disk.sync_dir(directory).await?;
    Ok(file)
}

/// Writes a segment's table, so that startup need not scan the segment. A missing table loses no data.
pub(super) async fn write_table(
    shared: &StoreShared,
    header: &StoreSegmentHeader,
    used: u64,
    records: Vec<SegmentRecord>,
) -> Result<(), StorageError> {
    let mut cache = shared.housekeeping.lock().await;
    let sequence = header.sequence;
    if !shared.lock().index.has_segment(sequence) {
        return Ok(());
    }
    let table = SegmentTable { store: shared.store, sequence, epoch: header.epoch, used, records };
    let table = Bytes::from(table.encode());
    let (partial, path) = (shared.path(TABLE_PARTIAL), shared.path(&table_name(sequence)));
    remove_if_exists(&shared.env, &partial).await?;
    let written = async {
        let file = shared.env.disk().open(&partial, OpenMode::New).await?;
        file.write_at(0, table.clone()).await?;
        file.sync().await?;
        shared.env.disk().rename(&partial, &path).await?;
        Ok(shared.env.disk().sync_dir(&shared.directory).await?)
    };
    match written.await {
        Err(StorageError::Disk(DiskError::NoSpace { .. })) => {
            probe!("store found no space for a table");
            return Ok(remove_if_exists(&shared.env, &partial).await?);
        }
        done => done?,
    }
    shared.lock().index.add_table(sequence);
    if let Some(cache) = cache.as_mut() {
        cache.append(sequence, table).await;
    }
    Ok(())
}
