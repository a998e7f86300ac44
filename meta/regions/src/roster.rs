//! The members of a volume, and the changes that alter them or their settings.

use crate::{Member, Result, check, refuse_unless, require};
use mooseng_core::fields;
use mooseng_core::id::RegionId;
use mooseng_core::identity::{Principal, Role};
use mooseng_core::time::{Stamp, WallTime};
use mooseng_volume::{
    Change, Control, Effect, MEMBERS_MAX, MemberId, Mode, Peer, Phase, RecordsMut, Settings, Vector,
    VolumeError,
};
use std::collections::{BTreeMap, BTreeSet};

/// Orders concurrent changes.
type Marker = (Stamp, MemberId);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Roster {
    /// Includes the removed members that still count for the horizon.
    pub(crate) members: BTreeMap<MemberId, Enrolled>,
    pub(crate) removed: BTreeSet<MemberId>,
    /// The latest `Add` of each region. It removes the region's other members.
    latest: BTreeMap<RegionId, (Marker, MemberId)>,
    configured: Marker,
}

fields!(struct Roster { members, removed, latest, configured });

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Enrolled {
    peer: Peer,
    pub(crate) acknowledged: Vector,
    /// A member that has these changes knows of the removal.
    pub(crate) removal: Option<Vector>,
}

fields!(struct Enrolled { peer, acknowledged, removal });

impl Enrolled {
    fn new(peer: &Peer) -> Self {
        Self { peer: peer.clone(), acknowledged: Vector::default(), removal: None }
    }
}

impl Roster {
    pub(crate) fn of(id: MemberId, peer: &Peer) -> Self {
        Self { members: BTreeMap::from([(id, Enrolled::new(peer))]), ..Self::default() }
    }

    /// The members that are not removed.
    pub(crate) fn peers(&self) -> impl Iterator<Item = (MemberId, &Peer)> {
        let current = self.members.iter().filter(|(_, enrolled)| enrolled.removal.is_none());
        current.map(|(id, enrolled)| (*id, &enrolled.peer))
    }

    pub(crate) fn peer(&self, id: MemberId) -> Option<&Peer> {
        self.members.get(&id).filter(|enrolled| enrolled.removal.is_none()).map(|enrolled| &enrolled.peer)
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = (MemberId, RegionId)> {
        self.peers().filter(|(_, peer)| !peer.is_cache).map(|(id, peer)| (id, peer.region))
    }

    fn has_voter_in(&self, region: RegionId) -> bool {
        self.voters().any(|(_, other)| other == region)
    }
}

/// Such a name also fits into a conflict name.
pub(crate) fn is_region_name(name: &str) -> bool {
    Principal::new(Role::Region, name).is_ok()
}

impl Member {
    pub fn region_of(&self, id: MemberId) -> Option<RegionId> {
        self.roster.members.get(&id).map(|enrolled| enrolled.peer.region)
    }

    /// Whether changes or requests of a region can still arrive.
    pub fn has_member_in(&self, region: RegionId) -> bool {
        self.roster.members.values().any(|enrolled| enrolled.peer.region == region)
    }

    /// Makes a change, unless the control is in force already.
    pub(crate) fn control(
        &mut self,
        records: &mut dyn RecordsMut,
        time: WallTime,
        control: &Control,
    ) -> Result<()> {
        if matches!(control, Control::HandOver { successor } if self.term.successor == Some(*successor)) {
            return Ok(());
        }
        if self.mode == Mode::Convergent {
            let leaves = self.phase == Phase::Leaving && *control == Control::Remove { member: self.id };
            require(self.makes_changes() || leaves, VolumeError::Busy)?;
        } else {
            require(self.makes_changes(), VolumeError::NotHome)?;
        }
        match control {
            Control::Add { member, peer } if self.roster.peer(*member) == Some(peer) => return Ok(()),
            Control::Add { member, peer } => self.check_add(*member, peer)?,
            Control::Remove { member } if self.roster.peer(*member).is_none() => return Ok(()),
            Control::Remove { member } => self.check_remove(*member)?,
            Control::Configure(settings) if *settings == self.settings => return Ok(()),
            Control::Configure(settings) => self.check_settings(settings)?,
            Control::HandOver { successor } => {
                refuse_unless(self.mode != Mode::Convergent, "a convergent volume has no home")?;
                let is_fit = *successor != self.region && self.roster.has_voter_in(*successor);
                refuse_unless(is_fit, "the next home must be another full member")?;
            }
            Control::Takeover | Control::Forced => {
                return Err(VolumeError::Refused("a takeover needs an epoch".to_owned()));
            }
        }
        self.make(records, time, vec![Effect::Control(control.clone())], None);
        Ok(())
    }

    /// Adds a member. A delayed request must not replace a member that its gateway has not seen.
    pub(crate) fn enter(
        &mut self,
        records: &mut dyn RecordsMut,
        time: WallTime,
        member: MemberId,
        peer: &Peer,
        replaces: Option<MemberId>,
    ) -> Result<()> {
        let is_expected = |id: MemberId| id == member || Some(id) == replaces;
        let is_current =
            self.roster.peers().all(|(id, other)| other.region != peer.region || is_expected(id));
        refuse_unless(is_current, "the region has entered under another ID meanwhile")?;
        self.control(records, time, &Control::Add { member, peer: peer.clone() })
    }

