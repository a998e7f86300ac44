//! A worker that compacts files: it asks the leader for a job, copies what is live in slices that are mostly
//! dead to new slices, and has the file refer to those. The old ones are deleted then. It also stores the inline slices
//! of small writes, many of them in one slice.
//!
//! It works under a session of its own, as a mount does, so slices that it does not commit go with the session.
//! Which data are worth copying the leader decides; what changed meanwhile the commit leaves as it is.

mod session;

pub use session::{Leader, NextJob, Reopening};

use super::dirty::Run;
use super::error::FileError;
use super::pack::{Packed, pack};
use super::service::FileService;
use super::spans::{Span, spans};
use crate::data::Store;
use bytes::{Bytes, BytesMut};
use futures::future::try_join_all;
use futures::stream::{self, StreamExt};
use mooseng_core::env::{Clock, Env, sleep};
use mooseng_core::extent::{CompactionJob, FileExtent, GRANT_MAX, NewSlice, SliceInfo};
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{InlinePlace, Op};
use mooseng_core::probe;
use std::time::Duration;

/// Up to the first of these shares of dead data, in thousandths, a worker works as little as it may: the longer a slice
/// waits, the less of it has to be copied. From the second one on, it works as much as it may.
const DEAD_PERMILLE_FEW: u64 = 250;
const DEAD_PERMILLE_MANY: u64 = 333;
/// Spans that are read side by side.
const READS_MAX: usize = 4;
/// After failures in a row it rests longer and longer, up to so many times as long.
const FAILURES_MAX: u32 = 6;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CompactorConfig {
    /// The share of its time that a worker works, in thousandths: while less than a quarter of all data is dead, and
    /// when a third or more is. In between it grows evenly.
    pub busy_permille_least: u32,
    pub busy_permille_most: u32,
    /// The shortest rest between two jobs.
    pub rest_min: Duration,
    /// How long it rests when there was nothing to do, or a job failed.
    pub idle: Duration,
    pub slice_bytes_max: usize,
    /// Extents of a slice are read together if no more than this lies between them.
    pub gap_bytes_max: u32,
}

impl Default for CompactorConfig {
    fn default() -> Self {
        Self {
            busy_permille_least: 100,
            busy_permille_most: 1_000,
            rest_min: Duration::from_millis(1),
            idle: Duration::from_secs(1),
            slice_bytes_max: 4 << 20,
            gap_bytes_max: 64 << 10,
        }
    }
}

impl CompactorConfig {
    /// How long to rest after so much work, when so many of all bytes are dead.
    fn rest(&self, worked: Duration, bytes: u64, dead: u64) -> Duration {
        let (least, most) =
            (self.busy_permille_least.clamp(1, 1_000), self.busy_permille_most.clamp(1, 1_000));
        let above =
            dead_permille(bytes, dead).clamp(DEAD_PERMILLE_FEW, DEAD_PERMILLE_MANY) - DEAD_PERMILLE_FEW;
        let more = u64::from(most.saturating_sub(least)) * above / (DEAD_PERMILLE_MANY - DEAD_PERMILLE_FEW);
        let busy = least + more as u32;
        (worked * (1_000 - busy) / busy).max(self.rest_min)
    }

    /// How long to rest when the leader had no job. While much is dead, it is asked again at once until it has looked
    /// at all files.
    fn idle_for(&self, next: &NextJob) -> Duration {
        let is_urgent = dead_permille(next.bytes, next.bytes_dead) > DEAD_PERMILLE_FEW;
        if next.looking && is_urgent { self.rest_min } else { self.idle }
    }
}

fn dead_permille(bytes: u64, dead: u64) -> u64 {
    (u128::from(dead) * 1_000 / u128::from(bytes.max(1))) as u64
}

/// Works until it is dropped.
pub async fn run<E: Env, L: Leader>(env: E, config: CompactorConfig, store: Store<E>, leader: L) {
    let worker = Worker { config, store, leader };
    let (mut finished, mut failures) = (0, 0);
    loop {
        let begun = env.clock().now();
        let next = worker.leader.next_job(std::mem::take(&mut finished)).await;
        let mut rest = next.as_ref().map_or(config.idle, |next| config.idle_for(next));
        if let Ok(NextJob { job: Some(job), bytes, bytes_dead, .. }) = next {
            finished = job.number;
            match worker.carry_out(&job).await {
                Ok(()) => {
                    probe!("a worker has compacted a file");
                    failures = 0;
                    // Without inline slices clients would have stored these data themselves.
                    let inline = job.is_of_inline().then_some(config.rest_min);
                    let worked = env.clock().now().since(begun);
                    rest = inline.unwrap_or_else(|| config.rest(worked, bytes, bytes_dead));
                }
                // The leader finds the same again if it is still worth copying.
                Err(_) => {
                    probe!("a compaction failed");
                    rest = config.idle * (1 << failures);
                    failures = FAILURES_MAX.min(failures + 1);
                }
            }
        }
        sleep(&env, rest).await;
    }
}

struct Worker<E: Env, L> {
    config: CompactorConfig,
    store: Store<E>,
    leader: L,
}

