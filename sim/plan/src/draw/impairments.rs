//! Draws the scenario `impairments`: a lasting fault that heartbeats do not show.

use super::faults;
use crate::{NodeName, Plan, PlannedFault, Weights, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

const TIMED: &str = "impairments";
const FAULT_MS: u64 = 18_000;
const FAULTS_END: Duration = Duration::from_secs(24);
const LEADER: &str = "leader-1";

impl Plan {
    /// In three seeds of four, the cluster is otherwise calm and must work around the fault in time.
    pub fn impairments(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: impairments", 0, 0);
        let is_timed = seed % 4 != 3;
        let base = if is_timed {
            Weights { story: TIMED.to_owned(), faults_min: 0, faults_max: 0, ..Weights::failover() }
        } else {
            Weights::swarm()
        };
        let end = base.end - base.faults_end + FAULTS_END;
        let mut plan = Self::draw(seed, &Weights { faults_end: FAULTS_END, end, long_cut_ppm: 0, ..base });
        let began = Duration::from_millis(rng.between(3_000, 4_000));
        let for_ms = Some(FAULT_MS);
        let sync_ns = plan.machine.disk.sync_ns.high.max(1);
        let factor = (rng.between(250, 800) * 1_000_000 / sync_ns) as u32;
        let inbound = rng.chance(500_000);
        let slow = |node| Fault::DiskSlow { node, factor, for_ms };
        let lossy = |node, bytes_max| Fault::DropLarge { node, inbound, bytes_max, for_ms };
        let servers = (1..=plan.topology.servers).map(|number| NodeName::Server(number).to_string());
        let drawn = match rng.below(10) {
            0..3 => vec![lossy(LEADER.into(), *rng.pick(&[200, 1_200]))],
            3..5 => vec![slow(LEADER.into())],
            5..7 => servers.map(slow).collect(),
            7 => servers.map(|node| lossy(node, 8_000)).collect(),
            _ => vec![Fault::Cut { source: NodeName::Client(1).to_string(), target: LEADER.into(), for_ms }],
        };
        if is_timed && drawn[0].nodes() == [LEADER] {
            plan.offer_the_lead_again(began + Duration::from_secs(13));
        }
        plan.faults.extend(drawn.into_iter().map(|fault| PlannedFault { when: When::at(began), fault }));
        faults::sort(&mut plan.faults);
        plan
    }

    /// Must the cluster work around its impairment in time?
    pub fn times_impairment(&self) -> bool {
        self.story == TIMED
    }

    /// An election or the balancer could make the impaired server a leader again.
    fn offer_the_lead_again(&mut self, at: Duration) {
        if self.topology.servers >= 5 {
            let fault = Fault::Kill { node: LEADER.into(), restart_ms: Some(2_000) };
            self.faults.push(PlannedFault { when: When::at(at), fault });
        } else {
            *self = self.clone().with_groups(Some(4));
            self.knobs.leader_balance_ms = 500;
        }
    }
}
