//! Connects mounts and replicas to the oracles of write-behind.

use crate::record::RunRecord;
use mooseng_client::mount::Mount;
use mooseng_client::write_behind::{QueueEvent, WriteBehind};
use mooseng_core::probe;
use mooseng_core::visits::uncounted;
use mooseng_sim_machine::lock;
use mooseng_sim_oracle::queues::{Judged, Property, QueueOracles, States};
use std::sync::Arc;

impl RunRecord {
    /// Lets a mount write behind, and returns its number among the oracles' mounts.
    pub(crate) fn watch_queues(
        self: &Arc<Self>,
        mount: &Mount,
        mode: WriteBehind,
        has_rivals: bool,
    ) -> usize {
        let number = lock(&self.queues).add_mount(has_rivals);
        // The record may own the mount's cache, which owns the observer.
        let record = Arc::downgrade(self);
        mount.observe_queues(Arc::new(move |event: &QueueEvent| {
            if matches!(event, QueueEvent::Committed { .. }) {
                probe!("local changes are committed");
            }
            if matches!(event, QueueEvent::Lost { .. }) {
                probe!("local changes are lost");
            }
            if let Some(record) = record.upgrade() {
                record.check_queues(|oracles, states| oracles.on_event(number, event, states));
            }
        }));
        mount.set_write_behind(mode);
        number
    }

    pub(crate) fn with_queues<T>(&self, work: impl FnOnce(&mut QueueOracles, &States) -> T) -> T {
        lock(&self.queues).on_served(&lock(&self.served));
        uncounted(|| work(&mut lock(&self.queues), &lock(&self.states)))
    }

    pub(crate) fn check_queues(&self, check: impl FnOnce(&mut QueueOracles, &States) -> Judged) {
        if self.has_one_history()
            && let Err((Property(oracle, promise), what)) = self.with_queues(check)
        {
            self.fail(oracle, promise, what);
        }
    }

    pub(crate) fn require(&self, property: Property, holds: bool, what: impl FnOnce() -> String) {
        self.check_queues(|_, _| property.require(holds, what));
    }
}
