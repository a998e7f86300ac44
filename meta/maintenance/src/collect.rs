//! Garbage collection: decides which parts may be deleted. Acting on a stale state is safe: a garbage or
//! forgotten slice never becomes live again, and a slice id that the state does not know yet is never
//! deleted.
//!
//! A slice's parts outlive its last extent by a grace period, so that a client that fetched the file's map
//! earlier can finish reading.

use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::time::Instant;
use mooseng_meta_state::{BySlot, Garbage, SliceState, State, StateTable};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Snapshots of the garbage table per grace period.
const SNAPSHOTS: u32 = 4;
/// Max slices that a round skips, because they were deleted after its snapshot.
const SKIPPED_MAX: usize = 16_384;

/// The next batch of garbage slices, and the parts that each server must delete.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Round {
    pub slices: Vec<SliceId>,
    pub parts: BTreeMap<ServerId, Vec<PartId>>,
}

impl Round {
    /// The slices that can be forgotten: all but those with parts at servers that failed to delete them.
    pub fn deleted(&self, failed: &[ServerId]) -> Vec<SliceId> {
        let kept = failed.iter().filter_map(|server| self.parts.get(server)).flatten();
        let kept: BTreeSet<SliceId> = kept.map(|part| part.slice).collect();
        self.slices.iter().copied().filter(|slice| !kept.contains(slice)).collect()
    }
}

/// Tracks since when slices are garbage, using snapshots of the garbage table. They share memory with the
/// state.
#[derive(Default)]
pub struct GarbageCollector {
    snapshots: VecDeque<(Instant, BySlot<StateTable<Garbage>>)>,
    /// The last slice of the last round.
    after: Option<SliceId>,
}

impl GarbageCollector {
    /// Returns up to `slices_max` slices that have been garbage for `grace`. Each round resumes after the
    /// last one and wraps around, so slices that cannot be deleted yet do not block the others.
    pub fn round(&mut self, state: &State, now: Instant, grace: Duration, slices_max: usize) -> Round {
        if self.snapshots.back().is_none_or(|(time, _)| now >= *time + grace / SNAPSHOTS) {
            self.snapshots.push_back((now, state.data.garbage_table().clone()));
        }
        // Use the newest snapshot that is old enough: it has the most garbage.
        while self.snapshots.get(1).is_some_and(|(time, _)| now >= *time + grace) {
            self.snapshots.pop_front();
        }
        let Some((_, old)) = self.snapshots.front().filter(|(time, _)| now >= *time + grace) else {
            return Round::default();
        };
        let mut round = Round::default();
        let after = self.after;
        let rest = after.as_ref().map_or_else(|| old.iter(), |after| old.iter_from(after));
        let rest = rest.filter(|(slice, _)| Some(**slice) > after);
        let before = old.iter().take_while(|(slice, _)| Some(**slice) <= after);
        let mut skipped = 0;
        for (slice, garbage) in rest.chain(before) {
            if round.slices.len() == slices_max {
                break;
            }
            if state.data.garbage_table().get(slice).is_none() {
                skipped += 1;
                if skipped < SKIPPED_MAX {
                    continue;
                }
                self.after = Some(*slice);
                return round;
            }
            round.slices.push(*slice);
            for (index, server) in (0..).zip(garbage.servers.iter()) {
                if let Some(server) = server {
                    round.parts.entry(server).or_default().push(PartId { slice: *slice, index });
                }
            }
        }
        self.after = round.slices.last().copied();
        round
    }
}

