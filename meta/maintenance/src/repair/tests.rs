//! Tests which parts are rebuilt, where, and in which order.

mod modes;
mod pools;
mod rebalance;

use super::{
    FREE_BYTES_MIN, Failures, Order, Reason, RepairPass, RepairPlan, SliceCounts, forget_lost, note_damaged,
};
use crate::batch::Batch;
use crate::registry::{Registry, RegistryConfig, ServerSpace};
use mooseng_core::class::StorageClass;
use mooseng_core::id::{InodeId, PartId, ServerId, SliceId};
use mooseng_core::namespace::{FileExtent, SliceInfo};
use mooseng_core::time::Instant;
use mooseng_meta_state::fixtures::at_second;
use mooseng_meta_state::{State, StateConfig};
use std::time::Duration;

/// Six registered servers in three racks, all alive at the start.
pub(crate) struct Cluster {
    pub(crate) state: State,
    pub(crate) registry: Registry,
    pub(crate) now: Instant,
    failures: Failures,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        let mut state = State::new(StateConfig::default());
        let now = at_second(1_000);
        let mut registry = Registry::new(RegistryConfig::default());
        registry.lead(1, now);
        for server in 1..=6 {
            let (address, rack) = (format!("c{server}:1").into(), format!("r{}", server % 3).into());
            state.disks.register(
                ServerId(server),
                mooseng_meta_state::ChunkServerRecord { address, rack, ..Default::default() },
            );
        }
        let mut cluster = Self { state, registry, now, failures: Failures::default() };
        cluster.heartbeats(&[1, 2, 3, 4, 5, 6]);
        cluster
    }

    fn heartbeats(&mut self, servers: &[u64]) {
        servers.iter().for_each(|server| self.report_free(*server, 1 << 39));
    }

    /// Sends a heartbeat that reports this much free space.
    fn report_free(&mut self, server: u64, free: u64) {
        let space = ServerSpace { total: 1 << 40, free, disk: 0 };
        self.registry.record_heartbeat(ServerId(server), 1, space, self.now);
    }

    /// Advances time. Only the `alive` servers send heartbeats.
    pub(crate) fn wait(&mut self, seconds: u64, alive: &[u64]) {
        self.now = self.now + Duration::from_secs(seconds);
        self.heartbeats(alive);
    }

    pub(crate) fn slice(&mut self, counter: u64, class: &str, parts: &[u64]) -> SliceId {
        let slice = SliceId::from_raw(counter).unwrap();
        let class: StorageClass = class.parse().unwrap();
        let parts = parts.iter().map(|server| (*server != 0).then_some(ServerId(*server))).collect();
        self.state.make_live(&SliceInfo::stored(slice, class, 100, parts));
        let offset = 100 * counter;
        self.state.insert_extent(
            InodeId::unused_in(slice.slot()),
            &FileExtent { offset, length: 9, slice, slice_offset: 0 },
        );
        slice
    }

    /// Drops the last reference to a slice.
    pub(crate) fn mark_garbage(&mut self, slice: SliceId) {
        let offset = 100 * slice.counter();
        let extent = FileExtent { offset, length: 9, slice, slice_offset: 0 };
        self.state.cut(InodeId::unused_in(slice.slot()), &extent, offset, extent.end());
        self.state.data.release(&self.state.backups, slice);
    }

    fn damage(&mut self, slice: SliceId, index: u8, server: u64) {
        note_damaged(&self.state, &mut self.registry, self.now, PartId { slice, index }, ServerId(server));
    }

    fn plan(&self) -> RepairPlan {
        self.plan_from(None, usize::MAX)
    }

    fn first_orders(&self, count: usize) -> RepairPlan {
        let mut plan = self.plan();
        plan.orders.truncate(count);
        plan
    }

    fn plan_from(&self, from: Option<SliceId>, slices_max: usize) -> RepairPlan {
        super::plan(
            super::View { state: &self.state, registry: &self.registry, now: self.now },
            &self.failures,
            &self.batch(from, slices_max),
        )
    }

    fn batch(&self, from: Option<SliceId>, slices_max: usize) -> Batch {
        Batch::new(&self.state, self.state.data.slices_from(from).map(|info| info.slice), slices_max)
    }

    /// Advances time by a second and executes the orders, except those for `failing` targets.
    fn execute(&mut self, plan: &RepairPlan, failing: &[u64]) {
        self.wait(1, &[1, 2, 3, 4, 5, 6]);
        self.complete(plan, failing);
    }

    fn complete(&mut self, plan: &RepairPlan, failing: &[u64]) -> Vec<bool> {
        let succeeded: Vec<bool> =
            plan.orders.iter().map(|order| !failing.contains(&order.target.0)).collect();
        for (order, _) in plan.orders.iter().zip(&succeeded).filter(|(_, succeeded)| **succeeded) {
            self.state.data.assign_part(order.slice.slice, order.index, Some(order.target));
        }
        self.failures.record(&plan.orders, &succeeded, self.now);
        self.failures.expire(self.now);
        succeeded
    }

    /// Runs rounds of four slices and at most three orders. Returns the slices that were repaired, in order.
    fn run_rounds(&mut self, pass: &mut RepairPass, rounds: usize, failing: &[u64]) -> Vec<u64> {
        let mut repaired = Vec::new();
        for _ in 0..rounds {
            let from = pass.begin_batch(super::lost_servers(&self.state, &self.registry, self.now));
            let mut plan = self.plan_from(from, 4);
            plan.orders = pass.select(&mut plan, &self.failures);
            let selected = plan.orders.len();
            plan.orders.truncate(3);
            let succeeded = self.complete(&plan, failing);
            pass.end_batch(plan.next, selected, &succeeded);
            let done = plan.orders.iter().zip(succeeded).filter(|(_, succeeded)| *succeeded);
            repaired.extend(done.map(|(order, _)| order.slice.slice.counter()));
        }
        repaired
    }
}

