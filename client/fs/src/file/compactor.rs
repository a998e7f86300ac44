//! The compaction worker. It gets a job from the leader, copies the live data of mostly dead slices to new
//! slices, and points the file at those. The old slices are then deleted. It also merges inline slices into
//! slices on chunk servers, and rewrites whole slices for another stage, codec or key.
//!
//! The worker has its own session, so its uncommitted slices are freed when the session ends. The leader
//! chooses the data to copy. The commit skips extents that changed in the meantime.

mod session;

pub use session::{JobSource, NextJob, WorkerSession};

use super::dirty::Run;
use super::error::FileError;
use super::pack::{Packed, pack};
use super::service::FileService;
use super::spans::{SliceSpan, spans};
use crate::data::{SliceStore, scaled};
use bytes::{Bytes, BytesMut};
use futures::future::try_join_all;
use futures::stream::{self, StreamExt};
use mooseng_core::class::SliceTarget;
use mooseng_core::env::{Env, sleep};
use mooseng_core::event::Event;
use mooseng_core::extent::{CompactionJob, FileExtent, GRANT_MAX, NewSlice, SliceInfo};
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{Caller, InlinePlace, Op};
use mooseng_core::probe;
use std::collections::VecDeque;
use std::time::Duration;

/// Thresholds for the share of dead data. Up to the low one, a worker runs at its minimum duty cycle: the
/// longer a slice waits, the less of it must be copied. From the high one on, it runs at its maximum.
const DEAD_PERMILLE_LOW: u64 = 250;
const DEAD_PERMILLE_HIGH: u64 = 333;
/// Max spans read concurrently.
const READS_MAX: usize = 4;
/// Max new slices of one job that are stored concurrently.
const STORES_MAX: usize = 16;
/// Max plain bytes that are rewritten concurrently, unless one slice has more.
const REWRITE_BYTES_MAX: u32 = 32 << 20;
/// The pause doubles with each consecutive failure, at most this many times.
const FAILURES_MAX: u32 = 6;
/// Max failed jobs whose slices wait for their release. Further slices are freed when the session ends.
const UNRELEASED_MAX: usize = 1_024;
/// While mounts wait for jobs, an idle worker asks this many times as often.
const AWAITED_SPEEDUP: u32 = 50;
/// Extents of a slice are read together if the gap between them is at most this.
const GAP_BYTES_MAX: u32 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CompactorConfig {
    /// The worker's duty cycle in thousandths: the minimum up to a quarter of dead data, the maximum from a
    /// third on, and linear in between.
    pub busy_permille_min: u32,
    pub busy_permille_max: u32,
    /// The shortest pause between two jobs.
    pub pause_min: Duration,
    /// The pause when there is no job, or after a failed one.
    pub idle: Duration,
    /// For copies, as in [`super::FileConfig`].
    pub slice_bytes_max: usize,
}

impl Default for CompactorConfig {
    fn default() -> Self {
        Self {
            busy_permille_min: 100,
            busy_permille_max: 1_000,
            pause_min: Duration::from_millis(1),
            idle: Duration::from_secs(1),
            slice_bytes_max: 4 << 20,
        }
    }
}

impl CompactorConfig {
    /// The pause after working for `worked`, when `dead` out of `bytes` bytes are dead.
    fn pause(&self, worked: Duration, bytes: u64, dead: u64) -> Duration {
        let (min, max) = (self.busy_permille_min.clamp(1, 1_000), self.busy_permille_max.clamp(1, 1_000));
        let above =
            dead_permille(bytes, dead).clamp(DEAD_PERMILLE_LOW, DEAD_PERMILLE_HIGH) - DEAD_PERMILLE_LOW;
        let more = u64::from(max.saturating_sub(min)) * above / (DEAD_PERMILLE_HIGH - DEAD_PERMILLE_LOW);
        let busy = min + more as u32;
        (worked * (1_000 - busy) / busy).max(self.pause_min)
    }

    /// The pause when the leader has no job. With much dead data, the worker polls quickly until the leader
    /// has scanned all files.
    fn idle_for(&self, next: &NextJob) -> Duration {
        let is_urgent = dead_permille(next.bytes, next.bytes_dead) > DEAD_PERMILLE_LOW;
        let idle = if next.awaited { self.idle / AWAITED_SPEEDUP } else { self.idle };
        if next.scanning && is_urgent { self.pause_min } else { idle }
    }
}

