//! Plans which inline slices move to chunk servers next. Slices wait a few seconds, because many are
//! overwritten in that time. While they use more than half of their budget, they do not wait.
//!
//! A job takes slices of one slot and storage class, from any files, so that many small writes become one
//! slice. If the cluster has exports, each file gets a new slice of its own, and so does a slice that files share.
//! Otherwise the new slice would be mixed, and would have to be copied again.

use super::{CompactionConfig, CompactionJob, Planner, is_assigned};
use mooseng_core::class::{FileClass, SliceFormat};
use mooseng_core::id::{InodeId, SliceId, Slot};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::time::Instant;
use mooseng_meta_state::{SliceState, State};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Samples of the applied index per `inline_age`.
const SAMPLES: u32 = 4;
/// Max extents that refer to a job's slices, unless one slice alone has more: applying the job updates each
/// of them.
const EXTENTS_MAX: u32 = 4_096;
/// Max new slices of a job.
const TARGETS_MAX: u32 = 64;
/// Backoff after two jobs in a row have failed.
const BACKOFF: Duration = Duration::from_secs(10);

/// The state of the scan for inline slices.
#[derive(Default)]
pub(super) struct InlinePlanner {
    /// The applied index at various times. A slice committed up to that index is at least as old as the
    /// sample.
    samples: VecDeque<(Instant, u64)>,
    after: Option<SliceId>,
    /// Finished jobs, successful or not.
    pub(super) ended: Vec<(FileClass, BTreeSet<SliceId>)>,
    /// Storage classes whose last job failed, and when their backoff ends.
    failed: BTreeMap<FileClass, Instant>,
}

/// The slot and class that all slices of a job share, and a file in that slot.
struct JobScope {
    slot: Slot,
    class: FileClass,
    inode: InodeId,
}

/// The inline slices with the same target become one new slice.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    AllFiles,
    File(InodeId),
    Shared(SliceId),
}

impl Target {
    fn of(state: &State, slice: SliceId) -> Option<Self> {
        if state.exports.records().is_empty() {
            return Some(Self::AllFiles);
        }
        let file = state.file_of_inline(slice)?;
        Some(if state.data.slice_marks().get(&slice).is_some() {
            Self::Shared(slice)
        } else {
            Self::File(file)
        })
    }
}

impl InlinePlanner {
    /// Backs off after failed jobs: those whose slices are still inline. If disks are full or the class needs
    /// more chunk servers, the next job would fail too, which can take a worker half a minute.
    pub(super) fn check_results(&mut self, state: &State, now: Instant) {
        for (class, slices) in std::mem::take(&mut self.ended) {
            if slices.iter().any(|slice| state.slice_state(*slice) == SliceState::Inline) {
                // No backoff the first time: a file may have been removed concurrently.
                let pause = if self.failed.contains_key(&class) { BACKOFF } else { Duration::ZERO };
                self.failed.insert(class, now + pause);
            } else {
                self.failed.remove(&class);
            }
        }
    }

    /// Slices that were committed up to this index are old enough.
    fn committed_max(&mut self, config: &CompactionConfig, state: &State, now: Instant) -> Option<u64> {
        let age = config.inline_age;
        if self.samples.back().is_none_or(|(time, _)| now >= *time + age / SAMPLES) {
            self.samples.push_back((now, state.applied()));
        }
        // Use the newest sample that is old enough.
        while self.samples.get(1).is_some_and(|(time, _)| now >= *time + age) {
            self.samples.pop_front();
        }
        if state.data.inline_memory() > config.inline_bytes_urgent {
            return Some(state.applied());
        }
        self.samples.front().filter(|(time, _)| now >= *time + age).map(|(_, index)| *index)
    }
}

impl Planner {
    /// Builds a job, not yet numbered. `None` if no inline slice is old enough.
    pub(super) fn inline_job(&mut self, state: &State, now: Instant) -> Option<CompactionJob> {
        let Self { inline, config, rules, assigned, .. } = self;
        let committed_max = inline.committed_max(config, state, now)?;
        let after = inline.after;
        // A new leader learns the definitions soon.
        let is_urgent = state.data.inline_memory() > config.inline_bytes_urgent;
        let must_stay = |format: SliceFormat| {
            rules.is_erased(format) || (!is_urgent && rules.target(format.class, 0).is_none())
        };
        // The worker may still have pending slices of failed jobs.
        let targets_max = (state.config().pending_max / 4).clamp(1, TARGETS_MAX) as usize;
        let rest = state.data.inline_from(after).filter(|(slice, _)| Some(*slice) > after);
        let before = state.data.inline_from(None).take_while(|(slice, _)| Some(*slice) <= after);
        let mut scope = None::<JobScope>;
        let mut targets = BTreeMap::<Target, Vec<SliceInfo>>::new();
        let mut taken = Vec::new();
        let (mut bytes, mut extents) = (0, 0);
        for (slice, committed) in rest.chain(before).take(config.scan_max) {
            inline.after = Some(slice);
            let Some(live) = state.data.live().get(&slice) else { continue };
            let format = live.format();
            let has_failed = inline.failed.get(&format.class).is_some_and(|until| now < *until);
            if committed > committed_max || has_failed || must_stay(format) || is_assigned(assigned, slice) {
                continue;
            }
            let Some(target) = Target::of(state, slice) else { continue };
            match &scope {
                Some(scope) if scope.slot != slice.slot() => break,
                Some(scope) if scope.class != format.class => continue,
                Some(_) => {}
                None => {
                    // A slice without a file is about to be deleted.
                    let Some(inode) = state.file_of_inline(slice) else { continue };
                    scope = Some(JobScope { slot: slice.slot(), class: format.class, inode });
                }
            }
            (bytes, extents) = (bytes + live.length, extents + live.extents);
            let is_full = bytes > config.bytes_max
                || extents > EXTENTS_MAX
                || (targets.len() == targets_max && !targets.contains_key(&target));
            if is_full && !taken.is_empty() {
                break;
            }
            targets.entry(target).or_default().extend(state.data.slice(slice));
            taken.push(slice);
            if taken.len() == config.extents_max {
                break;
            }
        }
        let JobScope { class, inode, .. } = scope?;
        if let Some(until) = inline.failed.get_mut(&class) {
            // Only one worker tests whether the class can be stored again.
            *until = now + config.job_max;
        }
        // Resume after the last slice taken: the scan may have skipped others, for instance of another class.
        inline.after = taken.last().copied();
        let mut slices: Vec<SliceInfo> = Vec::new();
        let mut splits = Vec::new();
        for run in targets.into_values() {
            if !slices.is_empty() {
                splits.push(slices.len() as u32);
            }
            slices.extend(run);
        }
        let target = rules.inline_target(slices.first()?.format);
        Some(CompactionJob { number: 0, inode, target, rewrites: false, extents: Vec::new(), slices, splits })
    }
}
