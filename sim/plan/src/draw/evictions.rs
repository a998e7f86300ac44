//! Draws an operator who evicts sessions.

use super::first_due_after;
use crate::{Action, NodeName, Plan, PlannedFault, Step, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

impl Plan {
    /// Adds evictions of random sessions. In half of the cases another client is cut off from the metadata servers
    /// just before, as those that operators evict usually are. It may then still use its leases.
    #[must_use]
    pub fn with_evictions(mut self) -> Self {
        let mut rng = random::stream(self.seed, "plan: evictions", 0, 0);
        let clients = self.clients.len() as u64;
        for _ in 0..rng.between(2, 6) {
            let at = Duration::from_millis(rng.between(500, self.faults_end.as_millis() as u64));
            let (operator, other) = (rng.below(clients), rng.below(clients));
            let steps = &mut self.clients[operator as usize];
            let evict = Action::Evict { pick: rng.below(60) as u32 };
            steps.insert(first_due_after(steps, at), Step::after(Duration::ZERO, evict));
            if other != operator && rng.chance(500_000) {
                let left = vec![NodeName::Client(other as u32 + 1).to_string()];
                let right =
                    (1..=self.topology.servers).map(|server| NodeName::Server(server).to_string()).collect();
                let fault = Fault::Partition { left, right, for_ms: Some(rng.between(500, 4_000)) };
                self.faults.push(PlannedFault { when: When::at(at - Duration::from_millis(200)), fault });
            }
        }
        Self { story: "evictions".to_owned(), ..self }
    }
}
