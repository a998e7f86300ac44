//! Decides when a small write in a `convergent` volume need not wait for the bytes of large ones. Pure.
//!
//! Changes are still merged in order. But the large writes are merged without their payloads, which the member then
//! fetches in the background. Their region may be lost meanwhile, so nothing that this member has may depend on them:
//! they only extend their files, and a change that could delete the last whole copy of large data waits for them.

use mooseng_core::time::Instant;
use mooseng_volume::{Change, Effect, FileWrite, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The default for [`crate::GatewayConfig::large_write_bytes`].
pub(crate) const LARGE_WRITE_BYTES: u64 = 1 << 20;
/// A member that has lacked data for this long defers no more. The others keep their history until it is complete.
const LACKING_MAX: Duration = Duration::from_secs(60);
const SIZES_MAX: usize = 16_384;

/// What it forgets only makes changes wait.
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

    /// The writes among the next changes whose payloads keep a small write to another file waiting.
    pub(crate) fn deferrable(
        &mut self,
        now: Instant,
        lacks_data: bool,
        next: &[Change],
    ) -> BTreeSet<Version> {
        if !lacks_data {
            self.began = Some(now);
        }
        let mut deferrable = BTreeSet::new();
        if self.began.is_none_or(|began| now >= began + LACKING_MAX) {
            return deferrable;
        }
        let mut passed = Vec::new();
        let mut large_files = BTreeSet::new();
        for effect in next[..self.count_harmless(next)].iter().flat_map(|change| &change.effects) {
            let Effect::Write { write, base, .. } = effect else { continue };
            if write.payload_bytes() >= self.large_bytes {
                large_files.insert(write.file);
                passed.extend(self.only_extends(write, *base).then_some(write.version));
            } else if write.payload_bytes() > 0 && !large_files.contains(&write.file) {
                deferrable.extend(passed.drain(..));
            }
        }
        deferrable
    }

    fn only_extends(&self, write: &FileWrite, base: Version) -> bool {
        let is_behind = |size: &u64| write.ranges.iter().all(|range| range.offset >= *size);
        write.hole.is_none() && self.sizes.get(&base).is_some_and(is_behind)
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
    use mooseng_volume::{ByteRange, ChangeId, Epoch, MemberId, Place, Vector};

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

    fn removal(version: u64, deletes: bool) -> Effect {
        let place = Place { directory: id(1), name: Name::new("a").unwrap() };
        Effect::RemoveLink { file: id(2), tag: id(2), place, is_last: true, deletes, version: id(version) }
    }

    fn deferred(changes: &[Change]) -> Vec<u64> {
        let mut overtaking = Overtaking::new(10);
        overtaking.on_arrival(changes);
        overtaking.deferrable(Instant::ZERO, false, changes).into_iter().map(InodeId::raw).collect()
    }

    #[test]
    fn only_known_growth_before_a_small_write_is_deferred() {
        let large =
            [write(11, 0, 10), write(12, 10, 10), write(13, 5, 20), write(14, 25, 10), write(15, 35, 1)];
        assert!(deferred(&large).is_empty());
        assert_eq!(deferred(&[&large[..], &[write(21, 0, 1), write(16, 36, 10)]].concat()), [12, 14]);
        assert!(
            deferred(&[&large[..], &[change(vec![removal(9, true)]), write(21, 0, 1)]].concat()).is_empty()
        );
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
        let changes = [write(11, 0, 0), write(12, 0, 10), write(21, 0, 1)];
        let mut overtaking = Overtaking::new(10);
        overtaking.on_arrival(&changes);
        let mut count = |seconds, lacks_data| {
            overtaking.deferrable(Instant::ZERO + Duration::from_secs(seconds), lacks_data, &changes).len()
        };
        assert_eq!([count(0, true), count(1, false), count(60, true), count(61, true)], [0, 1, 1, 0]);
    }
}
