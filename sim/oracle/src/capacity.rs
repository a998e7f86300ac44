//! G10: a finished call returns its bytes to the server's capacity. After a leak, the server would refuse all calls.

use crate::{Fact, Observation, Oracle, Promise, Violation};

pub struct CapacityReturned;

impl Oracle for CapacityReturned {
    fn identity(&self) -> (&'static str, Promise) {
        ("capacity", Promise(10))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let Fact::InFlight { node, calls: 0, bytes: bytes @ 1.. } = seen.fact else { return Ok(()) };
        Err(self.violation(seen.at, format!("{node} counts {bytes} bytes in flight, but no call")))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, feed};
    use super::*;
    use mooseng_sim_plan::NodeName;

    #[test]
    fn bytes_without_a_call_are_found() {
        let passes = [(0, 0), (1, 40), (0, 40)].map(|(calls, bytes)| {
            let fact = Fact::InFlight { node: NodeName::Server(1), calls, bytes };
            feed(&mut CapacityReturned, &Script::new(), fact).is_ok()
        });
        assert_eq!(passes, [true, true, false]);
    }
}
