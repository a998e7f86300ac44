//! G5: close-to-open consistency. An open on any client sees all data that an earlier close or fsync
//! acknowledged, and never the data that it overwrote.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_sim_model::contents::ReadVerdict;

pub struct CloseToOpen;

impl Oracle for CloseToOpen {
    fn identity(&self) -> (&'static str, Promise) {
        ("close-to-open", Promise(5))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            // A stale read in the final check is a durability violation, which `fsynced` reports.
            Fact::Read { client, file, verdict: ReadVerdict::Stale(what), last: false } => {
                Err(self.violation(seen.at, format!("client-{} read {file:?}: {what}", client + 1)))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, SyncedFile, feed};
    use super::*;

    #[test]
    fn a_stale_read_after_close_and_open_is_found() {
        let synced = SyncedFile::new(100);
        let right = synced.read(&synced.bytes());
        assert_eq!(feed(&mut CloseToOpen, &Script::new(), synced.fact(&right, false)), Ok(()));
        for wrong in [synced.read(&synced.bytes()[..99]), synced.read(&[0; 100])] {
            let violation = feed(&mut CloseToOpen, &Script::new(), synced.fact(&wrong, false)).unwrap_err();
            assert_eq!((violation.oracle, violation.promise), ("close-to-open", Promise(5)));
            assert!(violation.what.contains("acknowledged before"), "{}", violation.what);
        }
    }
}
