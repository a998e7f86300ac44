//! The task that deletes moved and other stray parts. [`StrayQueue`]'s module has the safety argument.
//!
//! [`StrayQueue`]: mooseng_meta_maintenance::inventory::StrayQueue

use super::{BUSY_PAUSE, MaintenanceRound};
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use mooseng_core::env::sleep;
use mooseng_core::id::{PartId, ServerId};
use mooseng_core::{plant, probe};
use mooseng_meta_maintenance::inventory;
use mooseng_net::proto::chunk::{PartOutcome, SummarizeRequest};
use std::time::Duration;

/// Max servers whose strays are checked at once.
const SERVERS_MAX: usize = 16;

impl MaintenanceRound<'_> {
    /// How long a stray is kept, for clients that still read it with an older map.
    pub(super) fn stray_wait(&self) -> Duration {
        self.server.config.registry.lost_after
    }

    pub(super) fn start_strays(&self) {
        if self.leadership.queues.lock().strays.due(self.now(), 1).is_empty() {
            return;
        }
        let Some(running) = self.leadership.strays_task.try_lock_owned() else { return };
        let leadership = self.leadership.clone();
        self.server.env.spawn("strays", async move {
            while let Some(round) = leadership.round().await {
                let due_max = round.config.garbage_max;
                let due = leadership.queues.lock().strays.due(round.now(), due_max);
                let each = stream::iter(due).map(|(server, parts)| round.delete_strays(server, parts));
                let removed: Vec<usize> = each.buffer_unordered(SERVERS_MAX).collect().await;
                if removed.iter().sum::<usize>() == 0 {
                    break;
                }
                sleep(&round.server.env, BUSY_PAUSE).await;
            }
            drop(running);
        });
    }

    /// Deletes those of the parts that are redundant, and puts off the others. Returns how many have left the queue.
    async fn delete_strays(&self, server: ServerId, parts: Vec<PartId>) -> usize {
        // A server's return starts an inventory, which finds its strays again.
        let is_alive = self.is_alive(server);
        let (strays, mut done): (Vec<_>, Vec<_>) =
            parts.into_iter().partition(|part| is_alive && inventory::is_stray(&self.state, *part, server));
        let later = self.now() + self.config.pause;
        strays.iter().for_each(|part| self.leadership.queues.lock().strays.retry(server, *part, later));
        done.iter().for_each(|part| self.leadership.queues.lock().strays.remove(server, *part));
        for part in self.delete_redundant(server, strays).await.unwrap_or_default() {
            self.leadership.queues.lock().strays.remove(server, part);
            done.push(part);
        }
        done.len()
    }

    /// Returns the parts that it has deleted.
    async fn delete_redundant(&self, server: ServerId, mut parts: Vec<PartId>) -> Option<Vec<PartId>> {
        parts.retain(|part| self.can_delete_stray(*part, server));
        if parts.is_empty() {
            return None;
        }
        let request = SummarizeRequest { server: server.0, ..SummarizeRequest::default() };
        let mark = self.client(server)?.summarize(&request, self.deadline(server)).await.ok()?.mark?;
        let is_rebuilding =
            |part: &PartId| self.leadership.queues.lock().rebuilding.contains_key(&part.slice);
        plant!("stray-deleted-during-its-rebuild", parts.retain(|part| !is_rebuilding(part)), ());
        self.handle.confirm_leadership().await.ok()?;
        let current = self.leadership.round().await?;
        let end = self.now() + self.config.pause;
        let mut redundant = Vec::new();
        for part in parts {
            if self.now() >= end {
                break;
            }
            if current.can_delete_stray(part, server) && current.is_redundant(part, server).await {
                probe!("a stray part is deleted");
                redundant.push(part);
            } else {
                // The parts for which the time runs out come first in the next round.
                self.leadership.queues.lock().strays.retry(server, part, end.max(self.now()));
            }
        }
        (!redundant.is_empty() && self.delete(server, &redundant, Some(mark)).await).then_some(redundant)
    }

    fn can_delete_stray(&self, part: PartId, server: ServerId) -> bool {
        self.tables.with_registry(|registry| {
            inventory::can_delete_stray(&self.state, registry, self.now(), part, server)
        })
    }

    /// Is the slice complete without this stray part? Its servers verify their parts, because known damage is
    /// forgotten when a server or the leader restarts. A good stray replaces a bad part.
    async fn is_redundant(&self, part: PartId, server: ServerId) -> bool {
        let Some(slice) = self.state.data.slice(part.slice) else { return false };
        let found = join_all((0..).zip(&slice.parts).map(|(index, server)| {
            let part = PartId { index, ..part };
            async move { self.verify_part(part, (*server)?).await }
        }));
        let found: Vec<Option<PartOutcome>> = found.await;
        let index = part.index;
        // A mount or a chunk server chooses the index of a stray, so the slice may have no such part.
        let assigned = found.get(usize::from(index)).copied().flatten();
        let is_bad = matches!(assigned, Some(PartOutcome::Damaged | PartOutcome::Absent));
        if is_bad && !slice.parts.contains(&Some(server)) {
            self.assign_stray(slice, index, server).await;
        }
        found.iter().all(|found| *found == Some(PartOutcome::Done))
    }
}
