//! Executes repairs. Each target server works through its own orders, several at a time.

use super::MaintenanceRound;
use futures::future::{join_all, ready};
use futures::stream::{self, StreamExt};
use mooseng_core::capability::{PartAccess, PartRight, PrincipalId};
use mooseng_core::env::sleep;
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::identity::Principal;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_meta_maintenance::registry::Registry;
use mooseng_meta_maintenance::repair::{
    self, Failures, Order, Reason, RebalancePass, RebalancePlan, RepairPass, RepairRound,
};
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_net::proto::chunk::{PartOutcome, PartSource, RebuildPartRequest};
use mooseng_net::rpc::CallError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Planning more slices than this would delay the group's task, so it runs on another thread.
const INLINE_SLICES_MAX: usize = 1_000;
/// How often, and at which interval, the new location of a part is offered to an overloaded group.
const COMMIT_TRIES: u32 = 10;
const COMMIT_PAUSE: Duration = Duration::from_millis(50);
/// How often, and at which interval, an order is offered to a full send queue. That is no failure of its target.
const SEND_TRIES: u32 = 40;
const SEND_PAUSE: Duration = Duration::from_millis(5);
/// How long an order waits for its target's repair rate. The rest of the timeout is for the rebuild.
const WAIT_MS_MAX: u32 = 5_000;
/// The size of a slice's record, which determines the cost of planning.
const SLICE_BYTES: usize = 40;

/// Plans for a number of slices, from a first one.
type Planner<T> = fn(&State, &Registry, &Failures, Instant, Option<SliceId>, usize) -> T;

