//! Draws the plans of other scenarios for a cluster of several groups.

use super::{faults, first_due_after};
use crate::{Action, Plan, PlannedFault, Step, StepPath, Weights, When};
use mooseng_core::namespace::{Limit, Op, Query, QuotaLimits, RenameMode};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

/// The directories that clients move into one another, or create files in.
const MOVED: [&str; 3] = ["m1", "m2", "m3"];

/// The steps whose model fits only one group. Across groups, totals and limits lag.
fn needs_one_group(action: &Action) -> bool {
    matches!(
        action,
        Action::Change(Op::SetQuota { .. }) | Action::Query(Query::Usage { .. } | Query::Space { .. })
    )
}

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
        Self::draw(seed, &Weights { story, spares_ppm: 0, late_client_ppm: 0, ..weights }).with_groups(None)
    }

    /// Spreads a plan of one group over `count` groups, or over two to six. Adds steps and faults that span groups.
    #[must_use]
    pub fn with_groups(mut self, count: Option<u32>) -> Self {
        let rng = &mut random::stream(self.seed, "plan: groups", 0, 0);
        let drawn = rng.between(2, 6) as u32;
        self.topology.groups = count.unwrap_or(drawn);
        if self.workloads.is_scripted() {
            return self;
        }
        self.knobs.inode_start = self.knobs.inode_start.min(1 << 43);
        self.clients.iter_mut().for_each(|steps| steps.retain(|step| !needs_one_group(&step.action)));
        // An ordinary plan keeps its knobs, so that its timings are checked.
        if !self.is_ordinary() {
            self.knobs.remote_directories_percent = *rng.pick(&[0, 10, 50, 100]);
        }
        if self.topology.chunk_servers == 0 {
            self.add_crossing_moves(rng);
        } else if !self.topology.mounts {
            self.scatter_files(rng);
        }
        if !self.faults.is_empty() {
            self.add_cuts_between_leaders(rng);
        }
        self.knobs.group_idle_ms = *rng.pick(&[0, 200, 2_000]);
        if !self.topology.mounts {
            self.add_ample_quotas(rng);
            self.allow_for_claims();
        }
        self
    }

    /// Sets and removes quotas that refuse nothing, but which the groups must pass on.
    fn add_ample_quotas(&mut self, rng: &mut impl Rng) {
        for steps in &mut self.clients {
            for _ in 0..rng.below(4) {
                let directory =
                    MOVED.get(rng.below(5) as usize).map_or(StepPath::root(), |name| StepPath::in_root(name));
                let inodes =
                    Limit { soft: None, hard: rng.chance(800_000).then(|| 1_000_000 + rng.below(50)) };
                let op = Op::SetQuota { directory, limits: QuotaLimits { inodes, ..QuotaLimits::default() } };
                steps.insert(
                    rng.below(steps.len() as u64 + 1) as usize,
                    Step::after(Duration::ZERO, Action::Change(op)),
                );
            }
        }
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

    pub(super) fn add_cuts_between_leaders(&mut self, rng: &mut impl Rng) {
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
