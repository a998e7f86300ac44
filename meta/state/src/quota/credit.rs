//! Credit: growth of a delegated directory that no quota will refuse.
//!
//! It is reserved in the totals like an allowance, with one share. Spending turns reserved into used, so a local change
//! never raises the sum of both. A cluster that has never had a quota reserves nothing.

use super::amount::{Resources, saturated};
use super::{Claim, Restrictions};
use crate::{Amount, Hierarchy, Quotas, State, fields, hierarchy};
use mooseng_core::delegation::{CREDIT_MAX, Credit};
use mooseng_core::id::InodeId;
use mooseng_core::plant;
use mooseng_core::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};

/// A directory below more quotas gets no credit. This bounds its record.
const QUOTAS_MAX: usize = 64;
/// Below a quota, credit doubles with each of the first refills. Most directories stay small, and should reserve little.
const DOUBLINGS: u8 = 4;
/// Without any quota, credit costs nothing. This suffices for twice the data that a mount queues.
const UNRESERVED_MAX: Credit = Credit { bytes: 64 << 20, ..CREDIT_MAX };

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct DirectoryCredit {
    left: Credit,
    reservation: Option<Reservation>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Reservation {
    /// All quotas up to this quota version have limited it.
    version: u64,
    /// No rename changes which quotas these are, because of its share.
    quotas: BTreeSet<InodeId>,
    refills: u8,
}

fields!(struct DirectoryCredit { left, reservation });
fields!(struct Reservation { version, quotas, refills });

fn resources(credit: Credit) -> Resources {
    Resources { bytes: credit.bytes.into(), inodes: credit.inodes.cast_signed(), shares: 0 }
}

pub(super) fn counts_credits() -> bool {
    plant!("quota-ignores-credits", true, false)
}

impl DirectoryCredit {
    pub(crate) fn left(&self) -> Credit {
        self.left
    }

    pub(crate) fn is_unreserved(&self) -> bool {
        self.reservation.is_none() && self.left != Credit::default()
    }

    pub(crate) fn is_below(&self, quotas: &BTreeSet<InodeId>) -> bool {
        self.reservation.as_ref().is_some_and(|reservation| !reservation.quotas.is_disjoint(quotas))
    }

    /// What it counts in the totals of its directory.
    pub(super) fn reserved(&self) -> Amount {
        if self.reservation.is_none() {
            return Amount::default();
        }
        Amount::reservation(resources(self.left) + Resources::SHARE)
    }

    /// What a refill up to `goal` would add. `None` while at least half of it is left.
    fn missing(&self, goal: Credit) -> Option<Resources> {
        let left = resources(self.left);
        (!left.covers(resources(goal).half())).then(|| (resources(goal) - left).positive())
    }
}

impl Quotas {
    fn reserves_credit(&self) -> bool {
        self.has_any() && counts_credits()
    }

    /// Below a border, it pays from the group's allowance. It never claims one: the next synchronous change does.
    fn obtain_credit(
        &mut self,
        hierarchy: Hierarchy<'_>,
        directory: InodeId,
        credit: &DirectoryCredit,
        restrictions: &Restrictions,
        time: WallTime,
    ) -> Option<DirectoryCredit> {
        let quotas = BTreeSet::from_iter(
            self.ceiling(hierarchy, directory, time).ok()?.iter().map(|quota| quota.directory),
        );
        if quotas.len() > QUOTAS_MAX
            || !quotas.is_disjoint(&restrictions.scarce)
            || self.may_be_below(hierarchy, directory, &restrictions.moving, &mut BTreeMap::new())
        {
            return None;
        }
        let refills =
            credit.reservation.as_ref().map_or(0, |reservation| reservation.refills.saturating_add(1));
        let shift = if quotas.is_empty() { 0 } else { DOUBLINGS.saturating_sub(refills) };
        let goal = Credit { bytes: CREDIT_MAX.bytes >> shift, inodes: CREDIT_MAX.inodes >> shift };
        let places = self.places_over(hierarchy, directory);
        let mut added = credit.missing(goal)?;
        for place in &places {
            added = self.within_quotas(hierarchy, *place, added, time)?;
        }
        let border = places.last().copied().filter(|place| hierarchy.is_border(*place));
        if let Some(border) = border {
            let left = self.current_allowance(border).filter(|left| left.covers(Resources::SHARE))?;
            added = added.at_most(left.half());
        }
        if !added.grows() {
            return None;
        }
        if let Some(border) = border {
            let share = if credit.reservation.is_none() { Resources::SHARE } else { Resources::default() };
            self.pay(hierarchy, &[Claim::for_growth(border, added + share)]);
        }
        let [bytes, inodes] = (resources(credit.left) + added).limited().map(saturated);
        let reservation = Reservation { version: self.version(), quotas, refills };
        Some(DirectoryCredit { left: Credit { bytes, inodes }, reservation: Some(reservation) })
    }

    /// At most a sixteenth of what the quotas of a place leave free, below soft limits too. Further grants get less, so
    /// that all of them leave half of it.
    fn within_quotas(
        &self,
        hierarchy: Hierarchy<'_>,
        place: InodeId,
        mut wanted: Resources,
        time: WallTime,
    ) -> Option<Resources> {
        let reserved = if hierarchy.is_border(place) {
            Resources::default()
        } else {
            self.use_of(hierarchy, place).reserved.positive()
        };
        for quota in self.quotas_at(hierarchy, place, time)? {
            let [bytes, inodes] = quota.plus(reserved + reserved).free_without_grace();
            wanted = wanted.at_most(resources(Credit { bytes: bytes / 16, inodes: inodes / 16 }));
        }
        Some(wanted)
    }

    pub(crate) fn lower_credit(
        &mut self,
        hierarchy: Hierarchy<'_>,
        directory: InodeId,
        credit: &mut DirectoryCredit,
        left: Credit,
    ) {
        let before = credit.reserved();
        credit.left = left;
        if credit.reserved() != before {
            self.add_difference(hierarchy, directory, credit.reserved() + -before);
        }
    }

    pub(crate) fn return_credit(
        &mut self,
        hierarchy: Hierarchy<'_>,
        directory: InodeId,
        credit: &DirectoryCredit,
    ) {
        if credit.reservation.is_some() {
            self.add_difference(hierarchy, directory, -credit.reserved());
        }
    }

    /// May there be a quota that has not limited this credit?
    pub(crate) fn is_credit_outdated(&self, credit: &DirectoryCredit) -> bool {
        match &credit.reservation {
            Some(reservation) => reservation.version < self.version(),
            None => credit.is_unreserved() && self.reserves_credit(),
        }
    }

    /// Any directory outside volumes may be above a border. `known` has the results of earlier climbs.
    fn may_be_below(
        &self,
        hierarchy: Hierarchy<'_>,
        directory: InodeId,
        tops: &BTreeSet<InodeId>,
        known: &mut BTreeMap<InodeId, bool>,
    ) -> bool {
        if tops.iter().all(|top| top.volume() != directory.volume()) {
            return false;
        }
        let mut path = Vec::new();
        let mut next = Some(directory);
        let is_below = loop {
            let Some(at) = next else { break false };
            if tops.contains(&at) || hierarchy.is_border(at) {
                break true;
            }
            if let Some(is_below) = known.get(&at) {
                break *is_below;
            }
            // This also ends a cycle.
            known.insert(at, false);
            path.push(at);
            next = self.parent_of(hierarchy, at);
        };
        known.extend(path.into_iter().map(|at| (at, is_below)));
        is_below
    }
}

impl State {
    pub(crate) fn refill_credit(
        &mut self,
        directory: InodeId,
        credit: &mut DirectoryCredit,
        restrictions: &Restrictions,
        time: WallTime,
    ) {
        let goal = if self.quotas.reserves_credit() { CREDIT_MAX } else { UNRESERVED_MAX };
        if credit.missing(goal).is_none() || self.quotas.is_credit_outdated(credit) {
            return;
        }
        if !self.quotas.reserves_credit() {
            credit.left = goal;
        } else if self.delegations.is_spare(directory) {
            // Its quotas are not known yet. The batch that makes the directory brings its credit.
        } else if let Some(refilled) =
            self.quotas.obtain_credit(hierarchy!(self), directory, credit, restrictions, time)
        {
            self.quotas.add_difference(hierarchy!(self), directory, refilled.reserved() + -credit.reserved());
            *credit = refilled;
        }
    }

    /// The directories with reserved credit that are, or may be, at or below one of `tops`.
    pub(crate) fn reservations_below(&self, tops: &BTreeSet<InodeId>) -> Vec<InodeId> {
        let mut known = BTreeMap::new();
        let reserved =
            self.delegations.records().iter().filter(|(_, held)| held.credit.reservation.is_some());
        let directories = reserved.map(|(at, _)| *at);
        directories.filter(|at| self.quotas.may_be_below(hierarchy!(self), *at, tops, &mut known)).collect()
    }
}
