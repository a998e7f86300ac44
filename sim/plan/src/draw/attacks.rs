//! The scenario `attacks`: attackers call the servers, while wall clocks leave the validity of all certificates.

use crate::{Knobs, NodeName, Plan, PlannedFault, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

const DAY_MS: i64 = 86_400_000;

impl Plan {
    #[must_use]
    pub fn with_attacks(mut self) -> Self {
        let mut rng = random::stream(self.seed, "plan: attacks", 0, 0);
        self.knobs.attack_pause_ms = *rng.pick(&[30, 100]);
        // Attackers with a valid certificate would take the few slots of the clients.
        self.knobs.rpc_connections_max = Knobs::default().rpc_connections_max;
        for _ in 0..rng.below(3) {
            let node = NodeName::Server(rng.between(1, u64::from(self.topology.servers)) as u32).to_string();
            let when = When::at(Duration::from_millis(rng.below(self.faults_end.as_millis() as u64)));
            let by_ms = *rng.pick(&[-400, 400]) * DAY_MS;
            self.faults.push(PlannedFault { when, fault: Fault::WallStep { node, by_ms } });
        }
        super::faults::sort(&mut self.faults);
        Self { story: "attacks".to_owned(), ..self }
    }
}
