//! Finds impaired servers: they answer heartbeats, but would stall a group if they led. Pure.
//!
//! Each server measures its own disk and links for all its groups, and sends the result with every Raft message. Safety
//! does not depend on any of this.

use crate::Members;
use mooseng_core::id::ServerId;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_net::proto::raft::ServerCondition;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A link is broken after this many failed checks in a row.
const FAILED_CHECKS_MAX: u32 = 3;
const SLOW_WRITE: Duration = Duration::from_millis(100);
/// One write counts at most this much, so a single stall or a pause of the process does not make a disk slow.
const COUNTED_WRITE_MAX: Duration = Duration::from_secs(1);
/// A disk is slow once its slow writes add up to this, and until fast ones have made up for all of it.
const SLOW_TOTAL: Duration = Duration::from_secs(3);
const FAST_WRITE_CREDIT: Duration = Duration::from_millis(250);
/// An idle disk has no writes with which to show that it has recovered.
const FORGET_AFTER: Duration = Duration::from_secs(30);
/// A smaller difference between two disks is not worth a change of leader.
const SPEED_RATIO_MIN: u32 = 4;
const HUNG_WRITE_MS: u32 = 4_000;

pub fn is_impaired(condition: ServerCondition) -> bool {
    condition.cut_off || condition.slow_disk || condition.lacks_keys
}

/// Is a server's disk several times as fast as that of the other? An impaired server only counts against a hung disk.
pub fn is_much_faster(one: ServerCondition, other: ServerCondition) -> bool {
    let is_fit = !one.cut_off && (!is_impaired(one) || other.write_ms >= HUNG_WRITE_MS);
    is_fit && one.write_ms.saturating_mul(SPEED_RATIO_MIN) <= other.write_ms
}

#[derive(Default)]
struct Peer {
    reported: ServerCondition,
    failed_checks: u32,
}

/// The condition of this server and of its peers.
#[derive(Default)]
pub struct Conditions {
    own: ServerCondition,
    peers: BTreeMap<ServerId, Peer>,
    /// The time spent in slow writes, less the credit for fast ones.
    slow_total: Duration,
    last_write: Option<Instant>,
    last_slow_write: Option<Instant>,
}

/// The table that a server shares with its groups.
pub type SharedConditions = Arc<Mutex<Conditions>>;

impl Conditions {
    pub fn own(&self) -> ServerCondition {
        self.own
    }

    /// What a peer has last said about itself.
    pub fn reported(&self, server: ServerId) -> ServerCondition {
        self.peers.get(&server).map(|peer| peer.reported).unwrap_or_default()
    }

    pub fn on_report(&mut self, server: ServerId, condition: ServerCondition) {
        self.peers.entry(server).or_default().reported = condition;
    }

    pub fn on_link_check(&mut self, server: ServerId, has_passed: bool) {
        let peer = self.peers.entry(server).or_default();
        peer.failed_checks = if has_passed { 0 } else { peer.failed_checks.saturating_add(1) };
    }

    /// Do large packets pass between this server and a majority of a group's voters?
    pub fn reaches_quorum(&self, members: &Members) -> bool {
        let works =
            |server| self.peers.get(&server).is_none_or(|peer| peer.failed_checks < FAILED_CHECKS_MAX);
        members.quorum(|voter| works(members.get(voter)?.server).then_some(())).is_some()
    }

    /// Judges the links to the members of the root group, and forgets old slow writes.
    pub fn review(&mut self, root: &Members, now: Instant) {
        self.peers.retain(|server, _| root.is_on(*server));
        self.own.cut_off = !root.voters().is_empty() && !self.reaches_quorum(root);
        if self.last_slow_write.take_if(|at| now >= *at + FORGET_AFTER).is_some() {
            self.slow_total = Duration::ZERO;
            self.own.slow_disk = false;
            self.own.write_ms = 0;
        }
    }

    pub fn set_lacks_keys(&mut self, lacks_keys: bool) {
        self.own.lacks_keys = lacks_keys;
    }

    /// Records for how long an unfinished write has waited.
    pub fn on_wait(&mut self, wait: Duration) {
        self.own.write_ms = self.own.write_ms.max(u32::try_from(wait.as_millis()).unwrap_or(u32::MAX));
    }

    /// Records a finished write. Writes that overlap share their delay, so only the first of them counts.
    pub fn on_write(&mut self, began: Instant, now: Instant) {
        if Some(began) < self.last_write {
            return;
        }
        self.last_write = Some(now);
        let took = now.since(began);
        self.own.write_ms /= 2;
        self.on_wait(took);
        if took >= SLOW_WRITE {
            self.last_slow_write = Some(now);
            self.slow_total = SLOW_TOTAL.min(self.slow_total + took.min(COUNTED_WRITE_MAX));
            self.own.slow_disk |= self.slow_total == SLOW_TOTAL;
        } else if took < SLOW_WRITE / SPEED_RATIO_MIN || !self.own.slow_disk {
            self.slow_total = self.slow_total.saturating_sub(FAST_WRITE_CREDIT);
            self.own.slow_disk &= !self.slow_total.is_zero();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::members;

    /// Each write has a hundred others beside it.
    fn after_writes(times_ms: &[u64]) -> Conditions {
        let mut conditions = Conditions::default();
        let mut began = Instant::ZERO;
        for ms in times_ms {
            let now = began + Duration::from_millis(*ms);
            (0..100).for_each(|_| conditions.on_write(began, now));
            began = now;
        }
        conditions
    }

    #[test]
    fn only_lasting_delays_make_a_disk_slow() {
        assert!(after_writes(&[900, 900, 1, 900, 900]).own().slow_disk);
        assert!(!after_writes(&[60_000]).own().slow_disk);
        assert!(!after_writes(&[200, 1].repeat(100)).own().slow_disk);
    }

    #[test]
    fn a_slow_disk_recovers_by_much_faster_writes_or_with_time() {
        assert!(!after_writes(&[[110; 30], [1; 30]].concat()).own().slow_disk);
        let mut conditions = after_writes(&[[110; 30], [90; 30]].concat());
        assert!(conditions.own().slow_disk);
        conditions.review(&members(&[]), Instant::ZERO + 2 * FORGET_AFTER);
        assert!(!is_impaired(conditions.own()));
    }

    #[test]
    fn a_slow_disk_does_better_only_than_a_hung_one() {
        let slow = after_writes(&[110; 30]).own();
        assert!(!is_much_faster(slow, ServerCondition { write_ms: 1_000, ..slow }));
        assert!(is_much_faster(slow, ServerCondition { write_ms: HUNG_WRITE_MS, ..slow }));
    }

    #[test]
    fn a_server_is_cut_off_while_checks_fail_with_a_majority() {
        let root = members(&[1, 2, 3]);
        let mut conditions = Conditions::default();
        let mut check = |server, has_passed| {
            conditions.on_link_check(ServerId(server), has_passed);
            conditions.review(&root, Instant::ZERO);
            conditions.own().cut_off
        };
        let results = [2, 2, 2, 3, 3, 3].map(|server| check(server, false));
        assert_eq!(results, [false, false, false, false, false, true]);
        assert!(!check(2, true));
    }
}
