//! The timing of a strong volume's elections. Pure. The rules that make them safe are in each member's log.

use crate::members::{Observations, acts_as_home};
use mooseng_core::id::RegionId;
use mooseng_core::time::Instant;
use mooseng_volume::{Epoch, MemberId, MemberStatus, Phase, Position};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Default)]
pub(crate) struct Election {
    /// The promised epoch and the named successor. A change of either restarts the timeout.
    term: Option<(Epoch, Option<RegionId>)>,
    /// When the volume last had a home that needed no election.
    calm_at: Instant,
}

impl Election {
    fn silence(&mut self, now: Instant, status: &MemberStatus, heard: &Observations) -> Duration {
        let own = &status.progress;
        let term = (own.promised, status.successor);
        if self.term.replace(term) != Some(term) {
            self.calm_at = now;
        }
        // A voter that has promised more in a failed election refuses the home's changes. So the home runs again.
        let is_outbid = heard.values().any(|seen| {
            seen.is_live(now)
                && status.members.contains_key(&seen.progress.member)
                && seen.progress.promised > own.promised
        });
        if is_working_home(status) && !is_outbid {
            self.calm_at = now;
        }
        for (region, seen) in heard {
            let epoch = seen.progress.promised;
            let has_handed_over = status.successor.is_some() && epoch == own.position.epoch;
            if acts_as_home(*region, &seen.progress) && epoch >= own.promised && !has_handed_over {
                self.calm_at = self.calm_at.max(seen.vouched_at.unwrap_or_default());
            }
        }
        now.since(self.calm_at)
    }

    /// How long this member waits before it asks for votes. `None` if it is no candidate.
    pub(crate) fn wait(
        &mut self,
        now: Instant,
        status: &MemberStatus,
        heard: &Observations,
    ) -> Option<Duration> {
        let silence = self.silence(now, status, heard);
        let own = &status.progress;
        let voters = voters(status);
        if own.phase != Phase::Active || own.lacks_data || !voters.contains_key(&own.member) {
            return None;
        }
        if status.successor == Some(status.region) && own.promised == own.position.epoch {
            return Some(Duration::ZERO);
        }
        // Candidates start one after the other, so that they rarely split the votes.
        let earlier =
            voters.values().filter(|region| **region < status.region && **region != own.position.epoch.home);
        let timeout = failover_after(status);
        Some((timeout + timeout / 3 * earlier.count() as u32).saturating_sub(silence))
    }

    /// A member that hears its home does not help another one to depose it.
    pub(crate) fn allows_pre_vote(
        &mut self,
        now: Instant,
        status: &MemberStatus,
        heard: &Observations,
        candidate: RegionId,
    ) -> bool {
        let silence = self.silence(now, status, heard);
        candidate == status.progress.promised.home
            || status.successor == Some(candidate)
            || (!is_working_home(status) && silence >= failover_after(status) / 2)
    }
}

pub(crate) fn is_working_home(status: &MemberStatus) -> bool {
    status.is_home && acts_as_home(status.region, &status.progress) && status.successor.is_none()
}

/// Whether a voter that has forgotten its votes can rule out a later home. `others` are the further voters that reply.
pub(crate) fn is_confirmed_home(home: &MemberStatus, others: &[MemberStatus]) -> bool {
    let count = voters(home).len();
    let confirming = || others.iter().filter(|other| other.progress.promised <= home.progress.promised);
    // A voter that takes no part may be restored, too. It counts only if no voter is left that could know more.
    let remembering = 1 + confirming().filter(|other| other.progress.phase.takes_part()).count();
    2 * remembering > count || confirming().count() + 2 == count
}

pub(crate) fn failover_after(status: &MemberStatus) -> Duration {
    Duration::from_millis(status.settings.failover_after_ms)
}

pub(crate) fn voters(status: &MemberStatus) -> BTreeMap<MemberId, RegionId> {
    let voters = status.members.iter().filter(|(_, peer)| !peer.is_cache);
    voters.map(|(member, peer)| (*member, peer.region)).collect()
}

pub(crate) fn next_epoch(status: &MemberStatus, heard: &Observations) -> Epoch {
    let promised = heard.values().map(|seen| seen.progress.promised.number);
    let highest = promised.fold(status.progress.promised.number, u64::max);
    Epoch { number: highest.saturating_add(1), home: status.region }
}

/// The position for pre-votes and the own vote. A home has all changes of its epoch, also those after `status`.
pub(crate) fn claimed_position(status: &MemberStatus) -> Position {
    let position = status.progress.position;
    if is_working_home(status) { Position { number: u64::MAX, ..position } } else { position }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::tests::{at, heard, member, region, status};
    use mooseng_volume::Mode;

    #[test]
    fn candidates_start_in_turn_after_the_home_falls_silent() {
        let [home, second, third] = [0, 1, 2].map(|number| status(Mode::Strong, number));
        let last = heard(at(1_000), &[&home]);
        for (own, millis) in [(second, 300), (third, 433)] {
            let mut election = Election::default();
            election.wait(at(0), &own, &Observations::new());
            assert_eq!(election.wait(at(1_100), &own, &last).unwrap().as_millis(), millis);
            assert!(!election.allows_pre_vote(at(1_100), &own, &last, region(3)));
            assert!(election.allows_pre_vote(at(1_300), &own, &last, region(3)));
        }
    }

    #[test]
    fn the_home_runs_again_after_a_failed_election() {
        let [home, mut voter] = [0, 1].map(|number| status(Mode::Strong, number));
        let mut election = Election::default();
        let mut is_due = |millis, voter: &MemberStatus| {
            election.wait(at(millis), &home, &heard(at(millis), &[voter])) == Some(Duration::ZERO)
        };
        assert!(!is_due(0, &voter) && !is_due(1_000, &voter));
        voter.progress.promised = Epoch { number: 5, home: region(1) };
        assert!(!is_due(1_100, &voter) && is_due(1_400, &voter));
        assert_eq!(next_epoch(&home, &heard(at(0), &[&voter])).number, 6);
    }

    #[test]
    fn a_restored_voter_needs_a_majority_without_itself_or_all_others() {
        let is_confirmed = |count: u8, others: &[&MemberStatus]| {
            let mut home = status(Mode::Strong, 0);
            let peer = home.members[&member(0)].clone();
            home.members = (0..count).map(|number| (member(number), peer.clone())).collect();
            is_confirmed_home(&home, &Vec::from_iter(others.iter().copied().cloned()))
        };
        let [active, mut restored, mut later] = [1, 2, 3].map(|number| status(Mode::Strong, number));
        restored.progress.phase = Phase::Restored;
        later.progress.promised.number = 2;
        assert!(is_confirmed(2, &[]));
        assert!(is_confirmed(3, &[&active]) && is_confirmed(3, &[&restored]));
        assert!(!is_confirmed(3, &[]) && !is_confirmed(3, &[&later]));
        assert!(!is_confirmed(4, &[&active]), "a deposed home may have added the fourth voter");
        assert!(is_confirmed(5, &[&active, &active]) && !is_confirmed(5, &[&active, &restored]));
    }

    #[test]
    fn a_successor_runs_at_once_unless_it_resyncs() {
        let mut own = MemberStatus { successor: Some(region(2)), ..status(Mode::Strong, 2) };
        assert_eq!(Election::default().wait(at(0), &own, &Observations::new()), Some(Duration::ZERO));
        own.progress.phase = Phase::Filling;
        assert_eq!(Election::default().wait(at(0), &own, &Observations::new()), None);
    }
}
