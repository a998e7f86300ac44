//! Runs the `Env` contract suite on calm and random configurations.

use super::{LIMIT, world_of};
use crate::{MachineConfig, Simulated};
use mooseng_core::env::{Address, Env};
use mooseng_core::random::stream;
use std::future::Future;

const SEEDS: u64 = 7;

/// On every fourth seed both sides of a pair are one node.
const ALONE_EVERY: u64 = 4;

/// Calm for the first seeds, random for the others. Never lossy, because the contract does not cover loss.
fn config(seed: u64) -> MachineConfig {
    if seed < 3 {
        return MachineConfig::calm();
    }
    let mut config = MachineConfig::draw(&mut stream(seed, "contract", 0, 0));
    config.network.reset_ppm = 0;
    config.network.corrupt_ppm = 0;
    config.network.backlog = 128;
    config
}

fn alone<F: Future<Output = ()> + Send + 'static>(case: impl Fn(Env) -> F) {
    for seed in 0..SEEDS {
        let (mut sim, nodes) = world_of(seed, config(seed), &["one"]);
        let env = sim.env(nodes[0]);
        assert!(sim.run(nodes[0], LIMIT, case(env)).is_some(), "seed {seed}: the case did not finish");
    }
}

fn pair<F, G>(listen: impl Fn(Env, Address) -> F, dial: impl Fn(Env, Address) -> G)
where
    F: Future<Output = ()> + Send + 'static,
    G: Future<Output = ()> + Send + 'static,
{
    for seed in 0..SEEDS {
        let (mut sim, nodes) = world_of(seed, config(seed), &["one", "two"]);
        let address = Address::new("one:9420");
        let dialler = nodes[usize::from(seed % ALONE_EVERY != 0)];
        let listening = listen(sim.env(nodes[0]), address.clone());
        let (done, ended) = futures::channel::oneshot::channel();
        sim.spawn(nodes[0], "listen", async move {
            listening.await;
            let _ = done.send(());
        });
        // On one node, too, each side has a credential of its own.
        let env = sim.env(dialler).acting_as("operator/dialler".parse().expect("a principal"));
        let dialling = dial(env, address);
        let both = sim.run(dialler, LIMIT, async move {
            dialling.await;
            ended.await
        });
        assert_eq!(both, Some(Ok(())), "seed {seed}: the case did not finish");
    }
}

macro_rules! alone_case {
    ($name:ident, $case:path) => {
        #[test]
        fn $name() {
            alone(|env| $case(env));
        }
    };
}

macro_rules! pair_case {
    ($name:ident, $listen:path, $dial:path) => {
        #[test]
        fn $name() {
            pair(|env, address| $listen(env, address), |env, address| $dial(env, address));
        }
    };
}

mooseng_core::contract_cases!(alone_case, pair_case);
