//! The process of a metalogger, and its settings.

use super::{ARCHIVE, Logger, Loggers, PROMISE, add_node};
use crate::ClusterRun;
use crate::record::RunRecord;
use crate::site::Site;
use mooseng_core::env::{Address, Env};
use mooseng_core::event::Event;
use mooseng_core::identity::{Principal, Role};
use mooseng_core::random::{self, Rng};
use mooseng_meta_logger::archive::Progress;
use mooseng_meta_logger::{Config, Context};
use mooseng_meta_raft::retention::RetentionConfig;
use mooseng_sim_machine::{Fault, lock};
use mooseng_sim_plan::{NodeName, Plan};
use std::sync::Arc;
use std::time::Duration;

const PORT: u16 = 9424;
/// As systemd restarts a process that has failed.
const RESTART_MS: u64 = 1_000;

pub(super) fn limit_retention(plan: &Plan, config: &mut RetentionConfig) {
    let rng = &mut random::stream(plan.seed, "retention", 0, 0);
    config.reply_bytes_max = *rng.pick(&[2 << 10, config.reply_bytes_max]);
    // The audit `layout` gives the replicas of a removed group 5 s to leave.
    config.removed_group_wait = Duration::from_secs(3);
    if plan.workloads.metaloggers.small_limits {
        config.bytes_max = *rng.pick(&[0, 4 << 10, 32 << 10]);
        config.reader_lifetime = Duration::from_secs(*rng.pick(&[2, 3_600]));
        config.removed_group_wait = Duration::from_millis(*rng.pick(&[0, 500]));
    }
}

fn config(plan: &Plan, loggers: &Loggers, logger: &Logger) -> Config {
    let rng = &mut random::stream(plan.seed, "metalogger", logger.node.0.into(), 0);
    let mut config = Config::new(loggers.servers.clone(), logger.address.clone());
    config.channel = loggers.channel;
    config.call_timeout = Duration::from_secs(3);
    config.fetch_timeout = Duration::from_secs(1);
    config.loss_timeout = Duration::from_secs(2);
    config.backup_pause = Duration::from_millis(100);
    config.log_bytes_max = *rng.pick(&[4 << 10, 64 << 10]);
    config.backup_interval = *rng.pick(&[Duration::from_secs(7), config.backup_interval]);
    if plan.workloads.metaloggers.small_limits {
        config.log_age_max = Duration::from_secs(2);
        config.backup_interval = Duration::from_secs(4);
        config.archive_keep = Duration::from_secs(5);
        config.prune_interval = Duration::from_secs(1);
    }
    config
}

impl Logger {
    pub(super) fn add(run: &mut ClusterRun<'_>, number: u32) -> Self {
        let name = NodeName::Logger(number);
        let node = add_node(run, name);
        let principal = Principal::new(Role::Metalogger, &name.to_string()).expect("a valid name");
        Site::FIRST.certify(&run.sim, node, principal);
        Self { node, name, address: Address::new(format!("{name}:{PORT}")), contexts: Arc::default() }
    }

    pub(super) fn install(&self, run: &mut ClusterRun<'_>, loggers: &Loggers) {
        let config = config(run.plan, loggers, self);
        let logger = self.clone();
        let record = run.record.clone();
        let control = run.sim.control().clone();
        run.sim.install(self.node, move |env| {
            let logger = logger.clone();
            let record = record.clone();
            let control = control.clone();
            let context = Context::new(&env, config.clone());
            async move {
                logger.follow(&env, &context, record);
                let listener = env.net().listen(&logger.address).await.expect("the port is free");
                let ended = mooseng_meta_logger::run(context, Some(listener)).await;
                env.note(Event::Note(format!("the metalogger ends with {ended:?}")));
                let restart = Fault::Kill { node: logger.name.to_string(), restart_ms: Some(RESTART_MS) };
                control.apply(&restart).expect("the node was added");
            }
        });
    }

    /// What each of its processes has reported as durable in the end.
    pub(super) fn archived(&self) -> Vec<Progress> {
        lock(&self.contexts).iter().map(|context| context.status(|status| status.archived.clone())).collect()
    }

    /// A new process must find all that earlier ones have reported as durable, because servers may have dropped it.
    fn follow(&self, env: &Env, context: &Context, record: Arc<RunRecord>) {
        let earlier = self.archived().into_iter().rfind(|archived| !archived.positions.is_empty());
        lock(&self.contexts).push(context.clone());
        let Some(earlier) = earlier else { return };
        let name = self.name;
        let context = context.clone();
        env.spawn("durability", async move {
            context.until(|status| !status.archived.positions.is_empty()).await;
            let found = context.status(|status| status.archived.clone());
            let is_kept =
                |(group, index)| found.removed.contains(group) || found.positions.get(group) >= Some(index);
            if found.generation <= earlier.generation && !earlier.positions.iter().all(is_kept) {
                let what =
                    format!("{name} has synced {:?}, but finds {:?}", earlier.positions, found.positions);
                record.fail(ARCHIVE, PROMISE, what);
            }
        });
    }
}
