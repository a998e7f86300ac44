//! G1: the timestamps of log entries only grow, even across elections and steps of the wall clock.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::event::Event;
use mooseng_core::id::GroupId;
use mooseng_core::time::Stamp;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Timestamps {
    /// The highest applied index that has a timestamp, and that timestamp.
    newest: BTreeMap<GroupId, (u64, Stamp)>,
}

impl Oracle for Timestamps {
    fn identity(&self) -> (&'static str, Promise) {
        ("timestamps", Promise(1))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let Fact::Event { event: &Event::Applied { group, index, stamp: Some(stamp), .. }, .. } = seen.fact
        else {
            return Ok(());
        };
        let (earlier, before) = self.newest.get(&group).copied().unwrap_or_default();
        if index <= earlier {
            return Ok(());
        }
        self.newest.insert(group, (index, stamp));
        if stamp > before {
            return Ok(());
        }
        Err(self
            .violation(seen.at, format!("entry {index} has {stamp:?}, but entry {earlier} has {before:?}")))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{GROUP, Script, observe};
    use super::*;
    use mooseng_core::id::ReplicaId;

    #[test]
    fn a_later_entry_needs_a_later_timestamp() {
        let mut oracle = Timestamps::default();
        let passes = [(2, 10), (4, 11), (2, 10), (5, 11)].map(|(index, stamp)| {
            let (replica, stamp) = (ReplicaId(1), Some(Stamp(stamp)));
            let event =
                Event::Applied { group: GROUP, replica, index, term: 1, hash: 0, request: None, stamp };
            observe(&mut oracle, &Script::new(), &event).is_ok()
        });
        assert_eq!(passes, [true, true, true, false]);
    }
}
