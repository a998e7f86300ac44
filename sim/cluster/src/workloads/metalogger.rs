//! One or two metaloggers beside any other workload, with faults of their own. The judge never hears of those, so its
//! oracles of progress hold whatever a metalogger does.
//!
//! | oracle | property |
//! |---|---|
//! | `archive` | An archive keeps what it has synced, catches up after healing, and replays to the cluster's hashes. |
//! | `gaps` | Each gap has a cause. |
//! | `points` | An archive has the entries of a complete point. They yield one instant, whose data the cluster holds. |
//! | `no-wait` | Without other faults, no change takes over half a second. |
//!
//! The modules `feed`, `hooks` and `audit` are workloads of their own. `backup` restores from the archive.

mod archives;
pub(crate) mod audit;
mod faults;
pub(crate) mod feed;
pub(crate) mod hooks;
mod no_wait;
mod past_states;
mod points;
mod process;

use super::{Selected, Workload};
use crate::ClusterRun;
use crate::servers::{node_config, operator};
use crate::site::Site;
use mooseng_core::env::{Address, Env};
use mooseng_core::id::GroupId;
use mooseng_core::random::{self, Rng};
use mooseng_core::sync::Mutex;
use mooseng_meta_logger::Context;
use mooseng_meta_state::State;
use mooseng_net::rpc::ChannelConfig;
use mooseng_sim_machine::{Fault, NodeId, lock};
use mooseng_sim_oracle::Promise;
use mooseng_sim_plan::{NodeName, RestoreSource};
use past_states::PastStates;
use std::sync::Arc;
use std::time::Duration;

const PROMISE: Promise = Promise(14);
const ARCHIVE: &str = "archive";
const POINTS: &str = "points";

const CALL_MAX: Duration = Duration::from_secs(3);
/// Max time to reach a state that must be reached, and the polling interval.
const WAIT_MAX: Duration = Duration::from_secs(40);
const WAIT_STEP: Duration = Duration::from_millis(250);
/// Time for the feed to follow the archive.
const FEED_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Logger {
    pub(crate) node: NodeId,
    pub(crate) name: NodeName,
    pub(crate) address: Address,
    /// One for each of its processes, the current one last.
    contexts: Arc<Mutex<Vec<Context>>>,
}

/// What other workloads know about the metaloggers of a run.
pub(crate) struct Loggers {
    pub(crate) all: Vec<Logger>,
    /// It has no faults, and the credential of an operator.
    pub(crate) watcher: NodeId,
    /// The metadata servers, with the spares.
    pub(crate) servers: Vec<Address>,
    pub(crate) channel: ChannelConfig,
    past_states: Mutex<PastStates>,
}

struct Metaloggers {
    loggers: Arc<Loggers>,
    faults: Arc<faults::Injector>,
}

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    let plan = run.plan;
    let count = plan.workloads.metaloggers.count;
    if count == 0 {
        return None;
    }
    let watcher = add_node(run, NodeName::Watcher);
    Site::FIRST.certify(&run.sim, watcher, operator());
    run.sim.boot_idle(watcher);
    let loggers = Arc::new(Loggers {
        all: (1..=count).map(|number| Logger::add(run, number)).collect(),
        watcher,
        servers: run.servers.addresses(),
        channel: run.servers.session_config(plan, usize::MAX).channel,
        past_states: Mutex::default(),
    });
    run.servers.configure(|config| process::limit_retention(plan, &mut config.retention));
    let faults = Arc::new(faults::Injector::new(run));
    let followed = loggers.clone();
    let injector = faults.clone();
    let record = run.record.clone();
    run.servers.watch(Arc::new(move |_, command, _, state, _| {
        if lock(&followed.past_states).follow(record.now(), &command.kind, state) {
            injector.on_command(&command.kind);
            followed
                .check_completion(&command.kind)
                .unwrap_or_else(|what| record.fail(POINTS, PROMISE, what));
        }
    }));
    run.loggers = Some(loggers.clone());
    Some(Box::new(Metaloggers { loggers, faults }))
}

fn add_node(run: &mut ClusterRun<'_>, name: NodeName) -> NodeId {
    let node = run.sim.add_node(&name.to_string(), node_config());
    run.monitor.add_regional_name(node, name);
    node
}

