//! Draws clients that are far from all servers. Other slow links last for a moment, and affect one pair of nodes.

use crate::{NodeName, Plan, PlannedFault, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

impl Plan {
    /// Gives some clients a round trip of 20 to 200 ms throughout the safety phase. Their requests then cross recalls.
    #[must_use]
    pub fn with_distant_clients(mut self) -> Self {
        let mut rng = random::stream(self.seed, "plan: distance", 0, 0);
        let servers = (1..=self.topology.servers + self.topology.spares).map(NodeName::Server);
        let servers = servers.chain((1..=self.topology.chunk_servers).map(NodeName::Chunk));
        for client in (1..=rng.between(1, self.client_machines() as u64) as u32).map(NodeName::Client) {
            let extra_us = *rng.pick(&[10_000, 40_000, 100_000]);
            let bytes_per_second = rng.chance(300_000).then_some(200_000);
            for pair in servers.clone().flat_map(|server| [[client, server], [server, client]]) {
                let [source, target] = pair.map(|node| node.to_string());
                let fault = Fault::SlowLink { source, target, extra_us, bytes_per_second, for_ms: None };
                self.faults.push(PlannedFault { when: When::at(Duration::from_millis(1)), fault });
            }
        }
        Self { story: "distance".to_owned(), ..self }
    }
}
