//! Draws the plans of the scenario `objects`.

use super::write_behind::with_trees;
use crate::{Milestone, NodeName, Plan, PlannedFault, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;

impl Plan {
    /// The cluster and the faults of the script `trees`, with S3 servers in place of its writers.
    pub fn objects(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: objects", 0, 0);
        let mut plan = with_trees(seed, rng);
        plan.workloads.trees = false;
        plan.workloads.owner_quota = false;
        plan.workloads.objects = true;
        // Both servers die just after a reply, which must have been durable.
        let kills = if plan.faults.is_empty() { 0 } else { rng.below(3) };
        for _ in 0..kills {
            let when = When::after(Milestone::Answered, rng.between(5, 80) as u32);
            for number in [3, 4] {
                let node = NodeName::Client(number).to_string();
                let fault = Fault::Kill { node, restart_ms: Some(rng.between(100, 500)) };
                plan.faults.push(PlannedFault { when: when.clone(), fault });
            }
        }
        plan.faults.retain(|planned| plan.workloads.bear(planned));
        Self { story: "objects".to_owned(), ..plan }
    }
}
