//! Spares: delegations of directories that do not exist yet. A local mkdir takes one, and its program goes on in the new
//! directory at once.
//!
//! A spare's id hashes to a slot of this group, and its files get ids of that slot. Recalls, returns and revocations
//! treat it like any other delegation.

use super::BatchTerms;
use crate::apply::ApplyContext;
use crate::{Delegations, State};
use mooseng_core::delegation::{BATCH_SPARES_MAX, IdRange};
use mooseng_core::id::{IdKind, InodeId};

/// How many ids a batch tries, to find those that hash to the right range and group.
const TRIED_IDS_MAX: u32 = 16_384;

impl Delegations {
    pub fn is_spare(&self, directory: InodeId) -> bool {
        self.records.get(&directory).is_some_and(|delegation| delegation.is_spare)
    }

    /// A local mkdir has made the directory.
    pub(super) fn use_spare(&mut self, directory: InodeId) {
        self.records.change(&directory, |delegation| delegation.is_spare = false);
    }
}

impl State {
    /// Grants the spares that the terms allow, with counters from the slot of a directory that the session holds.
    pub(super) fn grant_spares(
        &mut self,
        ctx: &ApplyContext<'_>,
        held: InodeId,
        terms: &BatchTerms,
    ) -> Vec<InodeId> {
        let mut spares = Vec::new();
        let Some(region) = self.region_of_ids(ctx, held) else { return spares };
        let mut tries_left = TRIED_IDS_MAX;
        let home = self.home_of_subdirectories(held);
        while spares.len() < terms.spares.min(BATCH_SPARES_MAX) as usize
            && self.may_hold_more(ctx.session)
            && self.has_spare_ids(held.slot())
            && let Some(first) = self.next_id(region, IdKind::Directory, held.slot())
        {
            let Some(spare) = self.layout.choose_directory_id(IdRange { first, count: tries_left }, home)
            else {
                break;
            };
            tries_left -= (spare.counter() - first.counter()) as u32 + 1;
            self.namespace.reserve_id(spare);
            self.delegations.add(spare, ctx.session);
            self.delegations.records.change(&spare, |delegation| delegation.is_spare = true);
            self.refill_directory(ctx, spare, terms);
            spares.push(spare);
        }
        spares
    }
}
