//! Tests of the simulator's faults and determinism.

mod clock;
mod contract;
mod determinism;
mod disk;
mod disk_faults;
mod executor;
mod fuzz;
mod links;
mod neighbours;
mod network;
mod snapshots;
mod trigger;

use super::{Control, Fault, MachineConfig, NodeConfig, NodeId, Sim};
use bytes::Bytes;
use mooseng_core::env::{Body, Env, Frame};
use std::time::Duration;

/// Nothing in these tests takes this long.
const LIMIT: Duration = Duration::from_secs(600);

/// A calm simulation with one idle process per name. The test spawns the tasks.
fn world(seed: u64, names: &[&str]) -> (Sim, Vec<NodeId>) {
    world_of(seed, MachineConfig::calm(), names)
}

fn world_of(seed: u64, config: MachineConfig, names: &[&str]) -> (Sim, Vec<NodeId>) {
    let mut sim = Sim::new(seed, config);
    let nodes = names
        .iter()
        .map(|name| {
            let node = sim.add_node(name, NodeConfig::default());
            sim.boot_idle(node);
            node
        })
        .collect();
    (sim, nodes)
}

/// The only node of most tests.
const A: NodeId = NodeId(0);

/// The name of node [`A`].
fn a() -> String {
    "a".into()
}

/// A calm simulation with only node [`A`].
fn alone(seed: u64) -> Sim {
    world(seed, &["a"]).0
}

/// Runs a task on a node. Panics unless it finishes.
fn run_on<F>(sim: &mut Sim, node: NodeId, task: impl FnOnce(Env) -> F) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    sim.run(node, LIMIT, task(sim.env(node))).expect("the task finishes")
}

/// Lets a task control the simulation that runs it.
fn control(env: &Env) -> Control {
    Control { shared: super::simulated::process(env).shared.clone() }
}

/// Injects a fault, and then lets `wait_ms` pass.
fn inject(sim: &mut Sim, fault: Fault, wait_ms: u64) {
    sim.apply(&fault).unwrap();
    sim.run_for(millis(wait_ms));
}

fn frame(text: &str) -> Frame {
    Frame { head: Bytes::copy_from_slice(text.as_bytes()), body: Body::Empty }
}

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}
