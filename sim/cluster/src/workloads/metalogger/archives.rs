//! The oracles `archive` and `gaps`.

use super::{ARCHIVE, Logger, Loggers, PROMISE};
use crate::ClusterRun;
use mooseng_core::env::Env;
use mooseng_core::probe;
use mooseng_meta_logger::restore::{self, RestoreError, Restored};
use mooseng_meta_logger::verify;
use mooseng_meta_state::State;
use mooseng_meta_state::backup::regroup::GroupCopy;
use mooseng_sim_machine::lock;
use mooseng_sim_plan::{Disaster, Pressure};

impl Loggers {
    /// Waits until each archive has all changes so far, and compares it with the cluster.
    pub(crate) fn check_archives(&self, run: &mut ClusterRun<'_>) {
        let Some(states) = self.wait_for_archives(run) else { return };
        for logger in &self.all {
            // Pruning may remove a file that is about to be read.
            if let Err(what) = self.eventually(run, |run| self.check_archive(run, logger, &states)) {
                return run.record.fail(ARCHIVE, PROMISE, format!("{}: {what}", logger.name));
            }
            let Some(gap) = logger.archived().pop().and_then(|archived| archived.last_gap) else { continue };
            probe!("an archive has a gap");
            // It has died with a first backup, before it began the log.
            let has_begun_twice =
                gap.reason == "the archive begins" && logger.archived()[0].positions.is_empty();
            if !may_lose_entries(run) && !has_begun_twice {
                let what = format!("{} has a gap without a cause: {}", logger.name, gap.reason);
                run.record.fail("gaps", PROMISE, what);
            }
        }
    }

    fn check_archive(
        &self,
        run: &mut ClusterRun<'_>,
        logger: &Logger,
        states: &[State],
    ) -> Result<(), String> {
        let verdict = self.read(run, logger, |env| async move { verify::run(&env).await })?;
        if let Some(problem) = verdict.problems.first() {
            return Err(format!("`verify` reports: {problem}"));
        }
        let copies = self.latest(run, logger)?;
        copies.iter().try_for_each(|copy| lock(&self.past_states).time_of(&copy.state).map(drop))?;
        let remaining = lock(&self.past_states).newest();
        for state in states
            .iter()
            .filter(|state| remaining.iter().any(|other| other.layout.group() == state.layout.group()))
        {
            let covers = |copy: &GroupCopy| {
                (copy.state.backups.generation(), copy.state.layout.group())
                    == (state.backups.generation(), state.layout.group())
                    && copy.state.applied() >= state.applied()
            };
            if !copies.iter().any(covers) {
                return Err(format!(
                    "`--latest` lacks entry {} of {}",
                    state.applied(),
                    state.layout.group()
                ));
            }
        }
        Ok(())
    }

    /// The copies that `cluster restore --latest` regroups.
    pub(crate) fn latest(&self, run: &mut ClusterRun<'_>, logger: &Logger) -> Result<Vec<GroupCopy>, String> {
        whole(self.read(run, logger, |env| async move { restore::latest(&env, None).await })?)
    }

    pub(super) fn read<T: Send + 'static, F: Future<Output = Result<T, RestoreError>> + Send + 'static>(
        &self,
        run: &mut ClusterRun<'_>,
        logger: &Logger,
        task: impl FnOnce(Env) -> F,
    ) -> Result<T, String> {
        let read = self.on_disk(run, logger, task).ok_or("reading the archive hangs")?;
        read.map_err(|error| error.to_string())
    }
}

/// No fault damages an archive.
pub(super) fn whole(restored: Restored) -> Result<Vec<GroupCopy>, String> {
    match restored.defects.first() {
        Some(defect) => Err(format!("a restore reports: {defect}")),
        None => Ok(restored.sources.copies),
    }
}

/// Entries are lost with a generation, or with a removed group that was not read in time. Others must have been
/// compacted, and then dropped by a limit or with the memory of a server.
fn may_lose_entries(run: &ClusterRun<'_>) -> bool {
    let plan = run.plan;
    let has_small_limits = plan.workloads.metaloggers.small_limits
        || plan.workloads.pressure == Pressure::Memory
        || plan.workloads.disaster == Disaster::FullMemory;
    let servers_forget = !plan.faults.is_empty() || plan.topology.spares > 0;
    let removes_groups = plan.final_groups().len() < plan.topology.groups as usize;
    let is_disturbed = has_small_limits || servers_forget;
    !run.record.has_one_history()
        || (is_disturbed && run.monitor.has_compacted())
        || (removes_groups && (is_disturbed || plan.workloads.metaloggers.faults > 0))
}
