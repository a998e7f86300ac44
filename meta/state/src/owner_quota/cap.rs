//! The cap of one owner in one group, and what follows from it. In all functions, `own` is the use in that group.

use crate::quota::with_use;
use crate::{Field, fields};
use mooseng_core::checksum::crc32c;
use mooseng_core::namespace::{Limit, Quota};
use mooseng_core::owner::{MARGIN, Owner, OwnerUse};
use mooseng_core::time::WallTime;

/// A cap may be wrong by less than one part in this many of the distance to each limit.
const PRECISION: u128 = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OwnerCap {
    pub quota: Quota,
    /// The use in all other groups.
    pub elsewhere: OwnerUse,
}

/// A compare-and-swap, so that a delayed update undoes neither a new quota nor the correction for a slot move.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CapUpdate {
    pub(super) owner: Owner,
    old_checksum: u32,
    pub(super) cap: Option<OwnerCap>,
}

fields!(struct OwnerCap { quota, elsewhere });
fields!(struct CapUpdate { owner, old_checksum, cap });

impl CapUpdate {
    pub fn new(owner: Owner, old: Option<OwnerCap>, cap: Option<OwnerCap>) -> Self {
        Self { owner, old_checksum: crc32c(&old.to_bytes()), cap }
    }

    pub(super) fn replaces(&self, old: Option<OwnerCap>) -> bool {
        self.old_checksum == crc32c(&old.to_bytes())
    }
}

/// The bytes or the inodes of an owner in the whole cluster.
#[derive(Clone, Copy)]
struct Resource {
    limit: Limit,
    grace_end: Option<WallTime>,
    used: u128,
}

impl Resource {
    fn exceeds(self, limit: Option<u64>) -> bool {
        limit.is_some_and(|limit| self.used > u128::from(limit))
    }
}

impl OwnerCap {
    fn resources(self, own: OwnerUse) -> [Resource; 2] {
        let Quota { limits, bytes_grace_end, inodes_grace_end } = self.quota;
        let [bytes, inodes] = self.elsewhere.saturating_add(own).amounts();
        [
            Resource { limit: limits.bytes, grace_end: bytes_grace_end, used: bytes },
            Resource { limit: limits.inodes, grace_end: inodes_grace_end, used: inodes },
        ]
    }

    /// Use that does not grow is never refused, even above a limit.
    pub(super) fn forbids(self, own: OwnerUse, gain: OwnerUse, time: WallTime) -> bool {
        self.resources(own.saturating_add(gain)).into_iter().zip(gain.amounts()).any(|(after, gain)| {
            let is_grace_over =
                self.quota.limits.grace_seconds == 0 || after.grace_end.is_some_and(|end| end <= time);
            gain > 0 && (after.exceeds(after.limit.hard) || is_grace_over && after.exceeds(after.limit.soft))
        })
    }

    pub(super) fn exceeds_hard_bytes(self, own: OwnerUse) -> bool {
        let [bytes, _] = self.resources(own);
        bytes.exceeds(bytes.limit.hard)
    }

    pub(super) fn is_over_limit(self, own: OwnerUse) -> bool {
        self.resources(own).into_iter().any(|resource| {
            let Limit { soft, hard } = resource.limit;
            resource.exceeds(soft) || hard.is_some_and(|hard| resource.used >= u128::from(hard))
        })
    }

    /// The use in this group from which on the owner is near a limit.
    pub(super) fn threshold(self) -> OwnerUse {
        let lowest = |limit: Limit| limit.soft.or(limit.hard);
        let bytes = lowest(self.quota.limits.bytes).map_or(u128::MAX, u128::from);
        let inodes = lowest(self.quota.limits.inodes).unwrap_or(u64::MAX);
        OwnerUse { bytes, inodes }.saturating_sub(self.elsewhere).saturating_sub(MARGIN)
    }

    /// Starts or ends grace periods.
    #[must_use]
    pub fn timed(self, own: OwnerUse, now: WallTime) -> Self {
        let used = self.resources(own).map(|resource| i128::try_from(resource.used).unwrap_or(i128::MAX));
        Self { quota: with_use(self.quota, used, now), ..self }
    }

    /// Is the difference from `old` worth a log entry? If not, both put the use on the same side of each limit.
    pub fn is_far_from(self, old: Self, own: OwnerUse) -> bool {
        let has_moved = |(new, old): (Resource, Resource)| {
            let error = new.used.abs_diff(old.used);
            let mut limits = new.limit.soft.into_iter().chain(new.limit.hard);
            error > 0 && limits.any(|limit| error >= new.used.abs_diff(limit.into()) / PRECISION)
        };
        self.quota != old.quota || self.resources(own).into_iter().zip(old.resources(own)).any(has_moved)
    }
}
