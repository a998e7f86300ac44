//! The wrong code of planted bugs that need more than one line. None of it runs unless its bug is active.

#![allow(dead_code, reason = "unused in builds without planted bugs")]

use crate::{EntryLookup, EntryRecord, Field, SlotSet, State};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{FileKind, Op};
use mooseng_volume::Vector;

pub(crate) fn add_dangling_entry(state: &mut State, region: u8, op: &Op) {
    let (true, [Some((parent, name)), _]) = (op.creates_inode(), op.names()) else { return };
    let EntryLookup::Free(key) = state.lookup_entry(parent, name) else { return };
    let dangling = InodeId::new(region, IdKind::File, key.directory.slot(), 1).unwrap_or(key.directory);
    state.namespace.insert_entry(key, EntryRecord::new(name, dangling, FileKind::Regular));
}

/// Overlooks the cuts of deleted files.
pub(crate) fn has_cuts_in_files(state: &State) -> bool {
    state.data.cuts().iter().any(|(border, _)| state.namespace.inodes().get(&border.inode).is_some())
}

pub(crate) fn restart_numbers(state: &mut State, slots: &SlotSet) {
    for volume in slots.iter().filter_map(|slot| slot.volume()) {
        state.change_member(volume, |member| member.vector = Vector::default());
    }
}

/// A member's clock is private. In its encoding, it follows the names of the regions.
pub(crate) fn restart_clocks(state: &mut State, slots: &SlotSet) {
    for volume in slots.iter().filter_map(|slot| slot.volume()) {
        state.change_member(volume, |member| {
            let names = member.region_names.to_bytes();
            let mut bytes = member.to_bytes().to_vec();
            let start = bytes.windows(names.len()).position(|window| *window == names[..]);
            bytes[start.expect("the names are encoded") + names.len()..][..8].fill(0);
            *member = Field::from_bytes(&bytes).expect("any stamp is valid");
        });
    }
}
