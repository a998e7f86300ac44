//! Draws plans whose topology, clients, operators, attackers and faults are independent of one another. Only the rules
//! of [`Workloads`] exclude combinations.

use super::{drains, faults};
use crate::{Disaster, FsckRuns, Plan, Weights, Workloads};
use mooseng_core::random::{self, Rng};
use std::time::Duration;

/// Changes that suit all workloads, each with its probability in ppm.
const CONDITIONS: [(u32, Change); 5] = [
    (250_000, Plan::with_attacks),
    (200_000, Plan::with_preemption),
    (100_000, Plan::with_distant_clients),
    (200_000, |plan| plan.with_small_limits("mixed")),
    (200_000, Plan::with_faults_at_probes),
];

type Change = fn(Plan) -> Plan;

impl Plan {
    /// Draws a plan of the scenario `mixed`.
    pub fn mixed(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: mixed", 0, 0);
        let mut plan = match rng.below(6) {
            0 => with_steps(seed, &Weights::swarm(), rng),
            1 => with_steps(seed, &Weights::cluster(), rng),
            2 => with_steps(seed, &Weights::mounts(), rng),
            3 => with_steps(seed, &Weights::races(), rng),
            _ => {
                let subset = rng.between(1, 7);
                let [hosts, exports, backups] = [1, 2, 4].map(|bit| subset & bit != 0);
                with_scripts(seed, Workloads { hosts, exports, backups, ..Workloads::default() }, rng)
            }
        };
        if rng.chance(500_000) {
            plan = plan.with_groups(Some(rng.between(2, 4) as u32));
            if rng.chance(600_000) {
                plan = plan.with_slot_moves();
            }
        }
        Self { story: "mixed".to_owned(), ..with_conditions(plan, rng) }
    }

    /// Draws a plan with hosts, exports, backups and slot moves.
    pub fn combined(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: combined", 0, 0);
        let all = Workloads { hosts: true, exports: true, backups: true, ..Workloads::default() };
        let plan = with_scripts(seed, all, rng).with_groups(Some(rng.between(2, 3) as u32)).with_slot_moves();
        Self { story: "combined".to_owned(), ..with_conditions(plan, rng) }
    }
}

fn with_steps(seed: u64, weights: &Weights, rng: &mut impl Rng) -> Plan {
    let mut plan = Plan::draw(seed, weights);
    if rng.chance(250_000) {
        plan = plan.with_evictions();
    }
    if plan.topology.chunk_servers > 0 && rng.chance(300_000) {
        plan = drains::with_operator(plan, rng);
    }
    if rng.chance(300_000) {
        plan.workloads.fsck = FsckRuns::AtRest;
    }
    plan
}

fn with_scripts(seed: u64, scripts: Workloads, rng: &mut impl Rng) -> Plan {
    let mut plan = Plan { schedules: vec![rng.word()], ..Plan::quiet("mixed", seed) };
    plan.end = plan.faults_end;
    plan.topology.mounts = true;
    // The operator may remove two of five hosts, and the files of backups need three chunk servers.
    plan.topology.servers = if scripts.hosts { rng.between(5, 7) as u32 } else { *rng.pick(&[3, 3, 5]) };
    plan.topology.chunk_servers = rng.between(4, 6) as u32;
    plan.topology.racks = rng.between(1, 3) as u32;
    let mut disasters = vec![Disaster::None];
    if scripts.exports {
        plan.add_exports();
    }
    if scripts.backups {
        plan.add_backups(rng);
        disasters.extend([Disaster::LostMetadata; 3]);
    }
    if scripts.hosts {
        plan.add_hosts();
        disasters.extend([Disaster::LongOutage, Disaster::StolenCa]);
    }
    plan.workloads.disaster = *rng.pick(&disasters);
    let weights = Weights {
        faults_min: 3,
        faults_max: 10,
        faults_begin: Duration::from_secs(2),
        faults_end: plan.faults_end,
        ..Weights::mounts()
    };
    plan.faults = faults::draw(seed, &weights, &plan);
    // These come last, because the restart after a fault must not start a server that waits for the restore.
    if plan.workloads.disaster == Disaster::LostMetadata {
        plan.topology.spares = 3;
    }
    plan
}

fn with_conditions(mut plan: Plan, rng: &mut impl Rng) -> Plan {
    for (ppm, change) in CONDITIONS {
        if rng.chance(ppm) {
            plan = change(plan);
        }
    }
    plan.faults.retain(|planned| plan.workloads.bear(planned));
    plan
}
