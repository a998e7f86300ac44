//! G5: no session expires without a cause. A cause is a fault or an election since the session was opened, a slow
//! machine, a tight limit, an eviction, or a client that never learned of the session.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::event::Event;
use mooseng_core::id::SessionId;
use mooseng_meta_state::command::{CommandKind, Effect};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Renewed {
    phase: Phase,
    /// The sessions that have no cause to expire, provided that their client holds them (true).
    sessions: BTreeMap<SessionId, bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    /// Every reply arrives, so every session has a client.
    #[default]
    BeforeFaults,
    Faults,
    /// A request of a dead client may still open a session.
    Healed,
}

impl Oracle for Renewed {
    fn identity(&self) -> (&'static str, Promise) {
        ("renewed", Promise(5))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::WentDown { .. } | Fact::FaultBegan { .. } => {
                self.phase = Phase::Faults;
                self.sessions.clear();
            }
            Fact::Event { event: Event::Elected { .. }, .. } => self.sessions.clear(),
            Fact::Eviction { session, .. } => _ = self.sessions.remove(&session),
            Fact::Healed => self.phase = Phase::Healed,
            Fact::Session { session, .. } => _ = self.sessions.entry(session).and_modify(|held| *held = true),
            Fact::Command { command, applied, .. } if self.phase != Phase::Faults => {
                if let [Effect::SessionOpened(session)] = applied.effects[..] {
                    self.sessions.insert(session, self.phase == Phase::BeforeFaults);
                }
                let expired =
                    |session: &&SessionId| applied.effects.contains(&Effect::SessionEnded(**session));
                if let CommandKind::ExpireSessions { sessions } = &command.kind
                    && let Some(session) = sessions
                        .iter()
                        .filter(expired)
                        .find(|session| self.sessions.get(*session) == Some(&true))
                {
                    let what = format!("{session} expired, but its client and the cluster were healthy");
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
    use super::super::testing::{Script, apply, feed};
    use super::*;
    use mooseng_meta_state::command::Reply;

    const SESSION: SessionId = SessionId(4);
    const FAULT: Fact<'static> = Fact::FaultBegan { excuses: true };

    fn may_expire(before: &[Fact<'_>], after: &[Fact<'_>]) -> bool {
        let (script, mut oracle) = (Script::new(), Renewed::default());
        before.iter().for_each(|fact| feed(&mut oracle, &script, fact.clone()).unwrap());
        let open = CommandKind::OpenSession { nonce: [0; 16], caches: false };
        apply(&mut oracle, &script, (open, Reply::Session { session: SESSION }), &[]).unwrap();
        after.iter().for_each(|fact| feed(&mut oracle, &script, fact.clone()).unwrap());
        let expire = CommandKind::ExpireSessions { sessions: vec![SESSION] };
        apply(&mut oracle, &script, (expire, Reply::Done), &[]).is_ok()
    }

    #[test]
    fn an_expiry_needs_a_cause() {
        assert!(!may_expire(&[], &[]));
        assert!(may_expire(&[], &[FAULT, Fact::Healed]));
        assert!(may_expire(&[FAULT, Fact::Healed], &[]), "its client may be dead");
        assert!(!may_expire(&[FAULT, Fact::Healed], &[Fact::Session { client: 0, session: SESSION }]));
    }
}
