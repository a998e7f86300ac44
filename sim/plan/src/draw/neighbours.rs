//! Draws a disk whose blocks read as their neighbours for a while.

use super::faults::{exceeds_budget, weakest};
use crate::{NodeName, Plan, PlannedFault, Weights, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

/// Adds the fault to a tenth of the plans whose scenario has misdirected reads, if the budget allows it.
pub(super) fn draw(plan: &mut Plan, weights: &Weights) {
    let mut rng = random::stream(plan.seed, "plan: neighbours", 0, 0);
    let has_kind = |wanted: &str| weights.faults.iter().any(|(kind, _)| *kind == wanted);
    // A metadata server reads most of its disk only when it starts.
    let (node, restart_ppm) = if has_kind("chunk-misdirected-read") {
        (NodeName::Chunk(weakest(plan)), 250_000)
    } else if has_kind("misdirected-read") {
        (NodeName::Server(rng.between(1, u64::from(plan.topology.servers)) as u32), 1_000_000)
    } else {
        return;
    };
    if !rng.chance(100_000) {
        return;
    }
    let at = |millis, fault| PlannedFault { when: When::at(Duration::from_millis(millis)), fault };
    let (node, end_ms) = (node.to_string(), plan.faults_end.as_millis() as u64);
    let (start_ms, for_ms) = (rng.between(end_ms / 5, end_ms * 3 / 4), *rng.pick(&[500, 3_000, 3_000]));
    let (prefix, blocks) = (String::new(), *rng.pick(&[1, 5, 1_000, 1_000]));
    let mut faults = plan.faults.clone();
    faults.push(at(
        start_ms,
        Fault::NeighbourReads { node: node.clone(), prefix, blocks, for_ms: Some(for_ms) },
    ));
    if rng.chance(restart_ppm) {
        let crash = Fault::Crash { node, restart_ms: Some(rng.between(1, 200)) };
        faults.push(at(start_ms + *rng.pick(&[0, 1, 100]), crash));
    }
    if !exceeds_budget(plan, &faults) {
        plan.faults = faults;
    }
}
