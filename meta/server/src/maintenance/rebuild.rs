//! Rebuilds one part, and commits its new location.

use super::MaintenanceRound;
use mooseng_core::capability::{PartAccess, PartRight, PrincipalId};
use mooseng_core::env::sleep;
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{PartId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::{plant, probe};
use mooseng_meta_maintenance::repair::{self, Order, Reason};
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_net::proto::chunk::{PartOutcome, PartSource, RebuildPartRequest};
use mooseng_net::rpc::CallError;
use std::time::Duration;

/// How often, and at which interval, the new location of a part is offered to an overloaded group.
const COMMIT_TRIES: u32 = 10;
const COMMIT_PAUSE: Duration = Duration::from_millis(50);
/// How often, and at which interval, an order is offered to a full send queue. That is no failure of its target.
const SEND_TRIES: u32 = 40;
const SEND_PAUSE: Duration = Duration::from_millis(5);

impl MaintenanceRound<'_> {
    /// Assigns a stray part to the target, which only verifies it. The order ranks first, and waits for its turn.
    pub(super) async fn assign_stray(&self, slice: SliceInfo, index: u8, target: ServerId) {
        // A rebuild without sources also protects the part from a delayed deletion.
        let (reason, source, from) = (Reason::Missing, slice.parts[usize::from(index)], Vec::new());
        self.rebuild(&Order { reason, spare: 0, slice, index, source, target, from }, 0, 0).await;
    }

    /// Rebuilds a part on the target server, then commits its location. Returns whether the rebuild
    /// succeeded, or `None` if the target was too busy to start it.
    pub(super) async fn rebuild(&self, order: &Order, urgency: u32, wait_ms_max: u32) -> Option<bool> {
        let slice = order.slice.slice;
        *self.leadership.queues.lock().rebuilding.entry(slice).or_default() += 1;
        let succeeded = self.rebuild_and_commit(order, urgency, wait_ms_max).await;
        let rebuilding = &mut self.leadership.queues.lock().rebuilding;
        if let Some(count @ 2..) = rebuilding.remove(&slice) {
            rebuilding.insert(slice, count - 1);
        }
        succeeded
    }

    async fn rebuild_and_commit(&self, order: &Order, urgency: u32, wait_ms_max: u32) -> Option<bool> {
        let Some(client) = self.client(order.target) else { return Some(false) };
        let process = self.state.disks.get(order.target).map_or(order.target, |record| record.process);
        let target = PrincipalId::of(&Principal::chunk(process));
        let source = |(index, server): &(u8, ServerId)| {
            let access = PartAccess { slice: order.slice.slice, server: *server, right: PartRight::Read };
            let capability = self.state.exports.keys().map_or(0, |keys| keys.capability(target, access));
            self.state.disks.get(*server).map(|record| PartSource {
                index: u32::from(*index),
                address: record.address.to_string(),
                process: record.process.0,
                server: server.0,
                capability,
            })
        };
        let request = RebuildPartRequest {
            server: order.target.0,
            slice: order.slice.slice.raw(),
            index: u32::from(order.index),
            class: order.slice.class.to_raw(),
            slice_length: order.slice.length,
            sources: order.from.iter().filter_map(source).collect(),
            urgency,
            wait_ms_max,
            content_id: order.slice.content_id().encode(),
        };
        let deadline = self.now() + self.config.rebuild_timeout;
        let mut reply = client.rebuild(&request, deadline).await;
        for _ in 1..SEND_TRIES {
            if !matches!(reply, Err(CallError::Overloaded)) {
                break;
            }
            sleep(&self.server.env, SEND_PAUSE).await;
            reply = client.rebuild(&request, deadline).await;
        }
        if reply.as_ref().is_ok_and(|reply| reply.outcome == PartOutcome::Busy as i32) {
            return None;
        }
        let rebuilt = reply.is_ok_and(|reply| reply.outcome == PartOutcome::Done as i32);
        if !plant!("part-moved-before-rebuild", rebuilt, true) {
            probe!("a part could not be rebuilt");
            return Some(false);
        }
        let (slice, index, source) = (order.slice.slice, order.index, order.source);
        let moved = CommandKind::MovePart { slice, index, source, target: Some(order.target) };
        let stays = source == Some(order.target);
        if stays || self.commit(moved).await {
            self.record_rebuilt(order);
        }
        Some(true)
    }

    /// Counts a part that is in its new place, and queues the old one for deletion.
    fn record_rebuilt(&self, order: &Order) {
        self.tables.with_progress(|progress| {
            match order.reason {
                Reason::Missing | Reason::Damaged | Reason::Crowded => progress.repaired += 1,
                Reason::Draining | Reason::Misplaced => {}
                Reason::Rebalance => {
                    progress.rebalanced_parts += 1;
                    progress.rebalanced_bytes += repair::part_bytes(&order.slice);
                }
            }
            progress.speed.record(self.now());
        });
        let part = PartId { slice: order.slice.slice, index: order.index };
        self.tables.with_registry(|registry| registry.clear_damage(part, order.target));
        let Some(source) = order.source.filter(|source| *source != order.target) else { return };
        self.tables.with_registry(|registry| registry.clear_damage(part, source));
        // After a repair, the old part is usually gone. If not, an inventory finds it.
        if order.reason != Reason::Missing {
            self.leadership.queues.lock().strays.moved(source, part, self.now() + self.stray_wait());
        }
    }

    /// Proposes a change, and returns whether it took effect. If not, the next pass plans it again.
    pub(super) async fn commit(&self, command: CommandKind) -> bool {
        for _ in 0..COMMIT_TRIES {
            match self.handle.propose_planned(command.clone(), self.leadership.term, &self.state).await {
                Err(Denied::Overloaded) => sleep(&self.server.env, COMMIT_PAUSE).await,
                result => return matches!(result, Ok(Reply::Done)),
            }
        }
        false
    }
}
