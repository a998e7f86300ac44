//! Mounts with exports do normal work under faults, while hostile clients send any request
//! with any inode, slice, session, tag and capability that one of them has seen or can guess.
//!
//! ```text
//!   setup and grants ──> faults ──> healed ──> calm: a chunk server is cut off, two exports are revoked
//! ```
//!
//! The operator works on `client-1`, the liars on `client-2`, and the mounts on the next three machines.

mod honest;
mod liar;
mod mixing;
mod oracle;
mod origins;
mod past;
mod requests;
mod setup;

use super::{Selected, Workload};
use crate::ClusterRun;
use futures::channel::oneshot;
use futures::future::join_all;
use honest::Honest;
use liar::Liar;
use mooseng_core::random;
use mooseng_core::sync::Mutex;
use mooseng_sim_machine::lock;
use oracle::Oracle;
use setup::Tree;
use std::sync::Arc;
use std::time::Duration;

const KEY_EPOCH: Duration = Duration::from_secs(2);
/// After the last fault, this is enough for an election and for every chunk server's heartbeat.
const RECOVERY: Duration = Duration::from_secs(5);
/// Limit for steps that wait for a calm cluster.
const STEP_MAX: Duration = Duration::from_secs(60);

/// Positions among the client machines.
const OPERATOR: usize = 0;
const LIARS: usize = 1;
const FIRST_MOUNT: usize = 2;

type SharedOracle = Arc<Mutex<Oracle>>;

struct Exports {
    oracle: SharedOracle,
    tree: Option<Tree>,
    liar: Option<Arc<futures::lock::Mutex<Liar>>>,
    /// Each yields its mount once that has stopped working.
    working: Vec<oneshot::Receiver<Honest>>,
    stopped: Vec<Honest>,
}

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    if !run.plan.workloads.exports {
        return None;
    }
    // The time limits of the oracle follow from these settings, so no knob changes them.
    run.servers.configure(|config| {
        config.key_epoch = Some(KEY_EPOCH);
        config.maintenance.barrier_spacing = Duration::from_millis(50);
        config.files.leases.lease = Duration::from_secs(1);
        config.compaction.inline_age = Duration::from_millis(500);
        config.compaction.job_max = Duration::from_secs(1);
        config.compaction.pause = Duration::from_millis(500);
    });
    let oracle = Arc::new(Mutex::new(Oracle::new(run)));
    let watcher = oracle.clone();
    run.servers.watch(Arc::new(move |index, command, applied, state, _| {
        lock(&watcher).applied(index, &command.kind, &applied.reply, state)
    }));
    Some(Box::new(Exports { oracle, tree: None, liar: None, working: Vec::new(), stopped: Vec::new() }))
}

impl Workload for Exports {
    fn set_up(&mut self, run: &mut ClusterRun<'_>) {
        let variant = random::once(run.plan.seed, "exports", 0, 0);
        let prepare = setup::prepare(run.sim.env(run.machines[OPERATOR]), self.oracle.clone(), variant);
        self.tree = run.without_faults(|run| self.step(run, OPERATOR, "the setup", prepare));
    }

    fn start(&mut self, run: &mut ClusterRun<'_>) {
        let operator = run.machines[OPERATOR];
        run.sim.spawn(operator, "mixing", mixing::work(run.sim.env(operator), self.oracle.clone()));
        self.working = honest::start(&mut run.sim, &run.machines[FIRST_MOUNT..], &self.oracle);
        let liar = Liar::new(&run.sim.env(run.machines[LIARS]), &self.oracle);
        let liar = self.liar.insert(Arc::new(liar.into())).clone();
        run.sim.spawn(run.machines[LIARS], "liar", async move { liar.lock().await.attack().await });
    }

    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        run.run_until(run.monitor.quiet_since().unwrap_or(run.sim.now()) + RECOVERY);
        lock(&self.oracle).calm_since = Some(run.sim.now());
        let stopped = join_all(std::mem::take(&mut self.working));
        let mounts = self.step(run, OPERATOR, "the work of a mount", stopped);
        self.stopped = mounts.into_iter().flatten().filter_map(Result::ok).collect();
        let removal = past::remove(run.sim.env(run.machines[OPERATOR]), self.oracle.clone());
        self.step(run, OPERATOR, "the removal of the snapshots", removal);
    }

    fn check(&mut self, run: &mut ClusterRun<'_>) {
        let liar = self.liar.take().expect("the liars have started");
        let admin = run.sim.env(run.machines[OPERATOR]);
        let control = run.sim.control().clone();
        let scene = async move { liar.lock().await.outlast_rights(admin, control).await };
        self.step(run, LIARS, "the use of old capabilities", scene);
        let mut mounts = std::mem::take(&mut self.stopped).into_iter();
        let mount = mounts.next().expect("no mount has failed");
        let revoked = honest::revoke_while_writing(mount, self.oracle.clone());
        self.step(run, FIRST_MOUNT, "a call of a revoked mount", revoked);
        for (mount, machine) in mounts.zip(FIRST_MOUNT + 1..) {
            self.step(run, machine, "an unmount", honest::unmount(mount, self.oracle.clone()));
        }
        let tree = self.tree.take().expect("the setup has ended");
        self.step(run, OPERATOR, "the final check", tree.verify(self.oracle.clone()));
        // The liars have cut a chunk server off.
        run.sim.heal();
    }
}

impl Exports {
    /// Runs a task that must end in time.
    fn step<T: Send + 'static>(
        &self,
        run: &mut ClusterRun<'_>,
        machine: usize,
        name: &str,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let output = run.run_task(run.machines[machine], STEP_MAX, task);
        lock(&self.oracle).require(output.is_some(), || format!("this did not end in time: {name}"));
        output
    }
}