fn dead_permille(bytes: u64, dead: u64) -> u64 {
    (u128::from(dead) * 1_000 / u128::from(bytes.max(1))) as u64
}

/// Runs jobs until the future is dropped.
pub async fn run<L: JobSource>(env: Env, config: CompactorConfig, store: SliceStore, leader: L) {
    let mut worker = Worker { config, store, leader: &leader, unreleased: VecDeque::new() };
    let (mut finished, mut failures) = (0, 0);
    loop {
        let started = env.clock().now();
        let next = leader.next_job(std::mem::take(&mut finished)).await;
        let mut pause = next.as_ref().map_or(config.idle, |next| config.idle_for(next));
        if let Ok(NextJob { job: Some(ref job), bytes, bytes_dead, awaited, .. }) = next {
            finished = job.number;
            match worker.execute(job).await {
                Ok(()) => {
                    probe!("a worker has compacted a file");
                    failures = 0;
                    // Inline jobs are not throttled: clients would otherwise have stored these data
                    // themselves. Nor are jobs that a mount waits for.
                    let unthrottled = (job.stores_inline() || awaited).then_some(config.pause_min);
                    let worked = env.clock().now().since(started);
                    pause = unthrottled.unwrap_or_else(|| config.pause(worked, bytes, bytes_dead));
                }
                Err(FileError::Io { what }) if job.rewrites => {
                    env.note(Event::Note(format!("a rewrite has failed: {what}")));
                }
                // The leader delays further rewrites. Other jobs must not wait for a pool that has failed.
                Err(_) if job.rewrites => {}
                // The leader plans the job again if it is still worthwhile.
                Err(_) => {
                    probe!("a compaction failed");
                    pause = config.idle * (1 << failures);
                    failures = FAILURES_MAX.min(failures + 1);
                }
            }
        } else if next.is_ok()
            && let Some(slices) = worker.unreleased.pop_front()
        {
            worker.release(slices).await;
        }
        sleep(&env, pause).await;
    }
}

struct Worker<'a> {
    config: CompactorConfig,
    store: SliceStore,
    leader: &'a dyn FileService,
    /// The slices of failed jobs whose release has timed out. An idle worker tries again.
    unreleased: VecDeque<Vec<SliceId>>,
}

