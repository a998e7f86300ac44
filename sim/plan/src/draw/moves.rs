//! Draws the scenario `moves`: clients move directories into one another across groups, for any length of time.

use super::faults;
use crate::{Action, Plan, Step, StepPath, Weights};
use mooseng_core::namespace::Name;
use mooseng_core::random::{self, Rng};
use std::time::Duration;

const CLIENTS: u64 = 8;
const DIRECTORIES: u32 = 12;
/// The time in which the directories are created, without faults.
const SET_UP: Duration = Duration::from_secs(2);
/// All clients begin a round of moves together.
const ROUND_MS: u64 = 500;
const MOVES_PER_ROUND: usize = 4;
/// Probability that a directory is moved to the root, which keeps the tree from becoming a chain.
const TO_ROOT_PPM: u32 = 150_000;

/// None of these destroys synced data, so the budget allows any number.
const FAULTS: [(&str, u32); 13] = [
    ("crash", 4),
    ("crash-leader", 6),
    ("crash-at-operation", 8),
    ("crash-all", 1),
    ("kill", 2),
    ("pause", 4),
    ("cut", 4),
    ("partition", 4),
    ("isolate", 4),
    ("clog", 4),
    ("reset", 2),
    ("disk-stall", 2),
    ("kill-client", 1),
];

impl Plan {
    /// Draws a plan whose moves and faults last for `length`. A fault begins every two seconds on average.
    pub fn moves(seed: u64, length: Duration) -> Self {
        let (faults_end, count) = (SET_UP + length, length.as_secs().div_ceil(2));
        let weights = Weights {
            story: "moves".to_owned(),
            servers: vec![(3, 3), (5, 1)],
            spares_ppm: 0,
            late_client_ppm: 0,
            long_cut_ppm: 0,
            clients_min: CLIENTS,
            clients_max: CLIENTS,
            faults: FAULTS.to_vec(),
            faults_min: count,
            faults_max: count,
            faults_begin: SET_UP,
            faults_end,
            end: faults_end + Duration::from_secs(10),
            milestone_ppm: 0,
            ordinary: 0,
            default_knobs: 1_000_000,
            calm_machine: 500_000,
            ..Weights::swarm()
        };
        let mut plan = Self::draw(seed, &weights);
        let rng = &mut random::stream(seed, "plan: moves", 0, 0);
        plan.topology.groups = rng.between(2, 6) as u32;
        plan.knobs.remote_directories_percent = *rng.pick(&[50, 100, 100]);
        plan.knobs.snapshot_entries = *rng.pick(&[64, plan.knobs.snapshot_entries]);
        plan.clients = (0..CLIENTS).map(|_| rounds(faults_end, rng)).collect();
        plan.clients[0].splice(..0, (0..DIRECTORIES).map(creation));
        plan.add_cuts_between_leaders(rng);
        // The moves take only the start of a round.
        for planned in &mut plan.faults {
            let round = planned.when.wait.as_millis() as u64 / ROUND_MS;
            planned.when.wait = Duration::from_millis(round * ROUND_MS + rng.below(10));
        }
        faults::sort(&mut plan.faults);
        plan
    }
}

fn name(label: u32) -> Name {
    Name::new(format!("d{label}")).expect("the name is valid")
}

/// Creates a directory in the one before it, or in the root. Only then can the root group get some of them.
fn creation(label: u32) -> Step {
    let parent = if label.is_multiple_of(3) { StepPath::root() } else { StepPath::labeled(label - 1) };
    let action = Action::mkdir(StepPath { names: vec![name(label)], ..parent });
    Step { label: Some(label), ..Step::after(Duration::ZERO, action) }
}

fn rounds(end: Duration, rng: &mut impl Rng) -> Vec<Step> {
    let mut steps = Vec::new();
    for ms in (SET_UP.as_millis() as u32..end.as_millis() as u32).step_by(ROUND_MS as usize) {
        steps.push(Step::after(Duration::ZERO, Action::WaitUntil { ms }));
        for _ in 0..MOVES_PER_ROUND {
            let [moved, target] = [(); 2].map(|()| rng.below(DIRECTORIES.into()) as u32);
            let is_to_root = moved == target || rng.chance(TO_ROOT_PPM);
            let parent = if is_to_root { StepPath::root() } else { StepPath::labeled(target) };
            let action = Action::Move { directory: StepPath::labeled(moved), parent, name: name(moved) };
            steps.push(Step::after(Duration::from_micros(rng.below(500)), action));
        }
    }
    steps
}
