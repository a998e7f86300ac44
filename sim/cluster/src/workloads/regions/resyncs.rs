//! The home of a volume is lost while all its followers resync. It takes along only what it had not sent.

use super::region::Region;
use super::voters::{POLL_INTERVAL, cut_off, reconnect};
use super::{CONVERGES, Judged, NO_LOST_WRITE, Regions, Volume, WAIT_MAX, check_writable, eventually, users};
use crate::ClusterRun;
use mooseng_core::probe;
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use mooseng_sim_plan::NodeRole;
use mooseng_volume::{Mode, Order, Settings};
use std::sync::Arc;
use std::time::Duration;

impl Regions {
    pub(super) fn lose_home_in_resync(&self, run: &mut ClusterRun<'_>) -> Judged {
        let [volume @ Volume { mode: Mode::Home, .. }] = self.volumes[..] else { return Ok(()) };
        let mut rng = random::stream(run.plan.seed, "lost home in resync", 0, 0);
        let home = eventually(run, |_| self.latest_home(volume))?;
        let followers = Vec::from_iter(self.regions.iter().filter(|region| region.site != home.site));
        followers.iter().for_each(|region| cut_off(run, region));
        self.overrun_backlog(run, home, volume)?;
        // Without the new bytes, no resync ends.
        for node in home.nodes(&[NodeRole::Chunk]) {
            run.inject(&Fault::Kill { node, restart_ms: None });
        }
        followers.iter().for_each(|region| reconnect(run, region));
        followers.iter().try_for_each(|region| self.wait_for_resync(run, region, volume))?;
        run.run_for(Duration::from_millis(rng.below(150)));
        cut_off(run, home);
        home.start(run, &[NodeRole::Chunk]);
        self.observer.excuse_unsent(home.site, volume.id);
        probe!("all followers lose the source of their resync");

        let successor = *rng.pick(&followers);
        let promoted = successor.order(run, Order::Promote { volume: volume.id, is_forced: true });
        promoted.map_err(|(_, what)| (NO_LOST_WRITE, what))?;
        check_writable(run, successor, volume)?;
        let task = users::read_all(successor.clone(), run.sim.env(successor.client), volume);
        successor.finish(run, NO_LOST_WRITE, task)?;
        followers.iter().try_for_each(|region| check_writable(run, region, volume))?;
        reconnect(run, home);
        self.check_at_rest(run)
    }

    /// Makes the home drop changes that no follower has.
    fn overrun_backlog(&self, run: &mut ClusterRun<'_>, home: &Arc<Region>, volume: Volume) -> Judged {
        let settings = self.observer.status(home.site, volume.id)?.settings;
        let tiny = Settings { backlog_bytes_max: 1, ..settings.clone() };
        home.order(run, Order::Configure { volume: volume.id, settings: tiny })?;
        let end = run.sim.now() + run.plan.faults_end / 2;
        self.spawn(run, home, users::keep_changing(home.clone(), run.sim.env(home.client), volume, end));
        self.wait_for_tasks(run)?;
        check_writable(run, home, volume)?;
        home.order(run, Order::Configure { volume: volume.id, settings })
    }

    pub(super) fn wait_for_resync(
        &self,
        run: &mut ClusterRun<'_>,
        region: &Region,
        volume: Volume,
    ) -> Judged {
        let latest = run.sim.now() + WAIT_MAX;
        while !self.observer.status(region.site, volume.id)?.progress.phase.is_resync() {
            if run.sim.now() >= latest || run.has_failed() {
                return Err((CONVERGES, format!("{} begins no resync", region.site)));
            }
            run.run_for(POLL_INTERVAL);
        }
        Ok(())
    }
}
