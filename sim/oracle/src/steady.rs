//! The converse of G6: a healthy leader is not replaced. With default settings under normal conditions, the
//! first leader stays until a fault justifies an election. Load and brief disk stalls do not justify one.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::event::Event;
use mooseng_sim_plan::NodeName;

pub struct Steady {
    /// False if the run's settings do not guarantee a stable leader, or once an election is justified.
    promised: bool,
    leader: Option<NodeName>,
}

impl Steady {
    pub fn new(promised: bool) -> Self {
        Self { promised, leader: None }
    }
}

impl Oracle for Steady {
    fn identity(&self) -> (&'static str, Promise) {
        ("steady", Promise(6))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::WentDown { .. } | Fact::FaultBegan { excuses: true } | Fact::Healed => {
                self.promised = false;
            }
            Fact::Event { node, event: Event::Elected { term, .. } } if self.promised => {
                if let Some(before) = self.leader.replace(node) {
                    let what = format!("{node} was elected in term {term}: {before} was a healthy leader");
                    return Err(self.violation(seen.at, what));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::Down;
    use super::super::testing::{Script, elected, feed};
    use super::*;

    fn elect(oracle: &mut Steady, server: u32) -> Result<(), Violation> {
        let event = elected(server.into(), server.into());
        feed(oracle, &Script::new(), Fact::Event { node: NodeName::Server(server), event: &event })
    }

    #[test]
    fn an_unnecessary_election_is_found() {
        let mut oracle = Steady::new(true);
        assert_eq!(elect(&mut oracle, 1), Ok(()));
        assert_eq!(feed(&mut oracle, &Script::new(), Fact::FaultBegan { excuses: false }), Ok(()));
        let violation = elect(&mut oracle, 2).unwrap_err();
        assert_eq!((violation.oracle, violation.promise), ("steady", Promise(6)));
        assert_eq!(violation.what, "meta-2 was elected in term 2: meta-1 was a healthy leader");
    }

    #[test]
    fn a_fault_excuses_an_election() {
        let down = Fact::WentDown { node: NodeName::Server(1), how: Down::Paused };
        for excuse in [down, Fact::FaultBegan { excuses: true }, Fact::Healed] {
            let mut oracle = Steady::new(true);
            assert_eq!(elect(&mut oracle, 1), Ok(()));
            assert_eq!(feed(&mut oracle, &Script::new(), excuse), Ok(()));
            assert_eq!(elect(&mut oracle, 2), Ok(()));
        }
    }
}
