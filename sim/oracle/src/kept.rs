//! G9: a client drops buffered data only if the file was fenced or removed, or after its timeout.
//!
//! The oracle trusts the cause that the client reports. It does not check whether a fence was necessary.

use crate::{Fact, Observation, Oracle, Promise, Violation, seconds};
use mooseng_core::event::{Event, LossCause};
use std::time::Duration;

pub struct WritesKept {
    /// How long a client must retry, by its own clock.
    pub timeout: Duration,
}

impl Oracle for WritesKept {
    fn identity(&self) -> (&'static str, Promise) {
        ("kept", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let Fact::Event { node, event: Event::WriteBackFailed { file, loss: Some(cause), why } } = seen.fact
        else {
            return Ok(());
        };
        let how = match *cause {
            LossCause::GaveUp(after) if after < self.timeout => format!("after only {}", seconds(after)),
            LossCause::Unexpected => "without a valid cause".to_owned(),
            LossCause::OverQuota => "for a quota, but no plan limits the bytes of mounts".to_owned(),
            LossCause::Fenced | LossCause::Removed | LossCause::GaveUp(_) => return Ok(()),
        };
        Err(self.violation(seen.at, format!("{node} dropped buffered data of {file:?} {how}: {why}")))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, feed};
    use super::*;
    use mooseng_core::id::InodeId;
    use mooseng_sim_plan::NodeName;

    const TIMEOUT: Duration = Duration::from_secs(10);

    fn is_accepted(cause: LossCause) -> bool {
        let event = &Event::WriteBackFailed { file: InodeId::ROOT, loss: Some(cause), why: String::new() };
        feed(
            &mut WritesKept { timeout: TIMEOUT },
            &Script::new(),
            Fact::Event { node: NodeName::Client(1), event },
        )
        .is_ok()
    }

    #[test]
    fn data_are_dropped_only_for_a_listed_cause() {
        assert!(is_accepted(LossCause::Fenced));
        assert!(is_accepted(LossCause::Removed));
        assert!(is_accepted(LossCause::GaveUp(TIMEOUT)));
        assert!(!is_accepted(LossCause::GaveUp(TIMEOUT / 2)));
        assert!(!is_accepted(LossCause::Unexpected));
    }
}
