//! What a region's operator does under faults.

use super::region::{Region, as_operator};
use super::{Volume, WAIT_MAX, WAIT_STEP, part_of};
use crate::workloads::slot_moves::move_slots;
use mooseng_core::env::{Env, sleep};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::slot_moves::MoveSlotsRequest;
use mooseng_sim_machine::Simulated;
use mooseng_volume::Order;
use std::sync::Arc;
use std::time::Duration;

const CALL_MAX: Duration = Duration::from_secs(2);

/// Keeps moving volumes between the region's groups.
pub(super) async fn keep_moving(region: Arc<Region>, env: Env, volumes: Vec<Volume>, end: Instant) {
    let mut rng = env.rng("volume moves", 0);
    let pause_ms = *rng.pick(&[100, 1_500]);
    let mut route = LeaderRoute::new(&env, region.session.servers.clone(), region.session.channel, CALL_MAX)
        .dividing_timeout();
    while env.true_time() < end {
        let volume = rng.pick(&volumes).id;
        if let Some(source) = region.observer.owner(region.site, volume) {
            let target = source.0 % u64::from(region.plan.topology.groups) + 1;
            let request =
                MoveSlotsRequest { source: source.0, target, slots: vec![volume.slot().get().into()] };
            let _ = move_slots(&mut route, request).await;
        }
        sleep(&env, Duration::from_millis(rng.between(1, pause_ms))).await;
    }
}

/// Makes this region the home. An interrupted promotion may leave the volume without one, so the operator repeats it.
pub(super) async fn promote_later(region: Arc<Region>, env: Env, volume: Volume) {
    sleep(&env, part_of(&mut env.rng("promotion", 0), region.plan.faults_end)).await;
    loop {
        let order = Order::Promote { volume: volume.id, is_forced: false };
        let promotion = as_operator(env.clone(), region.session.clone(), move |operator| async move {
            operator.order(&order, WAIT_MAX / 4).await
        });
        let Err(why) = promotion.await else { return };
        region.observer.trace(region.site, || format!("the promotion fails: {why}"));
        sleep(&env, WAIT_STEP).await;
    }
}
