//! Tests of the chunk store.

mod behaviour;
mod crash;
mod damage;
mod format;
mod fuzz;
mod regressions;
mod spinning;
mod workload;
