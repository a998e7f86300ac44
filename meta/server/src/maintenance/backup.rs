//! The leader's work for backups: aborts one that was abandoned, and frees the slices that no backup needs.

use super::MaintenanceRound;
use mooseng_core::event::Event;
use mooseng_core::id::SliceId;
use mooseng_core::probe;
use mooseng_core::time::Instant;
use mooseng_meta_state::command::{BackupCommand, CommandKind, GroupCommand};

#[derive(Default)]
pub(super) struct BackupCursor {
    /// The running backup, and since when this leader has had no open image of it.
    unattended: Option<(u64, Instant)>,
    /// The next held slice to check.
    from: Option<SliceId>,
}

impl MaintenanceRound<'_> {
    /// Aborts the running backup if its image has been closed for a while. After an election it is open on another
    /// server, and the backup has that long to finish.
    pub(super) async fn abort_abandoned_backup(&self, cursor: &mut BackupCursor) {
        let running = self.state.running_backup().filter(|index| !self.tables.images().has_index(*index));
        let earlier = cursor.unattended.filter(|(index, _)| Some(*index) == running);
        cursor.unattended = earlier.or(running.map(|index| (index, self.now())));
        let Some((index, since)) = cursor.unattended else { return };
        let is_due = self.now() >= since + self.server.config.maintenance.image_idle_max;
        if is_due && self.handle.propose(CommandKind::Backup(BackupCommand::Abort { index })).await.is_ok() {
            probe!("an abandoned backup is aborted");
            self.server.env.note(Event::Note(format!("aborted the unfinished backup of log index {index}")));
        }
    }

    /// Only for the root group. The others do this when they follow it.
    pub(super) async fn end_backups(&self) {
        let held = self.state.held_backups();
        if self.state.has_ended_backups(&held) {
            let _ = self.handle.propose(CommandKind::Groups(GroupCommand::EndBackups(held))).await;
        }
    }

    /// Checks one batch of held slices. If the proposal fails, the next pass finds them again.
    pub(super) async fn free_held_slices(&self, cursor: &mut BackupCursor) {
        let (config, mut slices) = (&self.server.config.maintenance, Vec::new());
        for (checked, (slice, is_needed)) in self.state.held_from(cursor.from.take()).enumerate() {
            if checked >= config.slices_max || slices.len() >= config.garbage_max {
                cursor.from = Some(slice);
                break;
            }
            slices.extend((!is_needed).then_some(slice));
        }
        if !slices.is_empty() {
            let _ = self.handle.propose(CommandKind::Backup(BackupCommand::Free { slices })).await;
        }
    }
}
