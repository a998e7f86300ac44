//! Decides how much trash the chunk servers have space for. The root group's leader does that for all groups, because a
//! group may have only the trash of a user who has little.
//!
//! The result is one limit for each holder in each group. Purged space returns only after a delay, so the limit falls
//! once per delay. Each fall is twice as large as the last: a file that shares its data frees nothing.

use super::holders;
use crate::registry::ServerSpace;
use mooseng_core::id::GroupId;
use mooseng_core::placement::FREE_BYTES_MIN;
use mooseng_core::time::{Instant, WallTime};
use mooseng_meta_state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The trash leaves this much free on each disk, and more. A `strong` volume refuses writes below it.
pub(super) const RESERVE_BYTES: u64 = 2 * FREE_BYTES_MIN;
/// A group that has been silent for this long purges nothing, or is gone.
const REPORT_AGE_MAX: Duration = Duration::from_secs(60);
const PURGE_REPORTED_FOR: Duration = Duration::from_secs(2);
/// A waiting writer repeats its demand within this time, and heartbeats show the full disks.
const DEMAND_LIFETIME: Duration = Duration::from_secs(5);
/// Heartbeats show the space of deleted parts within this time.
const DELETION_REPORTED_WITHIN: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct GroupTrash {
    pub bytes: u64,
    /// Those of the holder with the most.
    pub owner_bytes: u64,
    pub is_deleting: bool,
}

/// Does the group have data whose space will return without a further purge?
pub fn is_deleting(state: &State) -> bool {
    state.data.garbage_count() > 0
        || state.has_cuts()
        || state.data.has_returns()
        || state.undo.has_dropped_records()
}

