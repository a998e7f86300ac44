//! Draws spare metadata servers. One client acts as the operator and replaces servers with them during the
//! run.

use crate::{Action, Plan, Step, Weights};
use mooseng_core::random::{self, Rng};
use std::time::Duration;

/// Adds spares to the topology and inserts the operator's actions among one client's steps, with
/// a probability of `spares_ppm`.
pub(super) fn draw(plan: &mut Plan, weights: &Weights, spares_ppm: u32) {
    let mut rng = random::stream(plan.seed, "plan: spares", 0, 0);
    if !rng.chance(spares_ppm) {
        return;
    }
    let servers = plan.topology.servers;
    let spares = rng.between(1, u64::from(weights.spares_max)) as u32;
    plan.topology.spares = spares;
    let mut commands = Vec::new();
    for spare in servers + 1..=servers + spares {
        commands.push(Action::AddServer { server: spare });
        if rng.chance(700_000) {
            // The removed server may be the spare that was just added.
            commands.push(Action::RemoveServer { server: rng.between(1, u64::from(spare)) as u32 });
        }
    }
    let operator = rng.below(plan.clients.len() as u64) as usize;
    let steps = &mut plan.clients[operator];
    // Insert the actions at random positions, keeping their order.
    let mut positions: Vec<usize> =
        commands.iter().map(|_| rng.below(steps.len() as u64 + 1) as usize).collect();
    positions.sort_unstable();
    for (command, position) in commands.into_iter().zip(positions).rev() {
        let wait = Duration::from_millis(*rng.pick(&[0, 10, 300]));
        steps.insert(position, Step::after(wait, command));
    }
}
