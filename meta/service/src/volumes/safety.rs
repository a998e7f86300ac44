//! Which changes of a `strong` volume are not known to be safe, and which replies show them. Pure.

use mooseng_core::id::InodeId;
use mooseng_core::time::Instant;
use mooseng_volume::{MemberId, Peer, Progress};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Gateways report each peer that they hear at least once a second.
const SILENT_AFTER: Duration = Duration::from_secs(3);
/// Max changes whose inodes are kept. Older ones count as changes of every inode.
const CHANGES_MAX: usize = 16_384;

#[derive(Default)]
pub(super) struct Safety {
    safe: u64,
    /// The changes up to this number may have altered any inode.
    untracked: u64,
    changes: VecDeque<UnsafeChange>,
    /// The number of each inode's last change among those.
    inodes: BTreeMap<InodeId, u64>,
    /// The other members.
    peers: BTreeMap<MemberId, Peer>,
    heard: BTreeMap<MemberId, Progress>,
    heard_at: BTreeMap<MemberId, Instant>,
    began: Instant,
}

struct UnsafeChange {
    index: u64,
    number: u64,
    inodes: BTreeSet<InodeId>,
}

impl Safety {
    /// For a member whose last change has this number.
    pub(super) fn new(number: u64, now: Instant) -> Self {
        Self { untracked: number, began: now, ..Self::default() }
    }

    pub(super) fn safe(&self) -> u64 {
        self.safe
    }

    pub(super) fn is_all_safe(&self) -> bool {
        self.changes.is_empty() && self.untracked <= self.safe
    }

    pub(super) fn heard(&self) -> &BTreeMap<MemberId, Progress> {
        &self.heard
    }

    pub(super) fn set_peers(&mut self, peers: BTreeMap<MemberId, Peer>) {
        self.heard.retain(|member, _| peers.contains_key(member));
        self.heard_at.retain(|member, _| peers.contains_key(member));
        self.peers = peers;
    }

    pub(super) fn hear(&mut self, progress: Progress, now: Instant) {
        if !self.peers.contains_key(&progress.member) {
            return;
        }
        self.heard_at.insert(progress.member, now);
        let is_overtaken = self.heard.get(&progress.member).is_some_and(|known| {
            known.phase == progress.phase
                && known.promised == progress.promised
                && known.position.epoch == progress.position.epoch
                && known.position.number > progress.position.number
        });
        if !is_overtaken {
            self.heard.insert(progress.member, progress);
        }
    }

    /// For each other full member, whether it was heard lately.
    fn contacts(&self, now: Instant) -> impl Iterator<Item = (&MemberId, bool)> {
        let voters = self.peers.iter().filter(|(_, peer)| !peer.is_cache);
        voters.map(move |(member, _)| {
            (member, now < *self.heard_at.get(member).unwrap_or(&self.began) + SILENT_AFTER)
        })
    }

    /// Counts this member, too.
    pub(super) fn hears_majority(&self, now: Instant) -> bool {
        self.hears_majority_with(now, |_| true)
    }

    /// Leaves out the voters whose last report fails the test.
    pub(super) fn hears_majority_with(&self, now: Instant, test: impl Fn(&Progress) -> bool) -> bool {
        let in_contact = self.contacts(now).filter(|(_, is_heard)| *is_heard);
        let heard = in_contact.filter(|(member, _)| self.heard.get(member).is_none_or(&test)).count();
        2 * heard >= self.contacts(now).count()
    }

    pub(super) fn hears_any(&self, now: Instant) -> bool {
        self.contacts(now).any(|(_, is_heard)| is_heard)
    }

    /// Records a change that the log entry at `index` has made or merged.
    pub(super) fn add(&mut self, index: u64, number: u64, inodes: BTreeSet<InodeId>) {
        self.inodes.extend(inodes.iter().map(|inode| (*inode, number)));
        self.changes.push_back(UnsafeChange { index, number, inodes });
        if self.changes.len() > CHANGES_MAX {
            self.untracked = self.changes[0].number;
            self.forget(self.untracked);
        }
    }

    pub(super) fn advance(&mut self, safe: u64) {
        self.safe = self.safe.max(safe);
        self.forget(self.safe);
    }

    fn forget(&mut self, last: u64) {
        while let Some(change) = self.changes.pop_front_if(|change| change.number <= last) {
            for inode in change.inodes {
                if self.inodes.get(&inode) == Some(&change.number) {
                    self.inodes.remove(&inode);
                }
            }
        }
    }

    /// The number that must be safe before a reply may show these inodes, or else anything, as of a log index.
    pub(super) fn needed(&self, index: u64, inodes: Option<&[InodeId]>) -> u64 {
        let count = self.changes.partition_point(|change| change.index <= index);
        let last = count.checked_sub(1).map_or(0, |at| self.changes[at].number);
        let shown = inodes.map_or(last, |inodes| {
            inodes.iter().filter_map(|inode| self.inodes.get(inode)).copied().max().unwrap_or(0)
        });
        shown.min(last).max(self.untracked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::RegionId;

    const BUSY: InodeId = InodeId::ROOT;
    const QUIET: InodeId = InodeId::UNUSED;

    #[test]
    fn a_new_leader_takes_every_inode_for_unsafe() {
        let mut safety = Safety::new(7, Instant::ZERO);
        assert_eq!(safety.needed(1, Some(&[QUIET])), 7);
        assert!(!safety.is_all_safe());
        safety.advance(7);
        assert!(safety.is_all_safe());
    }

    #[test]
    fn a_reply_waits_neither_for_later_changes_nor_for_other_inodes() {
        let mut safety = Safety::new(0, Instant::ZERO);
        safety.add(10, 1, [BUSY].into());
        safety.add(20, 2, [BUSY].into());
        assert_eq!([9, 10, 19, 20].map(|index| safety.needed(index, None)), [0, 1, 1, 2]);
        assert_eq!(safety.needed(15, Some(&[BUSY])), 1);
        assert_eq!(safety.needed(20, Some(&[QUIET])), 0);
        safety.advance(1);
        assert_eq!(safety.needed(20, Some(&[QUIET, BUSY])), 2);
    }

    #[test]
    fn a_full_table_hides_no_change() {
        let mut safety = Safety::new(0, Instant::ZERO);
        safety.add(1, 1, [QUIET].into());
        (2..CHANGES_MAX as u64 + 2).for_each(|number| safety.add(number, number, [BUSY].into()));
        assert_eq!(safety.changes.len(), CHANGES_MAX);
        assert_eq!(safety.needed(u64::MAX, Some(&[QUIET])), 1);
    }

    #[test]
    fn half_of_the_voters_and_a_cache_are_no_majority() {
        let mut safety = Safety::new(0, Instant::ZERO);
        let peer = |is_cache| Peer { region: RegionId::default(), region_name: String::new(), is_cache };
        safety.set_peers((1..=4).map(|number| (MemberId(number), peer(number == 4))).collect());
        let now = Instant::ZERO + SILENT_AFTER;
        safety.heard_at.extend([(MemberId(1), now), (MemberId(4), now)]);
        assert!(safety.hears_any(now) && !safety.hears_majority(now));
        safety.heard_at.insert(MemberId(2), now);
        assert!(safety.hears_majority(now));
    }
}
