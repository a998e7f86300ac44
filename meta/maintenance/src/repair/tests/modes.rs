//! Tests drains, maintenance, retirements and hosts. Rack r0 has servers 3 and 6, r1 has 1 and 4, r2 has 2 and 5.

use super::{Cluster, assert_healthy, ordered_parts, targets};
use crate::health::{HealthCounter, HealthPass, HealthView};
use crate::repair::{StillNeeded, Survivors, blocked_parts, check_retirement};
use mooseng_core::id::{PartId, ServerId};
use mooseng_core::setting::Drain;
use mooseng_meta_state::command::{CommandKind, ModeChange, Reply};
use mooseng_meta_state::fixtures::apply_next;
use mooseng_meta_state::{ChunkServerRecord, Maintenance};
use mooseng_net::proto::admin::DrainProgress;

const ALL: [u64; 6] = [1, 2, 3, 4, 5, 6];

impl Cluster {
    fn change_mode(&mut self, server: u64, change: ModeChange) {
        let kind = CommandKind::ServerMode { server: ServerId(server), change };
        assert_eq!(apply_next(&mut self.state, kind), Reply::Done);
    }

    fn drain(&mut self, server: u64) {
        self.change_mode(server, ModeChange::Drain(Drain::KeepSpread));
    }

    fn health(&self) -> HealthPass {
        let view = HealthView::new(&self.state, self.registry.clone(), self.now).unwrap();
        HealthCounter::default().advance(&self.state, &view, usize::MAX).unwrap()
    }
}

#[test]
fn a_drain_keeps_the_spread_or_says_why_it_cannot_move_a_part() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=3", &[1, 2, 3]);
    cluster.drain(1);
    let left = |cluster: &Cluster| cluster.health().drains[&ServerId(1)];
    let one = DrainProgress { parts: 1, bytes: 100, ..DrainProgress::default() };
    assert_eq!((targets(&cluster.plan()), left(&cluster)), (vec![4], one));
    cluster.report_free(4, 0);
    assert_eq!(
        (targets(&cluster.plan()), left(&cluster)),
        (vec![], DrainProgress { without_space: 1, ..one })
    );
    cluster.drain(4);
    assert_eq!(
        (targets(&cluster.plan()), left(&cluster)),
        (vec![], DrainProgress { without_rack: 1, ..one })
    );
    cluster.change_mode(1, ModeChange::Drain(Drain::IgnoreRacks));
    assert_eq!((ordered_parts(&cluster.plan()), left(&cluster)), (vec![(1, 0, Some(1))], one));
    cluster.wait(3, &[1, 2, 3, 4]);
    assert_eq!(
        (targets(&cluster.plan()), left(&cluster)),
        (vec![], DrainProgress { without_server: 1, ..one })
    );
    cluster.wait(3, &[5, 6]);
    assert_eq!((targets(&cluster.plan()), left(&cluster)), (vec![], DrainProgress { unreadable: 1, ..one }));
    cluster.wait(0, &[2]);
    assert_eq!(ordered_parts(&cluster.plan()), [(1, 0, Some(1))], "the draining server may be silent");
}

#[test]
fn racks_do_not_block_the_drain_of_a_lost_server() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=3", &[1, 2, 3]);
    [1, 4].into_iter().for_each(|server| cluster.drain(server));
    let blocked = |cluster: &Cluster| blocked_parts(&cluster.health().drains[&ServerId(1)]);
    assert_eq!((cluster.plan().orders.len(), blocked(&cluster)), (0, 1));
    cluster.wait(60, &[2, 3, 4, 5, 6]);
    assert_eq!((cluster.plan().orders.len(), blocked(&cluster)), (1, 0));
}

#[test]
fn repair_uses_a_draining_server_only_as_a_last_resort() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=5", &[1, 2, 3, 4, 0]);
    cluster.drain(5);
    assert_eq!(targets(&cluster.plan()), [6]);
    cluster.report_free(6, 0);
    assert_eq!(targets(&cluster.plan()), [5]);
}

#[test]
fn maintenance_rebuilds_only_what_cannot_bear_another_loss() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=3", &[1, 3, 5]);
    cluster.slice(2, "copies=2", &[1, 3]);
    cluster.slice(3, "copies=3", &[1, 2, 3]);
    cluster.slice(4, "copies=2", &[1, 2]);
    [1, 2]
        .into_iter()
        .for_each(|server| cluster.change_mode(server, ModeChange::Maintain { duration_ms: 1 }));
    cluster.wait(60, &[3, 4, 5, 6]);
    let (plan, health) = (cluster.plan(), cluster.health());
    assert_eq!(ordered_parts(&plan), [(2, 0, Some(1)), (3, 1, Some(2))]);
    assert_eq!((plan.counts.lost, plan.counts.unavailable), (0, 1));
    assert_eq!((health.counts.lost, health.counts.unavailable, health.counts.repairing), (0, 1, 2));
    assert_eq!((health.counts.under_replicated, health.rebuilds), (3, 2));
}

