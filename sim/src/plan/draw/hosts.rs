//! Draws the machine and the faults of the scenario `hosts`. The operator's actions follow from the plan's seed.

use crate::machine::{Fault, MachineConfig};
use crate::plan::{Milestone, NodeName, Plan, PlannedFault, When};
use mooseng_core::random::{self, Rng};
use std::time::Duration;

/// Faults are short and apart, so that no certificate expires by accident.
const FAULT_MS_MAX: u64 = 1_500;
const FAULTS_END_MS: u64 = 25_000;

impl Plan {
    pub(crate) const HOSTS: &str = "hosts";

    /// Draws a plan of the scenario `hosts`. Its servers are the hosts that form the cluster, and its spares replace
    /// some of them.
    pub fn hosts(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: hosts", 0, 0);
        let mut plan = Self { schedules: vec![rng.word()], ..Self::quiet(Self::HOSTS, seed) };
        (plan.topology.servers, plan.topology.spares) = (*rng.pick(&[3, 4, 5, 7, 7, 8]), 3);
        plan.faults_end = Duration::from_millis(FAULTS_END_MS);
        plan.end = plan.faults_end;
        if rng.chance(500_000) {
            plan.machine = MachineConfig::draw(rng);
            // Certificates live for seconds here.
            plan.machine.clock.wall_error_ns = MachineConfig::calm().clock.wall_error_ns;
            // The operator's steps must end before the healing. At the highest rate, no leader lasts that long.
            plan.machine.buggify_fire_ppm = plan.machine.buggify_fire_ppm.min(50_000);
        }
        let mut at_ms = rng.below(500);
        while at_ms < FAULTS_END_MS - FAULT_MS_MAX {
            let host = NodeName::Server(rng.between(1, u64::from(plan.topology.servers) + 1) as u32);
            let node = if rng.chance(500_000) { "leader".to_owned() } else { host.to_string() };
            plan.faults
                .push(PlannedFault { when: When::at(Duration::from_millis(at_ms)), fault: fault(node, rng) });
            at_ms += rng.between(FAULT_MS_MAX, 4 * FAULT_MS_MAX);
        }
        for _ in 0..rng.below(4) {
            let when = When::after(Milestone::Members, rng.between(1, 16) as u32);
            plan.faults.push(PlannedFault { when, fault: fault("there".to_owned(), rng) });
        }
        plan
    }
}

fn fault(node: String, rng: &mut impl Rng) -> Fault {
    let ms = Some(rng.between(10, FAULT_MS_MAX));
    match rng.below(4) {
        0 => Fault::Crash { node, restart_ms: ms },
        1 => Fault::Kill { node, restart_ms: ms },
        2 => Fault::Pause { node, for_ms: ms },
        _ => Fault::Isolate { node, for_ms: ms },
    }
}