impl MaintenanceRound<'_> {
    /// Repairs one batch of slices, or else rebalances one. No rebuild outlasts the round: [`mooseng_meta_maintenance::inventory`] relies
    /// on that.
    pub(super) async fn repair(
        &self,
        pass: &mut RepairPass,
        rebalance: &mut RebalancePass,
        failures: &mut Failures,
    ) {
        let (now, registry) = (self.now(), Arc::new(self.tables.with_registry(|registry| registry.clone())));
        failures.expire(now);
        let from = pass.begin_batch(repair::lost_servers(&self.state, &registry, now));
        let mut plan = self.plan(repair::plan, registry.clone(), failures.clone(), now, from).await;
        let mut orders = pass.select(&mut plan, failures);
        self.tables.with_progress(|progress| progress.is_repairing = !pass.is_idle());
        let mut moves: Option<RebalancePlan> = None;
        if let Some(record) = self.state.running_rebalance()
            && pass.is_idle()
        {
            let from = rebalance.begin_batch(record);
            moves = self.plan(repair::plan_rebalance, registry.clone(), failures.clone(), now, from).await;
            moves.iter_mut().for_each(|moves| orders.append(&mut moves.orders));
        }
        let failing_target = moves.as_ref().and_then(|moves| moves.failing_target);
        self.tables.with_progress(|progress| progress.failing_target = failing_target);
        if let Some(hook) = &self.server.config.tap.on_repair {
            let (state, batch) = (&self.state, (from, plan.next));
            hook(&RepairRound { state, registry: &registry, now, batch, orders: &orders });
        }
        drop(registry);
        let (selected, end) = (orders.len(), self.now() + self.server.config.maintenance.repair_time);
        let holds_batch = orders.iter().any(|order| failures.holds_batch(order, now));
        let mut queues: BTreeMap<ServerId, Vec<(Order, u32)>> = BTreeMap::new();
        for order in orders {
            let urgency = failures.urgency_at_target(&order, now);
            queues.entry(order.target).or_default().push((order, urgency));
        }
        let results = join_all(queues.into_values().map(|queue| self.rebuild_queue(queue, end))).await;
        let (started, succeeded): (Vec<Order>, Vec<bool>) = results.into_iter().flatten().unzip();
        failures.record(&started, &succeeded, self.now());
        let Some(moves) = moves else {
            rebalance.interrupt();
            let failures_max = self.server.config.maintenance.rebuilds_max;
            if holds_batch && pass.repeat_batch(selected, &succeeded, failures_max) {
                return;
            }
            return pass.end_batch(plan.next, selected, &succeeded);
        };
        pass.end_batch(plan.next, 0, &[]);
        if let Some(finish) = rebalance.end_batch(&moves, selected, &succeeded) {
            self.commit(CommandKind::Rebalance(finish)).await;
        }
    }

    async fn plan<T: Send + 'static>(
        &self,
        planner: Planner<T>,
        registry: Arc<Registry>,
        failures: Failures,
        now: Instant,
        from: Option<SliceId>,
    ) -> T {
        let (state, slices_max) = (self.state.clone(), self.server.config.maintenance.repair_slices_max);
        let plan = move || planner(&state, &registry, &failures, now, from, slices_max);
        if self.state.slices_from(from).nth(INLINE_SLICES_MAX).is_none() {
            return plan();
        }
        self.server.env.compute(slices_max * SLICE_BYTES, plan).await
    }

    /// Starts the orders of one target until `end`, and returns their results. It also stops after a few failures.
    /// Otherwise a dead target would fail all its slices, and the planner would rank them last.
    async fn rebuild_queue(&self, queue: Vec<(Order, u32)>, end: Instant) -> Vec<(Order, bool)> {
        let (rebuilds_max, failed) = (self.server.config.maintenance.rebuilds_max, &AtomicUsize::new(0));
        let may_start = move || self.now() < end && failed.load(Ordering::Relaxed) < rebuilds_max;
        let rebuilds = stream::iter(queue).take_while(move |_| ready(may_start())).map(
            move |(order, urgency)| async move {
                let succeeded = self.rebuild(&order, urgency, WAIT_MS_MAX).await?;
                failed.fetch_add(usize::from(!succeeded), Ordering::Relaxed);
                Some((order, succeeded))
            },
        );
        let results: Vec<Option<(Order, bool)>> = rebuilds.buffer_unordered(rebuilds_max).collect().await;
        results.into_iter().flatten().collect()
    }

    /// Assigns a stray part to the target, which only verifies it. The order ranks first, and waits for its turn.
    pub(super) async fn assign_stray(&self, slice: SliceInfo, index: u8, target: ServerId) {
        // A rebuild without sources also protects the part from a delayed deletion.
        let (reason, source, from) = (Reason::Missing, slice.parts[usize::from(index)], Vec::new());
        self.rebuild(&Order { reason, spare: 0, slice, index, source, target, from }, 0, 0).await;
    }

    /// Rebuilds a part on the target server, then commits its location. Returns whether the rebuild
    /// succeeded, or `None` if the target was too busy to start it.
    async fn rebuild(&self, order: &Order, urgency: u32, wait_ms_max: u32) -> Option<bool> {
        let Some(client) = self.client(order.target) else { return Some(false) };
        let address =
            |server: ServerId| self.state.chunk_server(server).map(|record| record.address.to_string());
        let target = PrincipalId::of(&Principal::chunk(order.target));
        let source = |(index, server): &(u8, ServerId)| {
            let access = PartAccess { slice: order.slice.slice, server: *server, right: PartRight::Read };
            let capability = self.state.keys().map_or(0, |keys| keys.capability(target, access));
            address(*server).map(|address| PartSource {
                index: u32::from(*index),
                address,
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
        let deadline = self.now() + self.server.config.maintenance.rebuild_timeout;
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
            self.tables.with_progress(|progress| {
                match order.reason {
                    Reason::Missing | Reason::Damaged | Reason::Crowded => progress.repaired += 1,
                    Reason::Draining => {}
                    Reason::Rebalance => {
                        progress.rebalanced_parts += 1;
                        progress.rebalanced_bytes += repair::part_bytes(&order.slice);
                    }
                }
                progress.speed.record(self.now());
            });
            let part = PartId { slice, index };
            self.tables.with_registry(|registry| {
                registry.clear_damage(part, order.target);
                source.into_iter().for_each(|source| registry.clear_damage(part, source));
            });
        }
        Some(true)
    }

    /// Proposes a change, and returns whether it took effect. If not, the next pass plans it again.
    pub(super) async fn commit(&self, command: CommandKind) -> bool {
        for _ in 0..COMMIT_TRIES {
            match self.handle.propose_planned(command.clone(), self.term, &self.state).await {
                Err(Denied::Overloaded) => sleep(&self.server.env, COMMIT_PAUSE).await,
                result => return matches!(result, Ok(Reply::Done)),
            }
        }
        false
    }
}
