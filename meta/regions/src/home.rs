//! The durable rules of a volume with a home: epochs, votes, takeovers, and which changes are safe.
//!
//! They are those of Raft, with full members as voters. Gateways run the timers and carry the messages.

use crate::log::COUNT_MAX;
use crate::{Member, Result, check, refuse_unless, require};
use mooseng_core::id::RegionId;
use mooseng_core::time::WallTime;
use mooseng_core::{fields, plant};
use mooseng_volume::{
    Ballot, Change, Control, Effect, Epoch, MemberId, Mode, Peer, Phase, Position, Progress, Records,
    RecordsMut, VolumeError,
};
use std::collections::{BTreeMap, BTreeSet};

/// The epoch of a member's last change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Term {
    /// The number of its `Takeover`. The first epoch has none.
    pub(crate) first: u64,
    /// The number of the last change of voters.
    pub(crate) voters_changed: u64,
    /// The voter that this change has added, unless it has replaced another.
    pub(crate) added_voter: Option<MemberId>,
    pub(crate) successor: Option<RegionId>,
    /// This region was its home, and has resynced since.
    pub(crate) is_ended: bool,
}

fields!(struct Term { first, voters_changed, added_voter, successor, is_ended });

impl Member {
    pub(crate) fn is_home(&self) -> bool {
        let epoch = self.position.epoch;
        let is_own = epoch.home == self.region && epoch == self.promised && !self.term.is_ended;
        self.mode != Mode::Convergent && self.phase.takes_part() && is_own
    }

    /// A member whose candidate has lost follows the winner, also if that has a lower region number.
    pub(crate) fn may_follow(&self, epoch: Epoch) -> bool {
        let has_only_voted = self.promised == self.voted && self.position.epoch.number < self.promised.number;
        epoch >= self.promised || (has_only_voted && epoch.number == self.promised.number)
    }

    pub(crate) fn follow(&mut self, epoch: Epoch) -> Result<()> {
        require(
            self.mode != Mode::Convergent && epoch.number < COUNT_MAX && self.may_follow(epoch),
            VolumeError::NotHome,
        )?;
        self.promised = epoch;
        Ok(())
    }

    pub(crate) fn check_epoch(&self, change: &Change) -> Result<()> {
        let is_in_order = if change.effects.contains(&Effect::Control(Control::Takeover)) {
            change.epoch > self.position.epoch && change.epoch.number <= self.promised.number
        } else {
            change.epoch == self.position.epoch && self.term.successor.is_none()
        };
        check(is_in_order, "the epoch of a change")
    }

    pub(crate) fn advance_position(&mut self, change: &Change) {
        if change.epoch != self.position.epoch {
            self.term = Term { first: change.id.number, ..Term::default() };
            if self.may_follow(change.epoch) {
                self.promised = change.epoch;
            }
        }
        self.position = Position { epoch: change.epoch, number: change.id.number };
        self.last_position = Some(self.position);
    }

    /// During a resync, a member still answers for the changes that it has acknowledged.
    pub(crate) fn voting_position(&self) -> Option<Position> {
        match self.phase {
            Phase::Active | Phase::Leaving => Some(self.position),
            Phase::Restored | Phase::Dropped => None,
            _ => plant!("resync-forgets-position", self.last_position, Some(Position::default())),
        }
    }

    pub(crate) fn vote(&mut self, ballot: &Ballot) -> Result<()> {
        let epoch = ballot.epoch;
        refuse_unless(self.mode == Mode::Strong && !self.is_cache(), "this member has no vote")?;
        let own = self
            .voting_position()
            .ok_or_else(|| VolumeError::Refused("this member has no vote".to_owned()))?;
        refuse_unless(
            epoch.home != self.region || self.phase == Phase::Active,
            "this member is no candidate",
        )?;
        let is_repeated =
            plant!("vote-twice", epoch == self.voted, true) && epoch.number == self.promised.number;
        let is_new = epoch.number > self.promised.number && epoch.number < COUNT_MAX;
        refuse_unless(is_new || is_repeated, "this member has voted in that epoch or a later one")?;
        let is_fit =
            plant!("vote-compares-only-length", ballot.position >= own, ballot.position.number >= own.number);
        refuse_unless(plant!("vote-ignores-position", is_fit, true), "the candidate lacks changes")?;
        if is_new && !ballot.is_pre_vote {
            self.promised = epoch;
            self.voted = epoch;
        }
        Ok(())
    }