fn ordered_parts(plan: &RepairPlan) -> Vec<(u64, u8, Option<u64>)> {
    let part =
        |order: &Order| (order.slice.slice.counter(), order.index, order.source.map(|server| server.0));
    plan.orders.iter().map(part).collect()
}

#[track_caller]
fn assert_healthy(plan: &RepairPlan) {
    let counts = SliceCounts { live: plan.counts.live, ..SliceCounts::default() };
    assert_eq!(*plan, RepairPlan { counts, ..RepairPlan::default() });
}

#[test]
fn healthy_slices_need_no_repair() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=2", &[1, 2]);
    cluster.slice(2, "ec=2+1", &[4, 5, 6]);
    assert_healthy(&cluster.plan());
}

#[test]
fn server_that_returns_in_time_causes_no_repair() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=2", &[1, 2]);
    cluster.wait(59, &[2, 3, 4, 5, 6]);
    assert_healthy(&cluster.plan());
    cluster.wait(0, &[1]);
    cluster.wait(30, &[1, 2, 3, 4, 5, 6]);
    assert_healthy(&cluster.plan());
}

#[test]
fn a_slice_is_unavailable_as_soon_as_its_servers_are_silent() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=2", &[1, 2]);
    cluster.slice(2, "copies=2", &[1, 3]);
    cluster.slice(3, "ec=2+1", &[1, 2, 3]);
    cluster.wait(4, &[3, 4, 5, 6]);
    assert_eq!(cluster.plan().counts.unavailable, 2);
}

#[test]
fn slices_most_at_risk_are_repaired_first() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=3", &[1, 2, 3]);
    cluster.slice(2, "copies=2", &[1, 2]);
    cluster.slice(3, "copies=3", &[1, 0, 4]);
    cluster.slice(4, "ec=3+2", &[1, 2, 3, 4, 0]);
    cluster.wait(60, &[2, 3, 4, 5, 6]);
    let plan = cluster.plan();
    let lost = Some(1);
    assert_eq!(
        ordered_parts(&plan),
        [(2, 0, lost), (3, 0, lost), (3, 1, None), (4, 0, lost), (4, 4, None), (1, 0, lost),]
    );
    for order in &plan.orders {
        let assigned: Vec<ServerId> = order.slice.parts.iter().flatten().copied().collect();
        assert!(!assigned.contains(&order.target), "{order:?}");
        assert!(order.from.iter().all(|(_, server)| *server != ServerId(1)), "{order:?}");
        assert!(order.from.len() >= usize::from(order.slice.class.data()));
    }
    assert_ne!(plan.orders[1].target, plan.orders[2].target, "two parts of one slice go to two servers");
    let counts = SliceCounts { live: 4, under_replicated: 4, at_risk: 3, unavailable: 0, lost: 0 };
    assert_eq!(plan.counts, counts);
    let counted = super::count(
        super::View { state: &cluster.state, registry: &cluster.registry, now: cluster.now },
        None,
        usize::MAX,
    );
    assert_eq!(counted, RepairPlan { orders: Vec::new(), ..plan });
}

