//! Draws the plans of other scenarios for a cluster of several groups.

use super::{faults, first_due_after};
use crate::machine::Fault;
use crate::plan::{Action, Plan, PlannedFault, Step, StepPath, Weights, When};
use mooseng_core::namespace::{Op, Query, RenameMode};
use mooseng_core::random::{self, Rng};
use std::time::Duration;

/// The directories that clients move into one another, or create files in.
const MOVED: [&str; 3] = ["m1", "m2", "m3"];

impl Plan {
    /// Draws a plan with two to six groups, whose voters stay on the same servers.
    pub fn groups(seed: u64) -> Self {
        let weights = match seed % 8 {
            3 => Weights::mounts(),
            5 => Weights::cluster(),
            7 => Weights::races(),
            _ => Weights::swarm(),
        };
        let story = "groups".to_owned();
        let mut plan = Self::draw(seed, &Weights { story, spares_ppm: 0, late_client_ppm: 0, ..weights });
        let rng = &mut random::stream(seed, "plan: groups", 0, 0);
        plan.topology.groups = rng.between(2, 6) as u32;
        plan.knobs.inode_start = plan.knobs.inode_start.min(1 << 43);
        let needs_totals = |step: &Step| {
            matches!(step.action, Action::Change(Op::SetQuota { .. }) | Action::Query(Query::Usage { .. }))
        };
        plan.clients.iter_mut().for_each(|steps| steps.retain(|step| !needs_totals(step)));
        // An ordinary plan keeps its knobs, so that its timings are checked.
        if !plan.is_ordinary() {
            plan.knobs.remote_directories_percent = *rng.pick(&[0, 10, 50, 100]);
        }
        if plan.topology.chunk_servers == 0 {
            plan.add_crossing_moves(rng);
        } else if !plan.topology.mounts {
            plan.scatter_files(rng);
        }
        if !plan.faults.is_empty() {
            plan.add_cuts_between_leaders(rng);
        }
        plan
    }

    /// Several times, all clients move a directory below the next one at once, and then back.
    fn add_crossing_moves(&mut self, rng: &mut impl Rng) {
        let at_once = |action| Step::after(Duration::ZERO, action);
        for _ in 0..rng.below(6) {
            let (ms, count) =
                (rng.between(1_000, self.faults_end.as_millis() as u64), rng.between(2, 3) as usize);
            for (number, steps) in self.clients.iter_mut().enumerate() {
                let (name, next) = (MOVED[number % count], MOVED[(number + 1) % count]);
                let (home, below) = (StepPath::in_root(name), StepPath::in_root(next).join("below"));
                let away = below.clone().join(name);
                let scene = [
                    Action::mkdir(StepPath::in_root(next)),
                    Action::mkdir(below),
                    Action::WaitUntil { ms: ms as u32 },
                    Action::rename(home.clone(), away.clone(), RenameMode::Replace),
                    Action::rename(away, home, RenameMode::Replace),
                ];
                let position = first_due_after(steps, Duration::from_millis(ms - 500));
                steps.splice(position..position, scene.map(at_once));
            }
        }
    }

    /// Creates each file in one of a few directories, and then moves it to the root. It stays in its first group.
    fn scatter_files(&mut self, rng: &mut impl Rng) {
        for steps in &mut self.clients {
            for mut step in std::mem::take(steps) {
                let mut moved = None;
                if let Action::Change(Op::Create { parent, name, .. }) = &mut step.action {
                    let directory = StepPath::in_root(rng.pick::<&str>(&MOVED));
                    let [source, target] = [directory.clone(), std::mem::replace(parent, directory.clone())]
                        .map(|path| StepPath { names: [path.names, vec![name.clone()]].concat(), ..path });
                    steps.push(Step::after(Duration::ZERO, Action::mkdir(directory)));
                    moved = Some(Step::after(
                        Duration::ZERO,
                        Action::rename(source, target, RenameMode::Replace),
                    ));
                }
                steps.push(step);
                steps.extend(moved);
            }
        }
    }

    fn add_cuts_between_leaders(&mut self, rng: &mut impl Rng) {
        let groups = u64::from(self.topology.groups);
        for _ in 0..rng.below(4) {
            let one = rng.below(groups);
            let other = (one + rng.between(1, groups - 1)) % groups;
            let [left, right] = [one, other].map(|group| vec![format!("leader-{}", group + 1)]);
            let at = Duration::from_millis(rng.between(1_000, self.faults_end.as_millis() as u64));
            let fault = Fault::Partition { left, right, for_ms: Some(*rng.pick(&[50, 400, 2_500])) };
            self.faults.push(PlannedFault { when: When::at(at), fault });
        }
        faults::sort(&mut self.faults);
    }
}