    /// The gateway has counted the votes, or an operator has ordered it.
    pub(crate) fn take_over(
        &mut self,
        records: &mut dyn RecordsMut,
        time: WallTime,
        epoch: Epoch,
        removed: &BTreeSet<MemberId>,
    ) -> Result<()> {
        require(epoch.home == self.region, VolumeError::NotHome)?;
        refuse_unless(!self.is_cache(), "a cache lacks data; promote a full member")?;
        if self.mode == Mode::Convergent {
            return self.start_alone(records, time, MemberId(epoch.number));
        }
        if self.is_home() && epoch == self.position.epoch {
            return Ok(());
        }
        require(matches!(self.phase, Phase::Active | Phase::Restored), VolumeError::Busy)?;
        require(self.roster.peer(self.id).is_some(), VolumeError::NotMember)?;
        let is_new = epoch.number > self.position.epoch.number && epoch.number < COUNT_MAX;
        require(is_new && epoch >= self.promised, VolumeError::NotHome)?;
        let has_all_changes = self.voted == epoch || self.term.successor == Some(self.region);
        let is_forced = self.phase == Phase::Restored || !has_all_changes || !removed.is_empty();
        self.promised = epoch;
        self.phase = Phase::Active;
        let others =
            self.roster.peers().map(|(id, _)| id).filter(|id| *id != self.id && removed.contains(id));
        let mut effects = takeover_effects(others);
        effects.extend(is_forced.then_some(Effect::Control(Control::Forced)));
        self.make(records, time, effects, None);
        Ok(())
    }

    /// Makes a restored state the source for all. Its old id has made changes that it lacks.
    fn start_alone(&mut self, records: &mut dyn RecordsMut, time: WallTime, id: MemberId) -> Result<()> {
        if id == self.id && self.phase == Phase::Active {
            return Ok(());
        }
        refuse_unless(self.phase == Phase::Restored, "a convergent volume has no home")?;
        let is_used = id == MemberId::HOME
            || self.roster.members.contains_key(&id)
            || self.roster.removed.contains(&id);
        refuse_unless(!is_used, "the new member id is in use; try again")?;
        let region_name = self.region_names.get(&self.region).cloned().ok_or(VolumeError::NotMember)?;
        let peer = Peer { region: self.region, region_name, is_cache: false };
        let mut effects = takeover_effects(self.roster.peers().map(|(other, _)| other));
        effects.extend([Control::Add { member: id, peer }, Control::Forced].map(Effect::Control));
        self.id = id;
        self.phase = Phase::Active;
        self.make(records, time, effects, None);
        Ok(())
    }

    /// The number up to which `heard` proves this member's changes safe. Only a strong volume waits for that.
    pub fn safe_number(&self, records: &dyn Records, heard: &BTreeMap<MemberId, Progress>) -> u64 {
        let Position { epoch, number } = self.position;
        if self.mode != Mode::Strong {
            return number;
        }
        if !self.phase.takes_part() {
            return 0;
        }
        let agreeing = |id: MemberId| {
            let peer = heard.get(&id).filter(|peer| peer.volume == self.volume && peer.phase.takes_part())?;
            let agrees = self.log.agrees(records, peer, MemberId::HOME);
            agrees.unwrap_or(peer.position.epoch == epoch).then_some(peer)
        };
        // A member that has promised a later epoch may have got its last changes after its vote.
        let counted = self.majority_number(|id, region| {
            let has_all = if id == self.id { self.promised == epoch } else { region == epoch.home };
            let peer = agreeing(id).filter(|peer| peer.promised == epoch);
            if has_all { number } else { peer.map_or(0, |peer| peer.position.number.min(number)) }
        });
        let counted = if plant!("old-epoch-counted", counted >= self.term.first, true) { counted } else { 0 };
        let peers = self.roster.peers().filter_map(|(id, _)| agreeing(id));
        peers.map(|peer| peer.safe.min(peer.position.number).min(number)).fold(counted, u64::max)
    }

    /// The highest number that a majority of the voters has.
    fn majority_number(&self, number_of: impl Fn(MemberId, RegionId) -> u64) -> u64 {
        let mut numbers: Vec<u64> = self.roster.voters().map(|(id, region)| number_of(id, region)).collect();
        numbers.sort_unstable();
        numbers.get(numbers.len().saturating_sub(1) / 2).copied().unwrap_or(0)
    }

    /// `apply` cannot ask what the leader has heard, so it goes by the logged acknowledgements.
    pub(crate) fn is_logged_as_safe(&self, number: u64) -> bool {
        let vectors: BTreeMap<_, _> = self.acknowledgements().collect();
        let counted =
            self.majority_number(|id, _| vectors.get(&id).map_or(0, |vector| vector.get(MemberId::HOME)));
        counted >= number.max(self.term.first)
    }

    /// Voters change one at a time, so that any two majorities overlap.
    pub(crate) fn check_voters_may_change(&self) -> Result<()> {
        require(
            self.mode != Mode::Strong || self.is_logged_as_safe(self.term.voters_changed),
            VolumeError::Busy,
        )
    }
}

fn takeover_effects(removed: impl Iterator<Item = MemberId>) -> Vec<Effect> {
    let removals = removed.map(|member| Control::Remove { member });
    [Control::Takeover].into_iter().chain(removals).map(Effect::Control).collect()
}
