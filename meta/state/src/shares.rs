//! Applies the rule of [`mooseng_core::share`] to sessions. All sessions of an export are one holder.

use crate::State;
use mooseng_core::capability::PrincipalId;
use mooseng_core::id::SessionId;
use mooseng_core::share;
use std::collections::BTreeSet;

impl State {
    /// `None` for the session of an operator or a worker.
    pub fn export_of(&self, session: SessionId) -> Option<PrincipalId> {
        self.sessions.owner(session).filter(|owner| self.exports.records().get(owner).is_some())
    }

    /// The sessions that count as one holder with this one.
    pub fn holder_of(&self, session: SessionId) -> BTreeSet<SessionId> {
        self.export_of(session)
            .map_or_else(|| [session].into(), |export| self.sessions.of_principal(export).collect())
    }

    /// May a session add an entry to a shared table? `entries` has the session of each of the `used` ones.
    pub fn has_share(
        &self,
        session: SessionId,
        used: usize,
        capacity: usize,
        entries: impl Iterator<Item = SessionId>,
    ) -> bool {
        share::admits(used, capacity, || {
            let holder = self.holder_of(session);
            entries.filter(|entry| holder.contains(entry)).count()
        })
    }
}
