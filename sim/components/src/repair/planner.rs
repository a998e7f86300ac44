//! Runs the planners of repair, drains and rebalances on a changing cluster, in which orders fail or never start.
//! Every order and every count must equal the model's, and in the end the parts must come to rest.

use super::cluster::Cluster;
use super::passes::{FailureHistory, Passes};
use super::rebalance::Rebalancing;
use super::rules::{View, located, part_bytes};
use super::workload::{Log, start_rebalance};
use super::{Checked, Trial, draw_weights, ensure, one_in, pick_ms, same, same_each};
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::batch::Batch;
use mooseng_meta_maintenance::registry::ServerLiveness;
use mooseng_meta_maintenance::repair::{
    self, Crowding, DrainCounter, Failures, Order, Reason, RebalancePass, RepairPass, RepairSpeed,
    StillNeeded, Survivors,
};
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_net::proto::admin::DrainProgress;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::time::Duration;

const STEPS: u32 = 300;
const FINAL_ROUNDS_MAX: u32 = 2_000;

/// Each component, with its model.
struct Planners {
    cluster: Cluster,
    failures: (Failures, FailureHistory),
    repair: (RepairPass, Passes),
    rebalance: (RebalancePass, Rebalancing),
    crowding: Crowding,
    slices_max: usize,
    failure_ppm: BTreeMap<ServerId, u32>,
}

pub(super) fn play(Trial { rng, log, .. }: &mut Trial) -> Checked {
    let (cluster, slices_max) = (Cluster::new(rng), *rng.pick(&[1, 2, 3, 5, 8, 100]));
    let (failures, repair, rebalance, crowding, failure_ppm) = Default::default();
    let mut planners = Planners { cluster, failures, repair, rebalance, crowding, slices_max, failure_ppm };
    let weights = draw_weights(rng, [12, 6, 4, 1, 1]);
    for _ in 0..STEPS {
        let (action, server) = (rng.weighted(&weights), *rng.pick(&planners.cluster.workload.servers));
        log.step(|| {
            format!("action {action} on {:?}", Vec::from_iter(planners.cluster.state.data.slices_from(None)))
        });
        match action {
            0 => planners.cluster.step(rng),
            1 => planners.repair(rng)?,
            2 => planners.rebalance(rng)?,
            3 => _ = planners.failure_ppm.insert(server, *rng.pick(&[0, 500_000, 1_000_000, 1_000_000])),
            _ => {
                check_reports(planners.cluster.view())?;
                check_retirement(planners.cluster.view(), rng, server)?;
            }
        }
    }
    planners.come_to_rest(rng)?;
    check_speed(rng)
}

impl Planners {
    fn repair(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let view @ View { state, registry, now } = self.cluster.view();
        let ((failures, history), (pass, model)) = (&mut self.failures, &mut self.repair);
        failures.expire(now);
        history.expire(now);
        let expected = model.begin(view, history, self.slices_max);
        let from = pass.begin_batch(repair::lost_servers(state, registry, now));
        same("the first slice of the batch", from, model.from)?;
        self.crowding.update(state, &registry.classes, usize::MAX);
        check_suspects(view, &self.crowding, history, from)?;
        let batch = Batch::new(state, state.data.slices_from(from).map(|info| info.slice), self.slices_max);
        let mut plan = repair::plan(repair::View { state, registry, now }, failures, &batch);
        let mut holds_batch = false;
        for order in &expected {
            let is_paused = history.is_paused_again(order.slice.slice, order.target, now);
            let level = if is_paused { 5 } else { order.reason as u32 };
            same(
                "the urgency",
                failures.urgency_at_target(order, now),
                1_000 * level + u32::from(order.spare),
            )?;
            same(
                "the order holds its batch",
                failures.holds_batch(order, now),
                order.reason == Reason::Missing && !is_paused,
            )?;
            holds_batch |= failures.holds_batch(order, now);
        }
        same_each("a repair", &pass.select(&mut plan, failures), &expected)?;
        same("repair is idle", pass.is_idle(), model.is_idle())?;
        same("the plan", &plan, &view.count(from, self.slices_max))?;
        let results = self.execute(rng, &expected)?;
        let (pass, model) = &mut self.repair;
        let waits = holds_batch && model.wait(expected.len(), &results, 2);
        same("the batch is repeated", holds_batch && pass.repeat_batch(expected.len(), &results, 2), waits)?;
        if !waits {
            pass.end_batch(plan.next, expected.len(), &results);
            model.end(expected.len(), &results);
        }
        same("repair is busy", pass.is_busy(), model.is_busy())
    }

