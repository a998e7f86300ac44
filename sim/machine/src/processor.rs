//! The cores of a node, for measurements of throughput. A node without a processor runs any number of tasks at once,
//! and pays only for steps of work.

use super::trigger::{OperationCounts, OperationKind};

#[derive(Clone, Debug)]
pub struct Processor {
    /// The true time from which each core is free.
    cores: Vec<u64>,
    /// The cost of sending or receiving a message, and of a write or sync.
    operation_ns: u64,
    /// The number of such operations that have been paid for.
    operations: u64,
    busy_ns: u64,
}

impl Processor {
    pub fn new(cores: u32, operation_ns: u64) -> Self {
        assert!(cores > 0, "a processor has a core");
        Self { cores: vec![0; cores as usize], operation_ns, operations: 0, busy_ns: 0 }
    }

    /// The work of all cores so far.
    pub(super) fn busy_ns(&self) -> u64 {
        self.busy_ns
    }

    pub(super) fn free_at(&self) -> u64 {
        self.cores.iter().copied().min().unwrap_or(0)
    }

    /// Occupies a free core for a poll's steps and operations. Returns when that work is done.
    pub(super) fn charge(&mut self, now: u64, steps_ns: u64, counts: &OperationCounts) -> u64 {
        use OperationKind::{Receive, Send, Sync, Write};
        let operations: u64 = [Send, Receive, Write, Sync].map(|kind| counts.of(kind)).iter().sum();
        let cost =
            steps_ns + (operations - std::mem::replace(&mut self.operations, operations)) * self.operation_ns;
        let core =
            self.cores.iter_mut().find(|free_at| **free_at <= now).expect("a task runs only on a free core");
        *core = now + cost;
        self.busy_ns += cost;
        *core
    }
}