#[test]
fn each_leader_continues_the_countdown_from_the_log() {
    let mut cluster = Cluster::new();
    cluster.change_mode(1, ModeChange::Maintain { duration_ms: 100_000 });
    let after = |cluster: &mut Cluster, seconds| {
        cluster.registry.observe_maintenance(&cluster.state, cluster.now);
        cluster.wait(seconds, &ALL);
        let due: Vec<(ServerId, Maintenance)> = cluster.registry.countdowns(&cluster.state, cluster.now);
        due.iter().for_each(|(server, left)| cluster.change_mode(server.0, ModeChange::CountDown(*left)));
        due.first().map(|(_, left)| left.left_ms)
    };
    assert_eq!(
        [after(&mut cluster, 59), after(&mut cluster, 1), after(&mut cluster, 9)],
        [None, Some(40_000), None]
    );
    cluster.registry.lead(2, cluster.now);
    assert_eq!([after(&mut cluster, 39), after(&mut cluster, 1)], [None, Some(0)]);
}

#[test]
fn a_server_is_retired_only_if_it_is_empty_or_lost_and_not_needed() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=2", &[1, 2]);
    let check = |cluster: &Cluster, server| {
        check_retirement(
            crate::repair::View { state: &cluster.state, registry: &cluster.registry, now: cluster.now },
            ServerId(server),
            &cluster.batch(None, 9).slices,
        )
    };
    assert_eq!([check(&cluster, 1), check(&cluster, 3)], [Err(StillNeeded::Parts(1)), Ok(())]);
    cluster.wait(60, &[2]);
    assert_eq!(check(&cluster, 1), Ok(()));
    cluster.wait(3, &[]);
    assert_eq!(check(&cluster, 1), Err(StillNeeded::Slices(1)));
}

#[test]
fn a_survivor_counts_once_and_only_on_its_own_server() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "ec=2+1", &[1, 2, 3]);
    cluster.wait(60, &[2, 3]);
    let mut survivors =
        Survivors::new(&cluster.state, &cluster.registry, cluster.now, &cluster.batch(None, 9).slices);
    let slice = survivors.servers()[0].1.slice;
    for (server, index, unconfirmed) in [(2, 1, 1), (2, 1, 1), (2, 2, 1), (1, 0, 1), (3, 2, 0)] {
        survivors.listed_intact(ServerId(server), PartId { slice, index });
        assert_eq!(survivors.unconfirmed(), unconfirmed);
    }
}

#[test]
fn a_failed_move_is_repeated_after_growing_pauses() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=3", &[1, 2, 3]);
    cluster.drain(1);
    let mut tried = Vec::new();
    for second in 0..40 {
        let plan = cluster.plan();
        tried.extend(plan.orders.iter().map(|_| second));
        cluster.complete(&plan, &[4]);
        cluster.wait(1, &ALL);
    }
    assert_eq!(tried, [0, 1, 3, 7, 15, 31]);
}

#[test]
fn a_target_that_takes_one_move_per_round_gets_the_others_without_growing_pauses() {
    let mut cluster = Cluster::new();
    (1..=8).for_each(|counter| _ = cluster.slice(counter, "copies=3", &[1, 2, 3]));
    cluster.drain(1);
    cluster.wait(60, &[1, 2, 3, 4]);
    for left in (1..=8).rev() {
        let orders = cluster.plan().orders;
        assert_eq!(orders.len(), left);
        cluster.state.data.assign_part(orders[0].slice.slice, orders[0].index, Some(orders[0].target));
        let succeeded: Vec<bool> = (0..left).map(|index| index == 0).collect();
        cluster.failures.record(&orders, &succeeded, cluster.now);
        cluster.wait(1, &[1, 2, 3, 4]);
    }
}

/// Repair fails 20 times a second for five seconds. Then the part's server returns, and the part only has to move.
#[test]
fn quick_failures_of_a_repair_delay_a_move_no_longer_than_they_lasted() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=3", &[1, 2, 3]);
    cluster.drain(1);
    cluster.wait(60, &[2, 3, 4]);
    for _ in 0..100 {
        let plan = cluster.plan();
        assert_eq!(cluster.complete(&plan, &[4]), [false]);
        cluster.now = cluster.now + std::time::Duration::from_millis(50);
        cluster.wait(0, &[2, 3, 4]);
    }
    cluster.wait(1, &ALL);
    assert!(cluster.plan().orders.is_empty());
    cluster.wait(1, &ALL);
    assert_eq!(targets(&cluster.plan()), [4]);
}

/// One rack. Servers 1 to 3 run on one host, and 4 to 6 on another.
#[test]
fn parts_that_share_a_host_move_apart_and_stay_apart() {
    let mut cluster = Cluster::new();
    for server in ALL {
        let address = format!("10.0.0.{}:{server}", server / 4).into();
        cluster
            .state
            .disks
            .register(ServerId(server), ChunkServerRecord { address, rack: "".into(), ..Default::default() });
    }
    let slice = cluster.slice(1, "copies=2", &[1, 2]);
    cluster.slice(2, "copies=3", &[1, 2, 4]);
    let plan = cluster.plan();
    assert!(matches!(targets(&plan)[..], [4..=6]), "{plan:?}");
    cluster.execute(&plan, &[]);
    assert_healthy(&cluster.plan());
    assert_eq!(cluster.state.data.slice(slice).unwrap().parts[0], Some(ServerId(1)));
    [1, 2, 3].into_iter().for_each(|server| cluster.drain(server));
    assert_eq!(ordered_parts(&cluster.plan()), [(2, 0, Some(1))], "only this move keeps the spread");
}
