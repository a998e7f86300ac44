//! What a gateway knows of the members of a volume. Pure.

use mooseng_core::id::RegionId;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_volume::{MemberId, MemberStatus, Phase, Progress};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A member is live for this long after one of its gateways has vouched for it.
const LIVE_FOR: Duration = Duration::from_secs(1);
/// Reports of two gateways overtake each other by less than this. A later step back is real.
const REORDER_MAX: Duration = Duration::from_secs(4);

pub(crate) type Observations = BTreeMap<RegionId, Observation>;

#[derive(Clone, Debug)]
pub(crate) struct Observation {
    pub(crate) progress: Arc<Progress>,
    pub(crate) received_at: Instant,
    pub(crate) vouched_at: Option<Instant>,
}

impl Observation {
    pub(crate) fn is_live(&self, now: Instant) -> bool {
        self.is_vouched_within(LIVE_FOR, now)
    }

    pub(crate) fn is_vouched_within(&self, span: Duration, now: Instant) -> bool {
        self.vouched_at.is_some_and(|time| now.since(time) < span)
    }

    /// Ignores a report that a newer one has overtaken. Returns whether the progress has changed.
    pub(crate) fn update(&mut self, now: Instant, new: Progress) -> bool {
        let old = &*self.progress;
        let step = |one: &Progress| (one.promised.number, one.position.epoch);
        let is_behind =
            if new.vector == old.vector { new.safe < old.safe } else { old.vector.covers(&new.vector) };
        let is_older = step(&new) < step(old) || (step(&new) == step(old) && is_behind);
        let is_same_role = new.member == old.member && new.phase == old.phase;
        if is_older && is_same_role && now.since(self.received_at) < REORDER_MAX {
            return false;
        }
        let has_changed = new != *old;
        self.progress = Arc::new(new);
        self.received_at = now;
        has_changed
    }
}

/// Whether the member has a change of the epoch that it has promised. All its changes are then those of that home.
pub(crate) fn is_established(progress: &Progress) -> bool {
    progress.position.epoch == progress.promised
}

pub(crate) fn acts_as_home(region: RegionId, progress: &Progress) -> bool {
    progress.phase == Phase::Active && is_established(progress) && progress.promised.home == region
}

pub(crate) fn member_in(status: &MemberStatus, region: RegionId) -> Option<MemberId> {
    status.members.iter().find(|(_, peer)| peer.region == region).map(|(member, _)| *member)
}

/// The regions of the other members, in the order of the ring.
pub(crate) fn other_regions(status: &MemberStatus) -> Vec<RegionId> {
    let mut regions = Vec::from_iter(status.members.values().map(|peer| peer.region));
    regions.retain(|region| *region != status.region);
    regions.sort_unstable();
    regions.dedup();
    regions
}

/// The regions of two active members of which neither knows the other.
pub(crate) fn find_strangers(members: &[MemberStatus]) -> Option<[RegionId; 2]> {
    let active = || members.iter().filter(|member| member.progress.phase == Phase::Active);
    let knows = |one: &MemberStatus, other: &MemberStatus| one.members.contains_key(&other.progress.member);
    active().find_map(|one| {
        let other =
            active().find(|other| other.region > one.region && !knows(one, other) && !knows(other, one))?;
        Some([one.region, other.region])
    })
}

pub(crate) fn is_cache(status: &MemberStatus, region: RegionId) -> bool {
    status.members.values().any(|peer| peer.region == region && peer.is_cache)
}

/// Whether the region may learn anything about the volume.
pub(crate) fn admits(status: &MemberStatus, region: RegionId) -> bool {
    let is_admitted = status.settings.invited.contains(&region) || member_in(status, region).is_some();
    plant!("uninvited-region-served", is_admitted, true)
}

