//! The runner behind `cargo sim`: seed sweeps, the planted bug scoreboard, the determinism check and stories.
//! [`mooseng_sim_cluster`] executes the runs.

pub mod bench;
pub mod bugs;
pub mod corpus;
pub mod costs;
pub mod determinism;
pub mod exhaustive;
pub mod filter;
pub mod output;
pub mod probes;
pub mod scaling;
pub mod search;
pub mod source;
pub mod story;
pub mod sweep;
mod table;
pub mod tally;
pub mod variation;

pub use table::{draw, scenarios};

/// Seeds run up to a tenth faster than with glibc's allocator. It is set here, so that the tests use it too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
