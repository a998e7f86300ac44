//! Lists who holds which inode in this group, and who waits. It changes nothing, and recalls nothing.

use crate::FileStateMachine;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::FileLock;
use mooseng_meta_raft::handle::Denied;
use mooseng_net::holdings::HOLDINGS_MAX;
use mooseng_net::proto::admin::{Holding, HoldingKind, ListHoldingsReply};
use mooseng_net::proto::groups::HoldingsQuestion;
use mooseng_net::proto::metadata::OpenFiles;
use std::collections::BTreeSet;

/// One more than fits shows that a list is cut.
const TAKEN_MAX: usize = HOLDINGS_MAX + 1;

fn with_lock(kind: HoldingKind, session: SessionId, inode: InodeId, lock: &FileLock) -> Holding {
    Holding { lock: Some(lock.into()), ..Holding::new(kind, session, inode) }
}

impl FileStateMachine {
    pub(crate) fn list_holdings(&self, question: HoldingsQuestion) -> Result<ListHoldingsReply, Denied> {
        self.check_ready_leader()?;
        let session = SessionId(question.session);
        let (mut holdings, is_attached) = match InodeId::from_raw(question.inode) {
            Some(inode) if self.group.state.layout.owns(inode) => {
                (self.holdings_of_inode(inode), self.opens.is_complete())
            }
            Some(_) => return Err(Denied::Unavailable("the slot is moving between groups".into())),
            None => (
                self.holdings_of_session(session, &question.open_files.unwrap_or_default()),
                self.opens.is_attached(session),
            ),
        };
        let held = BTreeSet::from_iter(holdings.iter().map(|holding| holding.inode).chain([question.inode]));
        let related = self.waits().filter(|wait| wait.session == session.0 || held.contains(&wait.inode));
        holdings.extend(related.take(TAKEN_MAX));
        let mut reply =
            ListHoldingsReply { holdings, awaits_attach: !is_attached, ..ListHoldingsReply::default() };
        reply.sort_and_limit();
        Ok(reply)
    }

    /// Includes the delegation of a file's directory.
    fn holdings_of_inode(&self, inode: InodeId) -> Vec<Holding> {
        let state = &self.group.state;
        let locks = state
            .locks
            .table()
            .of_file(inode)
            .map(|(session, lock)| with_lock(HoldingKind::Lock, session, inode, &lock));
        let opens = self.opens.holders(inode).map(|session| self.open_holding(session, inode));
        let leases =
            self.leasing.table.holders(inode).filter_map(|session| self.lease_holding(session, inode));
        let directory =
            state.covering_directory(inode).and_then(|directory| self.directory_holding(directory));
        locks.chain(opens).chain(directory).chain(leases).take(TAKEN_MAX).collect()
    }

    /// A mount has a lease on all that it caches, so this lists only delegations and recalled leases.
    fn holdings_of_session(&self, session: SessionId, reported: &OpenFiles) -> Vec<Holding> {
        let state = &self.group.state;
        let locks = state
            .locks
            .table()
            .of_session(session)
            .map(|(inode, lock)| with_lock(HoldingKind::Lock, session, inode, &lock));
        let is_written = |inode: &InodeId| self.opens.writes(session, *inode);
        let opens = self
            .opens
            .of_session(session)
            .filter(|inode| !reported.has_closed(inode.raw()) || is_written(inode));
        let opens = Vec::from_iter(opens.take(TAKEN_MAX));
        let leased = self.leasing.table.recalled(session).chain(opens.iter().copied().filter(is_written));
        let leases = leased.filter_map(|inode| self.lease_holding(session, inode));
        let existing =
            state.delegations.of_session(session).filter(|directory| !state.delegations.is_spare(*directory));
        let directories = existing.filter_map(|directory| self.directory_holding(directory));
        let mut holdings = Vec::from_iter(opens.iter().map(|inode| self.open_holding(session, *inode)));
        holdings.extend(locks.take(TAKEN_MAX).chain(leases.take(TAKEN_MAX)).chain(directories));
        holdings
    }

    fn open_holding(&self, session: SessionId, inode: InodeId) -> Holding {
        let kind = if self.opens.writes(session, inode) { HoldingKind::Write } else { HoldingKind::Read };
        Holding::new(kind, session, inode)
    }

    fn lease_holding(&self, session: SessionId, inode: InodeId) -> Option<Holding> {
        let recalled = self.leasing.table.is_recalled(session, inode)?;
        // A second writer is in the table while it still waits for the recall.
        let may_buffer =
            self.opens.writes(session, inode) && (recalled || !self.opens.has_other_writer(session, inode));
        let kind = if may_buffer { HoldingKind::Delegation } else { HoldingKind::Lease };
        Some(Holding { recalled, ..Holding::new(kind, session, inode) })
    }

    fn directory_holding(&self, directory: InodeId) -> Option<Holding> {
        let session = self.group.state.delegations.holder(directory)?;
        let recalled = self.delegations.table.is_recalled(session, directory);
        Some(Holding { recalled, ..Holding::new(HoldingKind::Delegation, session, directory) })
    }

    fn waits(&self) -> impl Iterator<Item = Holding> {
        let waits = self.lock_waits.waiting();
        let for_locks =
            waits.map(|wait| with_lock(HoldingKind::LockWait, wait.session, wait.inode, &wait.lock));
        let for_recalls =
            self.leasing.waiting().chain(self.reads.waiting()).chain(self.delegations.waiting());
        for_locks
            .chain(for_recalls.map(|(session, inode)| Holding::new(HoldingKind::RecallWait, session, inode)))
    }
}
