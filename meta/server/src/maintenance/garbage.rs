//! The task that deletes garbage, and frees the slices that no backup needs. It hardly pauses while it has a backlog.

use super::{BUSY_PAUSE, MaintenanceRound};
use futures::future::join_all;
use mooseng_core::env::sleep;
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::probe;
use mooseng_meta_maintenance::collect::GarbageCollector;
use mooseng_meta_state::command::{BackupCommand, CommandKind};

#[derive(Default)]
pub(super) struct GarbageTask {
    collector: GarbageCollector,
    /// Identifies the ended backups and the slots for which the last pass over the held slices began.
    checked: Option<(u64, u64)>,
    /// The next slice of that pass.
    next_held: Option<SliceId>,
}

impl MaintenanceRound<'_> {
    pub(super) fn start_garbage(&self) {
        let Some(mut task) = self.leadership.garbage_task.try_lock_owned() else { return };
        if self.state.data.garbage_count() == 0 {
            task.collector = GarbageCollector::default();
            if self.state.data.held_count() == 0 {
                return;
            }
        }
        let leadership = self.leadership.clone();
        self.server.env.spawn("garbage", async move {
            while let Some(round) = leadership.round().await {
                let has_more_held = round.free_held_slices(&mut task).await;
                if !round.collect(&mut task.collector).await && !has_more_held {
                    break;
                }
                sleep(&round.server.env, BUSY_PAUSE).await;
            }
        });
    }

    /// Checks one batch of held slices, if a backup has ended or slots have arrived. Returns whether more wait.
    async fn free_held_slices(&self, task: &mut GarbageTask) -> bool {
        let current = (self.state.backups.ended_at(), self.state.layout.slot_gains());
        if task.next_held.is_none() && task.checked.replace(current) == Some(current) {
            return false;
        }
        let mut slices = Vec::new();
        for (checked, (slice, is_needed)) in self.state.held_from(task.next_held.take()).enumerate() {
            if checked >= self.config.slices_max || slices.len() >= self.config.garbage_max {
                task.next_held = Some(slice);
                break;
            }
            slices.extend((!is_needed).then_some(slice));
        }
        if !slices.is_empty()
            && self.handle.propose(CommandKind::Backup(BackupCommand::Free { slices })).await.is_err()
        {
            task.checked = None;
            return false;
        }
        task.next_held.is_some()
    }

    /// Deletes a batch of garbage, and returns whether more waits. A slice is forgotten once all its live servers have
    /// deleted their parts. Inventories find the other parts when their servers return.
    async fn collect(&self, collector: &mut GarbageCollector) -> bool {
        let round = collector.round(&self.state, self.now(), self.config.grace, self.config.garbage_max);
        let (targets, skipped): (Vec<_>, Vec<_>) =
            round.parts.iter().partition(|(server, _)| self.is_alive(**server));
        skipped.into_iter().for_each(|(server, _)| self.leadership.queues.lock().listings.hurry(*server));
        let failed =
            join_all(targets.into_iter().map(|(server, parts)| self.delete_garbage(*server, parts))).await;
        let failed: Vec<ServerId> = failed.into_iter().flatten().collect();
        if !failed.is_empty() {
            probe!("a chunk server fails to delete parts");
        }
        let slices = round.deleted(&failed);
        // If the proposal fails, a later round finds the slices again.
        let has_progressed =
            !slices.is_empty() && self.handle.propose(CommandKind::ForgetSlices { slices }).await.is_ok();
        has_progressed && round.slices.len() == self.config.garbage_max
    }

    /// Returns the server if the deletion fails.
    async fn delete_garbage(&self, server: ServerId, parts: &[PartId]) -> Option<ServerId> {
        (!self.delete(server, parts, None).await).then_some(server)
    }
}
