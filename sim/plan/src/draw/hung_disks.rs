//! Draws the scenario `hung-disks`: a disk answers nothing for so long that its server must leave the work to others.

use super::faults;
use crate::{NodeName, Plan, PlannedFault, Weights, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

const FAULTS_END: Duration = Duration::from_secs(21);

impl Plan {
    /// In every fourth seed, the leader's disk is the only fault, and the failover is timed.
    pub fn hung_disks(seed: u64) -> Self {
        let is_timed = seed.is_multiple_of(4);
        let base = match seed % 4 {
            0 => Weights { faults_min: 0, faults_max: 0, ..Weights::failover() },
            1 => Weights::cluster(),
            _ => Weights::swarm(),
        };
        let end = base.end - base.faults_end + FAULTS_END;
        let story = "hung-disks".to_owned();
        let mut plan =
            Self::draw(seed, &Weights { story, faults_end: FAULTS_END, end, long_cut_ppm: 0, ..base });
        let rng = &mut random::stream(seed, "plan: hung disks", 0, 0);
        plan.knobs.data.write_check_ms = if plan.topology.chunk_servers > 0 { 500 } else { 0 };
        let servers = (1..=plan.topology.servers).map(NodeName::Server);
        let others = servers.chain((1..=plan.topology.chunk_servers).map(NodeName::Chunk));
        let mut nodes = vec!["leader".to_owned()];
        nodes.extend(others.filter(|_| !is_timed && rng.chance(200_000)).map(|node| node.to_string()));
        for node in nodes {
            // Healing does not release a stalled operation, so the stall ends before it.
            let when = When::at(Duration::from_millis(rng.between(4_000, 6_000)));
            plan.faults.push(PlannedFault {
                when,
                fault: Fault::DiskStall { node, for_ms: rng.between(9_000, 14_900) },
            });
        }
        faults::sort(&mut plan.faults);
        plan
    }
}
