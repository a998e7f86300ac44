//! The final check that the parts of each slice lie in different racks of its pool.

use super::drains::wait_for_moves;
use super::{Selected, Workload};
use crate::ClusterRun;
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::GroupId;
use mooseng_core::label::Label;
use mooseng_meta_state::State;
use mooseng_sim_oracle::Fact;
use mooseng_sim_oracle::racks::find_crowded;
use mooseng_sim_plan::FaultBudget;
use std::collections::BTreeSet;

struct Racks;

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    let is_promised = run.plan.budget == FaultBudget::Within && !run.plan.workloads.is_scripted();
    (is_promised && run.plan.topology.racks > 1).then(|| Box::new(Racks) as _)
}

impl Workload for Racks {
    /// Reports where the parts lie once repair has spread them over the servers that stay.
    fn check(&mut self, run: &mut ClusterRun<'_>) {
        let all = run.chunk_servers.racks();
        let Some(root) = run.servers.newest_state(&mut run.sim, GroupId::ROOT) else { return };
        let classes = root.classes.all();
        let placed = |state: &State, pool: Option<Label>| {
            let mut racks = all.clone();
            racks.retain(|server, _| {
                !state.disks.mode(*server).is_draining()
                    && root.disks.get(*server).map_or(pool.is_none(), |disk| disk.is_in(pool))
            });
            let stays = |info: &SliceInfo| {
                classes.pool_of(info.format) == pool
                    && info.parts.iter().flatten().all(|server| racks.contains_key(server))
            };
            (state.data.slices_from(None).filter(stays).collect::<Vec<_>>(), racks)
        };
        let stages = classes.0.values().flat_map(|definition| &definition.stages);
        for pool in BTreeSet::from_iter(stages.map(|stage| stage.pool).chain([None])) {
            let is_done = |state: &State| {
                let (slices, racks) = placed(state, pool);
                slices.iter().all(|info| find_crowded(info, &racks).is_none())
            };
            for group in (1..=run.plan.topology.groups.into()).map(GroupId) {
                if let Some(state) = wait_for_moves(run, group, is_done) {
                    let (slices, racks) = placed(&state, pool);
                    run.record.report(Fact::Placed { slices: &slices, racks: &racks });
                }
            }
        }
    }
}
