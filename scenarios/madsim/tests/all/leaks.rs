//! Checks that a run depends only on its seed. Each seed runs again with a different hash map order, wall
//! time and thread rng, and must produce the same trace. Controls that bypass `Env` on purpose must be
//! detected.
//!
//! Limitation: madsim runs all system clocks at the same rate, so code that only measures durations with them
//! is not detected. Clippy's `disallowed-methods` covers that case.

use crate::fault::Fault;
use crate::stories::{LIMIT, story};
use mooseng_core::random::Rng;
use mooseng_madsim::{Ambient, MadWorld, run};
use raft::storage::MemStorage;
use raft::{Config, RawNode};
use std::future::Future;
use std::time::{Duration, SystemTime};

const SEEDS: u64 = 6;
const PERTURBED: Ambient = Ambient::Perturbed { clock_offset: Duration::from_secs(123_457) };

/// The hash of a run's trace.
fn hash<F: Future<Output = ()> + 'static>(
    seed: u64,
    ambient: Ambient,
    story: impl FnOnce(MadWorld) -> F + Send + 'static,
) -> String {
    run(seed, ambient, LIMIT, |world| async move {
        story(world.clone()).await;
        world.trace(|trace| trace.hash())
    })
}

/// Counts the seeds whose trace changes when the ambient state is perturbed.
fn differing<F: Future<Output = ()> + 'static>(
    story: impl FnOnce(MadWorld) -> F + Copy + Send + 'static,
) -> u64 {
    let differs = |seed: &u64| hash(*seed, Ambient::Seeded, story) != hash(*seed, PERTURBED, story);
    (0..SEEDS).filter(differs).count() as u64
}

/// Kills the leader, so that the trace includes elections, recovery and retries.
async fn with_failover(world: MadWorld) {
    story(world, Fault::LeaderDies, 25).await;
}

#[test]
fn the_real_logic_depends_on_nothing_but_its_seed() {
    assert_eq!(differing(with_failover), 0);
}

#[test]
fn different_seeds_produce_different_traces() {
    let first = hash(0, Ambient::Seeded, with_failover);
    assert_ne!(first, hash(1, Ambient::Seeded, with_failover));
}

/// madsim's own check: a second run draws the same random values at the same times.
#[test]
fn the_determinism_check_of_madsim_passes() {
    for seed in 0..3 {
        madsim::runtime::Runtime::check_determinism(seed, madsim::Config::default(), || async {
            with_failover(MadWorld::new()).await;
        });
    }
}

/// A control: raft-rs draws election timeouts from the thread rng, which is why we override them.
#[test]
fn the_thread_rng_in_raft_is_detected() {
    let timeout = |world: MadWorld| async move {
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let storage = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
        let config = Config { id: 1, election_tick: 1_000, heartbeat_tick: 1, ..Config::default() };
        let node = RawNode::new(&config, storage, &logger).expect("a valid config");
        world.note(format!("campaigns after {} ticks", node.raft.randomized_election_timeout()));
    };
    assert!(differing(timeout) > SEEDS / 2);
}

#[test]
fn system_time_is_detected() {
    #[allow(clippy::disallowed_methods, reason = "a control bypasses Env on purpose")]
    let leak = |world: MadWorld| async move { world.note(format!("{:?}", SystemTime::now())) };
    assert_eq!(differing(leak), SEEDS);
}

#[test]
fn hash_map_order_is_detected() {
    #[allow(clippy::disallowed_types, reason = "a control bypasses Env on purpose")]
    let leak = |world: MadWorld| async move {
        let set: std::collections::HashSet<u32> = (0..20).collect();
        world.note(format!("{set:?}"));
    };
    assert_eq!(differing(leak), SEEDS);
}

/// Task order and seeded random values are deterministic.
#[test]
fn seeded_randomness_is_not_reported() {
    let story = |world: MadWorld| async move {
        let host = world.host("one");
        let env = host.start();
        let tasks: Vec<_> = (0..20)
            .map(|task| {
                let (world, env) = (world.clone(), env.clone());
                host.spawn(async move {
                    mooseng_core::env::sleep(&env, Duration::from_millis(5)).await;
                    world.note(format!("{task} drew {}", world.rng("word").word()));
                })
            })
            .collect();
        for task in tasks {
            task.await.expect("the task finishes");
        }
    };
    assert_eq!(differing(story), 0);
    assert_ne!(hash(0, Ambient::Seeded, story), hash(1, Ambient::Seeded, story));
}
