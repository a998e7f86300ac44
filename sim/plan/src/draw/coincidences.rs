//! Adds faults that independent draws seldom bring together.

use super::faults;
use crate::{NodeName, Plan, PlannedFault, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

const DAY_MS: i64 = 86_400_000;

impl Plan {
    /// In one seed of four that has faults, adds one such scene. Plans that promise times stay as they are.
    #[must_use]
    pub fn with_some_coincidences(mut self) -> Self {
        let rng = &mut random::stream(self.seed, "plan: coincidences", 0, 0);
        if self.faults.is_empty()
            || self.is_ordinary()
            || self.workloads.has_volumes()
            || !rng.chance(250_000)
        {
            return self;
        }
        let mut added = match rng.below(4) {
            0 => self.wrong_time_server(rng),
            1 => self.expiry_amid_election(rng),
            _ => self.slow_tasks(rng),
        };
        added.retain(|planned| self.workloads.bear(planned));
        self.faults.extend(added);
        faults::sort(&mut self.faults);
        self
    }

    /// All clocks step together, and may step back.
    fn wrong_time_server(&self, rng: &mut impl Rng) -> Vec<PlannedFault> {
        let end_ms = self.faults_end.as_millis() as u64;
        let first_ms = rng.below(end_ms);
        let by_ms = *rng.pick(&[-DAY_MS, 30_000, 2 * DAY_MS]);
        let mut steps = vec![(first_ms, by_ms)];
        if rng.chance(700_000) {
            steps.push((rng.between(first_ms, end_ms - 1), -by_ms));
        }
        let servers = (1..=self.topology.servers + self.topology.spares).map(NodeName::Server);
        let chunk_servers = (1..=self.topology.chunk_servers).map(NodeName::Chunk);
        let clients = (1..=self.client_machines() as u32).map(NodeName::Client);
        let nodes = servers.chain(chunk_servers).chain(clients);
        let step = |node: NodeName| {
            steps
                .iter()
                .map(move |&(at_ms, by_ms)| at(at_ms, Fault::WallStep { node: node.to_string(), by_ms }))
        };
        nodes.flat_map(step).collect()
    }

    /// A client's last changes wait in the network until its session expires. The leader fails at about that time.
    fn expiry_amid_election(&self, rng: &mut impl Rng) -> Vec<PlannedFault> {
        let lifetime_ms = self.knobs.session_lifetime_ms;
        let spare_ms = (self.faults_end.as_millis() as u64).saturating_sub(lifetime_ms + 1_000);
        if spare_ms == 0 || self.client_machines() == 0 {
            return Vec::new();
        }
        let first_ms = rng.below(spare_ms);
        let client = NodeName::Client(rng.between(1, self.client_machines() as u64) as u32).to_string();
        let for_ms = Some(lifetime_ms + rng.below(1_000));
        let clog = |number| Fault::Clog {
            source: client.clone(),
            target: NodeName::Server(number).to_string(),
            for_ms,
        };
        let mut all = Vec::from_iter((1..=self.topology.servers).map(|number| at(first_ms, clog(number))));
        let node = "leader".to_owned();
        let for_ms = Some(rng.between(100, 1_500));
        let fault = if rng.chance(500_000) {
            Fault::Kill { node, restart_ms: for_ms }
        } else {
            Fault::Isolate { node, for_ms }
        };
        all.push(at(first_ms + lifetime_ms * rng.between(60, 110) / 100, fault));
        all
    }
}

fn at(millis: u64, fault: Fault) -> PlannedFault {
    PlannedFault { when: When::at(Duration::from_millis(millis)), fault }
}
