//! Chooses what to purge for lack of memory. A removed directory is the only way to the trash in it, which may have
//! another owner or group. So the leader purges other records first.

use mooseng_core::id::InodeId;
use mooseng_meta_state::State;
use mooseng_meta_state::trash::{TrashItem, TrashQueue};
use std::cmp::Reverse;

/// Max records of one owner that stay for the trash below them, and max owners that one purge tries.
const SPARED_MAX: usize = 4_096;
const OWNERS_MAX: usize = 8;

/// The oldest records of one owner.
pub struct Candidates {
    /// Each with the directory that it names or keeps.
    records: Vec<(TrashItem, Option<InodeId>)>,
    /// An eighth of the owner's records, so that a small trash does not go at once.
    count: usize,
}

/// Begins with the owner who has the most.
pub fn for_memory(state: &State, items_max: usize) -> impl Iterator<Item = Candidates> {
    let mut owners = Vec::from_iter(state.trash.by_owner());
    owners.sort_by_key(|(_, total)| Reverse(total.memory()));
    owners.into_iter().take(OWNERS_MAX).map(move |(owner, total)| {
        let count = items_max.min(total.records.div_ceil(8) as usize);
        let queues = [false, true].map(|has_data| TrashQueue { owner, has_data });
        let mut records = Vec::new();
        let mut files = 0;
        for item in state.trash.oldest(&queues).take(count + SPARED_MAX) {
            let directory = state.trash.trashed_directory(item);
            records.push((item, directory));
            files += usize::from(directory.is_none());
            if files == count {
                break;
            }
        }
        Candidates { records, count }
    })
}

impl Candidates {
    pub fn directories(&self) -> impl Iterator<Item = InodeId> {
        self.records.iter().filter_map(|(_, directory)| *directory)
    }

    /// The records to purge. `is_empty` says whether a directory has no trash.
    pub fn items(&self, is_empty: impl Fn(InodeId) -> bool) -> Vec<TrashItem> {
        let (free, needed): (Vec<&_>, Vec<&_>) =
            self.records.iter().partition(|(_, directory)| directory.is_none_or(&is_empty));
        let surplus = &needed[..needed.len().saturating_sub(SPARED_MAX)];
        free.iter().chain(surplus).take(self.count).map(|(item, _)| *item).collect()
    }
}
