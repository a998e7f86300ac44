//! What a group's leader reports of its owners to the leader of the root group.

use super::OwnerCap;
use crate::{State, fields};
use mooseng_core::id::Slot;
use mooseng_core::owner::{Owner, OwnerUse};
use std::collections::BTreeMap;

/// An owner with a quota, in one group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CapRow {
    pub cap: OwnerCap,
    pub own: OwnerUse,
}

/// Unique among the reports of a group. No report has the default.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReportId {
    term: u64,
    number: u64,
}

/// The changes since the report that the receiver has named.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CapReport {
    pub id: ReportId,
    /// The sender does not remember that report, and begins anew.
    pub is_first: bool,
    /// Further changes did not fit.
    pub has_more: bool,
    pub slots: Option<Vec<Slot>>,
    pub rows: Vec<(Owner, Option<CapRow>)>,
}

/// What a leader has reported so far.
#[derive(Default)]
pub struct CapReporter {
    last: ReportId,
    /// All is reported up to this log index.
    complete_at: Option<u64>,
    slots: Vec<Slot>,
    rows: BTreeMap<Owner, CapRow>,
}

/// Consecutive owners that have inodes or a cap in one group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OwnerPage {
    pub slots: Vec<Slot>,
    pub owners: Vec<(Owner, OwnerUse)>,
}

fields!(struct CapRow { cap, own });
fields!(closed struct ReportId { term, number });
fields!(struct CapReport { id, is_first, has_more, slots, rows });
fields!(struct OwnerPage { slots, owners });

impl CapReporter {
    /// `known` is the last report that has arrived.
    pub fn report(&mut self, state: &State, term: u64, known: ReportId, rows_max: usize) -> CapReport {
        let id = ReportId { term, number: self.last.number + 1 };
        let is_first = known != self.last || known.term != term;
        if is_first {
            *self = Self::default();
        }
        self.last = id;
        let mut report = CapReport { id, is_first, ..CapReport::default() };
        if self.complete_at == Some(state.applied()) {
            return report;
        }
        let slots = state.counted_slots();
        if slots != self.slots {
            self.slots.clone_from(&slots);
            report.slots = Some(slots);
        }
        let uncapped = self.rows.keys().filter(|owner| state.owner_quotas.cap(**owner).is_none());
        let removed = uncapped.map(|owner| (*owner, None));
        let row = |owner, cap| CapRow { cap, own: state.namespace.owner_use(owner) };
        let current = state.owner_quotas.caps().map(|(owner, cap)| (owner, Some(row(owner, cap))));
        let changed = current.filter(|(owner, row)| self.rows.get(owner) != row.as_ref());
        report.rows = removed.chain(changed).take(rows_max + 1).collect();
        report.has_more = report.rows.len() > rows_max;
        report.rows.truncate(rows_max);
        report.apply_to(&mut self.rows);
        self.complete_at = (!report.has_more).then_some(state.applied());
        report
    }
}

impl CapReport {
    pub fn apply_to(&self, rows: &mut BTreeMap<Owner, CapRow>) {
        for (owner, row) in &self.rows {
            match row {
                Some(row) => rows.insert(*owner, *row),
                None => rows.remove(owner),
            };
        }
    }
}

impl State {
    pub fn owner_page(&self, first: Owner, count: usize) -> OwnerPage {
        let limited = self.owner_quotas.owner_caps.iter_from(&first).take(count);
        let mut owners =
            BTreeMap::from_iter(limited.map(|(owner, _)| (*owner, self.namespace.owner_use(*owner))));
        owners.extend(self.namespace.inodes().owner_sums.totals_from(first).take(count));
        OwnerPage { slots: self.counted_slots(), owners: owners.into_iter().take(count).collect() }
    }

    fn counted_slots(&self) -> Vec<Slot> {
        self.owned_slots().filter(|slot| slot.volume().is_none()).collect()
    }
}
