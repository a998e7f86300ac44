//! Chooses the trash that a leader purges before its expiry. It begins with the holder that has the most, so one user's
//! build does not push out another's documents.
//!
//! A *holder* is a directory with a quota, or a user outside all quotas. Within a quota, the user with the most begins.

mod disks;
mod memory;

#[cfg(test)]
mod tests;

pub use disks::{DiskPressure, GroupTrash, is_deleting};
pub use memory::{Candidates, for_memory};

use mooseng_meta_state::State;
use mooseng_meta_state::trash::{TrashItem, TrashOwner, TrashQueue, TrashTotal};
use std::cmp::Reverse;

/// The owners of each holder, and the sum of their weights. In both lists, the heaviest come first.
fn holders(state: &State, weight: fn(TrashTotal) -> u64) -> Vec<(u64, Vec<(TrashOwner, TrashTotal)>)> {
    let owners = Vec::from_iter(state.trash.by_owner());
    let by_holder = owners.chunk_by(|(one, _), (next, _)| one.quota == next.quota && one.quota != 0);
    let mut holders = Vec::from_iter(by_holder.map(|owners| {
        let mut owners = owners.to_vec();
        owners.sort_by_key(|(_, total)| Reverse(weight(*total)));
        (owners.iter().map(|(_, total)| weight(*total)).sum(), owners)
    }));
    holders.sort_by_key(|(sum, _)| Reverse(*sum));
    holders
}

/// The oldest files of the holder with the most data, until that has at most `bytes_max`.
pub fn for_disks(state: &State, mut bytes_max: u64, items_max: usize) -> Vec<TrashItem> {
    let Some((_, mut owners)) = holders(state, |total| total.bytes).into_iter().next() else {
        return Vec::new();
    };
    // An owner below an equal part keeps all, and leaves the rest of its part to the others.
    while let Some((_, least)) = owners.last()
        && least.bytes <= bytes_max / owners.len() as u64
    {
        bytes_max -= least.bytes;
        owners.pop();
    }
    let items = owners.iter().flat_map(|&(owner, total)| {
        let mut surplus = total.bytes.saturating_sub(bytes_max / owners.len() as u64);
        state.trash.oldest(&[TrashQueue { owner, has_data: true }]).take_while(move |item| {
            let rest = surplus.saturating_sub(state.trash.bytes_of(*item));
            std::mem::replace(&mut surplus, rest) > 0
        })
    });
    items.take(items_max).collect()
}
