//! Plans the jobs that mounts with exports wait for. These copy a file's bytes out of mixed slices.
//!
//! A reader usually continues with the next extents, or with the next files of the directory. So a demand covers
//! those, too. It is only a hint: the mount repeats it with each retry.

use super::{Assignment, Planner, split};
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
    /// Extents of snapshots that need slices of their own, the file that holds them, and when the demand ends.
    exact: VecDeque<(InodeId, Vec<FileExtent>, Instant)>,
    /// When the newest one ends.
    until: Instant,
}

impl Planner {
    /// Records that a mount waits for the extent at this offset.
    pub fn demand(&mut self, inode: InodeId, offset: u64, now: Instant) {
        let Demands { queue, until, .. } = &mut self.demands;
        *until = now + LIFETIME;
        queue.retain(|(start, _)| *start != (inode, offset));
        queue.push_front(((inode, offset), *until));
        queue.truncate(DEMANDS_MAX);
    }

    /// Records that a mount waits until these extents share no slice with others.
    pub fn demand_extents(&mut self, inode: InodeId, extents: Vec<FileExtent>, now: Instant) {
        self.demands.until = now + LIFETIME;
        let exact = &mut self.demands.exact;
        if exact.len() < DEMANDS_MAX && exact.iter().all(|(file, ..)| *file != inode) {
            exact.push_back((inode, extents, now + LIFETIME));
        }
    }

    /// Has a mount waited for a job lately, or does a full pool? Then workers should hardly pause.
    pub fn is_awaited(&self, now: Instant) -> bool {
        now < self.demands.until || self.rewrites.is_urgent(&self.rules, now)
    }

    pub(super) fn demanded_job(&mut self, state: &State, now: Instant) -> Option<CompactionJob> {
        while let Some((inode, extents, until)) = self.demands.exact.pop_front() {
            let extents = state.unchanged_extents(inode, &extents);
            let (extents, _) = split(extents, self.config.extents_max, u64::from(self.config.bytes_max));
            if now < until
                && !self.is_being_copied(inode, now)
                && let Some(job) = self.job_of(state, inode, extents)
            {
                return Some(job);
            }
        }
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

    fn is_being_copied(&self, inode: InodeId, now: Instant) -> bool {
        self.assigned.values().any(|Assignment { inode: of, extents, until, .. }| {
            *of == inode && !extents.is_empty() && now + self.config.job_max < *until + LIFETIME
        })
    }

    /// A job for the first file that has mixed slices and no worker.
    fn job_from(
        &self,
        state: &State,
        (first, offset): (InodeId, u64),
        now: Instant,
    ) -> Option<CompactionJob> {
        let ahead = state.extents_from(first, offset).take(EXTENTS_AHEAD);
        let in_slot = ahead.take_while(|(inode, _)| inode.slot() == first.slot());
        let mixed = in_slot.filter(|(inode, extent)| {
            state.is_mixed_for(*inode, extent.slice)
                && self.can_read(state, extent.slice)
                && !self.is_being_copied(*inode, now)
        });
        let mut mixed = mixed.peekable();
        let inode = mixed.peek()?.0;
        let extents: Vec<FileExtent> =
            mixed.map_while(|(of, extent)| (of == inode).then_some(extent)).collect();
        self.job_of(state, inode, split(extents, self.config.extents_max, u64::from(self.config.bytes_max)).0)
    }
}
