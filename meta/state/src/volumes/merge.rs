//! Merges the changes of other members: each wholly or not at all, after its causes, and with its payload unless
//! the gateway defers that.

use super::change::context;
use super::command::NewSlices;
use super::queue::Step;
use super::records::Table;
use super::space::{Space, span};
use super::{Result, Volume, require};
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::extent::COMMIT_EXTENTS_MAX;
use mooseng_core::id::InodeId;
use mooseng_core::plant;
use mooseng_meta_regions::{Member, Verdict};
use mooseng_volume::{Batch, Change, Effect, FileWrite, MemberId, Payload, Version, VolumeError};
use std::collections::BTreeSet;

/// An entry merges no further change once the merge rules have read this many records.
const MERGE_WORK_MAX: u64 = 20_000;
/// A change with more edits recalls the whole volume. A log entry may be too small to list its inodes.
pub(super) const LISTED_EDITS_MAX: usize = 256;
/// Max ranges of a change. An append may split each extent of a commit.
const RANGES_MAX: usize = 2 * COMMIT_EXTENTS_MAX;

impl Volume<'_> {
    pub(super) fn hold_part(&mut self, member: &Member, payload: &Payload, slices: &NewSlices) -> Result<()> {
        if !member.phase.takes_part() {
            return Err(VolumeError::Busy);
        }
        self.hold_payload(payload, slices)?;
        let space = Space::Written(payload.version);
        let is_held =
            payload.stored.extents.iter().all(|extent| self.view().holes(space, span(*extent)).is_empty());
        if is_held { Ok(()) } else { Err(VolumeError::Busy) }
    }

    fn hold_payload(&mut self, payload: &Payload, slices: &NewSlices) -> Result<()> {
        let key = [payload.version.raw()];
        if self.view().has(Table::Versions, &key) {
            return Ok(());
        }
        let time = self.state.time();
        self.set(Table::Awaited, &key, &time);
        let extents = slices.extents(&payload.stored).into_iter();
        let mut parts = extents.filter_map(|extent| extent.clipped(0, payload.length));
        parts.try_for_each(|extent| self.put(Space::Written(payload.version), extent))
    }

    /// The changes before a faulty one stay merged.
    pub(super) fn merge(
        &mut self,
        member: &mut Member,
        batch: &Batch,
        payloads: &[Payload],
        slices: &NewSlices,
        altered: &mut BTreeSet<InodeId>,
    ) -> Result<()> {
        member.admit(batch)?;
        let new = batch.changes.iter().filter(|change| !member.vector.has(change.id));
        let wanted = BTreeSet::from_iter(new.flat_map(|change| change.writes()).map(|write| write.version));
        let mut deferred = BTreeSet::new();
        for payload in payloads.iter().filter(|payload| wanted.contains(&payload.version)) {
            self.hold_payload(payload, slices)?;
            if payload.stored.extents.is_empty() {
                deferred.insert(payload.version);
            }
        }
        // A copy of the state for each change would cost more than the change, so a failure repeats the good ones.
        let mut good = 0;
        match self.atomically(member, |volume, member| {
            volume.merge_all(member, &batch.changes, &deferred, &mut good)
        }) {
            Ok(inodes) => *altered = inodes,
            Err(error) => {
                let changes = &batch.changes[..good];
                *altered = self.atomically(member, |volume, member| {
                    volume.merge_all(member, changes, &deferred, &mut 0)
                })?;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Counts in `good` the changes that it has merged or skipped.
    fn merge_all(
        &mut self,
        member: &mut Member,
        changes: &[Change],
        deferred: &BTreeSet<Version>,
        good: &mut usize,
    ) -> Result<BTreeSet<InodeId>> {
        let mut altered = BTreeSet::new();
        let mut work = 0_u64;
        // Half of the work is kept for the last change, so that a batch of small writes leaves no queue.
        let reserve = self.work_left / 2;
        for change in changes {
            match member.judge(&self.view(), change)? {
                Verdict::Duplicate => {}
                Verdict::Early => break,
                Verdict::Next => {
                    mooseng_meta_merge::validate(self.id, change)?;
                    let is_exhausted = work >= MERGE_WORK_MAX || self.work_left < reserve;
                    if is_exhausted || !self.add_versions(member, change, deferred)? {
                        break;
                    }
                    let merged = mooseng_meta_merge::merge(self, &context(member), change)?;
                    work = work.saturating_add(merged.work);
                    altered.extend(self.apply_edits(&merged.edits)?);
                    self.report_maker(member, change);
                    if self.queue_rest_of_merge() || merged.edits.len() > LISTED_EDITS_MAX {
                        altered.insert(self.id.held_file());
                    }
                    member.append(self, change);
                    self.finish_change(member, change.clone())?;
                    self.run_steps()?;
                }
            }
            *good += 1;
        }
        Ok(altered)
    }

    /// The last delta is that of this change. It may answer a request of this region.
    fn report_maker(&mut self, member: &Member, change: &Change) {
        let Some(delta) = self.state.current.deltas.as_mut().and_then(|deltas| deltas.last_mut()) else {
            return;
        };
        match change.origin.as_ref().map(|origin| origin.request) {
            Some(request) if request.region == self.region => delta.session = Some(request.session),
            Some(request) => delta.region = Some(request.region),
            None if change.id.member == MemberId::HOME => delta.region = Some(change.epoch.home),
            None => delta.region = member.region_of(change.id.member),
        }
    }

    /// Ends this entry's work if the merge rules have more to do, and returns true then.
    fn queue_rest_of_merge(&mut self) -> bool {
        let is_unfinished = self.state.is_merging(self.id);
        if is_unfinished {
            self.steps.push_front(Step::Merge);
            self.work_left = 0;
            self.report_rebuild();
        }
        is_unfinished
    }

    /// The merge began with the recall of all leases, and a volume that waits grants none.
    pub(super) fn resume_merge(&mut self) -> Result<()> {
        let mut member = self.state.volume_member(self.id).ok_or(VolumeError::Unknown)?;
        self.atomically(&mut member, |volume, member| {
            let merged = mooseng_meta_merge::resume(volume, &context(member))?;
            volume.apply_edits(&merged.edits)
        })?;
        self.report_rebuild();
        self.queue_rest_of_merge();
        Ok(())
    }

    /// Returns false if a payload is not held yet. Remote bytes stand for a deferred one, and for all in a cache.
    fn add_versions(
        &mut self,
        member: &Member,
        change: &Change,
        deferred: &BTreeSet<Version>,
    ) -> Result<bool> {
        let ranges = || change.writes().flat_map(|write| &write.ranges);
        let is_bounded = ranges().count() <= RANGES_MAX && ranges().all(|range| range.length <= CHUNK_BYTES);
        require(is_bounded, "a write is larger than any commit")?;
        let holes = |volume: &Self, write: &FileWrite| {
            volume.view().holes(Space::Written(write.version), 0..write.payload_bytes())
        };
        let is_cache = member.limits.cache_bytes_max.is_some();
        let is_remote = |write: &FileWrite| is_cache || deferred.contains(&write.version);
        if change.writes().any(|write| !is_remote(write) && !holes(self, write).is_empty()) {
            plant!("merge-without-data", return Ok(false), ());
        }
        for effect in &change.effects {
            let Effect::Write { write, base, .. } = effect else { continue };
            self.add_version(write, *base)?;
            if is_remote(write) {
                for hole in holes(self, write) {
                    self.put_remote(Space::Written(write.version), hole)?;
                }
            }
        }
        Ok(true)
    }
}
