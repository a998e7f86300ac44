//! Directory delegations and tenures: their records. They belong to the group, and never move with a slot.
//!
//! A delegation *covers* its directory and the files named in it. A covered file has all its names there, and is in this
//! group. No covered inode has an intent, or a lock of another session. This module knows no lease and no open file.

pub(crate) mod batch;
mod check;
mod conflicts;
mod facts;
mod grant;
mod late;
mod spares;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use late::EndedTenure;

use crate::quota::Restrictions;
use crate::quota::credit::DirectoryCredit;
use crate::subject::subject;
use crate::{State, StateTable, fields, hierarchy};
use mooseng_core::delegation::{BatchLimits, Budget, IdRange, LocalChange};
use mooseng_core::id::{IdKind, InodeId, SessionId, SliceId};
use mooseng_core::namespace::Answer;
use mooseng_core::time::WallTime;
use mooseng_meta_store::keyed_records;
use mooseng_meta_store::tree::Tree;
use std::collections::BTreeSet;

subject! {
    /// The directories that sessions may change without asking.
    pub struct Delegations {
        tables {
            tenures: StateTable<Tenure>,
            records: StateTable<Delegation> => pub(crate) records,
            ended_tenures: StateTable<crate::delegations::EndedTenure>,
        }
        indexes {
            /// Delegated directories by session.
            delegated_to: Tree<(SessionId, InodeId), ()>,
            /// Delegated directories by the last id of each of their ranges.
            reserved_ids: Tree<InodeId, InodeId>,
            /// The directories of the ended tenures, each with its tenure's key.
            ended_directories: Tree<(InodeId, (u64, u64)), ()>,
        }
        values {
            /// The budgets of all tenures.
            budget_sum: Budget = Budget::default(),
        }
    }
}

/// What the leader adds to a batch. The default grants no directory and no budget.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BatchTerms {
    /// The wanted directories in which no other session has a lease or an open file.
    pub grantable: BTreeSet<InodeId>,
    /// The used and wanted directories whose new subdirectories stay in this group.
    pub may_mkdir: BTreeSet<InodeId>,
    /// Max new spares.
    pub spares: u32,
    /// The tenure's budget is refilled up to this.
    pub budget: Budget,
    /// This and `inline_copies` count only for a new tenure.
    pub bytes_max: u32,
    pub inline_copies: u32,
    pub restrictions: Restrictions,
}

