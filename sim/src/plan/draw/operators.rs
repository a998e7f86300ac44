//! Draws plans in which an operator works on a cluster of several groups.

use crate::plan::{Plan, Weights};

/// The plan's story. Its servers use capabilities, and its final checks include the health report.
pub(crate) const STORY: &str = "operators";

impl Plan {
    /// Draws a plan of the scenario `operators`.
    pub fn operators(seed: u64) -> Self {
        let round = seed / 8;
        let plan = match seed % 8 {
            5 if round % 2 == 1 => Plan::draw(round, &Weights::mounts()).with_evictions(),
            5 => Plan::swarm(round).with_evictions(),
            6 => Plan::repairs(round),
            7 => Plan::restarts(round),
            number => Plan::drains(5 * round + number),
        };
        Self { story: STORY.to_owned(), ..plan }.with_groups(None)
    }
}