#[test]
fn lost_slices_are_reported_and_repair_waits_for_silent_servers() {
    let mut cluster = Cluster::new();
    let slice = cluster.slice(1, "ec=2+1", &[1, 2, 3]);
    cluster.wait(60, &[3, 4, 5, 6]);
    let plan = cluster.plan();
    assert_eq!((plan.orders, plan.lost, plan.counts.lost), (vec![], vec![slice], 1));
    cluster.wait(0, &[2]);
    assert_eq!(ordered_parts(&cluster.plan()), [(1, 0, Some(1))]);
    cluster.wait(4, &[3, 4, 5, 6]);
    let plan = cluster.plan();
    assert!(plan.orders.is_empty() && plan.lost.is_empty(), "one of the two parts that are needed is silent");
    let counts = SliceCounts { live: 1, under_replicated: 1, at_risk: 1, unavailable: 1, lost: 0 };
    assert_eq!(plan.counts, counts);
}

#[test]
fn a_damaged_part_goes_to_another_server() {
    let mut cluster = Cluster::new();
    let slice = cluster.slice(1, "copies=2", &[1, 2]);
    cluster.registry.mark_damaged(PartId { slice, index: 1 }, ServerId(2));
    let plan = cluster.plan();
    assert_eq!(ordered_parts(&plan), [(1, 1, Some(2))]);
    let order = &plan.orders[0];
    assert!(order.target != ServerId(1) && order.target != ServerId(2));
    assert_eq!(order.from, [(0, ServerId(1))]);
    cluster.registry.clear_damage(PartId { slice, index: 1 }, ServerId(2));
    assert_healthy(&cluster.plan());
}

/// The server's disk may have been replaced.
#[test]
fn damaged_part_is_rebuilt_in_place_without_another_server() {
    let mut cluster = Cluster::new();
    let slice = cluster.slice(1, "copies=2", &[1, 2]);
    cluster.wait(60, &[1, 2]);
    cluster.registry.mark_damaged(PartId { slice, index: 1 }, ServerId(2));
    let plan = cluster.plan();
    assert_eq!((ordered_parts(&plan), plan.orders[0].target), (vec![(1, 1, Some(2))], ServerId(2)));
}

#[test]
fn retired_server_counts_as_lost_and_is_not_a_target() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=2", &[1, 2]);
    cluster.state.disks.unregister(ServerId(1));
    let plan = cluster.plan();
    assert_eq!(ordered_parts(&plan), [(1, 0, Some(1))]);
    assert_ne!(plan.orders[0].target, ServerId(1));
}

#[test]
fn scan_resumes_where_the_last_one_ended() {
    let mut cluster = Cluster::new();
    (1..=5).for_each(|counter| _ = cluster.slice(counter, "copies=2", &[1, 0]));
    let (mut from, mut seen) = (None, Vec::new());
    loop {
        let plan = cluster.plan_from(from, 2);
        seen.extend(ordered_parts(&plan).into_iter().map(|(counter, ..)| counter));
        from = plan.next;
        if from.is_none() {
            break;
        }
    }
    assert_eq!(seen, [1, 2, 3, 4, 5]);
}

fn targets(plan: &RepairPlan) -> Vec<u64> {
    plan.orders.iter().map(|order| order.target.0).collect()
}

