//! Chooses the trash that a leader purges before its expiry. It begins with the owner who has the most, so one user's
//! build does not push out another's documents.

mod disks;
mod memory;

#[cfg(test)]
mod tests;

pub use disks::{DiskPressure, GroupTrash, is_deleting};
pub use memory::{Candidates, for_memory};

use mooseng_meta_state::State;
use mooseng_meta_state::trash::{TrashItem, TrashQueue};

/// The oldest files of the owner with the most data, until that owner has at most `owner_bytes_max`.
pub fn for_disks(state: &State, owner_bytes_max: u64, items_max: usize) -> Vec<TrashItem> {
    let largest = state.trash.by_owner().max_by_key(|(_, total)| total.bytes);
    let Some((owner, total)) = largest.filter(|(_, total)| total.bytes > owner_bytes_max) else {
        return Vec::new();
    };
    let mut bytes = total.bytes;
    let mut items = Vec::new();
    for item in state.trash.oldest(&[TrashQueue { owner, has_data: true }]).take(items_max) {
        items.push(item);
        bytes = bytes.saturating_sub(state.trash.bytes_of(item));
        if bytes <= owner_bytes_max {
            break;
        }
    }
    items
}
