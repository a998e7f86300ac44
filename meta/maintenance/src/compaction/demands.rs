//! Plans the jobs that mounts with exports wait for. These copy a file's bytes out of mixed slices.
//!
//! A reader usually continues with the next extents, or with the next files of the directory. So a demand covers
//! those, too. It is only a hint: the mount repeats it with each retry.

use super::{Assignment, Planner, job_of, split};
use mooseng_core::extent::{CompactionJob, FileExtent};
use mooseng_core::id::InodeId;
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use std::collections::VecDeque;
use std::time::Duration;

const DEMANDS_MAX: usize = 256;
/// The extents that one demand covers, mixed or not.
const EXTENTS_AHEAD: usize = 256;
/// How long a demand lasts, and how long it waits for a worker before another gets the same file.
const LIFETIME: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Demands {
    /// The file and offset of each, and when it ends. The first is served next.
    queue: VecDeque<((InodeId, u64), Instant)>,
    /// When the newest one ends.
    until: Instant,
}

impl Planner {
    /// Records that a mount waits for the extent at this offset.
    pub fn demand(&mut self, inode: InodeId, offset: u64, now: Instant) {
        let Demands { queue, until } = &mut self.demands;
        *until = now + LIFETIME;
        queue.retain(|(start, _)| *start != (inode, offset));
        queue.push_front(((inode, offset), *until));
        queue.truncate(DEMANDS_MAX);
    }

    /// Has a mount waited for a job lately? Then workers should hardly pause.
    pub fn is_awaited(&self, now: Instant) -> bool {
        now < self.demands.until
    }

    pub(super) fn demanded_job(&mut self, state: &State, now: Instant) -> Option<CompactionJob> {
        while let Some((start, until)) = self.demands.queue.pop_front() {
            if now < until
                && let Some(job) = self.job_from(state, start, now)
            {
                self.demands.queue.push_back((start, until));
                return Some(job);
            }
        }
        None
    }

    /// A job for the first file that has mixed slices and no worker.
    fn job_from(
        &self,
        state: &State,
        (first, offset): (InodeId, u64),
        now: Instant,
    ) -> Option<CompactionJob> {
        let is_busy = |inode| {
            self.assigned.values().any(|Assignment { inode: of, extents, until, .. }| {
                *of == inode && !extents.is_empty() && now + self.config.job_max < *until + LIFETIME
            })
        };
        let ahead = state.extents_from(first, offset).take(EXTENTS_AHEAD);
        let mut mixed = ahead
            .take_while(|(inode, _)| inode.slot() == first.slot())
            .filter(|(inode, extent)| state.is_mixed_for(*inode, extent.slice) && !is_busy(*inode))
            .peekable();
        let inode = mixed.peek()?.0;
        let extents: Vec<FileExtent> =
            mixed.map_while(|(of, extent)| (of == inode).then_some(extent)).collect();
        job_of(state, inode, split(extents, self.config.extents_max, u64::from(self.config.bytes_max)).0)
    }
}
