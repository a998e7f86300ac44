//! Mounts with write-behind fill directories, save files by rename, and remove trees. The oracles are in
//! `mooseng_sim_oracle::queues`.
//!
//! ```text
//!   /trees/          may have a tight quota
//!       0/           client-3 writes here, and no other mount visits it
//!       1/           client-4 writes here, often through a squashed export; client-5 is its rival
//!   /forged/         client-2 may forge batches here, and ignores recalls
//! ```
//!
//! An operator on `client-1` may close the export's root for a while. In the end, a new mount on `client-1` reads and removes everything.

mod forger;
mod operator;
mod owner_quota;
mod reads;
mod setup;
mod user;

use super::{Selected, Workload};
use crate::monitor::Monitor;
use crate::{CONVERGE_STEP, ClusterRun};
use mooseng_client::mount::MountConfig;
use mooseng_core::id::InodeId;
use mooseng_core::random::{self, Rng};
use mooseng_core::sync::Mutex;
use mooseng_meta_state::check;
use mooseng_sim_machine::{Fault, lock};
use mooseng_sim_oracle::owner_quotas::check_caps;
use mooseng_sim_oracle::queues::{DELEGATIONS, LOSSES};
use setup::{Layout, Variant};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Limit for steps that wait for a calm cluster.
const STEP_MAX: Duration = Duration::from_secs(60);
/// Shorter than the period in which the leader corrects all caps, which could hide a missed update.
const CAPS_MAX: Duration = Duration::from_secs(10);

/// Positions among the client machines.
const OPERATOR: usize = 0;
const FORGER: usize = 1;
const WRITERS: [usize; 2] = [2, 3];
const RIVAL: usize = 4;

/// What all users of the trees know.
struct Scene {
    monitor: Arc<Monitor>,
    config: MountConfig,
    layout: Layout,
    /// No quota and no slot move can act as a rival of the first writer.
    has_lone_writer: bool,
    /// No call may fail, except by a refusal.
    is_calm: bool,
    /// The operator closes the second home from time to time.
    is_closed_at_times: bool,
    has_owner_quota: bool,
    /// The newest file of the second writer.
    newest: Mutex<Option<InodeId>>,
    /// Where each writer works now.
    directories: Mutex<[InodeId; 2]>,
    /// How many users have yet to end.
    working: AtomicUsize,
}

impl Scene {
    fn directory_of(&self, writer: usize) -> InodeId {
        lock(&self.directories)[writer]
    }

    fn on_user_ended(&self) {
        self.working.fetch_sub(1, Ordering::Relaxed);
    }
}

struct Trees {
    scene: Option<Arc<Scene>>,
}

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    run.plan.workloads.trees.then(|| Box::new(Trees { scene: None }) as _)
}

impl Trees {
    fn scene(&self) -> Arc<Scene> {
        self.scene.clone().expect("the set-up has succeeded")
    }
}

impl Workload for Trees {
    fn set_up(&mut self, run: &mut ClusterRun<'_>) {
        let plan = run.plan;
        let mut rng = random::stream(plan.seed, "trees", 0, 0);
        let has_owner_quota = plan.workloads.owner_quota;
        let variant = Variant {
            has_owner_quota,
            names_max: *rng.pick(&[None, None, None, Some(30), Some(400)]),
            has_export: rng.chance(500_000),
            // It would hold up every slot move.
            has_forger: rng.chance(250_000) && plan.knobs.slot_move_ms == 0,
        };
        // The quota could keep the operator from giving the home back.
        let is_closed_at_times = variant.has_export && rng.chance(500_000) && !has_owner_quota;
        let session = run.servers.session_config(plan, 0);
        let config = MountConfig { session: session.clone(), ..MountConfig::new(session) };
        let node = run.machines[OPERATOR];
        let prepare = setup::prepare(run.sim.env(node), config.clone(), variant);
        let layout = match run.without_faults(|run| run.run_task(node, STEP_MAX, prepare)) {
            Some(Ok(layout)) => layout,
            other => {
                return run.record.require(DELEGATIONS, false, || format!("the set-up ends with {other:?}"));
            }
        };
        // The workload `copies` sets a quota, which recalls all credit that was granted without one.
        let has_quota = variant.names_max.is_some() || has_owner_quota || plan.workloads.copies;
        self.scene = Some(Arc::new(Scene {
            monitor: run.monitor.clone(),
            config,
            has_lone_writer: !has_quota && plan.knobs.slot_move_ms == 0,
            is_closed_at_times,
            has_owner_quota,
            newest: Mutex::default(),
            is_calm: plan.faults.is_empty(),
            directories: Mutex::new(layout.homes),
            working: AtomicUsize::new(
                WRITERS.len()
                    + 1
                    + usize::from(variant.has_forger)
                    + usize::from(is_closed_at_times)
                    + usize::from(has_owner_quota),
            ),
            layout,
        }));
    }

    fn start(&mut self, run: &mut ClusterRun<'_>) {
        for (writer, machine) in WRITERS.into_iter().enumerate() {
            let node = run.machines[machine];
            let scene = self.scene();
            run.sim.spawn(node, "writer", user::write(run.sim.env(node), scene.clone(), writer));
            // After a kill, it mounts again.
            run.sim.install(node, move |env| user::write(env, scene.clone(), writer));
        }
        let node = run.machines[RIVAL];
        run.sim.spawn(node, "rival", user::interfere(run.sim.env(node), self.scene()));
        let node = run.machines[OPERATOR];
        run.sim.spawn(node, "operator", operator::close_at_times(run.sim.env(node), self.scene()));
        run.sim.spawn(node, "quota", owner_quota::change_limits(run.sim.env(node), self.scene()));
        let node = run.machines[FORGER];
        run.sim.spawn(node, "forger", forger::attack(run.sim.env(node), self.scene()));
    }

    fn heal(&mut self, run: &mut ClusterRun<'_>) {
        for machine in WRITERS {
            run.inject(&Fault::Restart { node: run.sim.name(run.machines[machine]).to_string() });
        }
    }

    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        let scene = self.scene();
        let have_ended = || scene.working.load(Ordering::Relaxed) == 0;
        run.wait_until(STEP_MAX, CONVERGE_STEP, |_| have_ended());
        run.record.require(DELEGATIONS, have_ended(), || "a call hangs after healing".to_owned());
        run.wait_until(CAPS_MAX, CONVERGE_STEP, |run| check_caps(&lock(&run.record.states)).is_ok());
        run.record.check_queues(|_, states| check_caps(states));
        check_states(run);
    }

    fn check(&mut self, run: &mut ClusterRun<'_>) {
        let node = run.machines[OPERATOR];
        let task = user::remove_all(run.sim.env(node), self.scene());
        let removed = run.run_task(node, STEP_MAX, task);
        run.record
            .require(LOSSES, removed == Some(Ok(())), || format!("the last removal ends with {removed:?}"));
        let remain =
            |run: &ClusterRun<'_>| lock(&run.record.states).values().any(|state| state.delegations.has_any());
        run.wait_until(STEP_MAX, CONVERGE_STEP, |run| !remain(run));
        run.record.require(DELEGATIONS, !remain(run), || "a delegation outlasts all mounts".to_owned());
        check_states(run);
    }
}

fn check_states(run: &ClusterRun<'_>) {
    run.record
        .check_queues(|_, states| states.values().try_for_each(check).map_err(|what| (DELEGATIONS, what)));
}
