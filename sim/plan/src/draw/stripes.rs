//! Draws plans that write files of any storage class without faults, then lose or damage chunk servers.
//! Within the budget, at most as many fail as the weakest class tolerates; beyond it, more.

use super::fsync_or_close;
use crate::{Action, DataKnobs, FaultBudget, NodeName, Plan, PlannedFault, Step, StepPath, Topology, When};
use mooseng_core::class::StorageClass;
use mooseng_core::namespace::Op;
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::{Fault, MachineConfig, Spot};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

const CLASSES: [&str; 7] = ["copies=2", "copies=3", "ec=2+1", "ec=4+2", "ec=8+3", "ec=8+4", "ec=16+4"];
/// Min bytes per data part of an erasure-coded slice.
const PART_BYTES_MIN: u64 = 64 << 10;
/// All writes have finished by this time.
const WRITTEN_MS: u64 = 4_000;
const LAST_FAULT_MS: u64 = 8_000;
const READS: u64 = 24;

impl Plan {
    /// Draws a plan that writes files of two storage classes, then damages chunk servers while reading them.
    pub fn stripes(seed: u64, budget: FaultBudget) -> Self {
        let mut rng = random::stream(seed, "plan: stripes", 0, 0);
        // A slice committed with missing parts tolerates fewer losses. On a calm machine no part is missing;
        // on any other, `strict` forbids it.
        let calm = rng.chance(700_000);
        let mut class = || {
            let strict = if calm { "" } else { ",strict" };
            let class = format!("{}{strict}", rng.pick(&CLASSES));
            class.parse::<StorageClass>().expect("the class is valid")
        };
        let classes = [class(), class()];
        let parts = classes.map(|class| u64::from(class.parts()));
        let chunk_servers = (parts[0].max(parts[1]) + rng.below(3)) as u32;
        let racks = *rng.pick(&[1, 2, 4, chunk_servers]);
        let story = if budget == FaultBudget::Within { "stripes" } else { "cluster-beyond" };
        let mut plan = Self {
            budget,
            topology: Topology { chunk_servers, racks, ..Topology::default() },
            schedules: vec![random::once(seed, "plan: schedule", 0, 0)],
            faults_end: Duration::from_millis(LAST_FAULT_MS + 1_000),
            end: Duration::from_millis(LAST_FAULT_MS + 8_000),
            ..Self::quiet(story, seed)
        };
        if !calm {
            plan.machine = MachineConfig::draw(&mut rng);
        }
        let (drawn, default) = (DataKnobs::draw(&mut rng), DataKnobs::default());
        // Each batch becomes one slice that is long enough to be striped.
        plan.knobs.data = DataKnobs {
            flush_bytes: default.flush_bytes,
            slice_bytes_max: default.slice_bytes_max,
            file_unwritten_max: default.file_unwritten_max,
            unwritten_max: default.unwritten_max,
            // There are three slices.
            repair_slices_max: *random::stream(seed, "plan: repair batches", 0, 0).pick(&[
                1,
                2,
                default.repair_slices_max,
            ]),
            ..drawn
        };
        plan.clients = clients(classes, &mut rng);
        plan.faults = faults(&plan, classes, &mut rng);
        plan
    }
}

fn clients(classes: [StorageClass; 2], rng: &mut ChaCha8Rng) -> Vec<Vec<Step>> {
    let step = |wait, action, label| Step { label, ..Step::after(Duration::from_millis(wait), action) };
    let mut writer = vec![step(
        0,
        Action::Change(Op::SetClass { inode: StepPath::root(), class: classes[0].into() }),
        None,
    )];
    let mut longest = 0;
    for (label, (class, small)) in (0..).zip([(classes[0], false), (classes[1], false), (classes[1], true)]) {
        let file = StepPath::labeled(label);
        writer.push(step(0, Action::create(StepPath::in_root(&format!("f{}", label + 1))), Some(label)));
        writer.push(step(0, Action::Change(Op::SetClass { inode: file.clone(), class: class.into() }), None));
        let stripe = PART_BYTES_MIN * u64::from(class.data());
        let length = if small { rng.between(1, 20_000) } else { stripe + rng.below(stripe / 2 + 5_000) };
        longest = longest.max(length);
        writer.push(step(0, Action::Put { file: file.clone(), offset: 0, length: length as u32 }, None));
        writer.push(step(0, fsync_or_close(&file, 500_000, rng), None));
    }
    let mut clients = vec![writer, Vec::new()];
    let pause = (LAST_FAULT_MS - WRITTEN_MS + 1_000) * 2 / (READS / 2);
    for number in 0..READS {
        let client = (number % 2) as usize;
        let file = StepPath::in_root(&format!("f{}", rng.between(1, 3)));
        let offset = if rng.chance(500_000) { 0 } else { rng.below(longest) };
        let length = *rng.pick(&[100, 70_000, 2_000_000]);
        let wait = if number < 2 { WRITTEN_MS - 500 } else { rng.below(pause) };
        clients[client].push(step(wait, Action::Get { file, offset, length }, None));
    }
    clients
}

fn faults(plan: &Plan, classes: [StorageClass; 2], rng: &mut ChaCha8Rng) -> Vec<PlannedFault> {
    let parity = classes.map(|class| u64::from(class.parity()));
    let (min, max) = (parity[0].min(parity[1]), parity[0].max(parity[1]));
    let all = u64::from(plan.topology.chunk_servers);
    let count = match plan.budget {
        FaultBudget::Within => rng.between(1, min),
        FaultBudget::Beyond => (*rng.pick(&[min + 1, min + 1, max + 1, all])).min(all),
    };
    let mut servers: Vec<u32> = (1..=plan.topology.chunk_servers).collect();
    rng.shuffle(&mut servers);
    let mut faults = Vec::new();
    for server in &servers[..count as usize] {
        let node = NodeName::Chunk(*server).to_string();
        for _ in 0..rng.between(1, 2) {
            let when = When::at(Duration::from_millis(rng.between(WRITTEN_MS, LAST_FAULT_MS)));
            faults.push(PlannedFault { when, fault: fault(node.clone(), plan, rng) });
        }
    }
    faults.sort_by_key(|planned| planned.when.wait);
    faults
}

fn fault(node: String, plan: &Plan, rng: &mut ChaCha8Rng) -> Fault {
    let prefix = "store/".to_owned();
    let spot = Spot { prefix: prefix.clone(), ..Spot::default() };
    let sectors = *rng.pick(&[1, 4, 40]);
    let away = *rng.pick(&[1, 100, 1_000, plan.knobs.data.lost_after_ms + 500]);
    let restart_ms = Some(away);
    match rng.weighted(&[6, 5, 3, 2, 3, 1]) {
        0 => Fault::Empty { node, restart_ms },
        1 => Fault::BitRot { node, spot, sectors },
        2 => Fault::LatentError { node, spot, sectors },
        3 => Fault::MisdirectedWrite { node, prefix },
        4 => Fault::Crash { node, restart_ms },
        _ => Fault::Isolate { node, for_ms: restart_ms },
    }
}
