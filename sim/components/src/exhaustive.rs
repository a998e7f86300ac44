//! Exhaustive crash tests: all short workloads, with a crash at every disk operation and message. Enumerates
//! the cases that swarm testing only samples.

mod harness;
pub mod journal;
mod shard;
pub mod store;

pub use journal::journal;
pub use shard::{Groups, Workload, workloads};
pub use store::store;

/// Number of workloads and crashes tested.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SearchStats {
    pub workloads: u64,
    pub crashes: u64,
}

/// All sequences of one to `longest` of the items, shortest first.
fn sequences<T: Copy>(items: &[T], longest: usize) -> Vec<Vec<T>> {
    let mut all: Vec<Vec<T>> = Vec::new();
    let mut last: Vec<Vec<T>> = vec![Vec::new()];
    for _ in 0..longest {
        last = last
            .iter()
            .flat_map(|sequence| items.iter().map(|item| [sequence.as_slice(), &[*item]].concat()))
            .collect();
        all.extend(last.iter().cloned());
    }
    all
}
