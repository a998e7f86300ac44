//! The disaster `lost-metadata` with a metalogger. All metadata servers lose their power right after a change. The
//! operator restores a point or the end of an archive, often after trying another point.

use super::{Attempt, BackupRun, Failure};
use crate::workloads::metalogger::{Logger, Loggers};
use mooseng_core::id::GroupId;
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_sim_machine::{Fault, lock};
use mooseng_sim_plan::{NodeName, RestoreSource};
use std::time::Duration;

/// `--latest` may lose the changes of this time.
const LOSS_MAX: Duration = Duration::from_secs(1);

fn failed(what: String) -> Failure {
    ("restored", what)
}

impl BackupRun<'_, '_> {
    /// Stops the metadata servers, and returns what the operator restores, in order.
    pub(super) fn stop_and_read_archive(&mut self, loggers: &Loggers) -> Result<Vec<Attempt>, Failure> {
        let logger = self.own.rng.pick(&loggers.all).clone();
        let files = self.own.first_mount();
        self.eventually(|run| {
            run.change_files(&files)?;
            let listed = loggers.list(run.cluster, &logger).map_err(failed)?;
            if listed.is_empty() { Err(failed(format!("{} lists no point", logger.name))) } else { Ok(()) }
        })?;
        let writer = files.clone();
        self.finish("restored", async move { writer.change_some(10).await })?;
        let stopped = self.cluster.sim.now();
        for node in self.old_group().map(|number| NodeName::Server(number).to_string()) {
            self.cluster.inject(&Fault::Crash { node, restart_ms: None });
        }
        let mut attempts = Vec::new();
        if self.own.rng.chance(500_000) {
            attempts.push(self.read_point(loggers, &logger)?);
        }
        attempts.push(match self.cluster.plan.workloads.metaloggers.restore {
            RestoreSource::Latest => Attempt {
                copies: loggers.latest(self.cluster, &logger).map_err(failed)?,
                trees: files.trees_between(Instant::ZERO + stopped.since(Instant::ZERO + LOSS_MAX), stopped),
                is_one_instant: false,
            },
            _ => self.read_point(loggers, &logger)?,
        });
        let last = attempts.iter().rev().take(1).flat_map(|attempt| &attempt.copies);
        let root = last.map(|copy| &copy.state).find(|state| state.layout.group() == GroupId::ROOT);
        *lock(&self.cluster.record.restored_root) = root.cloned();
        Ok(attempts)
    }

    fn read_point(&mut self, loggers: &Loggers, logger: &Logger) -> Result<Attempt, Failure> {
        let listed = loggers.list(self.cluster, logger).map_err(failed)?;
        if listed.is_empty() {
            return Err(failed(format!("{} has lost its last point", logger.name)));
        }
        let (copies, time) = loggers.at(self.cluster, logger, self.own.rng.pick(&listed)).map_err(failed)?;
        let trees = self.own.first_mount().trees_between(*time.start(), *time.end());
        Ok(Attempt { copies, trees, is_one_instant: true })
    }
}