/// Whether the region may speak under this ID. An unknown ID may be that of a new member.
pub(crate) fn may_use(status: &MemberStatus, region: RegionId, member: MemberId) -> bool {
    member != MemberId::HOME
        && member != status.progress.member
        && status.members.get(&member).is_none_or(|peer| peer.region == region)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use mooseng_core::id::VolumeId;
    use mooseng_core::time::Stamp;
    use mooseng_volume::{ChangeId, Epoch, LocalLimits, Mode, Peer, Position, Settings, Vector, VolumeKey};

    pub(crate) fn region(number: u8) -> RegionId {
        RegionId::new(number).unwrap()
    }

    pub(crate) fn member(number: u8) -> MemberId {
        MemberId(100 + u64::from(number))
    }

    pub(crate) fn at(millis: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(millis)
    }

    pub(crate) fn vector(maker: u8, number: u64) -> Vector {
        let mut vector = Vector::default();
        vector.advance(ChangeId { member: member(maker), number });
        vector
    }

    /// One of three members. The home is region 0.
    pub(crate) fn status(mode: Mode, own: u8) -> MemberStatus {
        let epoch = Epoch { number: u64::from(mode != Mode::Convergent), home: region(0) };
        let peer = |number| Peer { region: region(number), region_name: String::new(), is_cache: false };
        MemberStatus {
            progress: Progress {
                volume: VolumeKey { id: VolumeId::new(1).unwrap(), nonce: 1 },
                member: member(own),
                phase: Phase::Active,
                vector: Vector::default(),
                hashes: BTreeMap::new(),
                position: Position { epoch, number: 0 },
                promised: epoch,
                safe: 0,
                lacks_data: false,
                free_bytes: None,
                is_metadata_full: false,
                expects_metadata_space: false,
                acknowledged: BTreeMap::new(),
            },
            mode,
            region: region(own),
            is_home: mode != Mode::Convergent && own == 0,
            successor: None,
            next_id: None,
            members: (0..3).map(|number| (member(number), peer(number))).collect(),
            settings: Settings {
                invited: (0..4).map(region).collect(),
                backlog_bytes_max: 1,
                failover_after_ms: 400,
                level: mooseng_core::level::Level::OLDEST,
            },
            group_level: mooseng_core::level::Level::OLDEST,
            limits: LocalLimits { cache_bytes_max: None, held_bytes_max: 1 },
            horizon: Stamp(0),
            backlog_changes: 0,
            backlog_bytes: 0,
            held_bytes: 0,
            size: None,
            conflicts: 0,
            lags: BTreeMap::new(),
        }
    }

    pub(crate) fn heard(now: Instant, members: &[&MemberStatus]) -> Observations {
        Observations::from_iter(members.iter().map(|status| {
            let progress = Arc::new(status.progress.clone());
            (status.region, Observation { progress, received_at: now, vouched_at: Some(now) })
        }))
    }

    #[test]
    fn a_promoted_member_is_a_stranger_but_a_resynced_one_is_not() {
        let mut members = [1, 2].map(|number| status(Mode::Convergent, number));
        members[1].progress.member = member(9);
        assert_eq!(find_strangers(&members), None);
        members[1].members.remove(&member(1));
        assert_eq!(find_strangers(&members), Some([region(1), region(2)]));
        members[0].progress.phase = Phase::Restored;
        assert_eq!(find_strangers(&members), None);
    }

    #[test]
    fn a_region_speaks_only_for_itself() {
        let own = status(Mode::Convergent, 0);
        assert_eq!([0, 1, 2, 9].map(|id| may_use(&own, region(1), member(id))), [false, true, false, true]);
        assert_eq!([1, 3, 4].map(|number| admits(&own, region(number))), [true, true, false]);
    }

    #[test]
    fn progress_goes_back_only_if_that_lasts() {
        let old = status(Mode::Convergent, 1);
        let mut seen = heard(at(0), &[&old])[&region(1)].clone();
        assert!(seen.update(at(0), Progress { vector: vector(1, 5), ..old.progress.clone() }));
        assert!(!seen.update(at(100), old.progress.clone()));
        assert!(seen.update(at(5_000), old.progress));
    }
}
