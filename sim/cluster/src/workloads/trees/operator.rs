//! An operator closes the root of the second writer's export, while that writer has directories below it.

use super::Scene;
use super::setup::OWNER;
use mooseng_client::Session;
use mooseng_core::env::{Env, sleep};
use mooseng_core::namespace::{AttrChange, Op};
use mooseng_core::random::Rng;
use std::sync::Arc;
use std::time::Duration;

pub(super) async fn close_at_times(env: Env, scene: Arc<Scene>) {
    if !scene.is_closed_at_times {
        return;
    }
    let mut rng = env.rng("operator of trees", 0);
    while !scene.monitor.is_healed() {
        for (uid, mode) in [(0, 0o700), (OWNER, 0o755)] {
            sleep(&env, Duration::from_millis(rng.between(100, 1_500))).await;
            let change = AttrChange { uid: Some(uid), mode: Some(mode), ..AttrChange::default() };
            while change_home(&env, &scene, change).await.is_none() {
                sleep(&env, Duration::from_millis(100)).await;
            }
        }
    }
    scene.on_user_ended();
}

async fn change_home(env: &Env, scene: &Scene, change: AttrChange) -> Option<()> {
    let config = mooseng_client::SessionConfig { cache: None, ..scene.config.session.clone() };
    let session = Session::open(env, config).await.ok()?;
    let changed = session.mutate(&Op::SetAttr { inode: scene.layout.homes[1], change }).await;
    let _ = session.close().await;
    changed.ok().map(drop)
}