impl Worker<'_> {
    async fn execute(&mut self, job: &CompactionJob) -> Result<(), FileError> {
        if job.rewrites {
            return self.execute_rewrites(job).await;
        }
        if job.stores_inline() {
            return self.execute_inline(job).await;
        }
        let copied = self.read(job).await;
        if copied.is_empty() {
            return Err(FileError::Io { what: "no extent of the job is readable".to_owned() });
        }
        let run = |(extent, bytes): &(FileExtent, Bytes)| Run { offset: extent.offset, bytes: bytes.clone() };
        let packed = pack(
            &copied.iter().map(run).collect::<Vec<_>>(),
            scaled(self.config.slice_bytes_max, &job.target),
        );
        let replaced: Vec<FileExtent> = copied.into_iter().map(|(extent, _)| extent).collect();
        let granted = self.grant(job.inode, packed.len()).await?;
        let result = self.replace(job, replaced, &packed, &granted).await;
        self.release_on_error(granted, result).await
    }

    async fn execute_inline(&mut self, job: &CompactionJob) -> Result<(), FileError> {
        let runs = job.inline_runs();
        let granted = self.grant(job.inode, runs.len()).await?;
        let mut stores = Vec::new();
        for (run, slice) in runs.into_iter().zip(&granted) {
            stores.push(self.store_inline(&job.target, run, *slice));
        }
        let results: Vec<Result<(), FileError>> = stream::iter(stores).buffered(STORES_MAX).collect().await;
        self.release_failed(granted, results).await
    }

    async fn execute_rewrites(&mut self, job: &CompactionJob) -> Result<(), FileError> {
        let granted = self.grant(job.inode, job.slices.len()).await?;
        let mut rewrites = Vec::new();
        for (old, slice) in job.slices.iter().zip(&granted) {
            rewrites.push(self.rewrite(&job.target, old, *slice));
        }
        let longest = job.slices.iter().map(|old| old.plain_length).fold(1, u32::max);
        let at_once = ((REWRITE_BYTES_MAX / longest) as usize).clamp(1, STORES_MAX);
        let results: Vec<Result<(), FileError>> = stream::iter(rewrites).buffered(at_once).collect().await;
        self.release_failed(granted, results).await
    }

    /// Stores the plain bytes of `old` under a new id, with a new key.
    async fn rewrite(&self, target: &SliceTarget, old: &SliceInfo, slice: SliceId) -> Result<(), FileError> {
        let plain = self.store.read(old, 0, old.plain_length).await?;
        assert_eq!(plain.len(), old.plain_length as usize, "a read of all of {old:?}");
        let slice = self.store.rewrite(slice, target, plain).await?;
        self.leader.change(&Caller::ROOT, &Op::Rewrite { old: old.stored_id(), slice }, &[]).await.map(drop)
    }

    /// Fails only if no new slice was stored. One file that is removed meanwhile must not pause the worker.
    async fn release_failed(
        &mut self,
        granted: Vec<SliceId>,
        results: Vec<Result<(), FileError>>,
    ) -> Result<(), FileError> {
        let has_stored = results.iter().any(Result::is_ok);
        let mut unused = Vec::new();
        let mut failure = Ok(());
        for (slice, result) in granted.into_iter().zip(results) {
            if result.is_err() {
                unused.push(slice);
                failure = result;
            }
        }
        let result = self.release_on_error(unused, failure).await;
        if has_stored { Ok(()) } else { result }
    }

    /// Releases the granted slice ids if the job failed.
    async fn release_on_error(
        &mut self,
        granted: Vec<SliceId>,
        result: Result<(), FileError>,
    ) -> Result<(), FileError> {
        if result.as_ref().is_err_and(|error| *error != FileError::SessionLost) {
            self.release(granted).await;
        }
        result
    }

    async fn release(&mut self, slices: Vec<SliceId>) {
        let result = self.leader.abandon(slices.clone()).await;
        if matches!(result, Err(FileError::TimedOut { .. })) && self.unreleased.len() < UNRELEASED_MAX {
            self.unreleased.push_back(slices);
        }
    }

    /// Concatenates inline slices and stores them as one slice.
    async fn store_inline(
        &self,
        target: &SliceTarget,
        run: &[SliceInfo],
        slice: SliceId,
    ) -> Result<(), FileError> {
        let (mut places, mut bytes) = (Vec::with_capacity(run.len()), BytesMut::new());
        for info in run {
            places.push(InlinePlace { inline: info.slice, offset: bytes.len() as u32 });
            // This fails for bytes that are still sealed.
            bytes.extend_from_slice(&self.store.read(info, 0, info.plain_length).await?);
        }
        let slice = self.store.write_as(slice, target, bytes.freeze()).await?;
        probe!("inline slices are stored on chunk servers");
        self.leader.change(&Caller::ROOT, &Op::StoreInline { slice, places }, &[]).await.map(drop)
    }

    /// Reads the job's extents, sorted by offset. Skips unreadable ones, so a lost slice does not block the
    /// rest.
    async fn read(&self, job: &CompactionJob) -> Vec<(FileExtent, Bytes)> {
        let spans = spans(&job.extents, GAP_BYTES_MAX);
        let reads = spans.iter().map(|span| self.read_span(job, span));
        let read: Vec<_> =
            stream::iter(reads.collect::<Vec<_>>()).buffer_unordered(READS_MAX).collect().await;
        let mut read = read.concat();
        read.sort_unstable_by_key(|(extent, _)| extent.offset);
        read
    }

    async fn read_span(&self, job: &CompactionJob, span: &SliceSpan) -> Vec<(FileExtent, Bytes)> {
        let Some(info) = job.slices.iter().find(|info| info.slice == span.slice) else { return Vec::new() };
        let length = span.to - span.from;
        let Ok(bytes) = self.store.read(info, span.from, length).await else { return Vec::new() };
        if bytes.len() != length as usize {
            return Vec::new();
        }
        // The rest of the span need not stay in memory.
        let copy = |extent: &FileExtent| (*extent, Bytes::copy_from_slice(&bytes[span.range_of(extent)]));
        span.extents.iter().map(copy).collect()
    }

    async fn grant(&self, inode: InodeId, count: usize) -> Result<Vec<SliceId>, FileError> {
        let mut granted = Vec::with_capacity(count);
        while granted.len() < count {
            let missing = u32::try_from(count - granted.len()).unwrap_or(GRANT_MAX).min(GRANT_MAX);
            let more = self.leader.grant(inode, missing).await?;
            if more.is_empty() {
                return Err(FileError::Io { what: "the metadata service granted no slice".to_owned() });
            }
            granted.extend(more);
        }
        Ok(granted)
    }

    async fn replace(
        &self,
        job: &CompactionJob,
        replaced: Vec<FileExtent>,
        packed: &[Packed],
        granted: &[SliceId],
    ) -> Result<(), FileError> {
        let writes = granted.iter().zip(packed).map(|(slice, packed)| async move {
            let written = self.store.write_as(*slice, &job.target, packed.bytes.clone()).await;
            written.map_err(FileError::from)
        });
        let slices = try_join_all(writes).await?;
        if slices.iter().any(|new| !is_as_safe(new, &job.slices)) {
            return Err(FileError::NoSpace { what: "too few chunk servers for another copy".to_owned() });
        }
        let extents = granted.iter().zip(packed).flat_map(|(slice, packed)| packed.extents(*slice)).collect();
        let compact = Op::Compact { inode: job.inode, replaced, slices, extents };
        self.leader.change(&Caller::ROOT, &compact, &[]).await.map(drop)
    }
}

