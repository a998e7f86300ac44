//! One link of the home stays cut. The region behind it must work through a third one.

use super::{CONVERGES, Judged, ONE_TREE, Regions, check_writable, eventually, users};
use crate::ClusterRun;
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use mooseng_sim_plan::NodeRole;
use mooseng_volume::Order;

impl Regions {
    pub(super) fn check_detour(&self, run: &mut ClusterRun<'_>) -> Judged {
        if self.regions.len() < 3 {
            return Ok(());
        }
        let volume = self.volumes[0];
        let mut rng = random::stream(run.plan.seed, "detour", 0, 0);
        let home = eventually(run, |_| self.latest_home(volume))?;
        let followers = Vec::from_iter(self.regions.iter().filter(|region| region.site != home.site));
        let far = *rng.pick(&followers);
        let [left, right] = [home, far].map(|region| region.nodes(&[NodeRole::Gateway]));
        run.inject(&Fault::Partition { left, right, for_ms: None });
        check_writable(run, home, volume)?;
        let status = self.observer.status(far.site, volume.id)?;
        let is_full = status.limits.cache_bytes_max.is_none();
        match rng.below(6) {
            // If another link was still down after an earlier fault, it has won an election.
            0 if !status.is_home => far.order(run, Order::Resync { volume: volume.id, source: None })?,
            // The home lives, so even a forced promotion may lose nothing.
            1 if is_full => {
                far.order(run, Order::Promote { volume: volume.id, is_forced: rng.chance(500_000) })?
            }
            _ => {}
        }
        far.finish(run, CONVERGES, users::write_once(far.clone(), run.sim.env(far.client), volume))?;
        self.wait_for_members(run)?;
        self.observer.check_at_rest(far.site, volume.id)?;
        far.finish(run, ONE_TREE, users::read_all(far.clone(), run.sim.env(far.client), volume))
    }
}
