//! Makes the leader plan repairs in small batches, so that it must rank slices across them.

use crate::{Action, DataKnobs, NodeName, Plan, PlannedFault, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

/// Draws a small batch for half of the runs with frequent rounds. In the others, a pass would take too long.
pub(super) fn draw(plan: &mut Plan) {
    let mut rng = random::stream(plan.seed, "plan: repair batches", 0, 0);
    if plan.knobs.data.maintenance_pause_ms >= DataKnobs::default().maintenance_pause_ms
        || rng.chance(500_000)
    {
        return;
    }
    let batches = *rng.pick(&[8, 16, 32]);
    plan.knobs.data.repair_slices_max = slices_written(plan).div_ceil(batches).max(1) as u32;
    if rng.chance(500_000) {
        lose_servers(plan, &mut rng);
    }
}

/// Estimates how many slices the clients write.
fn slices_written(plan: &Plan) -> u64 {
    let slice_bytes = plan.knobs.data.slice_bytes_max.min(plan.knobs.data.flush_bytes);
    let slices = |action: &Action| match action {
        Action::Put { length, .. } => u64::from(*length).div_ceil(slice_bytes),
        _ => 0,
    };
    plan.clients.iter().flatten().map(|step| slices(&step.action)).sum()
}

/// Isolates one or two chunk servers until they count as lost. The second loss falls into the repair of the first.
fn lose_servers(plan: &mut Plan, rng: &mut impl Rng) {
    const LOST_AFTER_MS: u64 = 1_000;
    (plan.knobs.data.silent_after_ms, plan.knobs.data.lost_after_ms) = (LOST_AFTER_MS, LOST_AFTER_MS);
    let mut servers: Vec<u32> = (1..=plan.topology.chunk_servers).collect();
    rng.shuffle(&mut servers);
    let first_ms = rng.between(1_500, 3_000);
    for server in servers.into_iter().take(rng.between(1, 2) as usize) {
        let when = When::at(Duration::from_millis(first_ms + rng.below(300)));
        let (node, for_ms) =
            (NodeName::Chunk(server).to_string(), Some(LOST_AFTER_MS + rng.between(500, 1_500)));
        plan.faults.push(PlannedFault { when, fault: Fault::Isolate { node, for_ms } });
    }
}