/// Does the new slice have all its parts, or tolerate as many losses as the weakest readable old slice?
fn is_as_safe(new: &NewSlice, old: &[SliceInfo]) -> bool {
    let spare =
        |info: &SliceInfo| info.parts.iter().flatten().count().checked_sub(usize::from(info.class.data()));
    // An object has no spare part, but its bucket keeps it safe.
    let old_spare = |info: &SliceInfo| if info.format.in_bucket { Some(usize::MAX) } else { spare(info) };
    new.parts.iter().all(Option::is_some) || spare(new) >= old.iter().filter_map(old_spare).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::ServerId;

    #[test]
    fn pause_shrinks_as_dead_data_grow() {
        let config = CompactorConfig::default();
        let (second, min) = (Duration::from_secs(1), config.pause_min);
        let pause = |dead| config.pause(second, 1_000, dead);
        assert_eq!([pause(0), pause(250), pause(333), pause(900)], [second * 9, second * 9, min, min]);
        assert!(pause(270) > pause(300) && pause(270) < pause(250));
        assert_eq!(
            (config.pause(Duration::ZERO, 0, 0), config.pause(second, 0, 0)),
            (config.pause_min, second * 9)
        );
    }

    #[test]
    fn a_worker_polls_quickly_during_a_scan_with_much_dead_data() {
        let config = CompactorConfig::default();
        let idle = |bytes_dead, scanning| {
            config.idle_for(&NextJob { job: None, bytes: 1_000, bytes_dead, scanning, awaited: false })
        };
        assert_eq!(
            [idle(300, true), idle(300, false), idle(100, true)],
            [config.pause_min, config.idle, config.idle]
        );
    }

    #[test]
    fn a_compaction_does_not_make_data_less_safe() {
        let slice = SliceId::from_raw(1).unwrap();
        let info = |class: &str, parts: &[u64]| {
            let parts = parts.iter().map(|server| (*server != 0).then_some(ServerId(*server))).collect();
            SliceInfo::stored(slice, class.parse().unwrap(), 9, parts)
        };
        let (whole, weak) = (info("copies=3", &[1, 2, 3]), info("copies=3", &[1, 0, 3]));
        assert!(
            is_as_safe(&whole, std::slice::from_ref(&whole))
                && is_as_safe(&weak, &[whole.clone(), weak.clone()])
        );
        assert!(!is_as_safe(&weak, std::slice::from_ref(&whole)));
        let (weaker, lost) = (info("copies=3", &[1, 0, 0]), info("copies=3", &[0, 0, 0]));
        assert!(!is_as_safe(&weaker, &[weak, lost]), "unreadable slices do not count");
        assert!(is_as_safe(&info("copies=2", &[1, 2]), &[whole]), "complete for the file's class");
    }
}
