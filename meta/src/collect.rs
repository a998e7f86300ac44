//! What may be deleted, from the state and from when the leader first saw it. Both verdicts are for
//! good, so it does no harm to act on a state that is behind: what is condemned or forgotten never
//! comes back to life, and a number that a state does not know of yet says nothing.
//!
//! The parts of a slice stay for a while after its last extent is gone, so that a client that read the
//! file's map before can finish reading.

use crate::state::{Condemned, SliceState, State, Table};
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::plant;
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// How often, in one period of grace, the condemned slices are noted.
const NOTES: u32 = 4;

/// The condemned slices to be dealt with next, and what each server is asked to delete.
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

/// What was condemned at which time, as this leader saw it. A note is a copy of a table, which shares
/// its memory with the state.
#[derive(Default)]
pub struct Grace {
    notes: VecDeque<(Instant, Table<Condemned>)>,
    /// The last slice of the last round.
    after: Option<SliceId>,
}

impl Grace {
    /// Slices that have been condemned for `grace`, at most so many. Each round begins behind the last one
    /// and wraps around, so slices that cannot be deleted yet do not hold up the others.
    pub fn round(&mut self, state: &State, now: Instant, grace: Duration, slices_max: usize) -> Round {
        let grace = plant!("slice-deleted-under-a-reader", grace, Duration::ZERO);
        if self.notes.back().is_none_or(|(noted, _)| now >= *noted + grace / NOTES) {
            self.notes.push_back((now, state.condemned.clone()));
        }
        // Of those that are old enough the newest one holds the most.
        while self.notes.get(1).is_some_and(|(noted, _)| now >= *noted + grace) {
            self.notes.pop_front();
        }
        let Some((_, old)) = self.notes.front().filter(|(noted, _)| now >= *noted + grace) else {
            return Round::default();
        };
        let mut round = Round::default();
        let after = self.after;
        let behind = after.as_ref().map_or_else(|| old.iter(), |after| old.iter_from(after));
        let behind = behind.filter(|(slice, _)| Some(**slice) > after);
        let before = old.iter().take_while(|(slice, _)| Some(**slice) <= after);
        let left = behind.chain(before).filter(|(slice, _)| state.condemned.get(slice).is_some());
        for (slice, condemned) in left.take(slices_max) {
            round.slices.push(*slice);
            for (index, server) in (0..).zip(condemned.servers.iter()) {
                if let Some(server) = server {
                    round.parts.entry(server).or_default().push(PartId { slice: *slice, index });
                }
            }
        }
        self.after = round.slices.last().copied();
        round
    }
}

/// May a part of this slice be deleted wherever it is found? Those of condemned slices have their time
/// ([`Grace`]). A part of a live slice may not, even where the slice is not said to have one: it may
/// have just been made there, and [`crate::inventory`] asks more before it goes.
pub fn is_garbage(state: &State, slice: SliceId) -> bool {
    match state.slice_state(slice) {
        SliceState::Forgotten => true,
        SliceState::Pending(_) => plant!("pending-parts-deleted", false, true),
        SliceState::Unknown | SliceState::Live | SliceState::Inline | SliceState::Condemned => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repair::tests::Cluster;

    const GRACE: Duration = Duration::from_secs(10);

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    /// After how many seconds each of two slices is deleted, of which one is condemned 5 s after the other.
    fn deleted() -> [u64; 2] {
        let mut cluster = Cluster::new();
        let slices = [1, 2].map(|counter| cluster.slice(counter, "copies=2", &[1, 2]));
        let (mut grace, mut deleted) = (Grace::default(), [0, 0]);
        for second in 0..40 {
            for (slice, condemned) in slices.iter().zip([3, 8]) {
                if second == condemned {
                    cluster.condemn(*slice);
                }
            }
            let round = grace.round(&cluster.state, at(second), GRACE, 100);
            for slice in round.slices {
                assert!(cluster.state.condemned.remove(&slice).is_some(), "{slice} is deleted once");
                let number = slices.iter().position(|known| *known == slice).unwrap();
                deleted[number] = second;
            }
        }
        deleted
    }

    #[test]
    fn the_parts_of_a_condemned_slice_stay_for_a_while() {
        let deleted = deleted();
        assert!((13..=16).contains(&deleted[0]) && (18..=21).contains(&deleted[1]), "{deleted:?}");
    }

    #[test]
    fn a_slice_that_goes_under_its_readers_is_seen() {
        mooseng_core::plant::activate(Some("slice-deleted-under-a-reader"));
        let deleted = deleted();
        mooseng_core::plant::activate(None);
        assert_eq!(deleted, [3, 8]);
    }

    #[test]
    fn a_round_names_the_parts_of_each_server() {
        let mut cluster = Cluster::new();
        let slices = [(1, [1, 2]), (2, [2, 3]), (3, [1, 2])];
        let slices = slices.map(|(counter, parts)| cluster.slice(counter, "copies=2", &parts));
        slices.iter().for_each(|slice| cluster.condemn(*slice));
        let round = Grace::default().round(&cluster.state, at(1), Duration::ZERO, 2);
        assert_eq!(round.slices, slices[..2]);
        let part = |number: usize, index| PartId { slice: slices[number], index };
        let parts = [(1, vec![part(0, 0)]), (2, vec![part(0, 1), part(1, 0)]), (3, vec![part(1, 1)])];
        assert_eq!(round.parts, parts.map(|(server, parts)| (ServerId(server), parts)).into());
    }

    #[test]
    fn a_round_begins_behind_the_last_one_and_wraps_around() {
        let mut cluster = Cluster::new();
        let slices = [1, 2, 3, 4, 5].map(|counter| cluster.slice(counter, "copies=2", &[1, 2]));
        slices.iter().for_each(|slice| cluster.condemn(*slice));
        let mut grace = Grace::default();
        let mut round = |cluster: &Cluster, seconds| {
            let round = grace.round(&cluster.state, at(seconds), Duration::ZERO, 2);
            round.slices.iter().map(|slice| slice.counter()).collect::<Vec<u64>>()
        };
        let rounds = [1, 2, 3].map(|seconds| round(&cluster, seconds));
        assert_eq!(rounds, [[1, 2], [3, 4], [5, 1]]);
        slices[1..].iter().for_each(|slice| _ = cluster.state.condemned.remove(slice));
        assert_eq!(round(&cluster, 4), [1], "it is looked at once in a round");
    }

    #[test]
    fn a_server_that_cannot_delete_holds_up_only_its_own_slices() {
        let mut cluster = Cluster::new();
        let slices = [(1, [1, 2]), (2, [2, 3]), (3, [4, 5]), (4, [3, 1])];
        let slices = slices.map(|(counter, parts)| cluster.slice(counter, "copies=2", &parts));
        slices.iter().for_each(|slice| cluster.condemn(*slice));
        let (mut grace, mut rounds) = (Grace::default(), 0);
        while cluster.state.condemned.len() > 2 {
            rounds += 1;
            assert!(rounds < 5, "the slices at server 2 come first and hold up the others");
            let round = grace.round(&cluster.state, at(rounds), Duration::ZERO, 2);
            let deleted = round.deleted(&[ServerId(2)]);
            deleted.iter().for_each(|slice| _ = cluster.state.condemned.remove(slice));
        }
        let left: Vec<SliceId> = cluster.state.condemned().map(|(slice, _)| slice).collect();
        assert_eq!(left, slices[..2]);
    }
}
