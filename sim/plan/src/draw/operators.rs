//! Draws plans in which an operator works on a cluster of several groups.

use crate::{FsckRuns, Plan, Weights};

/// Short enough for several rotations in one run.
const KEY_EPOCH_MS: u64 = 10_000;

impl Plan {
    /// Draws a plan of the scenario `operators`.
    pub fn operators(seed: u64) -> Self {
        let round = seed / 8;
        let mut plan = match seed % 8 {
            5 if round % 2 == 1 => Plan::draw(round, &Weights::mounts()).with_evictions(),
            5 => Plan::swarm(round).with_evictions(),
            6 => Plan::repairs(round),
            7 => Plan::restarts(round),
            number => Plan::drains(5 * round + number),
        };
        plan.knobs.key_epoch_ms = KEY_EPOCH_MS;
        plan.workloads.fsck = FsckRuns::AtRest;
        plan.workloads.health_report = true;
        Self { story: "operators".to_owned(), ..plan }.with_groups(None)
    }
}