/// A change of a batch that has taken effect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AppliedChange {
    /// As it ran: squashed, and with its time clamped.
    pub change: LocalChange,
    pub answer: Answer,
    /// The inodes that it has created, changed or removed.
    pub inodes: Vec<InodeId>,
    /// The inline slice of an append.
    pub slice: Option<SliceId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Tenure {
    /// The log index and the time at which it began.
    index: u64,
    time: WallTime,
    budget: Budget,
    limits: BatchLimits,
    /// The number of its delegations.
    count: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Delegation {
    session: SessionId,
    /// The unused ids. No range is empty.
    ids: Vec<IdRange>,
    /// The length of the last range when it was granted.
    range_ids: u32,
    pub(crate) credit: DirectoryCredit,
    /// The directory does not exist yet.
    is_spare: bool,
}

fields!(struct BatchTerms { grantable, may_mkdir, spares, budget, bytes_max, inline_copies, restrictions });
fields!(struct Tenure { index, time, budget, limits, count });
fields!(struct Delegation { session, ids, range_ids, credit, is_spare });
keyed_records! {
    210 => Tenure: SessionId,
    211 => Delegation: InodeId,
}

/// Ends the tenures of those sessions whose caching is disabled. Only they are certain to have no lease left.
pub(crate) fn revoke(state: &mut State, sessions: &[SessionId]) {
    for session in sessions {
        if !state.sessions.caches(*session) {
            state.end_tenure(*session);
        }
    }
}

impl Delegations {
    pub fn has_any(&self) -> bool {
        !self.records.is_empty()
    }

    /// The number of the session's tenure, or 0.
    pub fn tenure(&self, session: SessionId) -> u64 {
        self.tenure_record(session).index
    }

    /// All delegated directories and spares, with their holders.
    pub fn all(&self) -> impl Iterator<Item = (InodeId, SessionId)> + '_ {
        self.records.iter().map(|(directory, delegation)| (*directory, delegation.session))
    }

    pub fn of_session(&self, session: SessionId) -> impl Iterator<Item = InodeId> + '_ {
        let all = self.delegated_to.iter_from(&(session, InodeId::default()));
        all.map_while(move |((holder, directory), ())| (*holder == session).then_some(*directory))
    }

    pub fn holder(&self, directory: InodeId) -> Option<SessionId> {
        self.records.get(&directory).map(|delegation| delegation.session)
    }

    pub fn budget_of(&self, session: SessionId) -> Budget {
        self.tenure_record(session).budget
    }

    pub fn limits_of(&self, session: SessionId) -> BatchLimits {
        self.tenure_record(session).limits
    }

    /// The sum of the budgets of all tenures.
    pub fn budgets(&self) -> Budget {
        self.budget_sum
    }

    /// The delegated directory in which the holder may have created this file, although no batch has reported that.
    pub fn reserving_directory(&self, file: InodeId) -> Option<InodeId> {
        let (_, directory) = self.reserved_ids.first_from(&file)?;
        let ranges = &self.records.get(directory)?.ids;
        ranges.iter().any(|range| range.after(file).is_some()).then_some(*directory)
    }

    /// Replaces the record of a delegation that exists.
    fn set(&mut self, directory: InodeId, delegation: Delegation) {
        let before = self.records.insert(directory, delegation.clone()).unwrap_or_default();
        if !before.last_ids().eq(delegation.last_ids()) {
            self.remove_reserved_ids(&before);
            self.add_reserved_ids(directory, &delegation);
        }
    }

    fn add_reserved_ids(&mut self, directory: InodeId, delegation: &Delegation) {
        for last in delegation.last_ids() {
            self.reserved_ids.insert(last, directory);
        }
    }

    fn remove_reserved_ids(&mut self, delegation: &Delegation) {
        for last in delegation.last_ids() {
            self.reserved_ids.remove(&last);
        }
    }

    /// The default stands for no tenure.
    fn tenure_record(&self, session: SessionId) -> Tenure {
        self.tenures.get(&session).copied().unwrap_or_default()
    }

    fn set_budget(&mut self, session: SessionId, budget: Budget) {
        let before = self.budget_of(session);
        if before != budget && self.tenures.change(&session, |tenure| tenure.budget = budget).is_some() {
            self.count_budget(before, budget);
        }
    }

    fn count_budget(&mut self, before: Budget, after: Budget) {
        let sum = self.budgets().checked_sub(before).unwrap_or_default();
        let metadata_bytes = sum.metadata_bytes.saturating_add(after.metadata_bytes);
        let inline_bytes = sum.inline_bytes.saturating_add(after.inline_bytes);
        self.budget_sum = Budget { metadata_bytes, inline_bytes };
    }

    fn add(&mut self, directory: InodeId, session: SessionId) {
        let before = self.records.insert(directory, Delegation { session, ..Delegation::default() });
        assert!(before.is_none(), "{directory:?} was delegated twice");
        let listed = self.delegated_to.insert((session, directory), ());
        assert!(listed.is_none(), "{directory:?} is still listed for {session:?}");
        let tenure = self.tenures.change(&session, |tenure| tenure.count += 1);
        assert!(tenure.is_some(), "a delegation belongs to a tenure");
    }

    pub(crate) fn rebuild_indexes(&mut self) {
        self.delegated_to = Default::default();
        self.reserved_ids = Default::default();
        self.budget_sum = Default::default();
        self.ended_directories = Default::default();
        for (key, ended) in self.ended_tenures.clone().iter() {
            self.add_ended_directories(*key, ended);
        }
        for (directory, delegation) in self.records.clone().iter() {
            self.delegated_to.insert((delegation.session, *directory), ());
            self.add_reserved_ids(*directory, delegation);
        }
        for (_, tenure) in self.tenures.clone().iter() {
            self.count_budget(Budget::default(), tenure.budget);
        }
    }
}

impl State {
    /// The directory whose delegation would cover the inode. `None` for a file that has no name, or is not in this group.
    pub fn covering_directory(&self, inode: InodeId) -> Option<InodeId> {
        match inode.kind() {
            IdKind::Directory => Some(self.alias_of(inode).unwrap_or(inode)),
            IdKind::File => self.namespace.inodes().get(&inode)?.named_in(),
        }
    }

    /// The changes of the last log entry, if that was a batch and no retry.
    pub fn last_batch(&self) -> &[AppliedChange] {
        self.current.batch.as_deref().unwrap_or_default()
    }

    fn end_delegation(&mut self, directory: InodeId) {
        let Some(delegation) = self.delegations.records.remove(&directory) else { return };
        self.delegations.remove_reserved_ids(&delegation);
        let Delegation { session, credit, .. } = delegation;
        self.delegations.delegated_to.remove(&(session, directory));
        self.delegations.tenures.change(&session, |tenure| tenure.count = tenure.count.saturating_sub(1));
        self.quotas.return_credit(hierarchy!(self), directory, &credit);
    }

    pub(crate) fn end_tenure(&mut self, session: SessionId) {
        self.remember_tenure(session);
        let Some(tenure) = self.delegations.tenures.remove(&session) else { return };
        self.delegations.count_budget(tenure.budget, Budget::default());
        for directory in Vec::from_iter(self.delegations.of_session(session)) {
            self.end_delegation(directory);
        }
    }
}
