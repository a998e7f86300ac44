//! G4: a read returns bytes that were written at that offset, or an error. It never returns corrupt or torn
//! data, or data from another file or offset.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_sim_model::contents::ReadVerdict;

pub struct Contents;

impl Oracle for Contents {
    fn identity(&self) -> (&'static str, Promise) {
        ("contents", Promise(4))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::Read { client, file, verdict: ReadVerdict::Foreign(what), .. } => {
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
    fn corrupt_bytes_are_found() {
        let synced = SyncedFile::new(100);
        let mut bytes = synced.bytes();
        let right = synced.read(&bytes);
        assert_eq!(feed(&mut Contents, &Script::new(), synced.fact(&right, false)), Ok(()));
        bytes[50] ^= 1;
        let wrong = synced.read(&bytes);
        let violation = feed(&mut Contents, &Script::new(), synced.fact(&wrong, false)).unwrap_err();
        assert_eq!((violation.oracle, violation.promise), ("contents", Promise(4)));
        assert!(violation.what.contains("at offset 50 is"), "{}", violation.what);
        let stale = synced.read(&[]);
        assert_eq!(
            feed(&mut Contents, &Script::new(), synced.fact(&stale, true)),
            Ok(()),
            "stale, not corrupt"
        );
    }
}
