//! Checks the parts that must outlive a lost server against the inventories of their servers. Pure.
//!
//! The leader's registry does not suffice for a retirement. It lacks the damage that was reported to an earlier leader
//! or an earlier owner of the slot, and it learns of missing parts only from its next comparison.

use super::View;
use crate::registry::Registry;
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Survivors {
    /// The parts that the leader takes for readable, and that their server has not listed as intact yet.
    unlisted: BTreeMap<ServerId, BTreeSet<PartId>>,
    /// How many more intact parts each slice needs. Never 0.
    needed: BTreeMap<SliceId, u8>,
}

impl Survivors {
    /// `slices` is a batch of the lost server's slices.
    pub fn new(state: &State, registry: &Registry, now: Instant, slices: &[SliceInfo]) -> Self {
        let (view, mut survivors) = (View { state, registry, now }, Self::default());
        for info @ &SliceInfo { slice, class, .. } in slices {
            let readable = view.readable(&view.healthy(info));
            // `check_retirement` judges the others.
            if readable.len() >= usize::from(class.data()) {
                survivors.needed.insert(slice, class.data());
                for (index, server) in readable {
                    survivors.unlisted.entry(server).or_default().insert(PartId { slice, index });
                }
            }
        }
        survivors
    }

    /// The servers to ask, each with its last part that matters.
    pub fn servers(&self) -> Vec<(ServerId, PartId)> {
        self.unlisted.iter().filter_map(|(server, parts)| Some((*server, *parts.last()?))).collect()
    }

    pub fn listed_intact(&mut self, server: ServerId, part: PartId) {
        if self.unlisted.get_mut(&server).is_some_and(|parts| parts.remove(&part))
            && let Some(needed @ 2..) = self.needed.remove(&part.slice)
        {
            self.needed.insert(part.slice, needed - 1);
        }
    }

    /// The number of slices of which too few parts were listed.
    pub fn unconfirmed(&self) -> usize {
        self.needed.len()
    }
}
