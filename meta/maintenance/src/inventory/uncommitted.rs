//! Finds the exports that keep too much on a disk without committing it. Pure.
//!
//! No quota counts such data, and only the disk knows their size. So they give way: an export loses them once they take more
//! than the disk has free. If its mount is honest, it stores them again.

use mooseng_core::capability::PrincipalId;
use mooseng_core::id::SliceId;
use mooseng_core::plant;
use mooseng_meta_state::{SliceState, State};
use std::collections::{BTreeMap, BTreeSet};

/// The parts of pending slices that one comparison has found, by export.
#[derive(Default)]
pub struct Uncommitted(BTreeMap<PrincipalId, Holding>);

#[derive(Default)]
struct Holding {
    bytes: u64,
    slices: BTreeSet<SliceId>,
}

impl Uncommitted {
    /// Counts a listed part, if an export has yet to commit it.
    pub fn add(&mut self, state: &State, slice: SliceId, length: u32) {
        if let SliceState::Pending(session) = state.slice_state(slice)
            && let Some(owner) = state.sessions.owner(session)
            && state.exports.get(owner).is_some()
        {
            let holding = self.0.entry(owner).or_default();
            holding.bytes += u64::from(length);
            holding.slices.insert(slice);
        }
    }

    /// Removes and returns the exports that have more than `bytes_max`, with their slices.
    pub fn take_excess(&mut self, bytes_max: u64) -> Vec<(PrincipalId, Vec<SliceId>)> {
        let bytes_max = plant!("uncommitted-data-stay", bytes_max, u64::MAX);
        let excess = self.0.extract_if(.., |_, holding| holding.bytes > bytes_max);
        excess.map(|(owner, holding)| (owner, Vec::from_iter(holding.slices))).collect()
    }
}