/// Executes plans until no order is left. Rack r0 has servers 3 and 6, r1 has 1 and 4, r2 has 2 and 5.
fn spread(cluster: &mut Cluster, slice: SliceId) -> Vec<u64> {
    for _ in 0..10 {
        let plan = cluster.plan();
        if plan.orders.is_empty() {
            let parts = cluster.state.data.slice(slice).unwrap().parts;
            return parts.into_iter().flatten().map(|server| server.0 % 3).collect();
        }
        assert_eq!(plan.counts, SliceCounts { live: 1, ..SliceCounts::default() }, "the slice stays healthy");
        assert!(plan.orders.iter().all(|order| order.reason == Reason::Crowded && order.from.len() > 1));
        cluster.execute(&plan, &[]);
    }
    panic!("parts move back and forth: {:?}", cluster.plan());
}

/// After the outage of a rack all parts are in the others.
#[test]
fn parts_that_crowd_in_a_rack_move_to_others() {
    for (class, parts) in
        [("copies=2", vec![1, 4]), ("copies=3", vec![1, 4, 2]), ("ec=3+2", vec![1, 2, 3, 4, 5])]
    {
        let mut cluster = Cluster::new();
        let slice = cluster.slice(1, class, &parts);
        let racks = spread(&mut cluster, slice);
        let most = (0..3).map(|rack| racks.iter().filter(|other| **other == rack).count()).max();
        assert_eq!(most, Some(parts.len().div_ceil(3)), "{class}: {racks:?}");
    }
}

#[test]
fn parts_stay_in_one_rack_while_no_other_can_take_them() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=2", &[1, 4]);
    [2, 3, 5, 6].into_iter().for_each(|server| cluster.report_free(server, 0));
    assert_healthy(&cluster.plan());
    cluster.report_free(5, 1 << 39);
    let plan = cluster.plan();
    assert_eq!((ordered_parts(&plan), targets(&plan)), (vec![(1, 1, Some(4))], vec![5]));
    cluster.failures.record(&plan.orders, &[false], cluster.now);
    assert_healthy(&cluster.plan());
    cluster.heartbeats(&[2, 3, 6]);
    cluster.wait(4, &[2, 3, 4, 5, 6]);
    assert_healthy(&cluster.plan());
}

#[test]
fn crowded_parts_move_after_all_repairs() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=2", &[1, 4]);
    cluster.slice(2, "copies=3", &[1, 2, 0]);
    let plan = cluster.plan();
    cluster.failures.record(&plan.orders[..1], &[false], cluster.now);
    assert_eq!(ordered_parts(&cluster.plan()), [(2, 2, None), (1, 1, Some(4))]);
}

/// Its store could not prepare another segment, and would refuse.
#[test]
fn a_nearly_full_server_is_no_target() {
    let mut cluster = Cluster::new();
    (1..=50).for_each(|counter| _ = cluster.slice(counter, "copies=2", &[1, 0]));
    cluster.report_free(3, FREE_BYTES_MIN);
    assert!(targets(&cluster.plan()).contains(&3));
    cluster.report_free(3, FREE_BYTES_MIN - 1);
    let plan = cluster.plan();
    assert!(plan.orders.len() == 50 && !targets(&plan).contains(&3), "{plan:?}");
}

#[test]
fn failing_targets_do_not_block_repair() {
    let mut cluster = Cluster::new();
    (1..=50).for_each(|counter| _ = cluster.slice(counter, "copies=2", &[1, 0]));
    for round in 0.. {
        let plan = cluster.first_orders(2);
        if plan.orders.is_empty() {
            break;
        }
        assert!(round < 35, "{plan:?}");
        cluster.execute(&plan, &[3, 6]);
    }
}

/// Slice 1 can only be repaired at server 3, slice 2 only at server 2.
#[test]
fn a_slice_that_failed_lets_others_go_first_and_is_tried_again() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=5", &[1, 2, 4, 5, 0]);
    cluster.slice(2, "copies=5", &[1, 3, 4, 5, 0]);
    cluster.report_free(6, 0);
    let first = cluster.first_orders(1);
    assert_eq!((ordered_parts(&first), targets(&first)), (vec![(1, 4, None)], vec![3]));
    cluster.execute(&first, &[3]);
    cluster.report_free(6, 0);
    assert_eq!(targets(&cluster.plan()), [2, 3]);
    cluster.wait(300, &[1, 2, 3, 4, 5]);
    cluster.failures.expire(cluster.now);
    assert_eq!(targets(&cluster.plan()), [3, 2], "the failure is forgotten");
}

