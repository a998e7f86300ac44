//! The slices of one step of background work. Pure.
//!
//! Repair and the health counts visit only *suspects*. Any other slice has all its parts intact on healthy servers.

use crate::registry::Registry;
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::plant;
use mooseng_meta_state::State;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Slice IDs in ascending order.
pub type SliceIds<'a> = Box<dyn Iterator<Item = SliceId> + 'a>;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Batch {
    pub slices: Vec<SliceInfo>,
    /// Where the next batch starts; `None` at the end.
    pub next: Option<SliceId>,
}

impl Batch {
    /// Takes up to `slices_max` IDs. Leaves out those that have no live slice on chunk servers.
    pub fn new(state: &State, mut ids: impl Iterator<Item = SliceId>, slices_max: usize) -> Self {
        let taken = ids.by_ref().take(plant!("batch-takes-all-slices", slices_max, usize::MAX));
        let local = taken.filter(|slice| !state.is_remote(*slice));
        let slices =
            local.filter_map(|slice| state.data.slice(slice)).filter(|info| !info.is_inline()).collect();
        Self { slices, next: ids.next() }
    }
}

/// The slices from `from` on with a part that is unassigned, damaged, missing, or on a suspect server.
pub(crate) fn suspects<'a>(
    state: &'a State,
    registry: &'a Registry,
    from: Option<SliceId>,
    is_suspect: impl Fn(ServerId) -> bool,
) -> SliceIds<'a> {
    let mut lists = registry.faulty_slices(from);
    lists.push(Box::new(state.data.slices_with_unassigned_parts(from)));
    for server in state.data.servers_with_parts().filter(|server| is_suspect(*server)) {
        lists.push(Box::new(state.data.slices_on(server, from)));
    }
    union(lists)
}

pub(crate) fn union(mut lists: Vec<SliceIds<'_>>) -> SliceIds<'_> {
    let firsts = lists.iter_mut().enumerate().filter_map(|(at, list)| Some(Reverse((list.next()?, at))));
    let mut heads = BinaryHeap::from_iter(firsts);
    let merged = std::iter::from_fn(move || {
        let Reverse((slice, at)) = heads.pop()?;
        heads.extend(lists[at].next().map(|next| Reverse((next, at))));
        Some(slice)
    });
    let mut last = None;
    Box::new(merged.filter(move |slice| last.replace(*slice) != Some(*slice)))
}
