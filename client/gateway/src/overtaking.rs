//! Decides when a small write in a `convergent` volume need not wait for the bytes of large ones. Pure.
//!
//! Changes are still merged in order. But the large writes are merged without their payloads, which the member then
//! fetches in the background. Their region may be lost meanwhile, so nothing that this member has may depend on them:
//! their maker has marked them as growth, and a change that could destroy the last whole copy of large data waits.

use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_volume::{Change, Effect, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A member that has lacked data for this long defers no more. The others keep their history until it is complete.
const INCOMPLETE_MAX: Duration = Duration::from_secs(60);
const SIZES_MAX: usize = 16_384;

/// The first changes of a delivery, up to a small write, and the payloads that their merge leaves out.
pub(crate) struct Shortcut {
    pub(crate) count: usize,
    pub(crate) deferred: BTreeSet<Version>,
}

/// Finds shortcuts. If it forgets the size of a file, the removal of that file waits.
pub(crate) struct Overtaking {
    large_bytes: u64,
    /// The sizes of the versions that have arrived lately.
    sizes: BTreeMap<Version, u64>,
    /// When the member last began to defer while it had all data.
    began: Option<Instant>,
}

impl Overtaking {
    pub(crate) fn new(large_bytes: u64) -> Self {
        Self { large_bytes, sizes: BTreeMap::new(), began: None }
    }

    pub(crate) fn on_arrival(&mut self, changes: &[Change]) {
        if self.sizes.len() > SIZES_MAX {
            self.sizes.clear();
        }
        for effect in changes.iter().flat_map(|change| &change.effects) {
            match effect {
                Effect::Create { inode, .. } => self.sizes.insert(*inode, 0),
                Effect::Write { write, .. } => self.sizes.insert(write.version, write.size),
                _ => None,
            };
        }
    }

    /// Finds the growth among the changes that keeps a small write to another file waiting. The member has the
    /// first `merged` of them.
    pub(crate) fn shortcut(
        &mut self,
        now: Instant,
        lacks_data: bool,
        changes: &[Change],
        merged: usize,
    ) -> Option<Shortcut> {
        if !lacks_data {
            self.began = Some(now);
        }
        if now >= self.began? + INCOMPLETE_MAX {
            return None;
        }
        let mut shortcut = Shortcut { count: 0, deferred: BTreeSet::new() };
        let mut passed = Vec::new();
        let mut large_files = BTreeSet::new();
        let end = merged + self.count_harmless(&changes[merged..]);
        for (index, change) in changes.iter().enumerate().take(end).skip(merged) {
            for write in change.writes() {
                if write.payload_bytes() >= self.large_bytes {
                    large_files.insert(write.file);
                    if plant!("any-large-write-is-overtaken", change.is_growth(), true) {
                        passed.push(write.version);
                    }
                } else if write.payload_bytes() > 0 && !large_files.contains(&write.file) {
                    shortcut.deferred.extend(passed.drain(..));
                    shortcut.count = index + 1;
                }
            }
        }
        (!shortcut.deferred.is_empty()).then_some(shortcut)
    }

    /// How many of the first changes may be merged while the member lacks data.
    pub(crate) fn count_harmless(&self, changes: &[Change]) -> usize {
        changes.iter().take_while(|change| self.is_harmless(change)).count()
    }

    /// A deleted file must be small. If a rename replaces it, the new file must be small instead, and so is whole.
    fn is_harmless(&self, change: &Change) -> bool {
        let mut deleted = None;
        let mut moved = None;
        for effect in &change.effects {
            match effect {
                Effect::Overwrite => return false,
                Effect::RemoveLink { deletes: true, version, .. } => deleted = Some(version),
                Effect::RemoveLink { version, .. } => moved = Some(version),
                _ => {}
            }
        }
        let Some(deleted) = deleted else { return true };
        self.sizes.get(moved.unwrap_or(deleted)).is_some_and(|size| *size < self.large_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::InodeId;
    use mooseng_core::namespace::Name;
    use mooseng_core::time::Stamp;
    use mooseng_volume::{ByteRange, ChangeId, Epoch, FileWrite, MemberId, Place, Vector};

    fn id(number: u64) -> InodeId {
        InodeId::from_raw(number).unwrap()
    }

    fn change(effects: Vec<Effect>) -> Change {
        Change {
            id: ChangeId { member: MemberId(1), number: 1 },
            stamp: Stamp(1),
            epoch: Epoch::default(),
            seen: Vector::default(),
            previous: 0,
            effects,
            origin: None,
        }
    }

    /// Its base is the version before. Each file has ten versions.
    fn write(version: u64, offset: u64, length: u64) -> Change {
        let ranges = vec![ByteRange { offset, length }];
        let write = FileWrite {
            file: id(version / 10),
            version: id(version),
            hole: None,
            ranges,
            size: offset + length,
        };
        change(vec![Effect::Write { write, base: id(version - 1), place: None }])
    }

    fn growth(version: u64, offset: u64, length: u64) -> Change {
        let mut change = write(version, offset, length);
        change.effects.push(Effect::Growth);
        change
    }

    fn removal(version: u64, deletes: bool) -> Effect {
        let place = Place { directory: id(1), name: Name::new("a").unwrap() };
        Effect::RemoveLink { file: id(2), tag: id(2), place, is_last: true, deletes, version: id(version) }
    }

    fn deferred(changes: &[Change]) -> Vec<u64> {
        let mut overtaking = Overtaking::new(10);
        overtaking.on_arrival(changes);
        let shortcut = overtaking.shortcut(Instant::ZERO, false, changes, 0);
        shortcut.into_iter().flat_map(|shortcut| shortcut.deferred).map(InodeId::raw).collect()
    }

    #[test]
    fn only_marked_growth_before_a_small_write_is_deferred() {
        let large =
            [write(11, 0, 10), growth(12, 10, 10), write(13, 20, 10), growth(14, 30, 10), write(15, 40, 1)];
        assert!(deferred(&large).is_empty());
        assert_eq!(deferred(&[&large[..], &[write(21, 0, 1), growth(16, 41, 10)]].concat()), [12, 14]);
        for barrier in [removal(9, true), Effect::Overwrite] {
            assert!(deferred(&[&large[..], &[change(vec![barrier]), write(21, 0, 1)]].concat()).is_empty());
        }
    }

    #[test]
    fn only_small_files_are_deleted_or_replace_others() {
        let mut overtaking = Overtaking::new(10);
        overtaking.on_arrival(&[write(11, 0, 10), write(21, 0, 9)]);
        let is_harmless = |effects| overtaking.is_harmless(&change(effects));
        assert_eq!(
            [9, 11, 21].map(|version| is_harmless(vec![removal(version, true)])),
            [false, false, true]
        );
        assert!(is_harmless(vec![removal(11, false)]));
        assert!(is_harmless(vec![removal(21, false), removal(9, true)]));
        assert!(!is_harmless(vec![removal(11, false), removal(21, true)]));
    }

    #[test]
    fn a_member_that_lacks_data_for_long_defers_no_more() {
        let changes = [growth(11, 0, 10), write(21, 0, 1)];
        let mut overtaking = Overtaking::new(10);
        overtaking.on_arrival(&changes);
        let mut defers = |seconds, lacks_data| {
            let now = Instant::ZERO + Duration::from_secs(seconds);
            overtaking.shortcut(now, lacks_data, &changes, 0).is_some()
        };
        assert_eq!(
            [defers(0, true), defers(1, false), defers(60, true), defers(61, true)],
            [false, true, true, false]
        );
    }

    #[test]
    fn a_shortcut_begins_behind_the_merged_changes_and_ends_with_a_small_write() {
        let changes = [
            change(vec![Effect::Overwrite]),
            growth(11, 0, 10),
            growth(12, 10, 10),
            write(21, 0, 1),
            growth(13, 20, 10),
        ];
        let shortcut = Overtaking::new(10).shortcut(Instant::ZERO, false, &changes, 2).unwrap();
        assert_eq!(shortcut.count, 4);
        assert_eq!(shortcut.deferred, BTreeSet::from([id(12)]));
    }
}
