//! G3: once fsync or close has returned, the data survives as many server losses as its storage class
//! tolerates. The final check heals the cluster, takes that many servers down again, and expects to read all
//! the data. A client must never see a file reported as lost within the tolerance of its class, even if other
//! files are lost.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_sim_model::contents::ReadVerdict;

pub struct Fsynced;

impl Oracle for Fsynced {
    fn identity(&self) -> (&'static str, Promise) {
        ("fsynced", Promise(3))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::Read { client, file, verdict: ReadVerdict::Stale(what), last: true } => {
                Err(self.violation(seen.at, format!("client-{} read {file:?}: {what}", client + 1)))
            }
            Fact::Unreadable { client, file, what, promised: true, lost, last } if lost || last => {
                let what = format!("client-{} cannot read {file:?}: {what}", client + 1);
                Err(self.violation(seen.at, what))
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
    fn lost_acknowledged_bytes_are_found() {
        let synced = SyncedFile::new(100);
        let mut oracle = Fsynced;
        let right = synced.read(&synced.bytes());
        assert_eq!(feed(&mut oracle, &Script::new(), synced.fact(&right, true)), Ok(()));
        let gone = synced.read(&[]);
        let violation = feed(&mut oracle, &Script::new(), synced.fact(&gone, true)).unwrap_err();
        assert_eq!((violation.oracle, violation.promise), ("fsynced", Promise(3)));
    }

    #[test]
    fn an_unreadable_file_is_found_unless_excused() {
        let unreadable = |promised, lost, last| Fact::Unreadable {
            client: 0,
            file: SyncedFile::new(1).file,
            what: "too few parts",
            promised,
            lost,
            last,
        };
        let check = |fact| feed(&mut Fsynced, &Script::new(), fact);
        assert!(check(unreadable(true, true, false)).is_err());
        assert!(check(unreadable(true, false, true)).is_err());
        assert_eq!(check(unreadable(true, false, false)), Ok(()), "servers are down");
        assert_eq!(check(unreadable(false, true, true)), Ok(()), "no durability guarantee");
    }
}
