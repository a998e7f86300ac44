//! Draws the scenario `full-disks`. One full metadata disk only causes a handover, so `swarm` rarely sees ENOSPC.

use super::faults;
use crate::{NodeName, Plan, PlannedFault, Weights, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

impl Plan {
    /// Most metadata disks fill up within two seconds, in addition to the usual faults.
    pub fn full_disks(seed: u64) -> Self {
        let mut plan = Plan::draw(seed, &Weights { story: "full-disks".to_owned(), ..Weights::swarm() });
        let rng = &mut random::stream(seed, "plan: full disks", 0, 0);
        for server in (1..=plan.topology.servers).map(NodeName::Server) {
            let when = When::at(Duration::from_millis(rng.between(1_000, 3_000)));
            let (free_bytes, for_ms) = (rng.below(65_536), Some(rng.between(2_000, 7_000)));
            if rng.chance(750_000) {
                let fault = Fault::DiskFull { node: server.to_string(), free_bytes, for_ms };
                plan.faults.push(PlannedFault { when, fault });
            }
        }
        faults::sort(&mut plan.faults);
        plan
    }
}
