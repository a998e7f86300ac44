//! A client with an export obtains a delegation, sends batches with one lie each, and never returns its directory.

use super::Scene;
use super::setup::OWNER;
use mooseng_client::Session;
use mooseng_core::delegation::{BatchAnswer, LocalAction, LocalBatch, LocalChange};
use mooseng_core::env::{Env, sleep};
use mooseng_core::namespace::{Answer, Caller, Op};
use mooseng_core::probe;
use mooseng_core::random::Rng;
use mooseng_sim_machine::Simulated;
use mooseng_sim_model::testing::name;
use mooseng_sim_oracle::queues::DELEGATIONS;
use std::sync::Arc;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Lie {
    /// Shows that the others fail only because of their lie.
    None,
    Tenure,
    Id,
    NothingUsed,
    ForeignParent,
    ForeignParentUsed,
}

const LIES: [Lie; 6] =
    [Lie::None, Lie::Tenure, Lie::Id, Lie::NothingUsed, Lie::ForeignParent, Lie::ForeignParentUsed];

pub(super) async fn attack(env: Env, scene: Arc<Scene>) {
    let Some(principal) = scene.layout.forger.clone() else { return };
    let session = Session::open(&env.acting_as(principal), scene.config.session.clone()).await;
    let mut rng = env.rng("forger", 0);
    while let Ok(session) = &session
        && !scene.monitor.is_healed()
    {
        forge(session, &scene, *rng.pick(&LIES)).await;
        sleep(&env, PAUSE).await;
    }
    scene.on_user_ended();
    // The session goes on polling.
    std::future::pending::<()>().await;
}

async fn forge(session: &Session, scene: &Scene, lie: Lie) -> Option<()> {
    let record = &scene.monitor.record;
    let own = scene.layout.forged;
    let foreign = scene.directory_of(0);
    let group = record.with_queues(|_, states| {
        Some(states.values().find(|state| state.layout.owns(own))?.layout.group())
    })?;
    let mut batch = LocalBatch {
        group,
        slot: own.slot(),
        tenure: 0,
        used: Vec::new(),
        changes: Vec::new(),
        returned: vec![foreign],
        wanted: vec![own, foreign, scene.layout.top],
        is_forced: false,
        spares: 2,
        spares_for: None,
    };
    let granted = send(session, batch.clone()).await?;
    let is_confined = granted.grants.iter().all(|grant| grant.directory == own);
    record.require(DELEGATIONS, is_confined, || format!("an export of {own:?} gets {granted:?}"));

    let id = granted.grants.first()?.ids.first()?.ids().nth(usize::from(lie == Lie::Id))?;
    let parent = if matches!(lie, Lie::ForeignParent | Lie::ForeignParentUsed) { foreign } else { own };
    let op = Op::Create {
        parent,
        name: name(&id.raw().to_string()),
        mode: 0o644,
        umasked: 0,
        uid: OWNER,
        gid: OWNER,
    };
    let action = LocalAction::Op { op, created: Some(id) };
    batch.changes = vec![LocalChange { caller: Caller::ROOT, time: granted.time, action }];
    batch.tenure = granted.tenure + u64::from(lie == Lie::Tenure);
    batch.used = match lie {
        Lie::NothingUsed => Vec::new(),
        Lie::ForeignParentUsed => vec![own, foreign],
        _ => vec![own],
    };
    if send(session, batch).await?.applied > 0 {
        record.require(DELEGATIONS, lie == Lie::None, || format!("a forged batch takes effect: {lie:?}"));
        probe!("a forger's honest batch takes effect");
    }
    Some(())
}

async fn send(session: &Session, batch: LocalBatch) -> Option<BatchAnswer> {
    let outcome = session.mutate(&Op::Batch(Box::new(batch))).await.ok()?.outcome;
    if let Ok(Answer::Batch(answer)) = outcome { Some(*answer) } else { None }
}