/// May a part of this slice be deleted at once, on any server? Garbage slices first get a grace period
/// ([`GarbageCollector`]). A part of a live slice never qualifies, even on an unassigned server: it may just
/// have been rebuilt there, so [`crate::inventory`] checks more before deleting it.
pub fn is_deletable(state: &State, slice: SliceId) -> bool {
    state.layout.owns_slot(slice.slot()) && matches!(state.slice_state(slice), SliceState::Forgotten)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repair::tests::Cluster;
    use mooseng_meta_state::fixtures::at_second;

    const GRACE: Duration = Duration::from_secs(10);

    /// The second in which each of two slices is deleted. They become garbage 5 s apart.
    fn deleted() -> [u64; 2] {
        let mut cluster = Cluster::new();
        let slices = [1, 2].map(|counter| cluster.slice(counter, "copies=2", &[1, 2]));
        let (mut collector, mut deleted) = (GarbageCollector::default(), [0, 0]);
        for second in 0..40 {
            for (slice, released_at) in slices.iter().zip([3, 8]) {
                if second == released_at {
                    cluster.mark_garbage(*slice);
                }
            }
            let round = collector.round(&cluster.state, at_second(second), GRACE, 100);
            for slice in round.slices {
                assert!(cluster.state.data.forget_garbage(&slice), "{slice} is deleted once");
                let number = slices.iter().position(|known| *known == slice).unwrap();
                deleted[number] = second;
            }
        }
        deleted
    }

    #[test]
    fn garbage_parts_are_kept_for_the_grace_period() {
        let deleted = deleted();
        assert!((13..=16).contains(&deleted[0]) && (18..=21).contains(&deleted[1]), "{deleted:?}");
    }

    /// Garbage slices, numbered from 1, with a copy on each of these servers.
    fn garbage<const N: usize>(servers: [[u64; 2]; N]) -> (Cluster, [SliceId; N]) {
        let mut cluster = Cluster::new();
        let slices = std::array::from_fn(|at| cluster.slice(at as u64 + 1, "copies=2", &servers[at]));
        slices.iter().for_each(|slice| cluster.mark_garbage(*slice));
        (cluster, slices)
    }

    #[test]
    fn round_groups_parts_by_server() {
        let (cluster, slices) = garbage([[1, 2], [2, 3], [1, 2]]);
        let round = GarbageCollector::default().round(&cluster.state, at_second(1), Duration::ZERO, 2);
        assert_eq!(round.slices, slices[..2]);
        let part = |number: usize, index| PartId { slice: slices[number], index };
        let parts = [(1, vec![part(0, 0)]), (2, vec![part(0, 1), part(1, 0)]), (3, vec![part(1, 1)])];
        assert_eq!(round.parts, parts.map(|(server, parts)| (ServerId(server), parts)).into());
    }

    #[test]
    fn round_resumes_after_the_last_one_and_wraps_around() {
        let (mut cluster, slices) = garbage([[1, 2]; 5]);
        let mut collector = GarbageCollector::default();
        let mut round = |cluster: &Cluster, seconds| {
            let round = collector.round(&cluster.state, at_second(seconds), Duration::ZERO, 2);
            round.slices.iter().map(|slice| slice.counter()).collect::<Vec<u64>>()
        };
        let rounds = [1, 2, 3].map(|seconds| round(&cluster, seconds));
        assert_eq!(rounds, [[1, 2], [3, 4], [5, 1]]);
        slices[1..].iter().for_each(|slice| _ = cluster.state.data.forget_garbage(slice));
        assert_eq!(round(&cluster, 4), [1], "a slice appears once per round");
    }

    #[test]
    fn a_server_that_cannot_delete_holds_up_only_its_own_slices() {
        let (mut cluster, slices) = garbage([[1, 2], [2, 3], [4, 5], [3, 1]]);
        let (mut collector, mut rounds) = (GarbageCollector::default(), 0);
        while cluster.state.data.garbage_table().len() > 2 {
            rounds += 1;
            assert!(rounds < 5, "the slices at server 2 come first and hold up the others");
            let round = collector.round(&cluster.state, at_second(rounds), Duration::ZERO, 2);
            let deleted = round.deleted(&[ServerId(2)]);
            deleted.iter().for_each(|slice| _ = cluster.state.data.forget_garbage(slice));
        }
        let left: Vec<SliceId> = cluster.state.data.garbage().map(|(slice, _)| slice).collect();
        assert_eq!(left, slices[..2]);
    }
}
