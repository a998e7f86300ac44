//! Finds moved parts again after a restore. The restored state has the locations of the time of the backup, and repair
//! or a drain may have moved every part of a slice since. Those parts look like strays.

use super::MaintenanceRound;
use futures::future::join_all;
use mooseng_core::id::{PartId, ServerId};
use mooseng_core::probe;
use mooseng_meta_maintenance::inventory::ListedPart;
use mooseng_meta_maintenance::registry::ServerLiveness;
use mooseng_meta_state::command::CommandKind;
use mooseng_net::proto::chunk::PartOutcome;

impl MaintenanceRound<'_> {
    /// Assigns strays to their server if the assigned part is gone. If time runs out, returns the last part that was
    /// checked.
    pub(super) async fn adopt_strays(&self, server: ServerId, strays: &[ListedPart]) -> Option<PartId> {
        if self.state.backups.generation() == 0 {
            return None;
        }
        let end = self.now() + self.config.repair_time;
        for batch in strays.chunks(self.config.rebuilds_max) {
            let intact = batch.iter().filter(|listed| !listed.damaged);
            join_all(intact.map(|listed| self.adopt(listed.part, server))).await;
            if self.now() >= end {
                return batch.last().map(|listed| listed.part);
            }
        }
        None
    }

    async fn adopt(&self, part: PartId, server: ServerId) {
        let Some(slice) = self.state.data.slice(part.slice) else { return };
        let Some(&source) = slice.parts.get(usize::from(part.index)) else { return };
        if !self.is_gone(part, source).await {
            return;
        }
        // A server has at most one part of a slice. The one that the state expects here may have moved away.
        if let Some((index, _)) = (0..).zip(&slice.parts).find(|(_, other)| **other == Some(server)) {
            let left = CommandKind::MovePart { slice: part.slice, index, source: Some(server), target: None };
            if !self.is_gone(PartId { index, ..part }, Some(server)).await || !self.commit(left).await {
                return;
            }
        }
        probe!("a moved part is adopted");
        self.assign_stray(slice, part.index, server).await;
    }

    /// Is the part missing or damaged on this server, or the server lost?
    async fn is_gone(&self, part: PartId, server: Option<ServerId>) -> bool {
        let Some(server) = server.filter(|server| self.state.disks.get(*server).is_some()) else {
            return true;
        };
        match self.tables.with_registry(|registry| registry.liveness(server, self.now())) {
            ServerLiveness::Lost => true,
            ServerLiveness::Silent => false,
            ServerLiveness::Alive => {
                matches!(
                    self.verify_part(part, server).await,
                    Some(PartOutcome::Absent | PartOutcome::Damaged)
                )
            }
        }
    }
}
