//! Compares a member with the federation and its peers, and plans its next step. Pure.

use crate::election::{is_working_home, next_epoch};
use crate::members::{Observations, is_established, other_regions};
use mooseng_core::id::RegionId;
use mooseng_core::level::Level;
use mooseng_core::time::Instant;
use mooseng_volume::{Epoch, MemberId, MemberStatus, Mode, Phase};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The home drops the locks of a region that is silent for this long.
const LOCKS_KEPT_FOR: Duration = Duration::from_secs(60);

const REMOVED: &str = "this region was removed from the volume";
pub(crate) const ROLLED_BACK: &str = "another region has changes of this one that are missing here";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    Follow(Epoch),
    TakeOver(Epoch),
    Stop(&'static str),
    Remove(MemberId),
    DropLocks(RegionId),
    RaiseLevel(Level),
}

#[derive(Default)]
pub(crate) struct Surroundings {
    pub(crate) heard: Observations,
    pub(crate) removed: BTreeSet<RegionId>,
    /// The newest format of changes that each region knows.
    pub(crate) levels: BTreeMap<RegionId, u8>,
}

#[derive(Default)]
pub(crate) struct Manager {
    /// When each silent region loses its locks. `Instant::MAX` once it has.
    locks_end: BTreeMap<RegionId, Instant>,
}

impl Manager {
    /// A step holds only if `status` was read after `around`.
    pub(crate) fn plan(
        &mut self,
        now: Instant,
        status: &MemberStatus,
        around: &Surroundings,
    ) -> Option<Step> {
        let own = &status.progress;
        let has_home = status.mode != Mode::Convergent;
        let others = other_regions(status);
        let is_silent = |region: &RegionId| {
            is_working_home(status) && !around.heard.get(region).is_some_and(|seen| seen.is_live(now))
        };
        self.locks_end.retain(|region, _| is_silent(region));
        for region in others.iter().copied().filter(is_silent) {
            self.locks_end.entry(region).or_insert(now + LOCKS_KEPT_FOR);
        }
        let latest = around.heard.values().map(|seen| seen.progress.position.epoch).max().unwrap_or_default();
        // The winner of an election may have a lower region number than this member's candidate.
        let has_lost = latest.number == own.promised.number
            && latest != own.promised
            && own.position.epoch.number < latest.number;
        if has_home && (latest > own.promised || has_lost) && latest.home != status.region {
            return Some(Step::Follow(latest));
        }
        if own.phase != Phase::Active {
            return None;
        }
        if !status.members.contains_key(&own.member) {
            return Some(Step::Stop(REMOVED));
        }
        if is_rolled_back(status, &around.heard) {
            return Some(Step::Stop(ROLLED_BACK));
        }
        if status.mode == Mode::Home && status.successor == Some(status.region) && is_established(own) {
            return Some(Step::TakeOver(next_epoch(status, &around.heard)));
        }
        let removal = status.members.iter().find(|(_, peer)| around.removed.contains(&peer.region));
        let removal = removal.map(|(member, _)| Step::Remove(*member));
        if has_home && !is_working_home(status) {
            // The home may still trust that region, so this member asks it.
            let reaches_home = around.heard.get(&own.promised.home).is_some_and(|seen| seen.is_live(now));
            return if reaches_home { removal } else { None };
        }
        if let Some((region, _)) = self.locks_end.iter().find(|(_, end)| now >= **end) {
            return Some(Step::DropLocks(*region));
        }
        if removal.is_some() {
            return removal;
        }
        let levels = others.iter().map(|region| around.levels.get(region).copied().unwrap_or(0));
        let level = Level::new(levels.fold(status.group_level.get(), u8::min).into())?;
        (level > status.settings.level).then_some(Step::RaiseLevel(level))
    }

    pub(crate) fn on_done(&mut self, step: Step) {
        if let Step::DropLocks(region) = step {
            self.locks_end.insert(region, Instant::MAX);
        }
    }
}

/// Whether a peer has more of this member's own changes than the member itself.
fn is_rolled_back(status: &MemberStatus, heard: &Observations) -> bool {
    let own = &status.progress;
    heard.values().map(|seen| &*seen.progress).filter(|peer| status.members.contains_key(&peer.member)).any(
        |peer| match status.mode {
            Mode::Convergent => peer.vector.get(own.member) > own.vector.get(own.member),
            Mode::Home | Mode::Strong => {
                let epoch = peer.position.epoch;
                epoch.home == status.region && epoch >= own.promised && peer.position > own.position
            }
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::tests::{at, heard, member, region, status, vector};

    fn hearing(millis: u64, peer: &MemberStatus) -> Surroundings {
        Surroundings { heard: heard(at(millis), &[peer]), ..Surroundings::default() }
    }

    #[test]
    fn a_silent_region_loses_its_locks_once() {
        let [home, peer] = [0, 1].map(|number| status(Mode::Home, number));
        let mut manager = Manager::default();
        for (millis, step) in
            [(0, None), (59_000, None), (60_000, Some(Step::DropLocks(region(2)))), (200_000, None)]
        {
            assert_eq!(manager.plan(at(millis), &home, &hearing(millis, &peer)), step);
            step.into_iter().for_each(|step| manager.on_done(step));
        }
    }

    #[test]
    fn a_follower_removes_a_member_only_through_a_live_home() {
        let around = Surroundings { removed: [region(2)].into(), ..Surroundings::default() };
        let plan = |mode, own| Manager::default().plan(at(0), &status(mode, own), &around);
        let remove = Some(Step::Remove(member(2)));
        let plans = [plan(Mode::Convergent, 1), plan(Mode::Home, 0), plan(Mode::Home, 1)];
        assert_eq!(plans, [remove, remove, None]);
        let around = Surroundings { removed: around.removed.clone(), ..hearing(0, &status(Mode::Home, 0)) };
        assert_eq!(Manager::default().plan(at(0), &status(Mode::Home, 1), &around), remove);
    }

    #[test]
    fn a_member_follows_a_home_and_no_candidate() {
        let [own, mut peer] = [0, 1].map(|number| status(Mode::Strong, number));
        let epoch = Epoch { number: 2, home: region(1) };
        peer.progress.promised = epoch;
        assert_eq!(Manager::default().plan(at(0), &own, &hearing(0, &peer)), None);
        peer.progress.position.epoch = epoch;
        assert_eq!(Manager::default().plan(at(0), &own, &hearing(0, &peer)), Some(Step::Follow(epoch)));
    }

    #[test]
    fn a_member_that_has_lost_its_own_changes_stops() {
        let [own, mut peer] = [0, 1].map(|number| status(Mode::Convergent, number));
        peer.progress.vector = vector(0, 1);
        assert_eq!(Manager::default().plan(at(0), &own, &hearing(0, &peer)), Some(Step::Stop(ROLLED_BACK)));
    }
}
