//! Draws small internal limits and slow tasks. Both make a short run reach states that otherwise need a large or busy
//! cluster: batches that end early, tables that overflow, and one task that falls far behind the others.

use crate::{NodeName, Plan, PlannedFault, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

/// The names of tasks that may be slow, on each kind of node.
const SERVER_TASKS: &[&str] = &[
    "maintenance",
    "repair",
    "rebuild",
    "inventory",
    "strays",
    "snapshot",
    "snapshot fetched",
    "snapshots swept",
    "journal writer",
    "journal allocator",
    "inquiry",
    "rpc connection",
    "garbage",
    "trash",
    "stages",
    "sweep",
    "barrier",
    "snapshots taken",
    "slots moved",
    "slots freed",
    "courier",
    "allowance claimed",
    "borders exchanged",
    "caps updated",
    "directory vacated",
    "sessions followed",
];
const CHUNK_SERVER_TASKS: &[&str] = &[
    "announce",
    "compact",
    "scrub",
    "delete parts",
    "store writer",
    "store allocator",
    "store seal",
    "store removal",
];
const CLIENT_TASKS: &[&str] = &[
    "main",
    "write-back",
    "resize",
    "read-ahead",
    "session recalls",
    "session catches up",
    "session forgets",
    "session reports",
    "write-behind",
    "write-behind catches up",
    "file lock",
];

impl Plan {
    /// Shrinks some limits, and slows down a few kinds of tasks on each kind of node during the safety phase.
    #[must_use]
    pub fn with_small_limits(mut self, story: &str) -> Self {
        let rng = &mut random::stream(self.seed, "plan: small limits", 0, 0);
        self.knobs.small_limits_ppm = *rng.pick(&[150_000, 400_000, 700_000]);
        self.faults.extend(self.slow_tasks(rng));
        Self { story: story.to_owned(), ..self }
    }

    /// These tasks stay half done while the others go on.
    pub(super) fn slow_tasks(&self, rng: &mut impl Rng) -> Vec<PlannedFault> {
        let servers = (1..=self.topology.servers + self.topology.spares).map(NodeName::Server);
        let chunk_servers = (1..=self.topology.chunk_servers).map(NodeName::Chunk);
        let clients = (1..=self.client_machines() as u32).map(NodeName::Client);
        [
            slow_down(servers.collect(), SERVER_TASKS, 5, rng),
            slow_down(chunk_servers.collect(), CHUNK_SERVER_TASKS, 2, rng),
            slow_down(clients.collect(), CLIENT_TASKS, 2, rng),
        ]
        .concat()
    }
}

fn slow_down(nodes: Vec<NodeName>, tasks: &[&str], count_max: u64, rng: &mut impl Rng) -> Vec<PlannedFault> {
    let mut faults = Vec::new();
    for _ in 0..rng.between(0, count_max) {
        let task = *rng.pick(tasks);
        let wait_ms = *rng.pick(&[20, 100, 400]);
        for node in nodes.iter().filter(|_| rng.chance(700_000)) {
            let fault =
                Fault::SlowTask { node: node.to_string(), task: task.to_owned(), wait_ms, for_ms: None };
            faults.push(PlannedFault { when: When::at(Duration::from_millis(1)), fault });
        }
    }
    faults
}