    fn rebalance(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let view @ View { state, registry, now } = self.cluster.view();
        let (pass, model) = &mut self.rebalance;
        let expected = model.begin(view, &self.failures.1, self.slices_max);
        let from = state.disks.running_rebalance().and_then(|record| pass.begin_batch(record));
        let plan = repair::plan_rebalance(state, registry, &self.failures.0, now, from, self.slices_max);
        same("the rebalance goes on", plan.is_some(), expected.is_some())?;
        let is_skipped = plan.is_none();
        if let Some((plan, expected)) = plan.zip(expected) {
            same_each("a move", &plan.orders, &expected)?;
            same("the failing target", plan.failing_target, model.failing_target)?;
            let results = self.execute(rng, &expected)?;
            let finish = self.rebalance.0.end_batch(&plan, expected.len(), &results);
            same("the end of the rebalance", finish, self.rebalance.1.end(expected.len(), &results))?;
            if let Some(finish) = finish.filter(|_| one_in(rng, 2)) {
                self.cluster.state.commit(CommandKind::Rebalance(finish));
            }
        } else if state.disks.running_rebalance().is_none() {
            self.cluster.state.commit(start_rebalance(rng));
        }
        let (pass, model) = &mut self.rebalance;
        if is_skipped || one_in(rng, 12) {
            pass.interrupt();
            model.skip_round();
        }
        same("the rebalance is busy", pass.is_busy(), model.is_busy)
    }

    /// Starts most orders, and returns their results.
    fn execute(&mut self, rng: &mut ChaCha8Rng, orders: &[Order]) -> Checked<Vec<bool>> {
        let (Cluster { state, registry, now, .. }, mut results) = (&mut self.cluster, Vec::new());
        for order @ &Order { index, source, target, .. } in orders {
            if one_in(rng, 6) {
                continue;
            }
            let (slice, fails) =
                (order.slice.slice, rng.chance(*self.failure_ppm.get(&target).unwrap_or(&0)));
            results.push((order.clone(), !fails));
            if !fails {
                let reply =
                    state.commit(CommandKind::MovePart { slice, index, source, target: Some(target) });
                ensure!(reply == Reply::Done || source == Some(target), "{order:?} gets {reply:?}");
                registry.clear_damage(PartId { slice, index }, target);
            }
        }
        self.failures.1.record(&results, *now);
        let (started, succeeded): (Vec<_>, Vec<_>) = results.into_iter().unzip();
        self.failures.0.record(&started, &succeeded, *now);
        Ok(succeeded)
    }

    /// No two rules may move a part back and forth.
    fn come_to_rest(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        self.failure_ppm.clear();
        self.cluster.wait(Duration::from_secs(300));
        self.slices_max = 100;
        for _ in 0..FINAL_ROUNDS_MAX {
            self.rebalance(rng)?;
            self.repair(rng)?;
            if self.repair.0.is_idle() && !self.rebalance.0.is_busy() {
                return Ok(());
            }
        }
        Err("parts keep moving in a cluster that does not change".into())
    }
}

/// The suspects are in order, and include every slice for which a scan of all would find an order.
fn check_suspects(
    view: View<'_>,
    crowding: &Crowding,
    history: &FailureHistory,
    from: Option<SliceId>,
) -> Checked {
    let suspects = Vec::from_iter(repair::suspects(
        repair::View { state: view.state, registry: view.registry, now: view.now },
        crowding,
        from,
    ));
    let is_sorted = suspects.is_sorted_by(|left, right| left < right);
    ensure!(is_sorted && suspects.iter().all(|slice| Some(*slice) >= from), "{suspects:?} are out of order");
    for order in view.orders(history, &Vec::from_iter(view.state.data.slices_from(from))) {
        ensure!(suspects.contains(&order.slice.slice), "the slice of {order:?} is no suspect");
    }
    Ok(())
}

