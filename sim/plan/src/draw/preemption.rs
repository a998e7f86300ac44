//! Draws nodes whose tasks are preempted.
//!
//! Otherwise all ready tasks run before time advances. So a task always handles its reply before another task gets a
//! later one, which no real scheduler promises.

use crate::{NodeName, Plan, PlannedFault, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

impl Plan {
    /// Preempts the tasks of all clients, and of some servers, throughout the safety phase.
    #[must_use]
    pub fn with_preemption(mut self) -> Self {
        let mut rng = random::stream(self.seed, "plan: preemption", 0, 0);
        let servers = (1..=self.topology.servers).map(NodeName::Server);
        let servers = servers.chain((1..=self.topology.chunk_servers).map(NodeName::Chunk));
        let mut nodes: Vec<NodeName> = servers.filter(|_| rng.chance(250_000)).collect();
        nodes.extend((1..=self.client_machines() as u32).map(NodeName::Client));
        for node in nodes {
            let wait_us = *rng.pick(&[300, 2_000, 5_000]);
            let fault = Fault::Preempt { node: node.to_string(), wait_us, for_ms: None };
            self.faults.push(PlannedFault { when: When::at(Duration::from_millis(1)), fault });
        }
        Self { story: "preemption".to_owned(), ..self }
    }
}
