//! Draws faults that hit at a `probe!`, because rare code is where a second fault does harm.
//!
//! A fault waits for the n-th different probe of the run. So a rare probe is as likely a target as a common one
//! in the same run, and a new probe needs no entry in any list.

use crate::{Milestone, Plan, PlannedFault, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;

/// Few runs reach more different probes before they heal.
const PROBES_MAX: u64 = 64;

impl Plan {
    /// Adds faults at probes. They destroy no synced data, so the plan stays within its budget.
    #[must_use]
    pub fn with_faults_at_probes(mut self) -> Self {
        let mut rng = random::stream(self.seed, "plan: faults at probes", 0, 0);
        for _ in 0..rng.between(3, 8) {
            let when = When::after(Milestone::Probe, rng.between(1, PROBES_MAX) as u32);
            let node = (*rng.pick(&["there", "there", "there", "leader"])).to_owned();
            let millis = Some(*rng.pick(&[1, 20, 200, 1_000, 2_000]));
            let fault = match rng.weighted(&[4, 2, 2, 2]) {
                0 => Fault::Crash { node, restart_ms: millis },
                1 => Fault::Kill { node, restart_ms: millis },
                2 => Fault::Pause { node, for_ms: millis },
                _ => Fault::Isolate { node, for_ms: millis },
            };
            self.faults.push(PlannedFault { when, fault });
        }
        Self { story: "probes".to_owned(), ..self }
    }
}
