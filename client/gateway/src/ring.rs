//! Decides from which regions a member pulls, and which acknowledgements it logs. Pure.

use crate::members::{Observations, acts_as_home, is_cache, is_established, other_regions};
use mooseng_core::id::RegionId;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_volume::{Epoch, MemberId, MemberStatus, Mode, Progress, Vector};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A member pulls from a peer that has had changes for this long which its sources lack.
const BYPASS_AFTER: Duration = Duration::from_secs(1);
const BYPASS_FOR: Duration = Duration::from_secs(10);
/// After a failed pull, the member does not rely on that source for this long.
const FAILED_FOR: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Ring {
    /// What a peer has had since when, beyond the sources.
    ahead: BTreeMap<RegionId, (Instant, Vector)>,
    bypass_until: BTreeMap<RegionId, Instant>,
    failed_until: BTreeMap<RegionId, Instant>,
}

impl Ring {
    pub(crate) fn on_failure(&mut self, now: Instant, source: RegionId) {
        self.failed_until.insert(source, now + FAILED_FOR);
    }

    pub(crate) fn sources(
        &mut self,
        now: Instant,
        status: &MemberStatus,
        heard: &Observations,
    ) -> BTreeSet<RegionId> {
        self.failed_until.retain(|_, until| now < *until);
        self.bypass_until.retain(|_, until| now < *until);
        let live = heard.iter().filter(|(_, seen)| seen.is_live(now) && seen.progress.phase.takes_part());
        let mut live: BTreeMap<RegionId, &Progress> =
            live.map(|(region, seen)| (*region, &*seen.progress)).collect();
        live.retain(|region, _| !self.failed_until.contains_key(region));
        if status.mode != Mode::Convergent {
            return sources_with_home(status, &live);
        }
        let mut predecessors = other_regions(status);
        predecessors.sort_by_key(|region| status.region.get().wrapping_sub(region.get()));
        if plant!("predecessor-only", false, true) {
            return predecessors.into_iter().take(1).collect();
        }
        // The ring closes over members that cannot supply everything. They stay sources, and may refuse this member.
        let mut sources = BTreeSet::new();
        for region in predecessors {
            sources.insert(region);
            let is_known = live.get(&region).is_some_and(|peer| status.members.contains_key(&peer.member));
            if is_known && !is_cache(status, region) {
                break;
            }
        }
        let mut supplied = status.progress.vector.clone();
        for progress in sources.iter().chain(self.bypass_until.keys()).filter_map(|region| live.get(region)) {
            supplied.join(&progress.vector);
        }
        self.find_bypass(now, &supplied, &live);
        sources.extend(self.bypass_until.keys());
        sources
    }

    /// Adds one bypass at a time, because it may supply what the other peers have.
    fn find_bypass(&mut self, now: Instant, supplied: &Vector, live: &BTreeMap<RegionId, &Progress>) {
        self.ahead.retain(|region, (_, vector)| live.contains_key(region) && !supplied.covers(vector));
        for (region, progress) in live.iter().filter(|(_, progress)| !supplied.covers(&progress.vector)) {
            self.ahead.entry(*region).or_insert_with(|| (now, progress.vector.clone()));
        }
        if let Some((region, _)) = self.ahead.iter().find(|(_, (since, _))| now.since(*since) >= BYPASS_AFTER)
        {
            self.bypass_until.insert(*region, now + BYPASS_FOR);
        }
    }
}

/// The home, and while that is away also the member that has most of its changes.
fn sources_with_home(status: &MemberStatus, live: &BTreeMap<RegionId, &Progress>) -> BTreeSet<RegionId> {
    let own = &status.progress;
    let home = own.promised.home;
    if home == status.region {
        return BTreeSet::new();
    }
    let mut sources = BTreeSet::from([home]);
    if !live.get(&home).is_some_and(|progress| acts_as_home(home, progress)) {
        let ahead = live.iter().filter(|(_, progress)| can_relay(own, progress));
        let best = ahead.max_by_key(|(region, progress)| (!is_cache(status, **region), progress.position));
        sources.extend(best.map(|(region, _)| *region));
    }
    sources
}

