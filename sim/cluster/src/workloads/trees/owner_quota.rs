//! An operator limits the user or group of the trees. A sparse file makes up most of its use, so that groups must know of
//! each other.

use super::Scene;
use super::setup::{OWNER, SPARSE_BYTES};
use mooseng_core::env::{Env, sleep};
use mooseng_core::namespace::{Limit, QuotaLimits};
use mooseng_core::owner::{MARGIN, Owner};
use mooseng_core::random::Rng;
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::admin::{AdminClient, SetOwnerQuotaRequest};
use std::sync::Arc;
use std::time::Duration;

pub(super) async fn change_limits(env: Env, scene: Arc<Scene>) {
    if !scene.has_owner_quota {
        return;
    }
    let mut rng = env.rng("operator of an owner's quota", 0);
    let owner = *rng.pick(&Owner::both(OWNER, OWNER));
    // The owner comes near this limit, but never reaches it.
    let loose = [Some(SPARSE_BYTES + MARGIN.bytes as u64 + *rng.pick(&[20_000, 1 << 30])), None];
    let tight = match rng.below(4) {
        0 => [Some(SPARSE_BYTES + *rng.pick(&[0, 50_000])), None],
        _ => [loose[0], Some(*rng.pick(&[5, 10, 25]))],
    };
    let last = *rng.pick(&[loose, tight, [None, None]]);
    for (limits, pause_ms) in
        [(loose, rng.between(100, 1_500)), (tight, rng.between(2_000, 4_500)), (last, 0)]
    {
        set(&env, &scene, owner, limits).await;
        sleep(&env, Duration::from_millis(pause_ms)).await;
    }
    scene.on_user_ended();
}

async fn set(env: &Env, scene: &Scene, owner: Owner, hard_limits: [Option<u64>; 2]) {
    let [bytes, inodes] = hard_limits.map(|hard| Limit { soft: None, hard });
    let limits = &QuotaLimits { bytes, inodes, grace_seconds: 0 };
    let request = &SetOwnerQuotaRequest { owner: Some(owner.into()), limits: Some(limits.into()) };
    let session = &scene.config.session;
    let mut route = LeaderRoute::new(env, session.servers.clone(), session.channel, Duration::from_secs(2));
    let call = |channel, end| async move { AdminClient::new(channel).set_owner_quota(request, end).await };
    while route.call(call).await.is_err() {
        sleep(env, Duration::from_millis(100)).await;
    }
}