#[test]
fn rebuilding_in_place_is_preferred_to_a_failed_target() {
    let mut cluster = Cluster::new();
    let slice = cluster.slice(1, "copies=2", &[1, 2]);
    cluster.registry.mark_damaged(PartId { slice, index: 1 }, ServerId(2));
    (4..=6).for_each(|server| cluster.report_free(server, 0));
    let plan = cluster.plan();
    assert_eq!(targets(&plan), [3]);
    cluster.failures.record(&plan.orders, &[false], cluster.now);
    assert_eq!(targets(&cluster.plan()), [2]);
}

#[test]
fn a_target_that_keeps_failing_is_avoided_for_every_slice_until_it_works() {
    let mut cluster = Cluster::new();
    (1..=50).for_each(|counter| _ = cluster.slice(counter, "copies=2", &[1, 0]));
    let mut plan = cluster.plan();
    plan.orders.retain(|order| order.target == ServerId(3));
    plan.orders.truncate(4);
    let orders = plan.orders;
    cluster.failures.record(&orders[..2], &[false; 2], cluster.now);
    assert!(targets(&cluster.plan()).contains(&3), "two failures may be the fault of their slices");
    cluster.failures.record(&orders[2..3], &[false], cluster.now);
    assert!(!targets(&cluster.plan()).contains(&3));
    cluster.failures.record(&orders[2..], &[false, true], cluster.now);
    assert!(targets(&cluster.plan()).contains(&3));
}

/// A lost disk full of slices without a second copy.
#[test]
fn unrepairable_slices_do_not_block_other_repairs() {
    let mut cluster = Cluster::new();
    let lost = 65_536;
    for counter in 1..=lost {
        let slice = cluster.slice(counter, "copies=1", &[1]);
        cluster.damage(slice, 0, 1);
    }
    let slice = cluster.slice(lost + 1, "copies=2", &[1, 2]);
    cluster.damage(slice, 0, 1);
    let plan = cluster.plan();
    assert_eq!(ordered_parts(&plan), [(lost + 1, 0, Some(1))]);
    let counts = SliceCounts { live: lost + 1, under_replicated: 1, at_risk: 1, unavailable: 0, lost };
    assert_eq!(plan.counts, counts);
}

#[test]
fn a_slice_beyond_repair_is_repaired_when_a_lost_server_is_back() {
    let mut cluster = Cluster::new();
    let slice = cluster.slice(1, "copies=2", &[1, 2]);
    cluster.wait(60, &[1, 3, 4, 5, 6]);
    cluster.damage(slice, 0, 1);
    assert_eq!(cluster.plan().lost, [slice]);
    cluster.wait(0, &[2]);
    assert_eq!(ordered_parts(&cluster.plan()), [(1, 0, Some(1))]);
}

/// Otherwise compaction would have to write as many parts as the map lists, and there may be too few servers.
#[test]
fn parts_at_lost_servers_are_taken_out_of_a_map() {
    let mut cluster = Cluster::new();
    let slice = cluster.slice(1, "copies=4", &[1, 2, 3, 0]);
    cluster.state.disks.unregister(ServerId(3));
    let parts = |cluster: &Cluster| {
        let mut info = cluster.state.data.slice(slice).unwrap();
        forget_lost(&cluster.state, &cluster.registry, cluster.now, &mut info);
        info.parts.iter().map(|server| server.map_or(0, |server| server.0)).collect::<Vec<_>>()
    };
    cluster.wait(59, &[1]);
    assert_eq!(parts(&cluster), [1, 2, 0, 0], "server 2 is silent");
    cluster.wait(1, &[1]);
    assert_eq!(parts(&cluster), [1, 0, 0, 0]);
}

