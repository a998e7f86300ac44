//! G9: an outage of chunk servers only delays writes. It is never reported as a lack of space, and every `fsync` or
//! `close` returns soon after healing.
//!
//! It applies to calm runs in which only chunk servers fail and no disk fills up.

use crate::{Fact, Observation, Oracle, Promise, Violation, seconds};
use mooseng_client::file::FileError;
use mooseng_core::id::ServerId;
use mooseng_core::time::Instant;
use mooseng_meta_state::command::CommandKind;
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Default)]
pub struct WritesResume {
    servers: usize,
    progress_max: Duration,
    registered: BTreeSet<ServerId>,
    /// A fault began before all chunk servers had registered. Too few known servers do count as a lack of space.
    may_lack_servers: bool,
    healed: Option<Instant>,
}

impl WritesResume {
    pub fn new(servers: usize, progress_max: Duration) -> Self {
        Self { servers, progress_max, ..Self::default() }
    }

    fn check(&self, began: Instant, ended: Instant, result: &Result<(), FileError>) -> Result<(), String> {
        if let (Err(FileError::NoSpace { what }), false) = (result, self.may_lack_servers) {
            return Err(format!("failed for lack of space, but no disk is full: {what}"));
        }
        let waited = self.healed.map_or(Duration::ZERO, |healed| ended.since(began.max(healed)));
        if waited > self.progress_max {
            return Err(format!("took {} in a healed cluster", seconds(waited)));
        }
        Ok(())
    }
}

impl Oracle for WritesResume {
    fn identity(&self) -> (&'static str, Promise) {
        ("writes-resume", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::Command { command, .. } => {
                if let CommandKind::RegisterServer { server, .. } = command.kind {
                    self.registered.insert(server);
                }
            }
            Fact::WentDown { .. } | Fact::FaultBegan { .. } => {
                self.may_lack_servers |= self.registered.len() < self.servers;
            }
            Fact::Healed => self.healed = Some(seen.at),
            Fact::Synced { client, file, began, result } => {
                return self.check(began, seen.at, result).map_err(|what| {
                    self.violation(seen.at, format!("client-{}: a sync of {file:?} {what}", client + 1))
                });
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, feed};
    use super::*;
    use mooseng_sim_model::testing::file;

    const PROGRESS_MAX: Duration = Duration::from_secs(8);

    /// A sync begins during a fault, and ends `after` healing. `unregistered` servers are unknown at the fault.
    fn passes(unregistered: usize, after: Duration, result: Result<(), FileError>) -> bool {
        let (mut script, mut oracle) = (Script::new(), WritesResume::new(unregistered, PROGRESS_MAX));
        feed(&mut oracle, &script, Fact::FaultBegan { excuses: true }).unwrap();
        script.wait(2 * PROGRESS_MAX);
        feed(&mut oracle, &script, Fact::Healed).unwrap();
        script.wait(after);
        let synced = Fact::Synced { client: 0, file: file(2), began: Instant::ZERO, result: &result };
        feed(&mut oracle, &script, synced).is_ok()
    }

    #[test]
    fn an_outage_is_no_lack_of_space() {
        let no_space = || Err(FileError::NoSpace { what: String::new() });
        assert!(passes(0, Duration::ZERO, Err(FileError::TimedOut { what: String::new() })));
        assert!(!passes(0, Duration::ZERO, no_space()));
        assert!(passes(1, Duration::ZERO, no_space()));
    }

    #[test]
    fn a_sync_returns_soon_after_healing() {
        assert!(passes(0, PROGRESS_MAX / 2, Ok(())));
        assert!(!passes(0, PROGRESS_MAX * 2, Ok(())));
    }
}
