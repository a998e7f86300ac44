//! The leader's care for parts: placement, the registry, inventories, the planners, and the loop that runs them.
//!
//! The scenarios build on each other in this order. A model may use a component that an earlier scenario checks.

mod cluster;
mod inventory;
mod leader;
mod passes;
mod placement;
mod planner;
mod rebalance;
mod registry;
mod rules;
mod workload;

use crate::{Checked, Component, Trial, ensure, one_in, pick_ms, same};
use mooseng_core::random::Rng;
use mooseng_sim_machine::MachineConfig;
use mooseng_sim_oracle::Promise;
use rand_chacha::ChaCha8Rng;
use std::fmt::Debug;

pub(super) const ALL: &[Component] = &[
    scenario("part-placement", placement::play),
    scenario("chunk-registry", registry::play),
    scenario("inventories", inventory::play),
    scenario("repair-planner", planner::play),
    Component { machine: leader::machine, ..scenario("maintenance-loop", leader::play) },
];

const fn scenario(name: &'static str, play: fn(&mut Trial) -> Checked) -> Component {
    Component { name, promise: Promise(9), machine: |_| MachineConfig::calm(), play }
}

/// Compares long lists, and shows only their first difference.
fn same_each<T: PartialEq + Debug>(what: &str, actual: &[T], expected: &[T]) -> Checked {
    (0..=actual.len()).try_for_each(|at| same(what, actual.get(at), expected.get(at)))
}

/// Draws the mix of a run from the usual weights of its actions. It always has the first action.
fn draw_weights<const N: usize>(rng: &mut ChaCha8Rng, usual: [u32; N]) -> [u32; N] {
    let mut weights = usual.map(|weight| weight * rng.pick(&[0, 1, 1, 4]));
    weights[0] = usual[0];
    weights
}

fn pick_any<T>(rng: &mut ChaCha8Rng, items: impl Iterator<Item = T>) -> Option<T> {
    items.min_by_key(|_| rng.word())
}
