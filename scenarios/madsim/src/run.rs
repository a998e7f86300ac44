//! Runs one seed on madsim's runtime.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "each run gets its own thread to isolate thread-local state; seeds come from the environment"
)]

use crate::trace::Trace;
use crate::world::MadWorld;
use madsim::runtime::Runtime;
use std::collections::hash_map::RandomState;
use std::future::Future;
use std::hint::black_box;
use std::ops::Range;
use std::panic::resume_unwind;
use mooseng_core::sync::{Mutex};
use std::sync::{Arc};
use std::time::Duration;

/// Max trace lines printed for a failed run.
const LINES_MAX: usize = 60;

/// The state seen by calls that bypass `Env`. No run may depend on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ambient {
    /// Hash map order and wall time derive from the seed.
    Seeded,
    /// Hash map order comes from system entropy, and all system clocks are ahead by `clock_offset`.
    Perturbed { clock_offset: Duration },
}

/// Runs a story with a seed, for at most `limit` of simulated time.
pub fn run<T, F>(
    seed: u64,
    ambient: Ambient,
    limit: Duration,
    story: impl FnOnce(MadWorld) -> F + Send + 'static,
) -> T
where
    T: Send + 'static,
    F: Future<Output = T> + 'static,
{
    let trace = Arc::<Mutex<Trace>>::default();
    let shared = trace.clone();
    let thread = std::thread::spawn(move || {
        let mut end = limit;
        if let Ambient::Perturbed { clock_offset } = ambient {
            // A thread draws its hash keys once. Draw them before madsim can supply seeded ones.
            black_box(RandomState::new());
            end += clock_offset;
        }
        let mut runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
        runtime.set_time_limit(end);
        runtime.block_on(async move {
            if let Ambient::Perturbed { clock_offset } = ambient {
                madsim::time::advance(clock_offset);
            }
            story(MadWorld::with_trace(shared)).await
        })
    });
    thread.join().unwrap_or_else(|panic| {
        for entry in trace.lock().last(LINES_MAX) {
            eprintln!("{entry}");
        }
        eprintln!("seed {seed}, {ambient:?}; to reproduce: MOOSENG_MADSIM_SEEDS={seed}..{}", seed + 1);
        resume_unwind(panic)
    })
}

/// The seeds to run: MOOSENG_MADSIM_SEEDS (`first..end` or a count) if set, else `0..default_count`.
pub fn seeds(default_count: u64) -> Range<u64> {
    let Ok(value) = std::env::var("MOOSENG_MADSIM_SEEDS") else { return 0..default_count };
    let number =
        |text: &str| text.parse().expect("MOOSENG_MADSIM_SEEDS must be `first..end` or a number of seeds");
    match value.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => 0..number(&value),
    }
}