/// Checks what `status` and compaction learn about the slices.
fn check_reports(view @ View { state, registry, now }: View<'_>) -> Checked {
    same(
        "the counts",
        repair::count(repair::View { state, registry, now }, None, 10_000),
        view.count(None, 10_000),
    )?;
    let counter = DrainCounter::new(state, registry, now);
    let (mut actual, mut expected) = (BTreeMap::new(), BTreeMap::<_, DrainProgress>::new());
    let may_return = |server| view.is_maintained(server) || view.liveness(server) != ServerLiveness::Lost;
    for mut info in state.data.slices_from(None) {
        counter.add(&mut actual, &info, view.is_readable(&info));
        for (_, source) in located(&info).filter(|(_, server)| state.disks.mode(*server).is_draining()) {
            let counts = expected.entry(source).or_default();
            (counts.parts, counts.bytes) = (counts.parts + 1, counts.bytes + part_bytes(&info));
            let is_allowed = |target| !may_return(source) || view.may_drain_to(&info, source, target);
            let fitness = |target| (is_allowed(target), view.has_space(target));
            match view.other_servers(&info).map(fitness).max() {
                _ if !view.is_readable(&info) => counts.unreadable += 1,
                None => counts.without_server += 1,
                Some((false, _)) => counts.without_rack += 1,
                Some((true, has_space)) => counts.without_space += u64::from(!has_space),
            }
            let reasons =
                [counts.unreadable, counts.without_server, counts.without_rack, counts.without_space];
            same("the blocked parts", repair::blocked_parts(counts), reasons.iter().sum())?;
        }
        let kept = Vec::from_iter(located(&info).filter(|(_, server)| may_return(*server)));
        repair::forget_lost(state, registry, now, &mut info);
        same("the parts that are not lost", located(&info).collect(), kept)?;
    }
    same("the progress of drains", actual, expected)
}

/// Checks whether a server may be retired, while the others list their parts in any order, and twice.
fn check_retirement(
    view @ View { state, registry, now }: View<'_>,
    rng: &mut ChaCha8Rng,
    server: ServerId,
) -> Checked {
    let held = Vec::from_iter(state.data.slices_from(None).filter(|info| info.parts.contains(&Some(server))));
    let readable = Vec::from_iter(held.iter().filter(|info| view.is_readable(info)));
    let expected = match (view.liveness(server), held.len() - readable.len()) {
        _ if held.is_empty() => Ok(()),
        (ServerLiveness::Lost, 0) => Ok(()),
        (ServerLiveness::Lost, unreadable) => Err(StillNeeded::Slices(unreadable as u64)),
        _ => Err(StillNeeded::Parts(held.len() as u64)),
    };
    same(
        "the retirement",
        repair::check_retirement(repair::View { state, registry, now }, server, &held),
        expected,
    )?;
    let mut survivors = Survivors::new(state, registry, now, &held);
    let parts = readable.iter().flat_map(|info| {
        view.readable(info).into_iter().map(|(index, holder)| (holder, PartId { slice: info.slice, index }))
    });
    same("the servers to ask", survivors.servers(), BTreeMap::from_iter(parts).into_iter().collect())?;
    let mut unconfirmed = readable.len();
    for info in &held {
        let (mut unlisted, mut listed) = (view.readable(info), 0);
        for _ in 0..2 * info.parts.len() {
            let index = rng.below(info.parts.len() as u64) as u8;
            let holder = info.parts[usize::from(index)].filter(|_| !one_in(rng, 5));
            let holder = holder.unwrap_or(ServerId(rng.between(1, 9)));
            survivors.listed_intact(holder, PartId { slice: info.slice, index });
            if let Some(at) = unlisted.iter().position(|part| *part == (index, holder)) {
                unlisted.remove(at);
                listed += 1;
                unconfirmed -= usize::from(listed == info.class.data());
            }
            same("the unconfirmed slices", survivors.unconfirmed(), unconfirmed)?;
        }
    }
    Ok(())
}

/// The estimate is exact at first, follows a change of speed, and is absent after 30 s without progress.
fn check_speed(rng: &mut ChaCha8Rng) -> Checked {
    let (mut speed, mut now) = (RepairSpeed::default(), Instant::ZERO);
    for _ in 0..2 {
        let (start, [first, second]) = (now, [(); 2].map(|()| pick_ms(rng, &[500, 1_000, 4_000])));
        speed.record(now);
        while now.since(start).as_secs() < 900 {
            let interval = if now.since(start).as_secs() < 300 { first } else { second };
            now = now + interval;
            speed.record(now);
            let (estimate, exact) = (speed.estimate_ms(10, now), 10 * interval.as_millis() as u64);
            let is_right = match now.since(start).as_secs() {
                0..2 => estimate.is_none(),
                2..120 => estimate == Some(exact),
                300..800 => estimate.is_some(),
                _ => estimate.is_some_and(|estimate| estimate.abs_diff(exact) <= exact / 10),
            };
            ensure!(is_right, "repair is estimated at {estimate:?} ms, but takes {exact}");
        }
        for (seconds, is_known) in [(30, true), (1, false)] {
            now = now + Duration::from_secs(seconds);
            same("the speed is known", speed.estimate_ms(10, now).is_some(), is_known)?;
        }
    }
    Ok(())
}
