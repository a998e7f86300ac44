//! An [`Env`](mooseng_core::env::Env) for madsim, a third-party simulator. It runs the same logic with an
//! independent clock, network and scheduler, to cross-check `sim` and to find code that bypasses `Env`.
//!
//! It shares no code with `sim`. Its models are simpler and have no disk or clock faults. madsim randomizes
//! latency, packet loss and task order. It overrides libc's clock and entropy calls, so it needs its own
//! binary.

#[cfg(not(madsim))]
compile_error!("--cfg madsim is missing: run cargo in scenarios/madsim, with RUSTFLAGS unset");

mod disk;
mod env;
mod host;
mod net;
mod run;
mod trace;
mod world;

pub use host::Host;
pub use run::{Ambient, run, seeds};
pub use trace::{Entry, Trace};
pub use world::MadWorld;
