//! G8: the final state of every replica passes `state::check`. This covers the tables that no reply shows.

use crate::{Fact, Observation, Oracle, Promise, Violation};

pub struct StateInvariants;

impl Oracle for StateInvariants {
    fn identity(&self) -> (&'static str, Promise) {
        ("state", Promise(8))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let Fact::StateChecked { node, result: Err(defect) } = seen.fact else { return Ok(()) };
        Err(self.violation(seen.at, format!("on {node}: {defect}")))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, feed};
    use super::*;
    use mooseng_sim_plan::NodeName;

    #[test]
    fn a_broken_invariant_is_reported() {
        let check = |result| {
            let fact = Fact::StateChecked { node: NodeName::Server(2), result: &result };
            feed(&mut StateInvariants, &Script::new(), fact).map_err(|violation| violation.what)
        };
        assert_eq!(check(Ok(())), Ok(()));
        assert_eq!(check(Err("f7 is gone".into())), Err("on meta-2: f7 is gone".into()));
    }
}
