//! Plans which inline slices are stored on chunk servers next: those that are a few seconds old, since many are overwritten
//! before. While they take more than half of their budget, all of them.
//!
//! A job takes slices of one slot and storage class, of whatever files, so that many small writes become one slice.

use super::{CompactionConfig, CompactionJob};
use crate::state::{SliceState, State};
use mooseng_core::class::StorageClass;
use mooseng_core::id::{InodeId, SliceId, Slot};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// How often, while slices grow old, it is noted how far the log was applied.
const NOTES: u32 = 4;
/// A job has no more extents that refer to its slices, unless one slice alone has: applying it moves each of them.
const EXTENTS_MAX: u32 = 4_096;
/// After two jobs in a row have failed, workers do other things for so long.
const FAILED_FOR: Duration = Duration::from_secs(10);

/// Where the search for inline slices has got to.
#[derive(Default)]
pub(super) struct Search {
    /// How far the log was applied at which time: what was committed before is at least as old.
    notes: VecDeque<(Instant, u64)>,
    after: Option<SliceId>,
    /// Jobs that workers are done with, however they ended.
    ended: Vec<(StorageClass, BTreeSet<SliceId>)>,
    /// Storage classes whose last job has failed, and until when no worker tries again.
    failed: BTreeMap<StorageClass, Instant>,
}

/// What all slices of a job have in common, and a file of that slot.
struct Common {
    slot: Slot,
    class: StorageClass,
    inode: InodeId,
}

impl Search {
    pub(super) fn ended(&mut self, class: StorageClass, slices: BTreeSet<SliceId>) {
        self.ended.push((class, slices));
    }

    /// If its slices are still inline, a job has failed. Where disks are full, or chunk servers too few for the class, the
    /// next one would fail as well, and a worker may take half a minute for that.
    pub(super) fn judge(&mut self, state: &State, now: Instant) {
        for (class, slices) in std::mem::take(&mut self.ended) {
            if slices.iter().any(|slice| state.slice_state(*slice) == SliceState::Inline) {
                // The first time a file may have been removed just then.
                let pause = if self.failed.contains_key(&class) { FAILED_FOR } else { Duration::ZERO };
                self.failed.insert(class, now + pause);
            } else {
                self.failed.remove(&class);
            }
        }
    }

    /// Slices that were committed up to this index are old enough.
    fn committed_max(&mut self, config: &CompactionConfig, state: &State, now: Instant) -> Option<u64> {
        let age = config.inline_age;
        if self.notes.back().is_none_or(|(noted, _)| now >= *noted + age / NOTES) {
            self.notes.push_back((now, state.applied()));
        }
        // Of the notes that are old enough the newest one counts.
        while self.notes.get(1).is_some_and(|(noted, _)| now >= *noted + age) {
            self.notes.pop_front();
        }
        if state.inline_memory() > config.inline_bytes_urgent {
            return Some(state.applied());
        }
        self.notes.front().filter(|(noted, _)| now >= *noted + age).map(|(_, index)| *index)
    }

    /// Without a number; `None` if no inline slice is old enough.
    pub(super) fn job(
        &mut self,
        config: &CompactionConfig,
        state: &State,
        now: Instant,
        is_given: impl Fn(SliceId) -> bool,
    ) -> Option<CompactionJob> {
        let committed_max = self.committed_max(config, state, now)?;
        let after = self.after;
        let behind = state.inline_from(after).filter(|(slice, _)| Some(*slice) > after);
        let before = state.inline_from(None).take_while(|(slice, _)| Some(*slice) <= after);
        let (mut common, mut slices) = (None::<Common>, Vec::<SliceInfo>::new());
        let (mut bytes, mut extents) = (0, 0);
        for (slice, committed) in behind.chain(before).take(config.looks_max) {
            self.after = Some(slice);
            let Some(live) = state.live.get(&slice) else { continue };
            let has_failed = self.failed.get(&live.class).is_some_and(|until| now < *until);
            if committed > committed_max || has_failed || is_given(slice) {
                continue;
            }
            match &common {
                Some(common) if common.slot != slice.slot() => break,
                Some(common) if common.class != live.class => continue,
                Some(_) => {}
                None => {
                    // Without a file it is about to go.
                    let Some(inode) = state.file_of_inline(slice) else { continue };
                    common = Some(Common { slot: slice.slot(), class: live.class, inode });
                }
            }
            (bytes, extents) = (bytes + live.length, extents + live.extents);
            let is_full = bytes > config.bytes_max || extents > EXTENTS_MAX;
            if is_full && !slices.is_empty() {
                break;
            }
            slices.extend(state.slice(slice));
            if slices.len() == config.extents_max {
                break;
            }
        }
        let Common { class, inode, .. } = common?;
        if let Some(until) = self.failed.get_mut(&class) {
            // One worker finds out whether it can be stored again.
            *until = now + config.job_max;
        }
        // Others of the same slot, of another class for instance, may lie before the last one.
        self.after = slices.last().map(|info| info.slice);
        Some(CompactionJob { number: 0, inode, class, extents: Vec::new(), slices })
    }
}
