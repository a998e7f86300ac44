//! Adds snapshots and copies to the plans of other scenarios, and draws those of the scenario `history`.

use super::faults;
use crate::{Disaster, FaultLevel, Knobs, Plan, Pressure, Weights};
use mooseng_core::random::{self, Rng};
use std::time::Duration;

impl Plan {
    /// Adds snapshots to some of the plans that bear them. Half of those with scripts get copies, too.
    #[must_use]
    pub fn with_some_snapshots(mut self) -> Self {
        let rng = &mut random::stream(self.seed, "plan: snapshots", 0, 0);
        let is_scripted = self.workloads.is_scripted();
        if self.bears_operator() && rng.chance(if is_scripted { 400_000 } else { 300_000 }) {
            self.workloads.snapshots = true;
            if is_scripted && self.workloads.disaster != Disaster::LostQuorum && rng.chance(500_000) {
                self.add_copies();
            }
        }
        self
    }

    /// The operator needs a session and connections of its own. The timings of ordinary plans and of upgrades do not allow
    /// for a barrier that has lost its leader.
    pub(super) fn bears_operator(&self) -> bool {
        let mut ample = self.knobs.clone();
        ample.admit_operator();
        ample == self.knobs
            && self.knobs.upgrade == Default::default()
            && !self.is_ordinary()
            && self.fault_level() == FaultLevel::Tolerated
    }

    /// The user restores files that are only a moment old.
    fn add_copies(&mut self) {
        self.workloads.copies = true;
        self.knobs.trash_seconds = self.knobs.trash_seconds.max(1);
        self.knobs.trash_age_seconds = 0;
    }

    /// Draws a plan of the scenario `history`.
    pub fn history(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: history", 0, 0);
        let mut plan = match seed % 8 {
            1 => with_pressure(seed, if seed % 16 == 1 { Pressure::Memory } else { Pressure::Disks }, rng),
            3 => Self::draw(seed, rng.pick(&[Weights::swarm(), Weights::mounts()])),
            5 => Self::draw(seed, rng.pick(&[Weights::cluster(), Weights::races()])),
            7 => rng.pick(&[Self::trees, Self::group_backup, Self::recover])(seed),
            _ => with_copier(seed, rng),
        };
        if plan.topology.groups == 1 && rng.chance(500_000) {
            plan = plan.with_groups(Some(rng.between(2, 3) as u32));
            if rng.chance(500_000) {
                plan = plan.with_slot_moves();
            }
        }
        if plan.is_ordinary() {
            plan.knobs.deleted_extents_max = 5;
        }
        plan.knobs.admit_operator();
        plan.workloads.snapshots = true;
        Self { story: "history".to_owned(), ..plan }
    }
}

impl Knobs {
    pub(super) fn admit_operator(&mut self) {
        let default = Self::default();
        self.sessions_max = self.sessions_max.max(default.sessions_max);
        self.rpc_connections_max = default.rpc_connections_max;
        self.rpc_calls_max = default.rpc_calls_max;
    }
}

/// A cluster without faults, which compacts and deletes soon.
fn small_cluster(seed: u64, seconds: u64, rng: &mut impl Rng) -> Plan {
    let mut plan = Plan { schedules: vec![rng.word()], ..Plan::quiet("history", seed) };
    plan.topology.mounts = true;
    plan.topology.chunk_servers = 4;
    plan.faults_end = Duration::from_secs(seconds);
    plan.end = plan.faults_end;
    plan.hasten_upkeep(rng);
    plan.knobs.trash_seconds = 1;
    plan.knobs.cache_lease_ms = 1_000;
    plan.knobs.remote_directories_percent = 50;
    plan
}

fn with_pressure(seed: u64, pressure: Pressure, rng: &mut impl Rng) -> Plan {
    let mut plan = small_cluster(seed, 2, rng);
    plan.workloads.pressure = pressure;
    plan
}

fn with_copier(seed: u64, rng: &mut impl Rng) -> Plan {
    let mut plan = small_cluster(seed, 7, rng);
    plan.add_copies();
    plan.knobs.draw_extents(rng);
    plan.knobs.name_hash_bits = *rng.pick(&[0, plan.knobs.name_hash_bits]);
    plan.knobs.small_limits_ppm = *rng.pick(&[0, 600_000]);
    plan.workloads.pressure = *rng.pick(&[Pressure::None, Pressure::None, Pressure::Clock]);
    if rng.chance(500_000) {
        plan.machine.buggify_point_ppm = 500_000;
        plan.machine.buggify_fire_ppm = 50_000;
    }
    let weights = Weights {
        faults_min: 1,
        faults_max: 6,
        faults_begin: Duration::from_secs(2),
        faults_end: plan.faults_end,
        ..Weights::mounts()
    };
    plan.faults = faults::draw(seed, &weights, &plan);
    if rng.chance(300_000) {
        plan = plan.with_faults_at_probes();
    }
    plan.faults.retain(|planned| plan.workloads.bear(planned));
    plan
}
