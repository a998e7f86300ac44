//! Ceilings: the quotas at and above a directory, in whichever group, each with its limits and its use.

use super::amount::{Resources, saturated};
use crate::{Claim, Hierarchy, Quotas, State, fields, hierarchy};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Limit, LimitUse};
use mooseng_core::plant;
use mooseng_core::time::WallTime;

/// Inner quotas come first.
pub(super) type Ceiling = Vec<QuotaUse>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct QuotaUse {
    pub(super) directory: InodeId,
    pub(super) bytes: ResourceUse,
    inodes: ResourceUse,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ResourceUse {
    pub(super) limit: Limit,
    is_grace_over: bool,
    pub(super) used: u64,
}

fields!(struct ResourceUse { limit, is_grace_over, used });
fields!(struct QuotaUse { directory, bytes, inodes });

impl ResourceUse {
    /// What is left of the limit that refuses changes now. It is negative above that limit.
    fn free(self) -> Option<i128> {
        let Limit { soft, hard } = self.limit;
        let enforced =
            if plant!("soft-limit-never-enforced", self.is_grace_over, false) { soft.or(hard) } else { hard };
        enforced.map(|limit| i128::from(limit) - i128::from(self.used))
    }

    /// `df` shows a soft limit even during its grace period.
    fn shown(self) -> Option<LimitUse> {
        Some(LimitUse { limit: self.limit.soft.or(self.limit.hard)?, used: self.used })
    }
}

impl QuotaUse {
    pub(super) fn plus(mut self, gain: Resources) -> Self {
        for (resource, gain) in [&mut self.bytes, &mut self.inodes].into_iter().zip(gain.limited()) {
            resource.used = saturated(gain.saturating_add(resource.used.into()));
        }
        self
    }

    /// The free bytes and inodes, where they are limited.
    pub(super) fn free(self) -> [Option<i128>; 2] {
        [self.bytes, self.inodes].map(ResourceUse::free)
    }

    /// The bytes and inodes that are free below all limits, soft ones too.
    pub(super) fn free_without_grace(self) -> [u64; 2] {
        [self.bytes, self.inodes].map(|resource| resource.shown().map_or(u64::MAX, LimitUse::free))
    }

    /// Use that does not grow is never refused, even above a limit.
    pub(super) fn forbids(self, gain: Resources) -> bool {
        self.free().into_iter().zip(gain.limited()).any(|(free, gain)| {
            plant!("full-quota-refuses-any-change", gain > 0, true) && free.is_some_and(|free| gain > free)
        })
    }
}

impl Quotas {
    /// A place's own quota, or the ceiling of a border. `None` for a border without an allowance.
    pub(super) fn quotas_at(
        &self,
        hierarchy: Hierarchy<'_>,
        place: InodeId,
        time: WallTime,
    ) -> Option<Ceiling> {
        if hierarchy.is_border(place) {
            let reported = self.reported_ceiling(place)?.iter();
            return Some(reported.map(|quota| quota.plus(self.use_of(hierarchy, place).used())).collect());
        }
        let quota = self.get(place)?;
        let unused = |limit, end: Option<WallTime>| {
            // Without a grace period, a clock that steps back must not create one.
            let is_grace_over = quota.limits.grace_seconds == 0 || end.is_some_and(|end| end <= time);
            ResourceUse { limit, is_grace_over, used: 0 }
        };
        let bytes = unused(quota.limits.bytes, quota.bytes_grace_end);
        let inodes = unused(quota.limits.inodes, quota.inodes_grace_end);
        Some(vec![QuotaUse { directory: place, bytes, inodes }.plus(self.use_of(hierarchy, place).used())])
    }

    /// The nearest quota at or above a directory, without a wait for another group.
    ///
    /// Each new name needs an allowance, which shows the quotas beyond a border. The directory remembers them after it ends.
    pub(crate) fn nearest(&mut self, hierarchy: Hierarchy<'_>, directory: InodeId) -> Option<InodeId> {
        let place = self.nearest_place(hierarchy, directory)?;
        if !hierarchy.is_border(place) {
            return Some(place);
        }
        match self.reported_ceiling(place) {
            Some(ceiling) => ceiling.first().map(|quota| quota.directory),
            None => hierarchy.namespace.inodes().get(&directory)?.last_quota(),
        }
    }

    /// An error is the border for which this group lacks an allowance.
    pub(super) fn ceiling(
        &mut self,
        hierarchy: Hierarchy<'_>,
        directory: InodeId,
        time: WallTime,
    ) -> Result<Ceiling, InodeId> {
        let mut ceiling = Vec::new();
        for place in self.places_over(hierarchy, directory) {
            ceiling.extend(self.quotas_at(hierarchy, place, time).ok_or(place)?);
        }
        Ok(ceiling)
    }
}

impl State {
    /// The places over a directory or over the names of a file, each with its quotas if they are known.
    fn known_quotas(&self, inode: InodeId) -> Vec<(InodeId, Option<Ceiling>)> {
        if !self.quotas.has_any() || self.namespace.inodes().get(&inode).is_none() {
            return Vec::new();
        }
        // Only a copy may fill its caches.
        let mut quotas = self.quotas.clone();
        let hierarchy = hierarchy!(self);
        let nearest = quotas.gains_of_growth(hierarchy, inode, 0);
        let places = quotas.with_outer_places(hierarchy, &nearest);
        quotas.cache_use(hierarchy, places.iter().map(|(place, _)| *place));
        let time = self.time();
        places.into_iter().map(|(place, _)| (place, quotas.quotas_at(hierarchy, place, time))).collect()
    }

    pub(super) fn known_ceiling(&self, inode: InodeId) -> Ceiling {
        self.known_quotas(inode).into_iter().filter_map(|(_, quotas)| quotas).flatten().collect()
    }

    /// What this group must claim to know all quotas over one of its inodes.
    pub fn claims_for_limits(&self, inode: InodeId) -> Vec<Claim> {
        let unknown = self.known_quotas(inode).into_iter().filter(|(_, quotas)| quotas.is_none());
        unknown.map(|(border, _)| Claim::for_growth(border, Resources::default())).collect()
    }

    /// The limits on bytes and on inodes that `df` shows: those that leave the least free.
    pub fn shown_limits(&self, inode: InodeId, is_shown: &dyn Fn(InodeId) -> bool) -> [Option<LimitUse>; 2] {
        let shown = self.known_ceiling(inode).into_iter().filter(|quota| is_shown(quota.directory));
        let (bytes, inodes): (Vec<_>, Vec<_>) =
            shown.map(|quota| (quota.bytes.shown(), quota.inodes.shown())).unzip();
        [bytes, inodes]
            .map(|all| all.into_iter().flatten().min_by_key(|one| (one.free(), one.limit, one.used)))
    }

    /// The known quotas at and above one of this group's directories.
    pub fn quotas_over(&self, directory: InodeId) -> Vec<InodeId> {
        self.known_ceiling(directory).iter().map(|quota| quota.directory).collect()
    }
}