impl Workload for Metaloggers {
    fn set_up(&mut self, run: &mut ClusterRun<'_>) {
        self.loggers.all.iter().for_each(|logger| logger.install(run, &self.loggers));
    }

    fn start(&mut self, run: &mut ClusterRun<'_>) {
        self.loggers.all.iter().for_each(|logger| run.sim.start(logger.node));
        let watcher = self.loggers.watcher;
        let env = run.sim.env(watcher);
        let keep = *random::stream(run.plan.seed, "points", 0, 0).pick(&["1s=2", "1s=2,4s=8", "3s=1"]);
        let loggers = self.loggers.clone();
        let own = env.clone();
        let monitor = run.monitor.clone();
        run.sim.spawn(watcher, "points.keep", async move {
            while loggers.set_points(&own, keep).await.is_err() && !monitor.is_healed() {
                mooseng_core::env::sleep(&own, WAIT_STEP).await;
            }
        });
        run.sim.spawn(watcher, "faults", self.faults.clone().run(env, run.faults_end));
        no_wait::start(run, watcher);
    }

    fn heal(&mut self, run: &mut ClusterRun<'_>) {
        for logger in &self.loggers.all {
            run.inject(&Fault::Restart { node: logger.name.to_string() });
        }
    }

    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        self.loggers.check_archives(run);
        self.loggers.check_points(run);
        if run.plan.workloads.metaloggers.restore == RestoreSource::Backup {
            self.loggers.end_points(run);
        }
    }
}

impl Loggers {
    /// Waits until the archives and feeds have all changes so far. Returns the states after those, the root group's
    /// first. `None` after a violation or a restore.
    pub(crate) fn catch_up(&self, run: &mut ClusterRun<'_>) -> Option<Vec<State>> {
        if !run.record.has_one_history() {
            return None;
        }
        let states = self.wait_for_archives(run)?;
        run.run_for(FEED_WAIT);
        (!run.has_failed()).then_some(states)
    }

    fn wait_for_archives(&self, run: &mut ClusterRun<'_>) -> Option<Vec<State>> {
        let states = lock(&self.past_states).newest();
        let waited =
            self.eventually(run, |_| self.all.iter().try_for_each(|logger| logger.has_archived(&states)));
        waited.unwrap_or_else(|what| run.record.fail(ARCHIVE, PROMISE, what));
        (!run.has_failed()).then_some(states)
    }

    /// Runs a task in the metalogger's process, with its disk. `None` if it hangs.
    pub(crate) fn on_disk<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        run: &mut ClusterRun<'_>,
        logger: &Logger,
        task: impl FnOnce(Env) -> F,
    ) -> Option<T> {
        if !run.sim.is_up(logger.node) {
            return None;
        }
        run.run_task(logger.node, WAIT_MAX, task(run.sim.env(logger.node)))
    }

    /// Repeats a check until it passes.
    pub(crate) fn eventually<T>(
        &self,
        run: &mut ClusterRun<'_>,
        mut check: impl FnMut(&mut ClusterRun<'_>) -> Result<T, String>,
    ) -> Result<T, String> {
        let latest = run.sim.now() + WAIT_MAX;
        loop {
            match check(run) {
                Err(_) if run.sim.now() < latest && !run.has_failed() => run.run_for(WAIT_STEP),
                result => return result,
            }
        }
    }
}

impl Logger {
    fn has_archived(&self, states: &[State]) -> Result<(), String> {
        let status = lock(&self.contexts).last().map(|context| context.status(Clone::clone));
        let status = status.ok_or_else(|| format!("{} has never started", self.name))?;
        let archived = &status.archived;
        let has = |group: GroupId, index| {
            archived.removed.contains(&group) || archived.positions.get(&group) >= Some(&index)
        };
        let lacks = |state: &&State| {
            archived.generation != state.backups.generation() || !has(state.layout.group(), state.applied())
        };
        states.iter().find(lacks).map_or(Ok(()), |state| {
            Err(format!(
                "{} lacks entry {} of {}; it has {:?}, and reports {:?}",
                self.name,
                state.applied(),
                state.layout.group(),
                archived.positions,
                status.problems
            ))
        })
    }
}
