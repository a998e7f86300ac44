//! Draws plans in which the operator adds and removes groups, moves their leaders and replaces their servers.

use super::first_due_after;
use crate::{Action, Plan, Step, Weights, When};
use mooseng_core::id::GroupId;
use mooseng_core::random::{self, Rng};
use std::collections::BTreeSet;
use std::time::Duration;

impl Plan {
    /// Draws a plan that ends with two to four groups. Half of the plans begin with one, and a third have spares.
    /// A third of the seeds then remove some groups.
    pub fn layout(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: layout", 0, 0);
        let weights = match seed % 8 {
            3 => Weights::mounts(),
            5 => Weights::cluster(),
            _ => Weights::swarm(),
        };
        let groups = rng.between(2, 4);
        let weights = Weights { story: "layout".to_owned(), spares_ppm: 0, late_client_ppm: 0, ..weights };
        let mut plan = Self::draw(seed, &weights).with_groups(Some(groups as u32));
        super::spares::draw(&mut plan, &Weights::swarm(), 333_333);
        plan.knobs.leader_balance_ms = *rng.pick(&[200, 1_000]);
        let added = if rng.chance(500_000) { groups - 1 } else { rng.below(groups) };
        let mut actions = vec![Action::AddGroup; added as usize];
        for _ in 0..rng.below(4) {
            let [group, server] =
                [groups, plan.topology.servers.into()].map(|last| rng.between(1, last) as u32);
            actions.push(Action::MoveLeader { group, server });
        }
        if seed.is_multiple_of(3) {
            plan = plan.with_slot_moves();
            for _ in 0..rng.between(1, 2) {
                actions.push(Action::RemoveGroup { group: rng.between(2, groups) as u32 });
            }
        }
        for action in actions {
            plan.insert_before_a_fault(action, rng);
        }
        plan
    }

    /// Like [`Self::layout`], with two more servers, among which the operator moves the replicas of the groups.
    pub fn replicas(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: replicas", 0, 0);
        let fits = |plan: &Self| matches!((plan.topology.servers, plan.topology.spares), (3 | 5, 0));
        let mut drawn = std::iter::repeat_with(|| Self::layout(rng.word() >> 1));
        let mut plan =
            Self { seed, story: "replicas".to_owned(), ..drawn.find(fits).expect("the draws never end") };
        plan.topology.spares = 2;
        let last = plan.topology.servers + 2;
        for _ in 0..rng.between(3, 10) {
            let [group, first, step] = [(2, plan.topology.groups), (1, last), (1, last - 1)]
                .map(|(min, max)| rng.between(min, max.into()) as u32);
            plan.insert_before_a_fault(
                Action::PlaceGroup { group, first, second: 1 + (first + step - 1) % last },
                rng,
            );
        }
        if rng.chance(300_000) {
            plan.insert_before_a_fault(
                Action::RemoveServer { server: rng.between(1, last.into()) as u32 },
                rng,
            );
        }
        let added = [last - 1, last].map(|server| Step::after(Duration::ZERO, Action::AddServer { server }));
        plan.clients[0].splice(..0, added);
        plan
    }

    /// The groups whose replicas the operator may move.
    pub fn placed_groups(&self) -> BTreeSet<GroupId> {
        let placed = |step: &Step| match step.action {
            Action::PlaceGroup { group, .. } => Some(GroupId(group.into())),
            _ => None,
        };
        self.clients.iter().flatten().filter_map(placed).collect()
    }

    /// The groups that no longer exist in the end.
    pub fn removed_groups(&self) -> BTreeSet<GroupId> {
        let removed = |step: &Step| match step.action {
            Action::RemoveGroup { group } if (2..=self.topology.groups).contains(&group) => {
                Some(GroupId(group.into()))
            }
            _ => None,
        };
        self.clients.iter().flatten().filter_map(removed).collect()
    }

    /// The other groups, in order.
    pub fn final_groups(&self) -> Vec<GroupId> {
        let removed = self.removed_groups();
        (1..=self.topology.groups.into()).map(GroupId).filter(|group| !removed.contains(group)).collect()
    }

    fn insert_before_a_fault(&mut self, action: Action, rng: &mut impl Rng) {
        let timed = self.faults.iter().filter(|planned| planned.when == When::at(planned.when.wait));
        let mut times: Vec<_> = timed.map(|planned| planned.when.wait.as_millis() as u64).collect();
        times.push(rng.between(0, self.faults_end.as_millis() as u64));
        let lead_ms = *rng.pick(&[10, 50, 500, 3_000]);
        let ms = rng.pick(&times).saturating_sub(rng.below(lead_ms));
        let client = rng.below(self.clients.len() as u64) as usize;
        let position = first_due_after(&self.clients[client], Duration::from_millis(ms));
        let steps =
            [Action::WaitUntil { ms: ms as u32 }, action].map(|action| Step::after(Duration::ZERO, action));
        self.clients[client].splice(position..position, steps);
    }

    /// The number of groups that the cluster begins with.
    pub fn first_groups(&self) -> u32 {
        if self.workloads.hosts {
            return 1;
        }
        let added = self.clients.iter().flatten().filter(|step| step.action == Action::AddGroup);
        self.topology.groups.saturating_sub(added.count() as u32)
    }
}
