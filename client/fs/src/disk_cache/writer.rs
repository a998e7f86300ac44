//! The only task that adds or removes files of the cache. It never syncs: a torn file fails its checksums.

use super::CacheShared;
use super::entry::{DIRECTORY, Key, LeafCodec};
use super::index::Index;
use bytes::Bytes;
use futures::StreamExt;
use futures::channel::{mpsc, oneshot};
use mooseng_core::env::{DiskError, OpenMode, remove_if_exists};
use std::sync::Arc;
use std::time::Duration;

/// What any job counts in the queue, so that their number is bounded too.
const JOB_BYTES: usize = 4_096;
/// On a failing disk, the pause between two loads is this many times as long as a load, within these limits.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

pub(super) enum Job {
    Store {
        range: Key,
        codec: LeafCodec,
        bytes: Bytes,
    },
    /// Removes the entries with bytes of this range.
    Discard(Key),
    Notify(oneshot::Sender<()>),
}

impl Job {
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Store { bytes, .. } => JOB_BYTES + bytes.len(),
            Self::Discard(_) | Self::Notify(_) => JOB_BYTES,
        }
    }
}

pub(super) async fn run(cache: Arc<CacheShared>, mut jobs: mpsc::UnboundedReceiver<Job>) {
    let clock = cache.env.clock();
    // Without a true index, new files could exceed the limit.
    let mut is_loaded = false;
    let mut next_load_at = clock.now();
    while let Some(job) = jobs.next().await {
        is_loaded = is_loaded && attempt(&cache, &job).await;
        let started = clock.now();
        if !is_loaded && started >= next_load_at {
            is_loaded = reload(&cache).await && attempt(&cache, &job).await;
            if !is_loaded {
                let pause = clock.now().since(started).saturating_mul(PAUSE_FACTOR);
                next_load_at = clock.now() + pause.clamp(PAUSE_MIN, PAUSE_MAX);
                drop(cache.with(|state| std::mem::take(&mut state.index)));
            }
        }
        cache.with(|state| {
            state.queued_bytes -= job.bytes();
            state.progress_at = clock.now();
        });
        if let Job::Notify(done) = job {
            let _ = done.send(());
        }
    }
}

/// Returns false if the directory may be gone, or may differ from the index.
async fn attempt(cache: &CacheShared, job: &Job) -> bool {
    let result = execute(cache, job).await.inspect_err(|error| cache.on_error(error));
    matches!(result, Ok(()) | Err(DiskError::NoSpace { .. }))
}

async fn reload(cache: &CacheShared) -> bool {
    load(cache).await.inspect_err(|error| cache.on_error(error)).is_ok()
}

/// Opens the directory, and builds the index from the names of its files.
async fn load(cache: &CacheShared) -> Result<(), DiskError> {
    let disk = cache.io.disk();
    disk.create_dir(DIRECTORY).await?;
    let mut index = Index::default();
    for name in disk.list(DIRECTORY).await? {
        let Some(key) = Key::parse(&name) else { continue };
        if index.overlapping(key).is_empty() {
            index.touch(key);
        } else {
            // A power cut has undone a removal.
            disk.remove(&key.path()).await?;
        }
    }
    cache.with(|state| std::mem::swap(&mut state.index, &mut index));
    evict(cache, cache.bytes_max).await
}

async fn execute(cache: &CacheShared, job: &Job) -> Result<(), DiskError> {
    match job {
        Job::Store { range, codec, bytes } => {
            for gap in cache.with(|state| state.index.gaps(*range)) {
                let piece = bytes.slice((gap.from - range.from) as usize..(gap.to - range.from) as usize);
                store(cache, gap, codec.encode(gap.from, &piece).into()).await?;
            }
        }
        Job::Discard(range) => {
            for key in cache.with(|state| state.index.overlapping(*range)) {
                remove(cache, key).await?;
            }
        }
        Job::Notify(_) => {}
    }
    Ok(())
}

async fn store(cache: &CacheShared, key: Key, encoded: Bytes) -> Result<(), DiskError> {
    if key.disk_bytes() > cache.bytes_max {
        return Ok(());
    }
    let disk = cache.io.disk();
    let path = key.path();
    let space = disk.space().await?;
    let capacity = cache.with(|state| state.index.capacity(space)).min(cache.bytes_max);
    evict(cache, capacity.saturating_sub(key.disk_bytes())).await?;
    if capacity < key.disk_bytes() {
        return Err(DiskError::NoSpace { path });
    }
    let file = disk.open(&path, OpenMode::New).await?;
    if let Err(error) = file.write_at(0, encoded).await {
        disk.remove(&path).await?;
        return Err(error);
    }
    cache.with(|state| state.index.touch(key));
    Ok(())
}

async fn evict(cache: &CacheShared, bytes_max: u64) -> Result<(), DiskError> {
    while let Some(key) = cache.with(|state| state.index.victim(bytes_max)) {
        remove(cache, key).await?;
    }
    Ok(())
}

async fn remove(cache: &CacheShared, key: Key) -> Result<(), DiskError> {
    cache.with(|state| state.index.remove(key));
    remove_if_exists(&cache.io, &key.path()).await
}