/// Whether the peer has further changes of the home that this member follows.
pub(crate) fn can_relay(own: &Progress, peer: &Progress) -> bool {
    is_established(peer) && peer.promised == own.promised && peer.position > own.position
}

/// Keeps each acknowledgement until the member has merged all that it names.
#[derive(Default)]
pub(crate) struct Acknowledgements {
    epoch: Epoch,
    /// The oldest one stays. Under steady load, the newest is always ahead.
    waiting: BTreeMap<MemberId, Vector>,
}

impl Acknowledgements {
    /// Returns those that count now, and are not logged. `is_stuck`: the member fails to fetch the data that it lacks.
    pub(crate) fn due(
        &mut self,
        status: &MemberStatus,
        heard: &Observations,
        is_stuck: bool,
    ) -> BTreeMap<MemberId, Vector> {
        let own = &status.progress;
        // The numbers of another epoch may name other changes.
        if std::mem::replace(&mut self.epoch, own.position.epoch) != own.position.epoch {
            self.waiting.clear();
        }
        let mut offered = Vec::from_iter(std::mem::take(&mut self.waiting));
        for (region, seen) in heard {
            let peer = &*seen.progress;
            let is_member = status.members.get(&peer.member).is_some_and(|member| member.region == *region);
            // A member that has promised a later epoch may have got its last changes after its vote.
            let is_of_epoch = peer.position.epoch == self.epoch && is_established(peer);
            // History stays for a member that lacks data. But two full regions must not wait for each other's space.
            let are_both_full =
                own.lacks_data && is_stuck && !is_cache(status, status.region) && !is_cache(status, *region);
            let counts = !peer.lacks_data || are_both_full;
            if is_member && peer.phase.takes_part() && counts && is_of_epoch && !has_forked(own, peer) {
                offered.push((peer.member, peer.vector.clone()));
                offered.extend(peer.acknowledged.clone());
            }
        }
        let mut due = BTreeMap::<MemberId, Vector>::new();
        for (member, vector) in offered {
            let known = due.get(&member).or(own.acknowledged.get(&member));
            let is_new = known.is_none_or(|known| vector.covers(known) && vector != *known);
            if !is_new || member == own.member || !status.members.contains_key(&member) {
                continue;
            }
            if own.vector.covers(&vector) {
                due.insert(member, vector);
            } else {
                self.waiting.entry(member).or_insert(vector);
            }
        }
        due
    }
}

/// Whether the two have different changes under one number.
pub(crate) fn has_forked(own: &Progress, peer: &Progress) -> bool {
    own.vector.latest().any(|last| {
        peer.vector.get(last.member) == last.number
            && peer.hashes.get(&last.member) != own.hashes.get(&last.member)
    })
}

