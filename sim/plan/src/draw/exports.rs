//! Draws the faults of the scenario `exports`. The workload draws its requests from the seed.

use crate::{NodeName, Plan, PlannedFault, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

const FAULTS: u64 = 6;

impl Plan {
    /// Draws a plan of the scenario `exports`.
    pub fn exports(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: exports", 0, 0);
        let mut plan = Self::quiet("exports", seed);
        plan.topology.chunk_servers = 3;
        plan.machine.network.spike_ppm = 1_000;
        plan.machine.clock.drift_ppm_max = 1_000;
        plan.add_exports();
        let mut at = Duration::ZERO;
        for _ in 0..FAULTS {
            at += Duration::from_millis(rng.between(300, 1_500));
            plan.faults.push(PlannedFault { when: When::at(at), fault: fault(rng) });
        }
        plan.faults_end = at + Duration::from_secs(2);
        plan.end = plan.faults_end;
        plan
    }

    /// Draws a plan of the scenario `exports` with several groups.
    pub fn group_exports(seed: u64) -> Self {
        let mut plan = Self::exports(seed);
        plan.topology.groups = 2 + (seed % 3) as u32;
        plan.knobs.slot_move_ms = 1_000;
        plan
    }

    pub(super) fn add_exports(&mut self) {
        self.workloads.exports = true;
        self.topology.mounts = true;
        let knobs = &mut self.knobs;
        knobs.enable_periodic_tasks();
        knobs.remote_directories_percent = 80;
        knobs.segment_bytes = 1 << 20;
        knobs.batch_bytes_max = 256 << 10;
        knobs.session_lifetime_ms = 6_000;
        knobs.deadline_ms = 120_000;
        knobs.data.segment_bytes = 1 << 20;
        knobs.data.small_bytes_max = 32 << 10;
        knobs.data.compaction_idle_ms = 300;
    }
}

fn fault(rng: &mut impl Rng) -> Fault {
    let meta = NodeName::Server(rng.between(1, 3) as u32).to_string();
    let chunk = NodeName::Chunk(rng.between(1, 3) as u32).to_string();
    let mount = NodeName::Client(rng.between(3, 5) as u32).to_string();
    let short = Some(rng.between(100, 2_000));
    match rng.below(7) {
        0 | 1 => Fault::Crash { node: meta, restart_ms: short },
        2 => Fault::Isolate { node: meta, for_ms: short },
        3 => Fault::Pause { node: meta, for_ms: short },
        4 => Fault::Crash { node: chunk, restart_ms: short },
        5 => Fault::Cut { source: meta, target: chunk, for_ms: None },
        // Long enough to lose the session, if it comes early.
        _ => Fault::Isolate { node: mount, for_ms: None },
    }
}
