//! Draws plans in which metadata servers restart, take snapshots and change members all the time. Most of what a
//! server writes is then read back by a recovery, and not only overwritten by the next snapshot.

use super::steps;
use crate::{Plan, Weights};
use mooseng_core::random::{self, Rng};
use std::time::Duration;

const FAULTS: [(&str, u32); 14] = [
    ("crash", 8),
    ("crash-leader", 8),
    ("crash-at-operation", 12),
    ("crash-at-snapshot", 8),
    ("crash-all", 3),
    ("kill", 6),
    ("isolate", 10),
    ("isolate-leader", 4),
    ("reset", 3),
    ("disk-stall", 8),
    ("disk-full", 4),
    ("sync-fails", 2),
    ("damaged-snapshot", 4),
    ("empty", 4),
];

impl Plan {
    /// Draws a plan of the scenario `churn`.
    pub fn churn(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: churn", 0, 0);
        let weights = Weights {
            servers: vec![(3, 3), (5, 1)],
            spares_ppm: 600_000,
            steps_min: 100,
            steps_max: 250,
            faults: FAULTS.to_vec(),
            faults_min: 10,
            faults_max: 24,
            fault_span_max: Duration::from_millis(1_500),
            long_cut_ppm: 0,
            ordinary: 0,
            default_knobs: 0,
            ..Weights::swarm()
        };
        let weights = if rng.chance(250_000) { weights.with_dead_minority() } else { weights };
        let mut plan = Self::draw(seed, &weights);
        plan.knobs.snapshot_entries = *rng.pick(&[4, 8, 16]);
        plan.knobs.segment_bytes = *rng.pick(&[16 << 10, 64 << 10]);
        steps::shorten_values(&mut plan.clients);
        plan.with_small_limits("churn")
    }
}
