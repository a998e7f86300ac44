//! The benchmark suite behind `mooseng bench` and the console's page of benchmarks.
//!
//! A [`Job`] measures targets, and saves a [`Run`] of raw rounds in a [`Database`]. Comparisons, histories and exports
//! are pure functions of runs. The suite knows a cluster only by its command line, so it can measure other builds.

#![allow(clippy::disallowed_methods, reason = "a benchmark measures the real world")]

mod benchmarks;
mod comparison;
mod database;
mod error;
pub mod export;
mod history;
mod host;
mod job;
mod profile;
mod rounds;
mod run;
mod statistics;
mod targets;
#[cfg(test)]
mod testing;

pub use benchmarks::{BenchmarkInfo, BenchmarkKind, list};
pub use comparison::{Comparison, ComparisonCell, ComparisonRow};
pub use database::Database;
pub use error::{Error, Result};
pub use export::ExportFormat;
pub use history::{History, HistoryFilter, HistoryPoint};
pub use host::Stop;
pub use job::{Job, Request, StartedJob};
pub use profile::Profile;
pub use run::{Better, Machine, Measurement, Progress, Round, Run, RunInfo, RunState};
pub use statistics::{Difference, Ratio};
pub use targets::memory::serve as serve_memory;
