//! Draws plans whose repairs cross the limits that only a large cluster reaches otherwise.

use crate::{FaultBudget, NodeName, Plan, PlannedFault, Weights, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

/// `stripes` has finished writing by then, and every server would be lost if its silence counted from the start.
const ELECTION_AT: Duration = Duration::from_secs(6);

impl Plan {
    /// Draws a plan of the scenario `repairs`.
    pub fn repairs(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: repairs", 0, 0);
        let mut plan = if rng.chance(250_000) {
            Plan::draw(seed, &Weights::cluster())
        } else {
            with_small_batches(seed, rng)
        };
        plan.story = "repairs".to_owned();
        plan.knobs.data.choose_repair_share(seed);
        plan.knobs.data.rebuild_window_leaves = *rng.pick(&[1, 4, plan.knobs.data.rebuild_window_leaves]);
        plan.knobs.data.changes_rack = rng.chance(250_000);
        if rng.chance(250_000) {
            plan.knobs.data.upload_bytes_max = 32 << 10;
        }
        plan
    }
}

/// `stripes` has so few parts that repair finishes in time even with tiny batches.
fn with_small_batches(seed: u64, rng: &mut impl Rng) -> Plan {
    let mut plan = Plan::stripes(seed, FaultBudget::Within);
    let data = &mut plan.knobs.data;
    data.maintenance_pause_ms = 100;
    data.repair_slices_max = *rng.pick(&[1, 1, 2]);
    data.checked_slices_max = data.repair_slices_max;
    data.inventory_parts_max = *rng.pick(&[1, 2, data.inventory_parts_max]);
    if rng.chance(200_000) {
        // A chunk server is late to report to a new leader, but is not lost.
        let crash = Fault::Crash { node: "leader".to_owned(), restart_ms: Some(1_000) };
        let late = Fault::Pause { node: NodeName::Chunk(1).to_string(), for_ms: Some(1_400) };
        plan.faults = [crash, late].map(|fault| PlannedFault { when: When::at(ELECTION_AT), fault }).to_vec();
    }
    plan
}
