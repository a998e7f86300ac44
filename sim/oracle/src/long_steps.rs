//! G10: no step of a server visits a number of records that grows with the stored data.
//!
//! A batch has a fixed size, and so does the table of slots. Only a run whose data exceed both can show the difference,
//! so `scenarios/tests/all/upkeep.rs` also applies this oracle to a large cluster with small batches.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::id::SLOTS;
use mooseng_sim_machine::Work;
use mooseng_sim_plan::NodeName;

pub struct LongSteps {
    pub visits_max: u64,
}

/// Random runs store little, so their longest steps are those that handle every slot.
impl Default for LongSteps {
    fn default() -> Self {
        Self { visits_max: 64 * u64::from(SLOTS) }
    }
}

impl LongSteps {
    pub fn check(&self, work: Work) -> Result<(), String> {
        let Work { step_visits_max, task, .. } = work;
        if step_visits_max <= self.visits_max {
            return Ok(());
        }
        Err(format!(
            "the task `{task}` visits {step_visits_max} records in one step (limit {})",
            self.visits_max
        ))
    }
}

impl Oracle for LongSteps {
    fn identity(&self) -> (&'static str, Promise) {
        ("long-steps", Promise(10))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let Fact::Worked { node: node @ (NodeName::Server(_) | NodeName::Chunk(_)), work } = seen.fact else {
            return Ok(());
        };
        self.check(work).map_err(|what| self.violation(seen.at, format!("{node}: {what}")))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, feed};
    use super::*;

    #[test]
    fn a_long_step_of_a_server_is_found() {
        let passes = |node, step_visits_max| {
            let work = Work { visits: 1_000, step_visits_max, task: "repair" };
            feed(&mut LongSteps { visits_max: 100 }, &Script::new(), Fact::Worked { node, work }).is_ok()
        };
        assert!(passes(NodeName::Server(1), 100) && passes(NodeName::Client(1), 101));
        assert!(!passes(NodeName::Server(1), 101));
    }
}
