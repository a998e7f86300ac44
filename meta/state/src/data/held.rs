//! Keeps the slices that only a backup needs.

use crate::{Backups, Data, fields};
use mooseng_core::codec::COUNT_MAX;
use mooseng_core::id::SliceId;
use mooseng_core::probe;
use mooseng_meta_store::keyed_records;

/// A live slice that no extent refers to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Held {
    /// The root group's log index at which it lost its last extent.
    pub(crate) released: u64,
}

fields!(struct Held { released } where |held| held.released <= COUNT_MAX);
keyed_records! { 91 => Held: SliceId, }

impl Data {
    /// Is this slice live only because of a backup?
    pub fn is_held(&self, slice: SliceId) -> bool {
        self.held.get(&slice).is_some()
    }

    /// Did it lose its last extent after a barrier of the newest backup? A call for a barrier may arrive twice, so the
    /// backup's own image may have such slices.
    pub fn is_held_for_newest(&self, backups: &Backups, slice: SliceId) -> bool {
        self.held.get(&slice).is_some_and(|held| held.released == backups.index_after_backups(slice))
    }

    pub fn held_count(&self) -> usize {
        self.held.len()
    }

    /// Holds a slice that has just lost its last extent, if a backup needs it. An inline slice is in the backup.
    pub(crate) fn hold(&mut self, backups: &Backups, slice: SliceId) -> bool {
        let released = backups.index_after_backups(slice);
        if !backups.is_needed(slice, released) {
            return false;
        }
        let Some(live) = self.live.get(&slice).filter(|live| !live.is_inline() && !live.is_remote()) else {
            return false;
        };
        probe!("a slice is held for a backup");
        self.usage.subtract(slice.slot(), (), live.usage());
        self.usage.add(slice.slot(), (), live.held_usage());
        let before = self.held.insert(slice, Held { released });
        assert!(before.is_none(), "{slice:?} is held already");
        true
    }

    /// Turns a held slice into garbage, unless a backup needs it.
    pub(crate) fn free(&mut self, backups: &Backups, slice: SliceId) {
        if self.held.get(&slice).is_none_or(|held| backups.is_needed(slice, held.released)) {
            return;
        }
        self.end_hold(slice);
    }

    /// Turns a slice into garbage if it is held.
    pub(crate) fn end_hold(&mut self, slice: SliceId) {
        if !self.is_held(slice) {
            return;
        }
        self.slice_keys.remove(&slice);
        if let Some(live) = self.live.remove(&slice) {
            probe!("a held slice becomes garbage");
            self.usage.subtract(slice.slot(), (), live.held_usage());
            self.unindex_parts(slice, &live);
            self.unindex_format(slice, &live);
            self.mark_garbage(slice, live.class, live.servers);
        }
        self.held.remove(&slice);
    }
}
