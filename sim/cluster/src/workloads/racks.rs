//! The final check that the parts of each slice lie in different racks.

use super::drains::wait_for_moves;
use super::{Selected, Workload};
use crate::ClusterRun;
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::GroupId;
use mooseng_meta_state::State;
use mooseng_sim_oracle::Fact;
use mooseng_sim_oracle::racks::find_crowded;
use mooseng_sim_plan::FaultBudget;

struct Racks;

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    let is_promised = run.plan.budget == FaultBudget::Within && !run.plan.workloads.is_scripted();
    (is_promised && run.plan.topology.racks > 1).then(|| Box::new(Racks) as _)
}

impl Workload for Racks {
    /// Reports where the parts lie once repair has spread them over the servers that stay.
    fn check(&mut self, run: &mut ClusterRun<'_>) {
        let all = run.chunk_servers.racks();
        let placed = |state: &State| {
            let mut racks = all.clone();
            racks.retain(|server, _| !state.server_mode(*server).is_draining());
            let stays =
                |info: &SliceInfo| info.parts.iter().flatten().all(|server| racks.contains_key(server));
            (state.slices_from(None).filter(stays).collect::<Vec<_>>(), racks)
        };
        let is_done = |state: &State| {
            let (slices, racks) = placed(state);
            slices.iter().all(|info| find_crowded(info, &racks).is_none())
        };
        for group in (1..=run.plan.topology.groups.into()).map(GroupId) {
            if let Some((slices, racks)) = wait_for_moves(run, group, is_done).as_ref().map(placed) {
                run.record.report(Fact::Placed { slices: &slices, racks: &racks });
            }
        }
    }
}
