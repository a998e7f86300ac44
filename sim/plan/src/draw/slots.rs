//! Draws plans in which slots keep moving between the groups.

use crate::{Plan, Weights};
use mooseng_core::random::{self, Rng};

impl Plan {
    /// Draws a plan of another scenario, mostly with two or three groups, so that slots return to former owners.
    pub fn slots(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: slots", 0, 0);
        let groups = Some(rng.between(2, 3) as u32);
        let draw = |weights| Self::draw(seed, &weights).with_groups(groups);
        let plan = match seed % 11 {
            0 => Self::layout(seed),
            1 | 2 => draw(Weights::mounts()),
            3 => draw(Weights::cluster()),
            4 => draw(Weights::races()),
            5 => Self::sharing(seed).with_groups(groups),
            6 => draw(Weights::swarm()).with_small_limits("slots"),
            7 | 8 => draw(Weights::swarm()).with_faults_at_probes(),
            _ => draw(Weights::swarm()),
        };
        // The other plans have a fixed order of steps.
        let may_copy = matches!(seed % 11, 3 | 4 | 6..);
        let plan = if may_copy && seed.is_multiple_of(2) { plan.with_copies() } else { plan };
        Self { story: "slots".to_owned(), ..plan.with_slot_moves() }
    }

    /// Lets two operators move slots during the faults, and sometimes the balancer, too.
    #[must_use]
    pub fn with_slot_moves(mut self) -> Self {
        let rng = &mut random::stream(self.seed, "plan: slot moves", 0, 0);
        self.knobs.slot_move_ms = *rng.pick(&[100, 400, 2_000]);
        if rng.chance(250_000) {
            (self.knobs.leader_balance_ms, self.knobs.overfull_records_min) = (500, 4);
            self.knobs.group_split_bytes = 2_048;
        }
        self
    }
}
