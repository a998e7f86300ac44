//! Decides whether a disk has enough free space for the namespace to grow. Pure.
//!
//! The last free space is reserved for the next journal segment and the next snapshot, without which the
//! journal cannot shrink. Changes that grow the namespace may not use the reserve. Deletions and internal
//! commands may.

use mooseng_core::time::Instant;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Estimated disk usage of an inode and its name: a journal record, plus its share of two snapshots while the
/// newer one is being written.
const INODE_BYTES: u64 = 512;
/// The time between snapshots during a shortage, in addition to the estimated time of writing one.
const SHORTAGE_INTERVAL: Duration = Duration::from_secs(10);
/// A low estimate of how fast a snapshot is written.
const SNAPSHOT_BYTES_PER_MS: u64 = 10_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SpaceLevel {
    #[default]
    Enough,
    /// Only the reserve for the journal and snapshots is left.
    NearlyFull,
    /// Not even a segment of the journal would fit.
    Full,
}

impl SpaceLevel {
    /// Estimates how many more inodes fit.
    pub fn inodes(self, free: u64) -> u64 {
        if self == Self::Enough { free / INODE_BYTES } else { 0 }
    }

    /// Updates the level. While `writing`, a partial snapshot uses the reserve, so the level changes only to
    /// or from `Full`. Returning to `Enough` requires an eighth more than the reserve.
    pub fn update(&mut self, free: u64, reserve: &DiskReserve, writing: bool) -> Self {
        let reserved = reserve.bytes();
        let wanted = if *self == Self::Enough { reserved } else { reserved.saturating_add(reserved / 8) };
        *self = match *self {
            _ if free < reserve.segment => Self::Full,
            Self::Full if free < wanted => Self::NearlyFull,
            level if writing => level,
            _ if free < wanted => Self::NearlyFull,
            _ => Self::Enough,
        };
        *self
    }
}

/// The latest measurement of a server's disk. Unlimited until the first one.
#[derive(Debug)]
pub struct DiskUsage {
    total: AtomicU64,
    free: AtomicU64,
    stall_ms: AtomicU64,
    /// The newest snapshots of all groups together.
    snapshot_bytes: AtomicU64,
    /// The reserve covers only one snapshot, so groups take turns during a [`Shortage`].
    turn_end_ns: AtomicU64,
}

impl Default for DiskUsage {
    fn default() -> Self {
        Self {
            total: AtomicU64::new(u64::MAX),
            free: AtomicU64::new(u64::MAX),
            stall_ms: AtomicU64::new(0),
            snapshot_bytes: AtomicU64::new(0),
            turn_end_ns: AtomicU64::new(0),
        }
    }
}

impl DiskUsage {
    /// For how long the writes of any group have waited without an answer from the disk.
    pub(super) fn stall(&self) -> Duration {
        Duration::from_millis(self.stall_ms.load(Ordering::Relaxed))
    }

    /// Records the wait of one group. Returns the previous [`Self::stall`].
    pub(super) fn extend_stall(&self, wait: Duration) -> Duration {
        Duration::from_millis(self.stall_ms.fetch_max(wait.as_millis() as u64, Ordering::Relaxed))
    }

    /// Returns the previous [`Self::stall`].
    pub(super) fn end_stall(&self) -> Duration {
        Duration::from_millis(self.stall_ms.swap(0, Ordering::Relaxed))
    }

    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn replace_snapshot(&self, old_bytes: u64, new_bytes: u64) {
        self.snapshot_bytes.fetch_add(new_bytes.wrapping_sub(old_bytes), Ordering::Relaxed);
    }

    pub fn set(&self, total: u64, free: u64) {
        self.total.store(total, Ordering::Relaxed);
        self.free.store(free, Ordering::Relaxed);
    }

    pub fn free(&self) -> u64 {
        self.free.load(Ordering::Relaxed)
    }

    /// Total and free bytes, or `None` before the first measurement.
    pub fn total_and_free(&self) -> Option<(u64, u64)> {
        let total = self.total.load(Ordering::Relaxed);
        (total != u64::MAX).then(|| (total, self.free()))
    }
}

/// The sizes that determine how much disk space is reserved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskReserve {
    /// The next segment of the journal.
    pub segment: u64,
    /// The size of the newest snapshot. The next one is estimated as this plus the journal written since.
    pub snapshot: u64,
    pub journal: u64,
}

impl DiskReserve {
    pub fn bytes(&self) -> u64 {
        let next = self.snapshot.saturating_add(self.snapshot / 8).saturating_add(self.journal);
        self.segment.saturating_add(next)
    }

    /// Is there enough free space for a long journal? Each journal byte counts twice, because the next
    /// snapshot needs as much again.
    pub fn allow_long_journal(&self, free: u64) -> bool {
        free / 2 >= self.bytes()
    }
}