    fn check_add(&self, id: MemberId, peer: &Peer) -> Result<()> {
        refuse_unless(
            self.settings.invited.contains(&peer.region),
            "the region is not invited; see `mooseng volume set`",
        )?;
        refuse_unless(peer.region != self.region, "a region cannot add itself")?;
        refuse_unless(self.is_valid_add(id, peer), "the id or the region of the new member is invalid")?;
        let replaces = self.roster.peers().any(|(_, other)| other.region == peer.region);
        // A late repetition must not replace the successor of its member.
        let may_return = self.mode != Mode::Convergent && !replaces;
        require(may_return || !self.roster.removed.contains(&id), VolumeError::NotMember)?;
        refuse_unless(
            replaces || self.roster.peers().count() < MEMBERS_MAX,
            "the volume has 16 members; remove one",
        )?;
        if self.roster.has_voter_in(peer.region) == peer.is_cache {
            self.check_voters_may_change()?;
        }
        Ok(())
    }

    fn is_valid_add(&self, id: MemberId, peer: &Peer) -> bool {
        let is_unused = self.roster.members.get(&id).is_none_or(|enrolled| enrolled.peer == *peer);
        let keeps_name = self.region_names.get(&peer.region).is_none_or(|name| *name == peer.region_name);
        id != MemberId::HOME && is_unused && keeps_name && is_region_name(&peer.region_name)
    }

    fn check_remove(&self, id: MemberId) -> Result<()> {
        let is_home = self.mode != Mode::Convergent && id == self.id;
        refuse_unless(!is_home, "this region is the home; run `mooseng volume promote` in another")?;
        let keeps_data = self.roster.voters().any(|(other, _)| other != id);
        refuse_unless(keeps_data, "this is the last full member; run `mooseng volume rm`")?;
        // A voter that never finishes joining must be removable. That restores the former voters, so majorities overlap.
        if self.roster.voters().any(|(other, _)| other == id) && self.term.added_voter != Some(id) {
            self.check_voters_may_change()?;
        }
        Ok(())
    }

    fn check_settings(&self, settings: &Settings) -> Result<()> {
        refuse_unless(settings.level >= self.settings.level, "level: it cannot fall")?;
        refuse_unless(settings.backlog_bytes_max > 0, "backlog: it must be above 0")?;
        refuse_unless(settings.failover_after_ms > 0, "failover time: it must be above 0")
    }

    /// Checks the effects of another member's change that concern no file.
    pub(crate) fn check_controls(&self, change: &Change) -> Result<()> {
        change.effects.iter().try_for_each(|effect| match effect {
            Effect::Control(Control::Add { member, peer }) => {
                check(self.is_valid_add(*member, peer), "a new member")
            }
            Effect::Control(Control::HandOver { .. }) | Effect::Lock { .. } | Effect::EndSessions { .. } => {
                check(self.mode != Mode::Convergent, "the volume has no home")
            }
            _ => Ok(()),
        })
    }

    pub(crate) fn apply_control(&mut self, change: &Change, control: &Control) {
        let voters: Vec<(MemberId, RegionId)> = self.roster.voters().collect();
        match control {
            Control::Add { member, peer } => self.enroll(change, *member, peer),
            Control::Remove { member } => self.expel(change, *member),
            Control::Configure(settings) if change.marker() > self.roster.configured => {
                self.roster.configured = change.marker();
                self.settings = settings.clone();
            }
            Control::HandOver { successor } => self.term.successor = Some(*successor),
            Control::Configure(_) | Control::Takeover | Control::Forced => {}
        }
        if self.roster.voters().ne(voters.iter().copied()) {
            self.term.added_voter = match control {
                Control::Add { member, .. } if self.roster.voters().count() > voters.len() => Some(*member),
                _ => None,
            };
            self.term.voters_changed = self.position.number;
        }
    }

    /// A new member has acknowledged nothing, so the log keeps whatever its image may lack.
    fn enroll(&mut self, change: &Change, id: MemberId, peer: &Peer) {
        if self.mode != Mode::Convergent {
            self.roster.removed.remove(&id);
        }
        if !self.roster.removed.contains(&id) {
            self.roster.members.entry(id).or_insert_with(|| Enrolled::new(peer));
        }
        self.region_names.entry(peer.region).or_insert_with(|| peer.region_name.clone());
        let latest = self.roster.latest.entry(peer.region).or_default();
        *latest = (*latest).max((change.marker(), id));
        let winner = latest.1;
        let of_region = self.roster.peers().filter(|(_, other)| other.region == peer.region);
        let replaced: Vec<MemberId> =
            of_region.map(|(other, _)| other).filter(|other| *other != winner).collect();
        for other in replaced {
            self.expel(change, other);
        }
    }

    fn expel(&mut self, change: &Change, id: MemberId) {
        let Some(enrolled) = self.roster.members.get_mut(&id) else { return };
        enrolled.removal.get_or_insert_with(|| self.vector.clone());
        self.roster.removed.insert(id);
        if self.mode != Mode::Convergent {
            // It has made no change that could still arrive.
            self.roster.members.remove(&id);
        }
        if id == self.id && self.phase == Phase::Active {
            let reason = "another region has removed this member".to_owned();
            // The others still have to pull a removal that it has made itself.
            self.phase = if change.id.member == id { Phase::Leaving } else { Phase::Stopped { reason } };
        }
    }
}
