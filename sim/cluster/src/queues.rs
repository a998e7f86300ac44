//! Connects mounts and replicas to the oracles of write-behind.

use crate::record::RunRecord;
use mooseng_client::mount::Mount;
use mooseng_client::write_behind::{QueueEvent, WriteBehind};
use mooseng_core::probe;
use mooseng_core::visits::uncounted;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_sim_machine::lock;
use mooseng_sim_oracle::owner_quotas::AppliedCommand;
use mooseng_sim_oracle::queues::{Judged, Property, QueueOracles, States, Surroundings};
use std::sync::Arc;

impl RunRecord {
    /// Lets a mount write behind, and returns its number among the oracles' mounts.
    pub(crate) fn watch_queues(
        self: &Arc<Self>,
        mount: &Mount,
        mode: WriteBehind,
        surroundings: Surroundings,
    ) -> usize {
        let number = lock(&self.queues).add_mount(surroundings);
        // The record may own the mount's cache, which owns the observer.
        let record = Arc::downgrade(self);
        mount.observe_queues(Arc::new(move |event: &QueueEvent| {
            match event {
                QueueEvent::Committed { .. } => probe!("local changes are committed"),
                QueueEvent::Late { .. } => probe!("local changes are committed late"),
                QueueEvent::Lost { loss, .. } if !loss.saved.is_empty() => {
                    probe!("a file goes to lost+found")
                }
                QueueEvent::Lost { .. } | QueueEvent::Queued { .. } => {}
            }
            if let Some(record) = record.upgrade() {
                record.check_queues(|oracles, states| oracles.on_event(number, event, states));
            }
        }));
        mount.set_write_behind(mode);
        number
    }

    /// Ends the time in which no mount of any region may lose a tenure.
    pub(crate) fn on_fault(&self) {
        lock(&self.queues).on_fault();
        lock(&self.regions).iter().for_each(|region| region.on_fault());
    }

    /// Shows the oracles a command that the first replica of its group has applied.
    pub(crate) fn on_queue_command(
        &self,
        kind: &CommandKind,
        reply: &Reply,
        before: Option<State>,
        after: &State,
    ) {
        if let (CommandKind::Mutate { op, plan: Some(plan), .. }, Reply::Outcome { outcome, index }) =
            (kind, reply)
            && let (Some(terms), Some(before)) = (&plan.late, &before)
            && *index == after.applied()
        {
            self.check_queues(|oracles, _| oracles.on_late_change(op, terms, outcome, before));
        }
        crate::run::show_state(after);
        if let Some(before) = before {
            lock(&self.queues).on_transition(kind, before, after);
        }
        self.check_queues(|oracles, states| oracles.on_command(after.layout.group(), kind, states));
        let at = self.now();
        self.check_queues(|oracles, states| {
            let command = AppliedCommand { kind, reply, state: after, at, is_calm: !oracles.has_had_fault() };
            lock(&self.owner_quotas).on_command(command, states)
        });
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
