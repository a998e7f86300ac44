//! Draws the machine and the faults of the scenario `backup`. The workload draws the steps from the seed.

use crate::{Disaster, NodeName, Plan, PlannedFault, Topology, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::{Fault, MachineConfig};
use std::time::Duration;

/// The first files are written by then.
const FAULTS_START_MS: u64 = 2_000;
const FAULTS_END_MS: u64 = 9_000;

impl Plan {
    /// Draws a plan of the scenario `backup`. No fault damages a disk, so `fsck` must find no part missing.
    pub fn backup(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: backup", 0, 0);
        let mut plan = Self::quiet("backup", seed);
        plan.schedules = vec![rng.word()];
        plan.topology = Topology { spares: 3, chunk_servers: 5, mounts: true, ..Topology::default() };
        (plan.faults_end, plan.end) =
            (Duration::from_millis(FAULTS_END_MS), Duration::from_millis(FAULTS_END_MS));
        if rng.chance(500_000) {
            plan.machine.clock = MachineConfig::draw(rng).clock;
            (plan.machine.buggify_point_ppm, plan.machine.buggify_fire_ppm) = (250_000, 10_000);
        }
        plan.add_backups(rng);
        plan.workloads.disaster = Disaster::LostMetadata;
        for _ in 0..rng.below(7) {
            let when = When::at(Duration::from_millis(rng.between(FAULTS_START_MS, FAULTS_END_MS)));
            plan.faults.push(PlannedFault { when, fault: fault(rng) });
        }
        plan
    }

    pub(super) fn add_backups(&mut self, rng: &mut impl Rng) {
        self.workloads.backups = true;
        self.hasten_upkeep(rng);
    }

    /// Makes repair, compaction and deletion fast enough to meet a backup or a snapshot.
    pub(super) fn hasten_upkeep(&mut self, rng: &mut impl Rng) {
        let knobs = &mut self.knobs;
        (knobs.segment_bytes, knobs.deadline_ms, knobs.clients_caching) = (256 << 10, 120_000, 1);
        knobs.snapshot_chunk_bytes = *rng.pick(&[1 << 10, 16 << 10]);
        knobs.snapshot_entries = *rng.pick(&[100, knobs.snapshot_entries]);
        let data = &mut knobs.data;
        (data.segment_bytes, data.small_bytes_max) = (256 << 10, 16 << 10);
        (data.silent_after_ms, data.lost_after_ms, data.maintenance_pause_ms) = (1_000, 2_000, 100);
        (data.compaction_idle_ms, data.compaction_live_permille) = (300, 900);
        (data.put_timeout_ms, data.read_timeout_ms, data.inline_age_ms) = (500, 300, 500);
        data.grace_ms = *rng.pick(&[0, 0, 300]);
        data.inline_bytes_max = *rng.pick(&[0, 4_000]);
        data.inventory_parts_max = *rng.pick(&[8, data.inventory_parts_max]);
        data.checked_slices_max = *rng.pick(&[8, data.checked_slices_max]);
    }

    /// Draws a plan of the scenario `backup` with several groups.
    pub fn group_backup(seed: u64) -> Self {
        let (rng, mut plan) = (&mut random::stream(seed, "plan: group backup", 0, 0), Self::backup(seed));
        plan.topology.groups = rng.between(2, 4) as u32;
        plan.knobs.slot_move_ms = *rng.pick(&[30, 300, 3_000]);
        plan.knobs.group_idle_ms = *rng.pick(&[0, 2_000]);
        plan.knobs.small_limits_ppm = *rng.pick(&[0, 600_000]);
        plan
    }

    /// Draws a plan of the scenario `recover`, whose workload injects the faults. The data that the lost changes delete
    /// are still there, so that all files of the survivor can be read.
    pub fn recover(seed: u64) -> Self {
        let mut plan = Self { story: "recover".to_owned(), faults: Vec::new(), ..Self::group_backup(seed) };
        (plan.knobs.data.grace_ms, plan.knobs.data.compaction_busy_permille) = (600_000, 0);
        plan.workloads.backups = false;
        plan.workloads.disaster = Disaster::LostQuorum;
        plan.knobs.replaced_check_ms = 1_000;
        plan
    }
}

fn fault(rng: &mut impl Rng) -> Fault {
    let node = match rng.below(4) {
        0 => "leader-1".to_owned(),
        1 => NodeName::Server(rng.between(1, 3) as u32).to_string(),
        _ => NodeName::Chunk(rng.between(1, 5) as u32).to_string(),
    };
    let for_ms = Some(*rng.pick(&[100, 700, 3_000]));
    match rng.below(4) {
        0 => Fault::Crash { node, restart_ms: for_ms },
        1 => Fault::Kill { node, restart_ms: for_ms },
        2 => Fault::Pause { node, for_ms },
        _ => Fault::Isolate { node, for_ms },
    }
}
