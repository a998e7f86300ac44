//! The disasters that strike two of the three voters of a `strong` volume, one after the other.

use super::disaster::{restore, take_backup};
use super::region::Region;
use super::{CONVERGES, Judged, Regions, SAFE, Volume, WAIT_MAX, check_writable, eventually, users};
use crate::ClusterRun;
use mooseng_core::probe;
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use mooseng_sim_plan::NodeRole;
use mooseng_volume::{Mode, Order, Phase};
use std::sync::Arc;
use std::time::Duration;

const ORDER_MAX: Duration = Duration::from_secs(3);
/// The last changes of a closed mount reach the other voter within this time.
const QUIET_AFTER: Duration = Duration::from_secs(2);
/// Shorter than any resync.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The region's servers and mounts go on.
pub(super) fn cut_off(run: &ClusterRun<'_>, region: &Region) {
    for node in region.nodes(&[NodeRole::Gateway]) {
        run.inject(&Fault::Crash { node, restart_ms: None });
    }
}

pub(super) fn reconnect(run: &mut ClusterRun<'_>, region: &Region) {
    region.start(run, &[NodeRole::Gateway]);
}

impl Regions {
    /// A shrunk or handwritten plan may have another topology.
    fn volume_of_three_voters(&self) -> Option<Volume> {
        match self.volumes[..] {
            [volume] if volume.mode == Mode::Strong && self.regions.len() == 3 => Some(volume),
            _ => None,
        }
    }

    pub(super) fn latest_home(&self, volume: Volume) -> Judged<&Arc<Region>> {
        let homes = self.regions.iter().filter_map(|region| {
            let status = self.observer.status(region.site, volume.id).ok()?;
            status.is_home.then_some((status.progress.promised, region))
        });
        let latest = homes.max_by_key(|(epoch, _)| *epoch).map(|(_, region)| region);
        latest.ok_or_else(|| (CONVERGES, format!("{:?} has no home", volume.id)))
    }

    /// The deposed home and the restored voter would be a majority that lacks a safe write.
    pub(super) fn restore_behind_cut(&self, run: &mut ClusterRun<'_>) -> Judged {
        let Some(volume) = self.volume_of_three_voters() else { return Ok(()) };
        let deposed = eventually(run, |_| self.latest_home(volume))?;
        let restored = self.next_after(deposed);
        let witness = self.next_after(restored);
        let file = eventually(run, |run| take_backup(run, restored))?;
        cut_off(run, deposed);
        check_writable(run, witness, volume)?;
        restored.power_off(run);
        cut_off(run, witness);
        reconnect(run, deposed);
        restore(run, restored, file)?;

        let resync = move || Order::Resync { volume: volume.id, source: None };
        let phase = eventually(run, |run| {
            let result = restored.operate(run, move |operator| async move {
                operator.order(&resync(), ORDER_MAX).await.map(drop)
            });
            let phase = self.observer.status(restored.site, volume.id)?.progress.phase;
            match result {
                // The gateways have not found the deposed home yet.
                Err((oracle, why))
                    if phase == Phase::Restored && !why.contains("too few regions confirm") =>
                {
                    Err((oracle, why))
                }
                _ => Ok(phase),
            }
        })?;
        if phase != Phase::Restored {
            return Err((SAFE, format!("a restored voter that reaches only a deposed home is {phase:?}")));
        }
        probe!("a restored voter refuses a deposed home");
        reconnect(run, witness);
        restored.order(run, resync())?;
        self.check_at_rest(run)
    }

    /// A deposed home replaces its copy, and loses its source. It and the third voter must go on without an operator.
    pub(super) fn lose_resync_source(&self, run: &mut ClusterRun<'_>) -> Judged {
        let Some(volume) = self.volume_of_three_voters() else { return Ok(()) };
        let deposed = eventually(run, |_| self.latest_home(volume))?;
        cut_off(run, deposed);
        // It leaves a change that no other region has, so it may fail.
        let write = users::write_once(deposed.clone(), run.sim.env(deposed.client), volume);
        self.spawn(run, deposed, async move {
            let _ = write.await;
        });
        check_writable(run, self.next_after(deposed), volume)?;
        run.run_for(QUIET_AFTER);
        let source = eventually(run, |_| self.latest_home(volume))?;
        self.reconnect_until_resync(run, deposed, volume)?;
        let mut rng = random::stream(run.plan.seed, "lost resync source", 0, 0);
        run.run_for(Duration::from_millis(rng.below(60)));
        cut_off(run, source);
        if self.observer.status(deposed.site, volume.id)?.progress.phase != Phase::Active {
            probe!("a resync loses its source");
        }
        for region in self.regions.iter().filter(|region| region.site != source.site) {
            check_writable(run, region, volume)?;
        }
        reconnect(run, source);
        self.check_at_rest(run)
    }

    /// A home that has noticed the cut before its write needs no resync. It only follows the new epoch.
    fn reconnect_until_resync(&self, run: &mut ClusterRun<'_>, deposed: &Region, volume: Volume) -> Judged {
        let epoch = self.observer.status(deposed.site, volume.id)?.progress.position.epoch;
        let latest = run.sim.now() + WAIT_MAX;
        reconnect(run, deposed);
        while run.sim.now() < latest && !run.has_failed() {
            let progress = self.observer.status(deposed.site, volume.id)?.progress;
            if progress.phase != Phase::Active || progress.position.epoch != epoch {
                return Ok(());
            }
            run.run_for(POLL_INTERVAL);
        }
        Err((CONVERGES, format!("the deposed home {} does not follow its successor", deposed.site)))
    }
}
