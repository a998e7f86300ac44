//! Enables the workload that stores parts again under old names, and crashes the servers that it uses.

use crate::{NodeName, Plan, PlannedFault, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::{Fault, OperationKind, Timing};
use std::time::Duration;

pub(super) fn draw(plan: &mut Plan) {
    let mut rng = random::stream(plan.seed, "plan: old names", 0, 0);
    if !rng.chance(150_000) {
        return;
    }
    plan.knobs.data.store_again_pause_ms = *rng.pick(&[20, 50]);
    for _ in 0..rng.between(1, 3) {
        let node = NodeName::Chunk(rng.between(1, 2) as u32).to_string();
        let at = When::at(Duration::from_millis(rng.between(500, plan.faults_end.as_millis() as u64 - 500)));
        // Names change when a large part is stored or deleted, and at the end of a segment's compaction.
        let operation = *rng.pick(&[OperationKind::Sync, OperationKind::Names, OperationKind::SyncDir]);
        let when =
            at.then(&node, operation, rng.between(1, 3) as u32, *rng.pick(&[Timing::During, Timing::After]));
        let restart_ms = Some(rng.between(1, 200));
        let fault = if rng.chance(700_000) {
            Fault::Crash { node, restart_ms }
        } else {
            Fault::Kill { node, restart_ms }
        };
        plan.faults.push(PlannedFault { when, fault });
    }
}
