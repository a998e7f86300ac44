//! Audits check invariants inside the nodes, where a defect shows long before a client can notice it.
//!
//! An audit does not end the run. Its finding counts only if no oracle has one, because the harm to a client says more.

mod caches;
pub mod journals;
mod members;

use caches::CacheAudit;
use journals::JournalAudit;
use members::MemberAudit;
use mooseng_core::id::{GroupId, PartId};
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::Instant;
use mooseng_meta_raft::Members;
use mooseng_meta_state::{State, loan_defects};
use mooseng_sim_machine::lock;
use mooseng_sim_oracle::{Promise, Violation};
use mooseng_sim_plan::NodeName;
use mooseng_storage::JournalChange;

/// An audit's name, and the guarantee that it protects.
#[derive(Clone, Copy)]
pub(super) struct Audit(pub(super) &'static str, pub(super) Promise);

pub(super) const STALE_CACHE: Audit = Audit("stale-cache", Promise(5));
pub(super) const DAMAGE_MARKS: Audit = Audit("damage-marks", Promise(9));
pub(super) const FSCK: Audit = Audit("fsck", Promise(9));
pub(super) const EARLY_STATE: Audit = Audit("early-state", Promise(8));
pub(super) const MOVES_END: Audit = Audit("moves-end", Promise(9));
pub(super) const LAYOUT: Audit = Audit("layout", Promise(9));
pub(super) const BORDERS: Audit = Audit("borders", Promise(9));
const LOANS: Audit = Audit("loans", Promise(8));
const REPLAY: Audit = Audit("replay", Promise(2));
const SAME_MEMBERS: Audit = Audit("same-members", Promise(2));

#[derive(Default)]
pub(super) struct Audits {
    caches: Mutex<CacheAudit>,
    journals: Mutex<JournalAudit>,
    members: Mutex<MemberAudit>,
    /// A part that the latest round of repair took for damaged, and the time of that round.
    damaged: Mutex<Option<(Instant, PartId)>>,
    first: Mutex<Option<Violation>>,
}

impl Audits {
    /// Keeps the first finding of the run.
    pub(super) fn report(&self, Audit(oracle, promise): Audit, at: Instant, result: Result<(), String>) {
        if let Err(what) = result {
            lock(&self.first).get_or_insert(Violation {
                oracle,
                promise,
                at,
                what,
                operation: None,
                expected: None,
            });
        }
    }

    pub(super) fn finding(&self) -> Option<Violation> {
        lock(&self.first).clone()
    }

    pub(super) fn caches(&self) -> MutexGuard<'_, CacheAudit> {
        lock(&self.caches)
    }

    pub(super) fn has_records(&self, node: NodeName, group: GroupId) -> bool {
        lock(&self.journals).has_records(node, group)
    }

    pub(super) fn on_journal(&self, at: Instant, node: NodeName, change: JournalChange<'_>) {
        let compared = lock(&self.members).on_journal(node, change);
        self.report(SAME_MEMBERS, at, compared);
        let replayed = lock(&self.journals).on_change(node, change);
        self.report(REPLAY, at, replayed);
    }

    /// Records the members that a replica has after the entry at an index.
    pub(super) fn on_members(&self, at: Instant, node: NodeName, entry: (GroupId, u64), members: &Members) {
        let compared = lock(&self.members).compare(node, entry, members);
        self.report(SAME_MEMBERS, at, compared);
    }

    /// Compares borrowers and lenders in the newest state of each group.
    pub(super) fn on_states(&self, at: Instant, states: &[&State]) {
        loan_defects(states).into_iter().for_each(|defect| self.report(LOANS, at, Err(defect.text)));
    }

    pub(super) fn on_repair(&self, at: Instant, damaged: Option<PartId>) {
        *lock(&self.damaged) = damaged.map(|part| (at, part));
    }

    pub(super) fn damaged(&self) -> Option<(Instant, PartId)> {
        *lock(&self.damaged)
    }
}
