//! The oracle `points`, and what an operator does with restore points.

use super::archives::whole;
use super::{CALL_MAX, Logger, Loggers, POINTS, PROMISE, faults};
use crate::ClusterRun;
use crate::workloads::backup::check_one_instant;
use mooseng_core::env::Env;
use mooseng_core::schedule::PointSchedule;
use mooseng_core::setting::Setting;
use mooseng_core::time::Instant;
use mooseng_meta_logger::archive::Progress;
use mooseng_meta_logger::restore::{self, ListedPoint};
use mooseng_meta_state::backup::points::PointCommand;
use mooseng_meta_state::backup::regroup::GroupCopy;
use mooseng_meta_state::command::{BackupCommand, CommandKind};
use mooseng_meta_state::{SliceState, State};
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::admin::{AdminClient, ClusterSetting, SetSettingRequest};
use mooseng_sim_machine::lock;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

impl Loggers {
    pub(super) async fn set_points(&self, env: &Env, keep: &str) -> Result<(), String> {
        let value = Some(keep.parse::<PointSchedule>()?.to_raw());
        let setting = ClusterSetting { name: Setting::PointsKeep.name().to_owned(), value };
        let request = &SetSettingRequest { setting: Some(setting) };
        let mut route = LeaderRoute::new(env, self.servers.clone(), self.channel, CALL_MAX);
        let set = route
            .call(|channel, end| async move { AdminClient::new(channel).set_setting(request, end).await });
        set.await.map(drop).map_err(|error| format!("`config set points.keep {keep}` fails: {error}"))
    }

    /// Releases all points, so that the checks at rest can demand their space back.
    pub(crate) fn end_points(self: &Arc<Self>, run: &mut ClusterRun<'_>) {
        let ended = self.eventually(run, |run| {
            let loggers = self.clone();
            let env = run.sim.env(self.watcher);
            let set = run
                .run_task(self.watcher, 2 * CALL_MAX, async move { loggers.set_points(&env, "off").await });
            set.ok_or("`config set points.keep off` hangs")?
        });
        // The workload `backup` judges the held slices itself.
        let is_alone = !run.plan.workloads.backups && run.record.has_one_history();
        let ended =
            ended.and_then(|()| self.eventually(run, |_| if is_alone { self.check_freed() } else { Ok(()) }));
        ended.unwrap_or_else(|what| run.record.fail(POINTS, PROMISE, what));
    }

    fn check_freed(&self) -> Result<(), String> {
        let states = lock(&self.past_states).newest();
        let held = states[0].held_backups();
        match states.iter().find(|state| state.data.held_count() > 0 || state.backups.has_ended(&held)) {
            Some(state) => {
                Err(format!("{} holds slices after the release of all points", state.layout.group()))
            }
            None => Ok(()),
        }
    }

    /// A complete point releases older ones, so an archive must have it by then.
    pub(super) fn check_completion(&self, command: &CommandKind) -> Result<(), String> {
        let CommandKind::Backup(BackupCommand::Point(PointCommand::Complete { number, point })) = command
        else {
            return Ok(());
        };
        let has_all = |archived: Progress| {
            point.marks.iter().all(|(group, mark)| {
                archived.removed.contains(group) || archived.positions.get(group) >= Some(&mark.index)
            })
        };
        match self.all.iter().flat_map(Logger::archived).any(has_all) {
            true => Ok(()),
            false => Err(format!("point {number} is complete before an archive has its entries")),
        }
    }

    /// G14 for each listed point. Unless archives are pruned, each point of the cluster must be listed.
    pub(super) fn check_points(&self, run: &mut ClusterRun<'_>) {
        let held = self.point_numbers();
        let may_prune = run.plan.workloads.metaloggers.small_limits || faults::fills_a_disk(run.plan);
        let checked = self.eventually(run, |run| {
            let mut missing = held.clone();
            for logger in &self.all {
                for listed in self.list(run, logger)? {
                    let (copies, _) = self.at(run, logger, &listed)?;
                    // A later attempt would not find the point any more.
                    let checked = self.check_data(listed.number, &copies);
                    checked.unwrap_or_else(|what| run.record.fail(POINTS, PROMISE, what));
                    missing.remove(&listed.number);
                }
            }
            match missing.intersection(&self.point_numbers()).next() {
                Some(number) if !may_prune => Err(format!("no archive lists point {number}")),
                _ => Ok(()),
            }
        });
        checked.unwrap_or_else(|what| run.record.fail(POINTS, PROMISE, what));
    }

    fn point_numbers(&self) -> BTreeSet<u64> {
        let states = lock(&self.past_states).newest();
        states.iter().take(1).flat_map(|state| state.backups.points()).map(|(number, _)| number).collect()
    }

    /// While the cluster has a point, it must have all its slices.
    fn check_data(&self, number: u64, copies: &[GroupCopy]) -> Result<(), String> {
        let now = lock(&self.past_states).newest();
        if !self.point_numbers().contains(&number)
            || copies[0].state.backups.generation() != now[0].backups.generation()
        {
            return Ok(());
        }
        for GroupCopy { state, .. } in copies {
            let mut slices = state
                .data
                .slices_from(None)
                .map(|info| info.slice)
                .filter(|slice| !state.data.is_held(*slice));
            let is_gone = |slice: &_| now.iter().all(|state| state.slice_state(*slice) != SliceState::Live);
            if let Some(slice) = slices.find(is_gone) {
                return Err(format!("point {number} needs {slice}, which the cluster does not hold"));
            }
        }
        Ok(())
    }

    /// The states of all points that this root group has.
    pub(crate) fn states_of_points(&self, root: &State) -> Result<Vec<State>, String> {
        let states = root.backups.points().map(|(_, point)| lock(&self.past_states).states_at(point));
        Ok(states.collect::<Result<Vec<_>, _>>()?.concat())
    }

    pub(crate) fn list(&self, run: &mut ClusterRun<'_>, logger: &Logger) -> Result<Vec<ListedPoint>, String> {
        Ok(self.read(run, logger, |env| async move { restore::list(&env).await })?.points)
    }

    /// The copies that `cluster restore --at` regroups, and the time within which they were one instant.
    pub(crate) fn at(
        &self,
        run: &mut ClusterRun<'_>,
        logger: &Logger,
        listed: &ListedPoint,
    ) -> Result<(Vec<GroupCopy>, RangeInclusive<Instant>), String> {
        let point = listed.clone();
        let copies = whole(self.read(run, logger, |env| async move { restore::at(&env, &point).await })?)?;
        let times = copies.iter().map(|copy| lock(&self.past_states).time_of(&copy.state));
        let times = times.collect::<Result<BTreeSet<_>, _>>()?;
        check_one_instant(copies.clone()).map_err(|what| format!("point {}: {what}", listed.number))?;
        let (first, last) = times.first().zip(times.last()).ok_or("a point has no groups")?;
        Ok((copies, *first..=*last))
    }
}
