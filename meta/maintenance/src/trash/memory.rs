//! Chooses what to purge for lack of memory. A removed directory is the only way to the trash in it, which may have
//! another owner or group. So the leader purges other records first.

use super::holders;
use mooseng_core::id::InodeId;
use mooseng_meta_state::State;
use mooseng_meta_state::trash::{TrashItem, TrashQueue, TrashTotal};

/// Max records that stay for the trash below them, and max sets of candidates that one purge tries.
const SPARED_MAX: usize = 4_096;
const TRIES_MAX: usize = 8;
/// Max owners of one holder that give way together, because they have about as much.
const PEERS_MAX: usize = 32;

/// The oldest records of one owner and its peers.
pub struct Candidates {
    /// Each with the directory that it names or keeps.
    records: Vec<(TrashItem, Option<InodeId>)>,
    /// An eighth of their records, so that a small trash does not go at once.
    count: usize,
}

/// Begins with the holder that has the most.
pub fn for_memory(state: &State, items_max: usize) -> impl Iterator<Item = Candidates> {
    let sets = holders(state, TrashTotal::memory).into_iter().flat_map(|(_, mut owners)| {
        std::iter::from_fn(move || {
            let most = owners.first()?.1.memory();
            let peers = owners.partition_point(|(_, total)| total.memory() >= most - most / 8);
            Some(Vec::from_iter(owners.drain(..peers.min(PEERS_MAX))))
        })
    });
    sets.take(TRIES_MAX).map(move |peers| {
        let count = items_max.min(peers.iter().map(|(_, total)| total.records.div_ceil(8) as usize).sum());
        let queues = Vec::from_iter(
            peers.iter().flat_map(|&(owner, _)| [false, true].map(|has_data| TrashQueue { owner, has_data })),
        );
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
