//! Chooses the data that a member fetches from other regions, and those that a cache gives up. Pure.

use mooseng_core::id::{InodeId, SliceId, VolumeId};
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_volume::{Missing, Phase};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Max reads, and max lost ranges, that gateways work on.
const DEMANDS_MAX: usize = 32;
/// How far a fetch runs ahead of the read that waits for it.
const AHEAD_BYTES: u64 = 16 << 20;
/// Longer than a client's longest backoff.
const DEMAND_LIFETIME: Duration = Duration::from_secs(2);
/// Other regions may have deleted an orphan, or removed this member. Such reads fail after this long.
const UNCERTAIN_WAIT_MAX: Duration = Duration::from_secs(10);
/// A file stays this long after a read. Otherwise one that is larger than the cache could never be read.
const KEPT_MIN: Duration = Duration::from_secs(10);
/// Max files whose last read is known.
const READS_MAX: usize = 65_536;
/// The files of this many extents are compared in one round.
const SAMPLE_EXTENTS: usize = 8_192;

/// The start of an extent whose slice has too few parts left.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LostRange {
    pub file: InodeId,
    pub offset: u64,
    pub slice: SliceId,
}

#[derive(Default)]
pub(super) struct Demands {
    /// By file and offset.
    reads: BTreeMap<(InodeId, u64), Demand>,
    /// Each with the time at which it is forgotten.
    lost: BTreeMap<LostRange, Instant>,
    /// When a gateway last brought missing data.
    pub(super) filled_at: Instant,
}

struct Demand {
    since: Instant,
    until: Instant,
}

/// Whether the other regions may never send the file. They do not always notify a member of its removal.
/// A full member fetches all that it lacks, also of orphans. If it gets nothing, it may have no space.
fn is_uncertain(state: &State, file: InodeId, is_filling: bool) -> bool {
    let member = file.volume().and_then(|volume| state.volume_member(volume));
    let is_unfilled = file.volume().is_some_and(|volume| state.is_unfilled(volume));
    let may_never_arrive = if is_unfilled { !is_filling } else { state.namespace.is_orphan(file) };
    may_never_arrive
        || member.is_some_and(|member| matches!(member.phase, Phase::Leaving | Phase::Stopped { .. }))
}

impl Demands {
    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty() && self.lost.is_empty()
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.reads.retain(|_, demand| now < demand.until);
        self.lost.retain(|_, until| now < *until);
    }

    /// Returns false if the read would wait in vain.
    pub(super) fn add_read(&mut self, state: &State, file: InodeId, offset: u64, now: Instant) -> bool {
        let until = now + DEMAND_LIFETIME;
        let demand = self.reads.entry((file, offset)).or_insert(Demand { since: now, until });
        demand.until = until;
        let is_filling = now < self.filled_at + UNCERTAIN_WAIT_MAX;
        let may_succeed = now < demand.since + UNCERTAIN_WAIT_MAX || !is_uncertain(state, file, is_filling);
        if self.reads.len() > DEMANDS_MAX
            && let Some(oldest) =
                self.reads.iter().min_by_key(|(_, demand)| demand.until).map(|(key, _)| *key)
        {
            self.reads.remove(&oldest);
        }
        may_succeed
    }

    /// Replaces the earlier ranges. Maintenance finds those again if they are still lost.
    pub(super) fn add_lost(&mut self, ranges: &[LostRange], now: Instant) {
        self.lost = ranges.iter().take(DEMANDS_MAX).map(|range| (*range, now + DEMAND_LIFETIME)).collect();
    }

    /// The ranges that programs wait for come first.
    pub(super) fn missing(&self, state: &State) -> Vec<Missing> {
        let lost = BTreeSet::from_iter(self.lost.keys().map(|range| range.slice));
        let reads = self.reads.keys().flat_map(|(file, offset)| {
            let end = offset.saturating_add(AHEAD_BYTES);
            let missing = state.missing_at(*file, *offset, &lost);
            missing.into_iter().filter(move |missing| missing.range.offset < end)
        });
        let repairs = self.lost.keys().flat_map(|range| state.missing_at(range.file, range.offset, &lost));
        let mut listed = BTreeSet::new();
        reads.chain(repairs).filter(|missing| listed.insert((missing.source, missing.range))).collect()
    }
}

