//! Decides when a small write in a `convergent` volume need not wait for the bytes of large ones. Pure.
//!
//! Changes are still merged in order. But the large writes are merged without their payloads, which the member then
//! fetches in the background. Their region may be lost meanwhile, so nothing that this member has may depend on them:
//! their maker has marked them as growth, and a change that destroys data from before that growth waits, because the
//! growth may be their only other copy. The one exception is an *edit*, which gives a small file new small contents.

use mooseng_core::id::InodeId;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_volume::{Change, ChangeId, Effect, FileWrite, Vector, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A member that has lacked data for this long defers no more. The others keep their history until it is complete.
const INCOMPLETE_MAX: Duration = Duration::from_secs(60);
const FACTS_MAX: usize = 16_384;

/// The first changes of a delivery, up to a small write, and the payloads that their merge leaves out.
pub(crate) struct Shortcut {
    pub(crate) count: usize,
    pub(crate) deferred: BTreeSet<Version>,
}

/// Finds shortcuts. If it forgets a fact, the change that needs it waits.
pub(crate) struct Overtaking {
    large_bytes: u64,
    /// Several streams may bring a change. Only its first arrival counts.
    arrived: Vector,
    facts: Facts,
    /// When the member last began to defer while it had all data.
    began: Option<Instant>,
}

#[derive(Default)]
struct Facts {
    /// The sizes of the versions that have arrived.
    sizes: BTreeMap<Version, u64>,
    /// Whether older versions are small.
    measured: BTreeMap<Version, bool>,
    /// The files that were created after the latest large growth, which therefore has none of their data.
    new_files: BTreeSet<InodeId>,
    /// The changes that destroy data only in files that were new at their arrival.
    of_new_files: BTreeSet<ChangeId>,
    /// The versions that a small write has followed.
    rewritten: BTreeSet<Version>,
}

impl Overtaking {
    pub(crate) fn new(large_bytes: u64) -> Self {
        Self { large_bytes, arrived: Vector::default(), facts: Facts::default(), began: None }
    }

    pub(crate) fn on_arrival(&mut self, changes: &[Change]) {
        if self.facts.sizes.len() + self.facts.measured.len() + self.facts.of_new_files.len() > FACTS_MAX {
            self.facts = Facts::default();
        }
        for change in changes {
            for effect in &change.effects {
                self.note_size(effect);
            }
            if !self.arrived.has(change.id) {
                self.arrived.advance(change.id);
                self.note_new_files(change);
            }
        }
    }

    fn note_size(&mut self, effect: &Effect) {
        match effect {
            Effect::Create { inode, .. } => {
                self.facts.sizes.insert(*inode, 0);
            }
            Effect::Write { write, base, .. } => {
                self.facts.sizes.insert(write.version, write.size);
                if self.is_small_write(write) {
                    self.facts.rewritten.insert(*base);
                }
            }
            _ => {}
        }
    }

    fn note_new_files(&mut self, change: &Change) {
        let facts = &mut self.facts;
        if change.is_growth() && change.writes().any(|write| write.payload_bytes() >= self.large_bytes) {
            facts.new_files.clear();
            return;
        }
        let mut changed = Vec::new();
        for effect in &change.effects {
            match effect {
                Effect::Create { inode, .. } => {
                    facts.new_files.insert(*inode);
                }
                Effect::Write { write, .. } => changed.push(write.file),
                Effect::RemoveLink { file, deletes: true, .. } => changed.push(*file),
                _ => {}
            }
        }
        if !changed.is_empty() && changed.iter().all(|file| facts.new_files.contains(file)) {
            facts.of_new_files.insert(change.id);
        }
    }

    /// The files that renames of small ones replace, in versions of an unknown size.
    pub(crate) fn unmeasured(&self, changes: &[Change], count_max: usize) -> Vec<(InodeId, Version)> {
        let edits = changes.iter().filter(|change| self.moves_small_file(change));
        let unknown = edits.flat_map(deleted).filter(|(_, version)| self.is_small(*version).is_none());
        unknown.take(count_max).collect()
    }

    pub(crate) fn on_measured(&mut self, version: Version, is_small: bool) {
        self.facts.measured.insert(version, is_small);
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

    fn is_harmless(&self, change: &Change) -> bool {
        if change.effects.contains(&Effect::Overwrite) {
            return false;
        }
        if change.is_growth() || self.facts.of_new_files.contains(&change.id) {
            return true;
        }
        change.effects.iter().all(|effect| match effect {
            Effect::RemoveLink { deletes: true, version, .. } => {
                self.facts.sizes.get(version) == Some(&0)
                    || (self.moves_small_file(change) && self.is_small(*version) == Some(true))
            }
            // Without the mark of an overwrite, it destroys data only in a small file.
            Effect::Write { write, base, .. } => self.keeps_data(write, *base) || self.is_edit(write),
            _ => true,
        })
    }

    fn keeps_data(&self, write: &FileWrite, base: Version) -> bool {
        // A small file of an unknown size ends before `large_bytes`.
        let end = self.facts.sizes.get(&base).copied().unwrap_or(self.large_bytes);
        write.size >= end && write.hole.iter().chain(&write.ranges).all(|range| range.offset >= end)
    }

    /// A truncation belongs to an edit once the new contents have arrived.
    fn is_edit(&self, write: &FileWrite) -> bool {
        self.is_small_write(write)
            || (write.payload_bytes() == 0 && self.facts.rewritten.contains(&write.version))
    }

    fn is_small_write(&self, write: &FileWrite) -> bool {
        (1..self.large_bytes).contains(&write.payload_bytes())
    }

    fn moves_small_file(&self, change: &Change) -> bool {
        change.effects.iter().any(|effect| match effect {
            Effect::RemoveLink { deletes: false, version, .. } => {
                self.facts.sizes.get(version).is_some_and(|size| (1..self.large_bytes).contains(size))
            }
            _ => false,
        })
    }

    fn is_small(&self, version: Version) -> Option<bool> {
        let arrived = self.facts.sizes.get(&version).map(|size| *size < self.large_bytes);
        arrived.or_else(|| self.facts.measured.get(&version).copied())
    }
}

fn deleted(change: &Change) -> impl Iterator<Item = (InodeId, Version)> {
    change.effects.iter().filter_map(|effect| match effect {
        Effect::RemoveLink { file, deletes: true, version, .. } => Some((*file, *version)),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::namespace::{FileKind, Name};
    use mooseng_core::time::Stamp;
    use mooseng_volume::{ByteRange, Epoch, MemberId, Node, Place};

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
        let file = id(version / 10);
        Effect::RemoveLink { file, tag: file, place, is_last: true, deletes, version: id(version) }
    }

    fn remove(version: u64) -> Change {
        change(vec![removal(version, true)])
    }

    fn create(file: u64) -> Change {
        let node = Node { kind: FileKind::Regular, rdev: 0, target: None, attributes: Vec::new() };
        change(vec![Effect::Create { inode: id(file), node }])
    }

    /// Numbers the changes, and lets them arrive through two streams.
    fn after_arrival(changes: &mut [Change]) -> Overtaking {
        for (number, change) in (1..).zip(changes.iter_mut()) {
            change.id.number = number;
        }
        let mut overtaking = Overtaking::new(10);
        overtaking.on_arrival(changes);
        overtaking.on_arrival(changes);
        overtaking
    }

    fn count_harmless(mut changes: Vec<Change>) -> usize {
        after_arrival(&mut changes).count_harmless(&changes)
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
            [write(11, 10, 10), growth(12, 20, 10), write(13, 30, 10), growth(14, 40, 10), write(15, 50, 1)];
        assert!(deferred(&large).is_empty());
        assert_eq!(deferred(&[&large[..], &[write(21, 0, 1), growth(16, 51, 10)]].concat()), [12, 14]);
        for barrier in [removal(99, true), Effect::Overwrite] {
            assert!(deferred(&[&large[..], &[change(vec![barrier]), write(21, 0, 1)]].concat()).is_empty());
        }
    }

    #[test]
    fn a_removal_waits_unless_its_file_is_empty_or_newer_than_all_growth() {
        let large = || growth(11, 0, 10);
        let small = || write(21, 0, 1);
        assert_eq!(count_harmless(vec![create(2), small(), large(), remove(21)]), 3);
        assert_eq!(count_harmless(vec![large(), small(), remove(21)]), 2);
        assert_eq!(count_harmless(vec![large(), create(2), small(), growth(12, 10, 10), remove(21)]), 4);
        assert_eq!(count_harmless(vec![large(), create(2), small(), remove(21), growth(12, 10, 10)]), 5);
        assert_eq!(count_harmless(vec![write(21, 0, 0), write(22, 0, 1), large(), remove(21)]), 4);
    }

    #[test]
    fn an_old_file_is_cut_or_overwritten_only_by_an_edit() {
        let after_growth =
            |changes: &[Change]| count_harmless([&[growth(11, 0, 10)][..], changes].concat()) - 1;
        assert_eq!(after_growth(&[write(21, 0, 0), write(31, 0, 1)]), 0);
        assert_eq!(after_growth(&[write(21, 0, 0), growth(22, 0, 10)]), 0);
        assert_eq!(after_growth(&[write(21, 0, 10)]), 0);
        assert_eq!(after_growth(&[write(21, 0, 0), write(22, 0, 9)]), 2);
        assert_eq!(after_growth(&[write(21, 0, 9), write(22, 9, 10)]), 2);
    }

    #[test]
    fn a_rename_replaces_an_old_file_only_if_both_are_small() {
        let rename = |source| change(vec![removal(source, false), removal(99, true)]);
        let mut changes = [growth(11, 0, 10), create(2), write(21, 0, 1), rename(21), rename(11)];
        let mut overtaking = after_arrival(&mut changes);
        assert_eq!(overtaking.count_harmless(&changes), 3);
        assert_eq!(overtaking.unmeasured(&changes, 8), [(id(9), id(99))]);
        for (is_small, count) in [(false, 3), (true, 4)] {
            overtaking.on_measured(id(99), is_small);
            assert_eq!(overtaking.count_harmless(&changes), count);
            assert!(overtaking.unmeasured(&changes, 8).is_empty());
        }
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