impl GroupTrash {
    /// Files may come and go between two reports. So a recent purge counts as one byte, and writers wait for its space.
    pub fn of(state: &State, now: WallTime) -> Self {
        let age = state.trash.early_purge().map(|last| Duration::from_nanos(last.time.0.abs_diff(now.0)));
        let has_purged = age.is_some_and(|age| age < PURGE_REPORTED_FOR);
        let owner_bytes = holders(state, |total| total.bytes).first().map_or(0, |(bytes, _)| *bytes);
        Self {
            bytes: state.trash.total().bytes.max(u64::from(has_purged)),
            owner_bytes,
            is_deleting: is_deleting(state),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct DiskPressure {
    /// Each holder may keep this much in each group. The other groups copy it from the root group.
    pub owner_bytes_max: Option<u64>,
    groups: BTreeMap<GroupId, (GroupTrash, Instant)>,
    falls: u32,
    fell_at: Instant,
    /// The first and the last of the current demands for space.
    demanded: Option<(Instant, Instant)>,
    /// The most that the trash has had within one delay, and when.
    peak: Option<(u64, Instant)>,
    /// The free space of all servers, and the time by which it shows all that was purged.
    free: u64,
    freed_by: Instant,
    reclaimable: Option<u64>,
    is_short: bool,
    /// When restore points have last given way.
    released_at: Option<Instant>,
}

impl DiskPressure {
    /// A new leader does not know what has left the trash before its term. So writers wait until it sees no deletion.
    pub fn of_new_leader(now: Instant) -> Self {
        let freed_by = now + DELETION_REPORTED_WITHIN;
        Self { peak: Some((0, now)), freed_by, reclaimable: Some(0), ..Self::default() }
    }

    pub fn report(&mut self, group: GroupId, trash: GroupTrash, now: Instant) {
        self.groups.insert(group, (trash, now));
    }

    /// A client has found too few servers with space for its class.
    pub fn demand(&mut self, now: Instant) {
        self.demanded = Some((self.demanded.map_or(now, |(first, _)| first), now));
    }

    /// The bytes that are in the trash, or on their way out. `None` if a writer would wait for them in vain.
    pub fn reclaimable(&self) -> Option<u64> {
        self.reclaimable
    }

    /// Are the disks that a new slice needs 90 % full?
    pub fn is_short(&self) -> bool {
        self.is_short
    }

    /// How many of the oldest restore points must go now: half of them after each `delay`, and all if writers wait.
    /// The last one stays.
    pub fn points_to_release(&mut self, points: usize, delay: Duration, now: Instant) -> usize {
        if !self.is_short || points < 2 {
            return 0;
        }
        if self.demanded.is_some() {
            return points - 1;
        }
        if self.released_at.is_some_and(|at| now < at + delay) {
            return 0;
        }
        self.released_at = Some(now);
        points / 2
    }

    /// `servers` may take new parts, and a slice needs `parts` of them. Purged space is free after `delay`.
    pub fn update(&mut self, servers: &[ServerSpace], parts: usize, delay: Duration, now: Instant) {
        self.groups.retain(|_, (_, heard)| now < *heard + REPORT_AGE_MAX);
        self.demanded.take_if(|(_, last)| now >= *last + DEMAND_LIFETIME);
        let bytes = self.groups.values().fold(0, |sum, (trash, _)| trash.bytes.saturating_add(sum));
        let parts = if self.demanded.is_some() { servers.len() } else { parts };
        let wanted = wanted_bytes(servers, parts, bytes);
        self.is_short = wanted_bytes(servers, parts, u64::MAX) > 0;
        // Under a limit of 0, a removal frees its space as if there were no trash. A trickle of them prolongs no wait.
        let is_off = self.owner_bytes_max == Some(0) && self.demanded.is_some();
        if bytes > 0 && !is_off && self.peak.is_none_or(|(peak, at)| bytes >= peak || now >= at + delay) {
            self.peak = Some((bytes, now));
        }
        self.follow_deletion(servers, bytes, delay, now);
        self.peak.take_if(|(_, at)| now >= self.freed_by.min(*at + 3 * delay));
        // A disk may also refuse parts while it reports free space.
        let is_in_vain = wanted == 0
            && self.demanded.is_some_and(|(first, last)| {
                last >= first + DEMAND_LIFETIME && now >= self.fell_at + 3 * delay
            });
        let reclaimable = self.peak.map(|(peak, at)| if now < at + delay { peak } else { bytes });
        self.reclaimable = if is_in_vain { None } else { reclaimable };
        if wanted == 0 {
            self.owner_bytes_max = None;
            self.falls = 0;
        } else if self.owner_bytes_max.is_none() || now >= self.fell_at + delay {
            self.lower_limit(wanted, bytes);
            self.fell_at = now;
        }
    }

    /// A store frees the space of small parts later, so rising free space counts as a deletion.
    fn follow_deletion(&mut self, servers: &[ServerSpace], bytes: u64, delay: Duration, now: Instant) {
        let free = servers.iter().fold(0, |sum, space| space.free.saturating_add(sum));
        let has_risen = std::mem::replace(&mut self.free, free) < free;
        if bytes > 0 {
            self.freed_by = self.freed_by.max(now + delay);
        }
        if bytes > 0 || has_risen || self.groups.values().any(|(trash, _)| trash.is_deleting) {
            self.freed_by = self.freed_by.max(now + DELETION_REPORTED_WITHIN);
        }
    }

    fn lower_limit(&mut self, wanted: u64, bytes: u64) {
        let kept = bytes.saturating_sub(wanted.saturating_mul(2_u64.saturating_pow(self.falls)));
        let largest = self.groups.values().map(|(trash, _)| trash.owner_bytes).max().unwrap_or(0);
        let limit = (u128::from(largest) * u128::from(kept) / u128::from(bytes.max(1))) as u64;
        self.owner_bytes_max = Some(limit);
        self.falls = self.falls.saturating_add(1);
    }
}

/// How much trash must go, until `parts` servers have a tenth of their disks free. A trash that is smaller than the free
/// space stays: other data have filled the disks.
fn wanted_bytes(servers: &[ServerSpace], parts: usize, trash_bytes: u64) -> u64 {
    let goal = |space: &ServerSpace| RESERVE_BYTES + (space.total / 10).min(trash_bytes);
    let mut shortfalls = Vec::from_iter(servers.iter().map(|space| goal(space).saturating_sub(space.free)));
    shortfalls.sort_unstable();
    let shortfall = shortfalls.iter().take(parts).max().copied().unwrap_or(0);
    // Files spread over all disks, usually with two copies.
    let mut seen = BTreeSet::new();
    let disks = servers.iter().filter(|space| space.disk == 0 || seen.insert(space.disk)).count();
    shortfall.saturating_mul(disks.div_ceil(2) as u64)
}
