//! Gives a reader its turn at a file that other sessions change without a pause.
//!
//! No lease is granted while a change is in flight, and a page cache cannot read without one. So after a series of
//! refusals, new changes wait until the earlier ones have ended and the reader has its lease. A turn is no longer than
//! the series before it, so readers cannot starve writers in return.

use super::LeaseTable;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_meta_state::Item;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a session is refused before its turn, and the max length of that turn.
const PHASE: Duration = Duration::from_millis(500);
/// A session that does not ask again within this time no longer waits.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// How long changes still wait after the grant, so that their recall does not overtake it.
const HEAD_START: Duration = Duration::from_millis(10);

/// For each file, the first session that waits for a lease.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReaderTurns(BTreeMap<InodeId, ReaderTurn>);

#[derive(Clone, Copy, Debug)]
struct ReaderTurn {
    session: SessionId,
    from: Instant,
    until: Instant,
}

impl ReaderTurns {
    /// The session whose turn it is.
    pub(crate) fn current(&self, inode: InodeId, now: Instant) -> Option<SessionId> {
        self.0.get(&inode).filter(|turn| (turn.from..turn.until).contains(&now)).map(|turn| turn.session)
    }

    fn keep(&mut self, session: SessionId, inode: InodeId, until: Instant) {
        if let Some(turn) = self.0.get_mut(&inode).filter(|turn| turn.session == session) {
            turn.until = until.min(turn.from + PHASE);
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, turn| now < turn.until);
    }
}

impl LeaseTable {
    /// Records whether the reply to an open has granted a lease.
    pub(crate) fn record_open(&mut self, session: SessionId, inode: InodeId, is_granted: bool, now: Instant) {
        if is_granted {
            self.turns.keep(session, inode, now + HEAD_START);
        } else if self.changes.is_touched(inode)
            || self.is_contended(inode)
            || self.withheld.contains_key(&inode)
        {
            self.record_busy_open(session, inode, now);
        } else {
            self.turns.keep(session, inode, now + PAUSE_MAX);
        }
    }

    /// Records an open that gets no lease because of a change or an intent.
    pub(crate) fn record_busy_open(&mut self, session: SessionId, inode: InodeId, now: Instant) {
        if self.is_alive(session, now) && !self.holds(session, inode) {
            self.turns.0.entry(inode).or_insert(ReaderTurn { session, from: now + PHASE, until: now });
        }
        self.turns.keep(session, inode, now + PAUSE_MAX);
    }

    /// Stops withholding the files of an aborted transaction for which it is a reader's turn.
    pub(crate) fn yield_after_abort(&mut self, items: &[Item], now: Instant) {
        for item in items.iter().filter(|item| self.turns.current(item.inode, now).is_some()) {
            self.withheld.remove(&item.inode);
        }
    }

    /// Must a new change wait for a reader? Not if it has waited in vain before, or may precede a lease's return.
    pub(super) fn yields_to_reader(&self, session: SessionId, inode: InodeId, now: Instant) -> bool {
        let reader = self.turns.current(inode, now);
        reader.is_some_and(|reader| reader != session && !self.waiters.excludes(reader, inode))
            && !self.holds(session, inode)
            && plant!("reader-gets-no-turn", true, false)
    }

    fn holds(&self, session: SessionId, inode: InodeId) -> bool {
        self.sessions.get(&session).is_some_and(|entry| entry.leases.contains_key(&inode))
    }
}
