//! The task that plans repairs, drains and rebalances, and keeps each target's window of rebuilds full.

use super::{BUSY_PAUSE, MaintenanceRound};
use futures::channel::oneshot;
use futures::future::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use mooseng_core::env::{sleep, timeout_at};
use mooseng_core::id::SliceId;
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::batch::Batch;
use mooseng_meta_maintenance::registry::Registry;
use mooseng_meta_maintenance::repair::{
    self, Crowding, Failures, Order, RebalancePass, RebalancePlan, RepairPass, RepairPlan, RepairRound,
    RoundResults, Window,
};
use mooseng_meta_state::State;
use mooseng_meta_state::command::CommandKind;
use std::sync::Arc;
use std::time::Duration;

/// How long an order waits for its target's repair rate. The rest of the timeout is for the rebuild.
const WAIT_MS_MAX: u32 = 5_000;
/// Max slices of a batch times servers, because the planner scores every server for each order.
const SCORES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct RepairTask {
    pass: RepairPass,
    rebalance: RebalancePass,
    failures: Failures,
    crowding: Crowding,
    window: Window,
    results: FuturesUnordered<oneshot::Receiver<(Order, Option<bool>)>>,
}

/// What the planners of one round know, besides the state.
struct Knowledge {
    registry: Registry,
    failures: Failures,
    now: Instant,
    slices_max: usize,
}

impl MaintenanceRound<'_> {
    pub(super) fn start_repair(&self) {
        let Some(mut task) = self.leadership.repair_task.try_lock_owned() else { return };
        let leadership = self.leadership.clone();
        self.server.env.spawn("repair", async move {
            loop {
                while let Some(Some(Ok((order, succeeded)))) = task.results.next().now_or_never() {
                    task.window.finish(order, succeeded);
                }
                let Some(round) = leadership.round().await else { break };
                round.repair(&mut task).await;
                if !task.pass.is_busy() && !task.rebalance.is_busy() {
                    break;
                }
                sleep(&round.server.env, BUSY_PAUSE).await;
            }
        });
    }

    /// Repairs one batch of slices, or else rebalances one.
    async fn repair(&self, task: &mut RepairTask) {
        let now = self.now();
        // The plan must know of the rebuilds that have failed since the last round.
        let late = task.window.end_round();
        task.failures.record(&late.orders, &late.succeeded, now);
        task.failures.expire(now);
        let registry = self.tables.with_registry(|registry| registry.clone());
        let slices_max =
            self.config.repair_slices_max.min(SCORES_MAX / self.state.disks.chunk_servers().len().max(1));
        let known = Arc::new(Knowledge { registry, failures: task.failures.clone(), now, slices_max });
        let from = task.pass.begin_batch(repair::lost_servers(&self.state, &known.registry, now));
        let mut plan = self.plan_repairs(&mut task.crowding, known.clone(), from).await;
        let mut orders = task.pass.select(&mut plan, &task.failures);
        let mut moves = self.plan_moves(task, known.clone()).await;
        moves.iter_mut().for_each(|moves| orders.append(&mut moves.orders));
        self.tables.with_progress(|progress| {
            progress.is_repairing = !task.pass.is_idle();
            progress.failing_target = moves.as_ref().and_then(|moves| moves.failing_target);
        });
        if let Some(hook) = &self.server.config.tap.on_repair {
            let batch = (from, plan.next);
            hook(&RepairRound {
                state: &self.state,
                registry: &known.registry,
                now,
                batch,
                slices_max,
                orders: &orders,
            });
        }
        drop(known);
        let holds_batch = orders.iter().any(|order| task.failures.holds_batch(order, now));
        task.window.begin_round(orders);
        self.slide_window(task, if moves.is_some() { self.config.repair_time } else { Duration::ZERO }).await;
        let RoundResults { orders, mut succeeded, mut selected } = task.window.end_round();
        task.failures.record(&orders, &succeeded, self.now());
        succeeded.extend(late.succeeded);
        selected += late.selected;
        let Some(moves) = moves else {
            task.rebalance.interrupt();
            if !holds_batch || !task.pass.repeat_batch(selected, &succeeded, self.config.rebuilds_max) {
                task.pass.end_batch(plan.next, selected, &succeeded);
            }
            return;
        };
        task.pass.end_batch(plan.next, 0, &[]);
        if let Some(finish) = task.rebalance.end_batch(&moves, selected, &succeeded) {
            self.commit(CommandKind::Rebalance(finish)).await;
        }
    }

    async fn plan_repairs(
        &self,
        crowding: &mut Crowding,
        known: Arc<Knowledge>,
        from: Option<SliceId>,
    ) -> RepairPlan {
        let mut taken = std::mem::take(crowding);
        let sweep_max = self.config.slices_max;
        let job = move |state: &State| {
            taken.update(state, &known.registry.classes, sweep_max);
            let view = repair::View { state, registry: &known.registry, now: known.now };
            let suspects = repair::suspects(view, &taken, from);
            let batch = Batch::new(state, suspects, known.slices_max);
            (repair::plan(view, &known.failures, &batch), taken)
        };
        let (plan, updated) = self.compute(job).await;
        *crowding = updated;
        *self.tables.misplaced.lock() = crowding.misplaced_bytes().clone();
        plan
    }

    /// A rebalance waits for all rebuilds. The state does not show their bytes, so further moves could overshoot.
    async fn plan_moves(&self, task: &mut RepairTask, known: Arc<Knowledge>) -> Option<RebalancePlan> {
        if !task.pass.is_idle() || !task.window.is_empty() {
            return None;
        }
        let from = task.rebalance.begin_batch(self.state.disks.running_rebalance()?);
        let job = move |state: &State| {
            repair::plan_rebalance(state, &known.registry, &known.failures, known.now, from, known.slices_max)
        };
        self.compute(job).await
    }

    /// Starts the round's orders until its time is up. It then waits at most `wait_max` for those that still run.
    async fn slide_window(&self, task: &mut RepairTask, wait_max: Duration) {
        let end = self.now() + self.config.repair_time;
        loop {
            if self.now() < end {
                for order in task.window.start(self.config.rebuilds_max) {
                    self.start_rebuild(task, order);
                }
            }
            if !task.window.has_work() {
                return;
            }
            match timeout_at(&self.server.env, end + wait_max, task.results.next()).await {
                Ok(Some(Ok((order, succeeded)))) => task.window.finish(order, succeeded),
                _ => return,
            }
        }
    }

    fn start_rebuild(&self, task: &RepairTask, order: Order) {
        let urgency = task.failures.urgency_at_target(&order, self.now());
        let leadership = self.leadership.clone();
        let state = self.state.clone();
        let (done, result) = oneshot::channel();
        task.results.push(result);
        self.server.env.spawn("rebuild", async move {
            let succeeded = leadership.round_on(state).rebuild(&order, urgency, WAIT_MS_MAX).await;
            let _ = done.send((order, succeeded));
        });
    }
}
