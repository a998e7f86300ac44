//! Tests rebalancing. Rack r0 has servers 3 and 6, r1 has 1 and 4, r2 has 2 and 5.

use super::Cluster;
use crate::registry::ServerSpace;
use crate::repair::{RebalancePass, RepairPlan, plan_rebalance};
use mooseng_core::id::ServerId;
use mooseng_core::label::DiskKind;
use mooseng_core::namespace::Refusal;
use mooseng_meta_state::command::{CommandKind, RebalanceChange, Reply};
use mooseng_meta_state::fixtures::apply_next;
use mooseng_meta_state::image::{image, restore};
use mooseng_meta_state::{ChunkServerRecord, RebalancePhase};

const START: RebalanceChange = RebalanceChange::Start { threshold_percent: 5 };

impl Cluster {
    fn change_rebalance(&mut self, change: RebalanceChange) -> Reply {
        apply_next(&mut self.state, CommandKind::Rebalance(change))
    }

    /// Runs a rebalance in rounds of 50 slices and at most 7 moves. No heartbeat reports a change of free space.
    /// Returns the number of moves, and the phase after at most 1,000 rounds.
    fn rebalance(&mut self, failing: &[u64]) -> (usize, RebalancePhase) {
        assert_eq!(self.change_rebalance(START), Reply::Done);
        let (mut pass, mut moves) = (RebalancePass::default(), 0);
        for _ in 0..1_000 {
            let Some(from) = self.state.disks.running_rebalance().map(|record| pass.begin_batch(record))
            else {
                break;
            };
            let Some(mut plan) =
                plan_rebalance(&self.state, &self.registry, &self.failures, self.now, from, 50)
            else {
                break;
            };
            let selected = plan.orders.len();
            let orders = plan.orders.drain(..).rev().take(7).collect();
            let succeeded = self.complete(&RepairPlan { orders, ..RepairPlan::default() }, failing);
            moves += succeeded.iter().filter(|succeeded| **succeeded).count();
            if let Some(finish) = pass.end_batch(&plan, selected, &succeeded) {
                assert_eq!(self.change_rebalance(finish), Reply::Done);
            }
        }
        (moves, self.state.disks.rebalance().unwrap().phase)
    }

    /// The number of parts on each server.
    fn parts(&self) -> [u64; 6] {
        [1, 2, 3, 4, 5, 6].map(|server| self.state.data.part_bytes(ServerId(server)) / 100)
    }
}

/// 120 slices, with a copy on each of the servers 1 to 3.
fn half_empty() -> Cluster {
    let mut cluster = Cluster::new();
    (1..=120).for_each(|counter| _ = cluster.slice(counter, "copies=3", &[1, 2, 3]));
    cluster
}

#[test]
fn new_servers_fill_up_and_a_second_rebalance_moves_nothing() {
    let mut cluster = half_empty();
    let (moves, phase) = cluster.rebalance(&[]);
    assert_eq!((phase, cluster.parts()), (RebalancePhase::Balanced, [61, 61, 61, 59, 59, 59]));
    assert_eq!(moves, 3 * 59, "no part moves twice");
    assert_eq!(cluster.rebalance(&[]), (0, RebalancePhase::Balanced));
    assert!(cluster.plan().orders.is_empty(), "no rack is crowded");
}

#[test]
fn each_rack_is_balanced_by_the_size_of_its_disks_and_full_ones_take_nothing() {
    let mut cluster = half_empty();
    let space = ServerSpace { total: 3 << 40, free: 3 << 40, disk: 0 };
    cluster.registry.record_heartbeat(ServerId(4), 1, space, cluster.now);
    cluster.report_free(5, 1 << 35);
    assert_eq!(cluster.rebalance(&[]).1, RebalancePhase::Blocked);
    assert_eq!(cluster.parts(), [31, 120, 61, 89, 0, 59]);
}

#[test]
fn parts_do_not_move_onto_one_host() {
    let mut cluster = Cluster::new();
    for server in 1..=6 {
        let address = format!("10.0.0.{}:{server}", u64::from(server > 1)).into();
        cluster
            .state
            .disks
            .register(ServerId(server), ChunkServerRecord { address, rack: "".into(), ..Default::default() });
    }
    (1..=20).for_each(|counter| _ = cluster.slice(counter, "copies=2", &[1, 2]));
    assert_eq!(cluster.rebalance(&[]).1, RebalancePhase::Blocked);
    assert_eq!(cluster.parts(), [20, 4, 4, 4, 4, 4]);
}

#[test]
fn a_rebalance_waits_for_silent_servers_and_failed_moves_but_not_for_lost_servers() {
    assert_eq!(half_empty().rebalance(&[4, 5, 6]), (0, RebalancePhase::Running));
    let mut cluster = half_empty();
    cluster.wait(3, &[1, 2, 3, 4, 5]);
    assert_eq!(cluster.rebalance(&[]), (0, RebalancePhase::Running));
    cluster.wait(60, &[1, 2, 3, 4, 5]);
    assert_eq!(cluster.rebalance(&[]), (2 * 59, RebalancePhase::Blocked));
}

#[test]
fn a_failing_target_is_named_and_does_not_hold_up_the_others() {
    let failing = |cluster: &Cluster| {
        let plan =
            plan_rebalance(&cluster.state, &cluster.registry, &cluster.failures, cluster.now, None, 50);
        plan.unwrap().failing_target
    };
    let mut cluster = half_empty();
    cluster.change_rebalance(START);
    assert_eq!(failing(&cluster), None);
    cluster.change_rebalance(RebalanceChange::Stop);
    assert_eq!(cluster.rebalance(&[4]).1, RebalancePhase::Running);
    assert_eq!((failing(&cluster), cluster.parts()), (Some(ServerId(4)), [120, 61, 61, 0, 59, 59]));
}

#[test]
fn a_late_finish_ends_no_later_rebalance() {
    let mut cluster = Cluster::new();
    let too_low = RebalanceChange::Start { threshold_percent: 0 };
    assert_eq!(cluster.change_rebalance(too_low), Reply::Refused(Refusal::Invalid));
    cluster.change_rebalance(START);
    let finish = RebalanceChange::Finish { started: cluster.state.applied(), is_balanced: true };
    for change in [RebalanceChange::Stop, START] {
        assert_eq!(cluster.change_rebalance(change), Reply::Done);
        assert_eq!(cluster.change_rebalance(finish), Reply::Refused(Refusal::Conflict));
        assert_eq!(
            restore(image(&cluster.state)).unwrap().disks.rebalance(),
            cluster.state.disks.rebalance()
        );
    }
}

#[test]
fn only_disks_with_equal_labels_are_compared() {
    let mut cluster = half_empty();
    cluster.label(&[1, 4]);
    for server in [5, 6].map(ServerId) {
        let record = cluster.state.disks.get(server).unwrap().clone();
        cluster.state.disks.register(server, ChunkServerRecord { kind: DiskKind::Spinning, ..record });
    }
    assert_eq!(cluster.rebalance(&[]).1, RebalancePhase::Balanced);
    assert!(matches!(cluster.parts(), [60..=62, 120, 120, 58..=60, 0, 0]), "{:?}", cluster.parts());
}
