//! Draws a client that first starts in the middle of a run. Leaders and members may have changed by then, and
//! it knows only the initial voters.

use super::first_due_after;
use crate::{Action, Plan, Step};
use mooseng_core::random::Rng;
use std::time::Duration;

/// Probability that the membership changes in a run with a late client.
pub(super) const SPARES_PPM: u32 = 600_000;

/// Adds a client that takes over the remaining steps of another one, except those of the operator.
pub(super) fn add(plan: &mut Plan, rng: &mut impl Rng) {
    if plan.may_remove_initial_voters() {
        return;
    }
    let phase_ms = plan.faults_end.as_millis() as u64;
    let ms = rng.between(phase_ms * 4 / 10, phase_ms * 9 / 10);
    let clients = plan.clients.len();
    let steps = &mut plan.clients[rng.below(clients as u64) as usize];
    let remaining = steps.split_off(first_due_after(steps, Duration::from_millis(ms)));
    let mut late = vec![Step::after(Duration::ZERO, Action::Join { ms: ms as u32 })];
    for step in remaining {
        if step.action.server().is_some() { &mut *steps } else { &mut late }.push(step);
    }
    plan.clients.push(late);
    if plan.knobs.clients_caching as usize == clients {
        plan.knobs.clients_caching += 1;
    }
}
