//! Bounds the time for which a client can hold up others with its leases.
//!
//! A session that ignores a recall gets no renewal, so its leases expire. The inode is meanwhile kept for the session
//! that waits. Otherwise a client could pass the lease from one of its sessions to the next.

use super::{LeaseTable, Recall};
use crate::sessions::opens::Opens;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::lease::STORING_MAX;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// Max time to answer a recall. A mount returns a lease if its write-back has not moved for 10 s.
pub const RECALL_MAX: Duration = Duration::from_secs(15);
/// How long an inode is kept for a session that does not repeat its request.
const KEPT_FOR: Duration = Duration::from_secs(2);

/// For each inode, the first session that waits to change it. No other session gets a lease on it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waiters(BTreeMap<InodeId, Waiter>);

#[derive(Clone, Copy, Debug)]
struct Waiter {
    session: SessionId,
    until: Instant,
}

impl Waiters {
    pub(crate) fn wait(&mut self, session: SessionId, inode: InodeId, now: Instant) {
        if !self.excludes(session, inode) && plant!("lease-passes-a-waiting-writer", true, false) {
            self.0.insert(inode, Waiter { session, until: now + KEPT_FOR });
        }
    }

    pub(crate) fn end(&mut self, session: SessionId, inode: InodeId) {
        if !self.excludes(session, inode) {
            self.0.remove(&inode);
        }
    }

    pub(super) fn excludes(&self, session: SessionId, inode: InodeId) -> bool {
        self.0.get(&inode).is_some_and(|waiter| waiter.session != session)
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, waiter| now < waiter.until);
    }
}

impl LeaseTable {
    /// Has the session left a recall unanswered for too long? Then its leases must not be renewed.
    pub(super) fn is_overdue(&self, session: SessionId, opens: &Opens, now: Instant) -> bool {
        let Some(entry) = self.sessions.get(&session) else { return false };
        let is_storing = |recall: &Recall| {
            now < entry.stored_at.min(recall.at + STORING_MAX) + RECALL_MAX
                && opens.writes(session, recall.inode)
        };
        let mut old = entry.recalls.values().take_while(|recall| now >= recall.at + RECALL_MAX);
        !old.all(is_storing) && plant!("ignored-recall-renewed", true, false)
    }

    /// Returns true the first time that it is called for a session.
    pub(super) fn mark_reported(&mut self, session: SessionId) -> bool {
        self.sessions.get_mut(&session).is_some_and(|entry| !std::mem::replace(&mut entry.is_reported, true))
    }
}