impl<E: Env, L: Leader> Worker<E, L> {
    async fn carry_out(&self, job: &CompactionJob) -> Result<(), FileError> {
        if job.is_of_inline() {
            let granted = self.grant(job.inode, 1).await?;
            let done = self.store_inline(job, granted[0]).await;
            return self.end(granted, done).await;
        }
        let copied = self.read(job).await;
        if copied.is_empty() {
            return Err(FileError::Io { what: "nothing of it can be read".to_owned() });
        }
        let run = |(extent, bytes): &(FileExtent, Bytes)| Run { offset: extent.offset, bytes: bytes.clone() };
        let packed = pack(&copied.iter().map(run).collect::<Vec<_>>(), self.config.slice_bytes_max);
        let replaced: Vec<FileExtent> = copied.into_iter().map(|(extent, _)| extent).collect();
        let granted = self.grant(job.inode, packed.len()).await?;
        let done = self.replace(job, replaced, &packed, &granted).await;
        self.end(granted, done).await
    }

    /// Gives slices back that are not used.
    async fn end(&self, granted: Vec<SliceId>, done: Result<(), FileError>) -> Result<(), FileError> {
        if done.as_ref().is_err_and(|error| *error != FileError::SessionLost) {
            // If it does not arrive, the slices end with the session.
            let _ = self.leader.abandon(granted).await;
        }
        done
    }

    /// Stores inline slices one behind the other.
    async fn store_inline(&self, job: &CompactionJob, slice: SliceId) -> Result<(), FileError> {
        let (mut places, mut bytes) = (Vec::with_capacity(job.slices.len()), BytesMut::new());
        for info in &job.slices {
            places.push(InlinePlace { inline: info.slice, offset: bytes.len() as u32 });
            bytes.extend_from_slice(&info.inline);
        }
        let slice = self.store.write_slice(slice, job.class, bytes.freeze()).await?;
        probe!("inline slices are stored on chunk servers");
        self.leader.change(&Op::StoreInline { slice, places }).await?.map(|_| ()).map_err(FileError::from)
    }

    /// What can be read of the extents, in their order. A slice that is lost does not keep others from
    /// being compacted.
    async fn read(&self, job: &CompactionJob) -> Vec<(FileExtent, Bytes)> {
        let spans = spans(&job.extents, self.config.gap_bytes_max);
        let reads = spans.iter().map(|span| self.read_span(job, span));
        let read: Vec<_> =
            stream::iter(reads.collect::<Vec<_>>()).buffer_unordered(READS_MAX).collect().await;
        let mut read = read.concat();
        read.sort_unstable_by_key(|(extent, _)| extent.offset);
        read
    }

    async fn read_span(&self, job: &CompactionJob, span: &Span) -> Vec<(FileExtent, Bytes)> {
        let Some(info) = job.slices.iter().find(|info| info.slice == span.slice) else { return Vec::new() };
        let length = span.to - span.from;
        let Ok(bytes) = self.store.read(info, span.from, length).await else { return Vec::new() };
        if bytes.len() != length as usize {
            return Vec::new();
        }
        // The rest of the span need not stay in memory.
        let copy = |extent: &FileExtent| (*extent, Bytes::copy_from_slice(&bytes[span.place_of(extent)]));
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
            let written = self.store.write_slice(*slice, job.class, packed.bytes.clone()).await;
            written.map_err(FileError::from)
        });
        let slices = try_join_all(writes).await?;
        if slices.iter().any(|new| !is_as_safe(new, &job.slices)) {
            return Err(FileError::NoSpace { what: "too few chunk servers for another copy".to_owned() });
        }
        let extents = granted.iter().zip(packed).flat_map(|(slice, packed)| packed.extents(*slice)).collect();
        let compact = Op::Compact { inode: job.inode, replaced, slices, extents };
        self.leader.change(&compact).await?.map(|_| ()).map_err(FileError::from)
    }
}

/// Does the new slice have all its parts, or bear the loss of as many as the weakest of the old ones that can
/// be read?
fn is_as_safe(new: &NewSlice, old: &[SliceInfo]) -> bool {
    let spare =
        |info: &SliceInfo| info.parts.iter().flatten().count().checked_sub(usize::from(info.class.data()));
    new.parts.iter().all(Option::is_some) || spare(new) >= old.iter().filter_map(spare).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::ServerId;

    #[test]
    fn the_more_is_dead_the_less_a_worker_rests() {
        let config = CompactorConfig::default();
        let (second, least) = (Duration::from_secs(1), config.rest_min);
        let rest = |dead| config.rest(second, 1_000, dead);
        assert_eq!([rest(0), rest(250), rest(333), rest(900)], [second * 9, second * 9, least, least]);
        assert!(rest(270) > rest(300) && rest(270) < rest(250));
        assert_eq!(
            (config.rest(Duration::ZERO, 0, 0), config.rest(second, 0, 0)),
            (config.rest_min, second * 9)
        );
    }

    #[test]
    fn a_worker_asks_again_at_once_while_much_is_dead_and_the_leader_is_looking() {
        let config = CompactorConfig::default();
        let idle =
            |bytes_dead, looking| config.idle_for(&NextJob { job: None, bytes: 1_000, bytes_dead, looking });
        assert_eq!(
            [idle(300, true), idle(300, false), idle(100, true)],
            [config.rest_min, config.idle, config.idle]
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
        assert!(!is_as_safe(&weaker, &[weak, lost]), "what cannot be read is not copied");
        assert!(is_as_safe(&info("copies=2", &[1, 2]), &[whole]), "as the file's class asks for");
    }
}