/// Schedules one group's snapshots while its disk is nearly full.
///
/// Removals free no space before the next snapshot. With growth refused, the log may never get long enough for one.
#[derive(Debug, Default)]
pub(super) struct Shortage {
    /// When the disk became nearly full, or when the last attempt ended since then.
    start: Option<Instant>,
    /// The applied index at the last attempt. If that state did not fit, writing it again would only fill the disk.
    attempted: u64,
}

impl Shortage {
    pub(super) fn observe(&mut self, is_full: bool, now: Instant) {
        self.start = is_full.then(|| self.start.unwrap_or(now));
    }

    /// Takes the disk's turn if a snapshot is due. Returns whether it did.
    pub(super) fn begin_attempt(
        &mut self,
        disk: &DiskUsage,
        applied: u64,
        snapshot_bytes: u64,
        now: Instant,
    ) -> bool {
        let writing = Duration::from_millis(snapshot_bytes / SNAPSHOT_BYTES_PER_MS);
        let take_turn = |end_ns: u64| (end_ns <= now.as_nanos()).then(|| (now + writing).as_nanos());
        let begins = self.start.is_some_and(|start| now >= start + SHORTAGE_INTERVAL + writing)
            && applied > self.attempted
            && disk.turn_end_ns.try_update(Ordering::Relaxed, Ordering::Relaxed, take_turn).is_ok();
        if begins {
            self.attempted = applied;
        }
        begins
    }

    pub(super) fn end_attempt(&mut self) {
        self.start = None;
    }
}

/// Does a majority of the voters have free space, if `short` of them have reported a full disk?
pub fn majority_has_space(voters: usize, short: usize) -> bool {
    (voters - short) * 2 > voters
}

#[cfg(test)]
mod tests {
    use super::SpaceLevel::{Enough, Full, NearlyFull};
    use super::*;

    const RESERVE: DiskReserve = DiskReserve { segment: 100, snapshot: 800, journal: 100 };

    #[test]
    fn the_reserve_covers_a_segment_and_a_snapshot() {
        assert_eq!(RESERVE.bytes(), 100 + 900 + 100);
        assert_eq!(DiskReserve { segment: u64::MAX, ..RESERVE }.bytes(), u64::MAX);
        assert!(RESERVE.allow_long_journal(2_200) && !RESERVE.allow_long_journal(2_199));
    }

    #[test]
    fn no_inodes_are_free_once_growth_is_refused() {
        assert_eq!(Enough.inodes(1 << 30), 2 << 20);
        assert_eq!((NearlyFull.inodes(1 << 30), Full.inodes(1 << 30)), (0, 0));
    }

    #[test]
    fn the_level_has_hysteresis() {
        let mut level = SpaceLevel::default();
        let mut update = |free| level.update(free, &RESERVE, false);
        let levels = [1_100, 1_099, 1_100, 1_236, 1_237].map(&mut update);
        assert_eq!(levels, [Enough, NearlyFull, NearlyFull, NearlyFull, Enough]);
        assert_eq!([99, 100, 1_236, 1_237].map(&mut update), [Full, NearlyFull, NearlyFull, Enough]);
    }

    #[test]
    fn a_snapshot_may_use_the_reserve() {
        let mut level = SpaceLevel::default();
        assert_eq!(level.update(300, &RESERVE, true), Enough);
        assert_eq!(level.update(99, &RESERVE, true), Full, "no segment fits");
        assert_eq!(level.update(2_000, &RESERVE, true), Full, "unchanged during a snapshot");
        assert_eq!(level.update(2_000, &RESERVE, false), Enough);
    }

    /// Whether a group whose snapshot takes 100 s attempts another one.
    fn attempts(group: &mut Shortage, disk: &DiskUsage, applied: u64, seconds: u64) -> bool {
        let now = Instant::ZERO + Duration::from_secs(seconds);
        group.observe(true, now);
        group.begin_attempt(disk, applied, 1_000_000_000, now)
    }

    #[test]
    fn a_shortage_causes_one_attempt_per_interval_and_state() {
        let (disk, mut group) = (DiskUsage::default(), Shortage::default());
        let attempted = [0, 109, 110].map(|seconds| attempts(&mut group, &disk, 7, seconds));
        assert_eq!(attempted, [false, false, true]);
        group.end_attempt();
        let later = [(8, 300), (7, 410), (8, 410)]
            .map(|(applied, seconds)| attempts(&mut group, &disk, applied, seconds));
        assert_eq!(later, [false, false, true]);
    }

    #[test]
    fn groups_take_turns_during_a_shortage() {
        let (disk, mut groups) = (DiskUsage::default(), [Shortage::default(), Shortage::default()]);
        let rounds = [0, 110, 209, 210]
            .map(|seconds| groups.each_mut().map(|group| attempts(group, &disk, 7, seconds)));
        assert_eq!(rounds, [[false, false], [true, false], [false, false], [false, true]]);
    }

    #[test]
    fn growth_needs_space_on_a_majority() {
        assert!(majority_has_space(1, 0) && !majority_has_space(1, 1));
        assert!(majority_has_space(3, 1) && !majority_has_space(3, 2));
        assert!(majority_has_space(5, 2) && !majority_has_space(5, 3));
    }
}
