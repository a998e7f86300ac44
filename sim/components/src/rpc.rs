//! The two sides of RPC, and the choice of the server to call.
//!
//! Each side runs alone, and the driver plays its peers. Frames take no time, so a model predicts each frame and each
//! result, and its exact time.

mod channel;
mod network;
mod packet;
mod route;
mod server;

use crate::{Component, pick_ms, same};
use mooseng_core::random::Rng;
use mooseng_sim_machine::MachineConfig;
use mooseng_sim_oracle::Promise;
use rand_chacha::ChaCha8Rng;

pub(super) const ALL: &[Component] = &[
    Component { name: "rpc-channel", promise: Promise(6), machine: without_drift, play: channel::play },
    Component { name: "rpc-server", promise: Promise(10), machine: without_drift, play: server::play },
    Component { name: "rpc-route", promise: Promise(6), machine: without_drift, play: route::play },
];

fn without_drift(_: &mut ChaCha8Rng) -> MachineConfig {
    let mut config = MachineConfig::calm();
    config.clock.drift_ppm_max = 0;
    config
}

/// A kind of step of the driver `D`, and its weight.
type Action<D> = (fn(&mut D), usize);

/// Repeats each item by its weight and a factor of this seed. An item with a weight below 4 may be missing.
fn mix<T: Copy>(rng: &mut ChaCha8Rng, items: &[(T, usize)]) -> Vec<T> {
    items.iter().flat_map(|(item, weight)| vec![*item; weight * *rng.pick(&[1, 1, 4, 12]) / 4]).collect()
}
