//! G10: memory, queues, logs and retries are bounded: no measured value ever exceeds its limit.

use crate::{Fact, Observation, Oracle, Promise, Violation};

pub struct Bounded;

impl Oracle for Bounded {
    fn identity(&self) -> (&'static str, Promise) {
        ("bounded", Promise(10))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::Measured { node, what, value, limit } if value > limit => {
                Err(self.violation(seen.at, format!("{node}: {what} is {value}, above the limit {limit}")))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, feed};
    use super::*;
    use mooseng_sim_plan::NodeName;

    #[test]
    fn a_value_above_its_limit_is_found() {
        let script = Script::new();
        let measured =
            |value| Fact::Measured { node: NodeName::Server(2), what: "queued bytes", value, limit: 100 };
        assert_eq!(feed(&mut Bounded, &script, measured(100)), Ok(()));
        let violation = feed(&mut Bounded, &script, measured(101)).unwrap_err();
        assert_eq!((violation.oracle, violation.promise), ("bounded", Promise(10)));
        assert_eq!(violation.what, "meta-2: queued bytes is 101, above the limit 100");
    }
}
