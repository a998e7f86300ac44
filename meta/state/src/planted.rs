//! The wrong code of planted bugs that need more than one line. None of it runs unless its bug is active.

#![allow(dead_code, reason = "unused in builds without planted bugs")]

use crate::{EntryKey, EntryRecord, State};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{FileKind, Name};

pub(crate) fn add_dangling_entry(state: &mut State, region: u8, key: EntryKey, name: &Name) {
    let dangling = InodeId::new(region, IdKind::File, key.directory.slot(), 1).unwrap_or(key.directory);
    state.entries.insert(key, EntryRecord::new(name, dangling, FileKind::Regular));
}

/// Overlooks the cuts of deleted files.
pub(crate) fn has_cuts_in_files(state: &State) -> bool {
    state.cuts.iter().any(|(border, _)| state.inodes.get(&border.inode).is_some())
}