/// Whether a peer with this vector has merged the change that added this member. Otherwise its refusal means nothing.
pub(crate) fn has_known(own: &Progress, peer: &Vector) -> bool {
    peer.get(own.member) > 0 || own.vector.latest().all(|last| last.member == own.member || peer.has(last))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::tests::{at, heard, member, region, status, vector};

    fn sources(ring: &mut Ring, millis: u64, own: &MemberStatus, peers: &[&MemberStatus]) -> Vec<u8> {
        ring.sources(at(millis), own, &heard(at(millis), peers)).into_iter().map(RegionId::get).collect()
    }

    #[test]
    fn the_ring_closes_over_a_silent_or_failing_member() {
        let [first, second, third] = [0, 1, 2].map(|number| status(Mode::Convergent, number));
        let ring = &mut Ring::default();
        assert_eq!(sources(ring, 0, &second, &[&first, &third]), [0]);
        assert_eq!(sources(ring, 0, &first, &[&second, &third]), [2]);
        assert_eq!(sources(ring, 0, &first, &[&second]), [1, 2]);
        ring.on_failure(at(0), region(2));
        assert_eq!(sources(ring, 0, &first, &[&second, &third]), [1, 2]);
    }

    #[test]
    fn a_bypass_fetches_what_the_predecessor_lacks() {
        let [first, mut second, mut third] = [0, 1, 2].map(|number| status(Mode::Convergent, number));
        let ring = &mut Ring::default();
        second.progress.vector = vector(1, 1);
        assert_eq!(sources(ring, 0, &first, &[&second, &third]), [2]);
        assert_eq!(sources(ring, 1_000, &first, &[&second, &third]), [1, 2]);
        third.progress.vector = vector(1, 1);
        assert_eq!(sources(ring, 11_000, &first, &[&second, &third]), [2]);
    }

    #[test]
    fn a_new_member_supplies_the_change_that_added_it() {
        let [own, mut new] = [0, 3].map(|number| status(Mode::Convergent, number));
        let ring = &mut Ring::default();
        new.progress.vector = vector(1, 1);
        assert_eq!(sources(ring, 0, &own, &[&new]), [1, 2]);
        assert_eq!(sources(ring, 1_000, &own, &[&new]), [1, 2, 3]);
    }

    #[test]
    fn only_a_follower_of_the_same_home_stands_in_for_it() {
        let [home, own, mut other] = [0, 1, 2].map(|number| status(Mode::Strong, number));
        let ring = &mut Ring::default();
        other.progress.position.number = 1;
        assert_eq!(sources(ring, 0, &own, &[&home, &other]), [0]);
        assert_eq!(sources(ring, 0, &own, &[&other]), [0, 2]);
        other.progress.promised.number = 2;
        assert_eq!(sources(ring, 0, &own, &[&other]), [0]);
    }

    #[test]
    fn a_voter_acknowledges_nothing_to_a_home_that_it_has_deposed() {
        let [mut home, mut voter] = [0, 1].map(|number| status(Mode::Strong, number));
        home.progress.vector = vector(0, 5);
        voter.progress.vector = vector(0, 5);
        let mut acknowledgements = Acknowledgements::default();
        assert_eq!(acknowledgements.due(&home, &heard(at(0), &[&voter]), false).len(), 1);
        voter.progress.promised.number = 2;
        assert!(acknowledgements.due(&home, &heard(at(0), &[&voter]), false).is_empty());
    }

    #[test]
    fn a_member_that_lacks_data_acknowledges_only_to_another_such_full_member() {
        let [mut own, mut peer] = [0, 1].map(|number| status(Mode::Convergent, number));
        peer.progress.lacks_data = true;
        let count = |own: &MemberStatus, is_stuck| {
            Acknowledgements::default().due(own, &heard(at(0), &[&peer]), is_stuck).len()
        };
        assert_eq!(count(&own, true), 0);
        own.progress.lacks_data = true;
        assert_eq!([false, true].map(|is_stuck| count(&own, is_stuck)), [0, 1]);
        own.members.get_mut(&member(1)).unwrap().is_cache = true;
        assert_eq!(count(&own, true), 0);
    }

    #[test]
    fn a_peer_that_is_always_ahead_still_acknowledges() {
        let [mut own, mut peer] = [0, 1].map(|number| status(Mode::Convergent, number));
        let mut acknowledgements = Acknowledgements::default();
        peer.progress.vector = vector(1, 5);
        assert!(acknowledgements.due(&own, &heard(at(0), &[&peer]), false).is_empty());
        own.progress.vector = vector(1, 6);
        peer.progress.vector = vector(1, 9);
        own.progress.acknowledged = acknowledgements.due(&own, &heard(at(0), &[&peer]), false);
        assert_eq!(own.progress.acknowledged, BTreeMap::from([(member(1), vector(1, 5))]));
        assert!(acknowledgements.due(&own, &heard(at(0), &[&peer]), false).is_empty());
    }
}
