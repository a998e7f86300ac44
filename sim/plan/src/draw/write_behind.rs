//! Draws the plans of the scenario `write-behind`.

use crate::{Action, Disaster, Knobs, NodeName, Plan, PlannedFault, Weights, When};
use mooseng_core::namespace::Op;
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

/// It counts from the end of the set-up.
const FAULTS_END_MS: u64 = 7_000;

impl Plan {
    pub fn write_behind(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: write-behind", 0, 0);
        let plan = match seed % 8 {
            3 => with_steps(seed, Weights::mounts(), rng),
            7 => with_steps(seed, Weights::races(), rng),
            _ => with_trees(seed, rng),
        };
        Self { story: "write-behind".to_owned(), ..plan }
    }

    /// The script `trees` under faults, for a scenario that adds groups and slot moves itself.
    pub fn trees(seed: u64) -> Self {
        let mut plan = with_trees(seed, &mut random::stream(seed, "plan: trees", 0, 0));
        plan.topology.groups = 1;
        plan.knobs.slot_move_ms = 0;
        plan
    }
}

/// The model of the steps knows no lost changes, no credit and no reserved inode numbers.
fn with_steps(seed: u64, weights: Weights, rng: &mut impl Rng) -> Plan {
    let mut plan = Plan::draw(seed, &Weights { spares_ppm: 0, late_client_ppm: 0, ..weights });
    plan.make_calm();
    plan.knobs.write_behind = true;
    plan.knobs.inode_start = Knobs::default().inode_start;
    // A mount that is alone keeps its delegations.
    if rng.chance(500_000) {
        plan.clients.truncate(1);
    }
    plan.knobs.clients_caching = plan.clients.len() as u32;
    for steps in &mut plan.clients {
        steps.retain(|step| !matches!(step.action, Action::Change(Op::SetQuota { .. })));
    }
    plan
}

pub(super) fn with_trees(seed: u64, rng: &mut impl Rng) -> Plan {
    let mut plan = Plan { schedules: vec![rng.word()], ..Plan::quiet("write-behind", seed) };
    plan.workloads.trees = true;
    plan.workloads.owner_quota = random::stream(seed, "plan: owner quota", 0, 0).chance(300_000);
    plan.topology.mounts = true;
    plan.topology.chunk_servers = 4;
    plan.topology.groups = *rng.pick(&[1, 1, 2, 3]);
    plan.faults_end = Duration::from_millis(FAULTS_END_MS);
    plan.end = plan.faults_end;
    plan.machine.clock.drift_ppm_max = 1_000;
    draw_knobs(&mut plan.knobs, rng);
    if plan.topology.groups > 1 {
        plan.knobs.slot_move_ms = *rng.pick(&[0, 2_000]);
    }
    // Without faults, nothing may be lost, whatever the users do.
    let count = if rng.chance(200_000) { 0 } else { rng.between(1, 6) };
    for _ in 0..count {
        let when = When::at(Duration::from_millis(rng.between(200, FAULTS_END_MS - 1_500)));
        plan.faults
            .extend(draw_faults(rng).into_iter().map(|fault| PlannedFault { when: when.clone(), fault }));
    }
    if count > 0 {
        stall_uploads(&mut plan, &mut random::stream(seed, "plan: stalled uploads", 0, 0));
    }
    match rng.below(10) {
        0 => {
            plan.add_backups(rng);
            plan.workloads.disaster = Disaster::LostMetadata;
            plan.topology.spares = 3;
            // The mount of the backups must keep its session.
            plan.knobs.session_lifetime_ms = Knobs::default().session_lifetime_ms;
        }
        1 | 2 => plan = plan.with_preemption(),
        3 | 4 => plan = plan.with_small_limits("write-behind"),
        _ => {}
    }
    plan.faults.retain(|planned| plan.workloads.bear(planned));
    plan
}

/// Cuts off one chunk server, or so many that no upload can end. Queues then wait, and are committed late.
fn stall_uploads(plan: &mut Plan, rng: &mut impl Rng) {
    let when = When::at(Duration::from_millis(rng.between(200, 2_000)));
    let for_ms = Some(*rng.pick(&[1_000, 5_000]));
    for number in 1..=*rng.pick(&[0, 0, 1, 3]) {
        let fault = Fault::Isolate { node: NodeName::Chunk(number).to_string(), for_ms };
        plan.faults.push(PlannedFault { when: when.clone(), fault });
    }
}

fn draw_knobs(knobs: &mut Knobs, rng: &mut impl Rng) {
    knobs.clients_caching = 1;
    knobs.cache_lease_ms = 1_000;
    knobs.session_lifetime_ms = *rng.pick(&[4_000, 10_000]);
    knobs.deadline_ms = 120_000;
    knobs.client_window = *rng.pick(&[2, 4, knobs.client_window]);
    knobs.remote_directories_percent = *rng.pick(&[0, 10, 50]);
    knobs.snapshot_entries = *rng.pick(&[64, knobs.snapshot_entries]);
    knobs.segment_bytes = 1 << 20;
    knobs.batch_bytes_max = 256 << 10;
    knobs.data.segment_bytes = 1 << 20;
    knobs.data.small_bytes_max = 32 << 10;
    knobs.data.inline_age_ms = 500;
    knobs.data.inline_budget = *rng.pick(&[256 << 10, knobs.data.inline_budget]);
    knobs.data.compaction_idle_ms = 300;
}

/// Draws faults that begin together.
fn draw_faults(rng: &mut impl Rng) -> Vec<Fault> {
    let node = NodeName::Client(rng.between(3, 4) as u32).to_string();
    let leader = "leader".to_owned();
    // Within the lease, beyond it, or beyond a short session.
    let for_ms = Some(*rng.pick(&[300, 2_000, 2_500, 5_000]));
    let restart_ms = Some(rng.between(100, 1_500));
    match rng.below(11) {
        0..3 => vec![Fault::Isolate { node, for_ms }],
        3 => vec![Fault::Pause { node, for_ms }],
        4 => vec![Fault::Cut { source: leader, target: node, for_ms }],
        // A batch arrives long after its retry.
        5 => vec![Fault::Clog { source: node, target: leader, for_ms }],
        6 => vec![Fault::Kill { node, restart_ms }],
        7 => vec![Fault::Kill { node, restart_ms }, Fault::Crash { node: leader, restart_ms }],
        8 => vec![Fault::Isolate { node, for_ms }, Fault::Kill { node: leader, restart_ms }],
        9 => vec![Fault::Isolate { node: leader, for_ms: restart_ms }],
        _ => vec![Fault::Crash { node: leader, restart_ms }],
    }
}
