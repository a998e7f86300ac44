//! The leader's work for backups and restore points: aborts one that was abandoned, and ends the holds of those that are over.

use super::MaintenanceRound;
use super::trash::DELAY_ROUNDS;
use mooseng_core::event::Event;
use mooseng_core::probe;
use mooseng_core::time::Instant;
use mooseng_meta_state::backup::points::PointCommand;
use mooseng_meta_state::command::{BackupCommand, CommandKind, GroupCommand};

impl MaintenanceRound<'_> {
    /// Aborts the running backup if its image has been closed for a while. After an election it is open on another
    /// server, and the backup has that long to finish.
    pub(super) async fn abort_abandoned_backup(&self, unattended: &mut Option<(u64, Instant)>) {
        let running =
            self.state.backups.running().filter(|index| !self.tables.images.lock().has_index(*index));
        let earlier = unattended.filter(|(index, _)| Some(*index) == running);
        *unattended = earlier.or(running.map(|index| (index, self.now())));
        let Some((index, since)) = *unattended else { return };
        let is_due = self.now() >= since + self.config.image_idle_max;
        if is_due && self.handle.propose(CommandKind::Backup(BackupCommand::Abort { index })).await.is_ok() {
            probe!("an abandoned backup is aborted");
            self.server.env.note(Event::Note(format!("aborted the unfinished backup of log index {index}")));
        }
    }

    /// Aborts an abandoned restore point, and releases the oldest ones if the disks are nearly full.
    pub(super) async fn release_points(&self) {
        let propose = |step| self.handle.propose(CommandKind::Backup(BackupCommand::Point(step)));
        if let Some(number) = self.state.backups.abandoned_point(self.server.wall()) {
            let _ = propose(PointCommand::Abort { number }).await;
        }
        let delay = self.config.grace + DELAY_ROUNDS * self.config.pause;
        let points = Vec::from_iter(self.state.backups.points().map(|(number, _)| number));
        let count = self
            .tables
            .with_registry(|registry| registry.trash.points_to_release(points.len(), delay, self.now()));
        if count > 0 && propose(PointCommand::Release { before: points[count] }).await.is_ok() {
            let line =
                format!("the disks are nearly full, so the oldest restore points ({count}) are released");
            self.server.env.note(Event::Info(line));
        }
    }

    /// Only for the root group. The others do this when they follow it.
    pub(super) async fn end_backups(&self) {
        let held = self.state.held_backups();
        if self.state.backups.has_ended(&held) {
            let _ = self.handle.propose(CommandKind::Groups(GroupCommand::EndBackups(held))).await;
        }
    }
}