/// Clients can read the slice, too, if the copies are damaged in different places.
#[test]
fn salvage_from_damaged_copies_is_tried_once_per_other_server() {
    let mut cluster = Cluster::new();
    let slice = cluster.slice(1, "copies=2", &[1, 2]);
    for (index, server) in [(0, 1), (1, 2)] {
        cluster.damage(slice, index, server);
    }
    let mut tried = Vec::new();
    loop {
        let plan = cluster.plan();
        assert_eq!((plan.lost, plan.counts.lost), (vec![slice], 1));
        let [order] = &plan.orders[..] else { break };
        assert_eq!((order.index, order.source, order.from.len()), (0, Some(ServerId(1)), 2));
        tried.push(order.target.0);
        cluster.failures.record(&plan.orders, &[false], cluster.now);
    }
    tried.sort_unstable();
    assert_eq!(tried, [3, 4, 5, 6]);
    cluster.slice(2, "copies=2", &[1, 0]);
    let plan = cluster.plan();
    assert!(!cluster.failures.urgency(&plan.orders[0]).has_failed(), "no target is to blame");
    cluster.wait(4, &[1, 3, 4, 5, 6]);
    cluster.failures = Failures::default();
    assert!(cluster.plan().orders.iter().all(|order| order.slice.slice != slice), "server 2 is silent");
}

#[test]
fn the_slices_most_at_risk_come_first_whatever_their_batch() {
    let mut cluster = Cluster::new();
    (1..=4).for_each(|counter| _ = cluster.slice(counter, "copies=4", &[1, 2, 3, 0]));
    (5..=8).for_each(|counter| _ = cluster.slice(counter, "copies=3", &[1, 2, 0]));
    (9..=12).for_each(|counter| _ = cluster.slice(counter, "copies=2", &[1, 0]));
    let mut pass = RepairPass::default();
    let repaired = cluster.run_rounds(&mut pass, 15, &[]);
    assert!(!pass.is_busy(), "nothing is left");
    assert_eq!(repaired, [9, 10, 11, 12, 5, 6, 7, 8, 1, 2, 3, 4]);
}

#[test]
fn a_new_loss_interrupts_less_urgent_repairs() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=2", &[4, 5]);
    (2..=16).for_each(|counter| _ = cluster.slice(counter, "copies=3", &[1, 2, 0]));
    let mut pass = RepairPass::default();
    assert_eq!(cluster.run_rounds(&mut pass, 5, &[]), [2, 3, 4]);
    assert!(pass.is_busy());
    cluster.wait(60, &[1, 2, 3, 5, 6]);
    assert_eq!(cluster.run_rounds(&mut pass, 1, &[])[0], 1);
}

/// Slices 1 to 4 can only be repaired at server 6, which fails.
#[test]
fn failing_repairs_neither_block_a_pass_nor_keep_it_busy() {
    let mut cluster = Cluster::new();
    (1..=4).for_each(|counter| _ = cluster.slice(counter, "ec=5+1", &[1, 2, 3, 4, 5, 0]));
    cluster.slice(5, "copies=3", &[1, 2, 0]);
    let mut pass = RepairPass::default();
    assert_eq!(cluster.run_rounds(&mut pass, 8, &[6]), [5]);
    for _ in 0..8 {
        assert!(cluster.run_rounds(&mut pass, 1, &[6]).is_empty() && !pass.is_busy());
    }
    assert_eq!(cluster.run_rounds(&mut pass, 6, &[]).len(), 4);
}

#[test]
fn at_risk_repairs_that_failed_are_tried_again_before_safer_ones() {
    let mut cluster = Cluster::new();
    (1..=4).for_each(|counter| _ = cluster.slice(counter, "copies=3", &[1, 2, 0]));
    (5..=8).for_each(|counter| _ = cluster.slice(counter, "copies=2", &[1, 0]));
    let mut pass = RepairPass::default();
    assert!(cluster.run_rounds(&mut pass, 2, &[2, 3, 4, 5, 6]).is_empty());
    let mut repaired = cluster.run_rounds(&mut pass, 3, &[]);
    repaired.sort_unstable();
    assert_eq!(repaired, [5, 6, 7, 8]);
}