/// Approximates LRU: each round takes a sample of the files, and evicts from its older half.
#[derive(Default)]
pub(super) struct Eviction {
    pub(super) bytes_max: u64,
    read_at: BTreeMap<InodeId, Instant>,
    /// The file and the offset at which the next sample begins.
    cursor: Option<(InodeId, u64)>,
}

impl Eviction {
    pub(super) fn excess(&self, state: &State, volume: VolumeId) -> u64 {
        state.cached_bytes(volume).saturating_sub(self.bytes_max)
    }

    pub(super) fn on_read(&mut self, file: InodeId, now: Instant) {
        if self.read_at.len() >= READS_MAX {
            let mut times = Vec::from_iter(self.read_at.values().copied());
            let median = *times.select_nth_unstable(READS_MAX / 2).1;
            self.read_at.retain(|_, at| *at > median);
        }
        self.read_at.insert(file, now);
    }

    pub(super) fn next_files(
        &mut self,
        state: &State,
        volume: VolumeId,
        files_max: usize,
        now: Instant,
    ) -> Vec<InodeId> {
        let excess = self.excess(state, volume);
        if excess == 0 {
            return Vec::new();
        }
        let (first, offset) = self.cursor.unwrap_or((InodeId::unused_in(volume.slot()), 0));
        let mut extents =
            state.extents_from(first, offset).take_while(|(file, _)| file.volume() == Some(volume));
        let mut sample = BTreeMap::<InodeId, u64>::new();
        for (file, extent) in extents.by_ref().take(SAMPLE_EXTENTS) {
            let is_named = !state.namespace.is_orphan(file) && !state.is_hidden(file);
            if !state.is_remote(extent.slice) && file != volume.held_file() && is_named {
                *sample.entry(file).or_default() += u64::from(extent.length);
            }
        }
        self.cursor = extents.next().map(|(file, extent)| (file, extent.offset));
        self.choose(&sample, excess, files_max, now)
    }

    /// `sample` has the cached bytes of each file.
    fn choose(
        &mut self,
        sample: &BTreeMap<InodeId, u64>,
        mut excess: u64,
        files_max: usize,
        now: Instant,
    ) -> Vec<InodeId> {
        let mut files = Vec::from_iter(sample.keys().copied());
        files.sort_by_key(|file| self.read_at.get(file).copied());
        let mut chosen = Vec::new();
        for file in files.into_iter().take(files_max.min(sample.len().div_ceil(2))) {
            if excess == 0 || self.read_at.get(&file).is_some_and(|at| now < *at + KEPT_MIN) {
                break;
            }
            excess = excess.saturating_sub(sample[&file]);
            // A file with history stays, and must not be first again.
            self.on_read(file, now);
            chosen.push(file);
        }
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_go_in_the_order_of_their_reads_and_recent_ones_stay() {
        let [recent, old, unread] = [2, 3, 4].map(|raw| InodeId::from_raw(raw).unwrap());
        let now = Instant::ZERO + KEPT_MIN;
        let mut eviction = Eviction::default();
        eviction.on_read(old, Instant::ZERO);
        eviction.on_read(recent, now);
        let sample = BTreeMap::from([(recent, 10), (old, 10), (unread, 10)]);
        assert_eq!(eviction.choose(&sample, 10, 8, now), [unread]);
        assert_eq!(eviction.choose(&sample, 30, 8, now), [old]);
        assert!(eviction.choose(&sample, 30, 8, now).is_empty());
    }
}
