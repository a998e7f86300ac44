//! G9: transactions across groups end. An intent blocks other changes, and a commit record takes memory. Neither may
//! outlive 3 s without a fault, and none may remain in the end.

use crate::{Fact, FinalState, Observation, Oracle, Promise, Violation, seconds};
use mooseng_core::time::Instant;
use mooseng_meta_state::IntentId;
use std::collections::BTreeMap;
use std::time::Duration;

const LIFETIME_MAX: Duration = Duration::from_secs(3);

pub struct Intents {
    /// Only faults can delay a transaction.
    is_calm: bool,
    /// Since when the group has had each intent, or the commit record for it.
    unresolved: BTreeMap<IntentId, Instant>,
}

impl Intents {
    pub fn new(is_calm: bool) -> Self {
        Self { is_calm, unresolved: BTreeMap::new() }
    }
}

impl Oracle for Intents {
    fn identity(&self) -> (&'static str, Promise) {
        ("intents", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::Unresolved { intents } => {
                let since = |intent| self.unresolved.get(intent).copied().unwrap_or(seen.at);
                self.unresolved = intents.iter().map(|intent| (*intent, since(intent))).collect();
            }
            Fact::Quiet { since } if self.is_calm => {
                for (intent, began) in &self.unresolved {
                    let waited = seen.at.since(since.max(*began));
                    if waited >= LIFETIME_MAX {
                        let what =
                            format!("{intent:?} is unresolved after {} without a fault", seconds(waited));
                        return Err(self.violation(seen.at, what));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        let Some((intent, began)) = self.unresolved.first_key_value() else { return Ok(()) };
        Err(self.violation(end.at, format!("{intent:?} has been unresolved since {began}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::History;

    #[test]
    fn an_intent_may_not_outlive_three_quiet_seconds() {
        let (mut oracle, history) = (Intents::new(true), History::default());
        let second = |count| Instant::ZERO + Duration::from_secs(count);
        let mut observe = |at, fact| {
            oracle.observe(&Observation { at: second(at), fact, source: None, history: &history }).is_ok()
        };
        let intents = [IntentId::default()];
        assert!(observe(1, Fact::Unresolved { intents: &intents }));
        assert!(observe(3, Fact::Unresolved { intents: &intents }));
        assert!(observe(4, Fact::Quiet { since: second(2) }));
        assert!(!observe(5, Fact::Quiet { since: second(2) }));
        assert!(observe(5, Fact::Unresolved { intents: &[] }));
        assert!(observe(9, Fact::Quiet { since: second(2) }));
    }
}
