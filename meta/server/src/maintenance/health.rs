//! Counts the slices as repair sees them, and logs losses. It has its own cursor, because a repair pass can take hours.

use super::MaintenanceRound;
use super::volumes::LostSearch;
use mooseng_core::event::Event;
use mooseng_core::id::SliceId;
use mooseng_core::probe;
use mooseng_meta_maintenance::inventory;
use mooseng_meta_maintenance::repair::{self, SliceCounts};

#[derive(Default)]
pub(super) struct HealthCursor {
    from: Option<SliceId>,
    /// The counts of the current pass so far, and one of its lost slices.
    counts: SliceCounts,
    lost: Option<SliceId>,
}

impl MaintenanceRound<'_> {
    /// Counts one batch of slices, and publishes the totals at the end of a pass.
    pub(super) async fn count(&self, cursor: &mut HealthCursor, search: &mut LostSearch) {
        let registry = self.tables.with_registry(|registry| registry.clone());
        let slices_max = self.config.slices_max;
        let now = self.now();
        let from = cursor.from;
        let batch = self
            .compute(move |state| {
                repair::count(repair::View { state, registry: &registry, now }, from, slices_max)
            })
            .await;
        (cursor.from, cursor.lost) = (batch.next, cursor.lost.or(batch.lost.first().copied()));
        cursor.counts.add(batch.counts);
        search.add(&batch.lost);
        if batch.next.is_some() {
            return;
        }
        let HealthCursor { counts, lost, .. } = std::mem::take(cursor);
        let before = self.tables.with_progress(|progress| progress.counts.replace(counts));
        if let Some(slice) = lost.filter(|_| before.is_none_or(|before| before.lost != counts.lost)) {
            probe!("a slice has too few parts to be read");
            let text =
                format!("{} slices have too few parts to be read, slice {slice} among them", counts.lost);
            self.server.env.note(Event::Note(text));
        }
    }

    /// Drops the damage reports for parts that are no longer assigned to their server.
    pub(super) fn forget_stale_damage(&self, cursor: &HealthCursor) {
        let slices_max = self.config.slices_max;
        self.tables.with_registry(|registry| registry.prune_missing(&self.state, slices_max));
        if cursor.from.is_none() {
            let is_stale = |part, server| !inventory::is_assigned(&self.state, part, server);
            self.tables.with_registry(|registry| registry.forget(is_stale));
        }
    }
}
