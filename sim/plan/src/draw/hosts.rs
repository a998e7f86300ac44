//! Draws the machine and the faults of the scenario `hosts`. The operator's actions follow from the plan's seed.

use crate::{Disaster, Milestone, NodeName, Plan, PlannedFault, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::{Fault, MachineConfig};
use std::time::Duration;

/// Faults are short and apart, so that no certificate expires by accident.
const FAULT_MS_MAX: u64 = 1_500;
const FAULTS_END_MS: u64 = 25_000;

impl Plan {
    /// Draws a plan of the scenario `hosts`. Its servers are the hosts that form the cluster, and its spares replace
    /// some of them.
    pub fn hosts(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: hosts", 0, 0);
        let mut plan = Self { schedules: vec![rng.word()], ..Self::quiet("hosts", seed) };
        plan.topology.servers = *rng.pick(&[3, 4, 5, 7, 7, 8]);
        plan.add_hosts();
        plan.knobs.snapshot_entries = 12;
        plan.knobs.data.compaction_busy_permille = 0;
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
            let node = if rng.chance(500_000) { "leader-1".to_owned() } else { host.to_string() };
            plan.faults
                .push(PlannedFault { when: When::at(Duration::from_millis(at_ms)), fault: fault(node, rng) });
            at_ms += rng.between(FAULT_MS_MAX, 4 * FAULT_MS_MAX);
        }
        for _ in 0..rng.below(4) {
            let when = When::after(Milestone::LeaderMembers, rng.between(1, 16) as u32);
            plan.faults.push(PlannedFault { when, fault: fault("there".to_owned(), rng) });
        }
        plan.workloads.disaster =
            *rng.pick(&[Disaster::LongOutage, Disaster::StolenCa, Disaster::DeadVoters]);
        if plan.workloads.disaster == Disaster::DeadVoters {
            plan.knobs.voter_dead_ms = 8_000;
        }
        plan.knobs.small_limits_ppm = *rng.pick(&[0, 700_000]);
        plan
    }

    /// Makes each server a host with a chunk server, and adds three spare hosts.
    pub(super) fn add_hosts(&mut self) {
        self.workloads.hosts = true;
        self.topology.mounts = true;
        self.topology.spares = 3;
        self.topology.chunk_servers = self.topology.servers + self.topology.spares;
        self.faults_end = Duration::from_millis(FAULTS_END_MS);
        self.end = self.faults_end;
        let knobs = &mut self.knobs;
        knobs.enable_periodic_tasks();
        knobs.segment_bytes = 256 << 10;
        knobs.batch_bytes_max = 64 << 10;
        knobs.data.segment_bytes = 256 << 10;
        knobs.data.small_bytes_max = 16 << 10;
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
