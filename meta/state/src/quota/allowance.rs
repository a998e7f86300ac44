//! Allowances keep several groups within a quota.
//!
//! A group adds to a border only what it has reserved there. The reservation counts in the totals like an invisible
//! file, so it follows renames and slot moves. To grant it, the directory's group pays from its own allowance.
//!
//! Spending turns reserved into used, and what is freed never refills an allowance. So no difference that crosses a
//! border raises the sum of both. Each directory's sum is therefore an upper bound on its use, in whichever order and
//! however late the differences arrive.
//!
//! A rename pays at its target like any growth. Within a full quota, it uses an allowance that may exceed the limit,
//! and that nothing else may spend.

use super::amount::Resources;
use super::ceiling::Ceiling;
use super::totals::with_ancestors;
use crate::{Amount, Hierarchy, Quotas, State, fields, hierarchy};
use mooseng_core::id::InodeId;
use mooseng_core::time::WallTime;
use mooseng_core::{limit, plant, probe};
use mooseng_meta_store::keyed_records;
use std::collections::BTreeSet;

/// Max claims in a shortage. The change finds the others at its next attempt.
pub(super) const CLAIMS_MAX: usize = 256;
/// An allowance below a quota ends after this many rounds.
const ROUNDS_MAX: u8 = 4;
/// With more allowances than this, those below no quota end in the same way.
const KEPT_MAX: usize = 1_024;
/// What a grant adds to its claim if nothing limits it.
const SPARE_MAX: Resources = Resources { bytes: 1 << 50, inodes: 1 << 30, shares: 1 << 30 };

/// What an allowance may pay for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Purpose {
    pub(super) directory: InodeId,
    /// Only renames within this quota. Neither it nor those above it have limited the allowance.
    within: Option<InodeId>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Allowance {
    /// Without the share that the allowance keeps.
    left: Resources,
    /// No rename changes which quotas these are, because of that share.
    ceiling: Ceiling,
    /// All quotas up to this quota version have limited it.
    version: u64,
    rounds: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Claim {
    pub(super) purpose: Purpose,
    wanted: Resources,
}

/// Why a change or a grant must wait.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Shortage {
    /// Allowances reserve what the quota of this directory leaves.
    Reserved(InodeId),
    Claims(Vec<Claim>),
    /// The allowances below this directory must end before it enters or leaves a quota.
    Below(InodeId),
}

/// Keeps busy groups from starving a change that waits for the end of their allowances.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Restrictions {
    /// Below these quotas, claims get little more than they need.
    pub scarce: BTreeSet<InodeId>,
    /// Below these directories, they get nothing.
    pub moving: BTreeSet<InodeId>,
}

/// What a change or a grant adds to the upper bounds.
pub(super) struct Demand {
    pub(super) places: Vec<(InodeId, Resources)>,
    /// The quotas over both parents of a rename. They gain only `net`.
    pub(super) common: BTreeSet<InodeId>,
    pub(super) net: Resources,
    /// It is for a rename that adds nothing to the root directory's total.
    pub(super) only_moves: bool,
}

fields!(closed struct Purpose { directory, within });
fields!(struct Allowance { left, ceiling, version, rounds });
fields!(struct Claim { purpose, wanted });
fields!(struct Restrictions { scarce, moving });
keyed_records! { 170 => Allowance: Purpose, }

impl Allowance {
    pub(super) fn reservation(&self) -> Amount {
        Amount::reservation(self.left + Resources::SHARE)
    }
}

impl Claim {
    pub(super) fn for_growth(directory: InodeId, wanted: Resources) -> Self {
        Self { purpose: Purpose { directory, within: None }, wanted }
    }

    /// All quotas but the root's limit this allowance. So it serves a rename whichever quotas its parents share.
    pub(super) fn within_root(directory: InodeId, wanted: Resources) -> Self {
        Self { purpose: Purpose { directory, within: Some(InodeId::ROOT) }, wanted }
    }

    pub fn directory(&self) -> InodeId {
        self.purpose.directory
    }
}

impl Quotas {
    fn allowances_at(&self, directory: InodeId) -> impl Iterator<Item = (&Purpose, &Allowance)> {
        let all = self.allowances.iter_from(&Purpose { directory, within: None });
        all.take_while(move |(purpose, _)| purpose.directory == directory)
    }

    pub(super) fn reported_ceiling(&self, border: InodeId) -> Option<&Ceiling> {
        self.allowances_at(border).next().map(|(_, allowance)| &allowance.ceiling)
    }

    /// What the allowance for growth has left, if all known quotas have limited it.
    pub(super) fn current_allowance(&self, border: InodeId) -> Option<Resources> {
        let allowance = self.allowances.get(&Purpose { directory: border, within: None })?;
        (allowance.version >= self.version()).then_some(allowance.left)
    }

    pub(super) fn is_below_remote_quota(&self, border: InodeId) -> bool {
        self.reported_ceiling(border).is_some_and(|ceiling| !ceiling.is_empty())
    }

    pub(super) fn update_ceiling(&mut self, border: InodeId, ceiling: &Ceiling) {
        for purpose in Vec::from_iter(self.allowances_at(border).map(|(purpose, _)| *purpose)) {
            self.allowances.change(&purpose, |allowance| allowance.ceiling.clone_from(ceiling));
        }
    }

    /// Does this group have what the claim asks for, or no longer need it?
    pub(crate) fn is_satisfied(&self, hierarchy: Hierarchy<'_>, claim: &Claim) -> bool {
        let allowance = self.allowances.get(&claim.purpose);
        allowance.is_some_and(|allowance| allowance.left.covers(claim.wanted))
            || !hierarchy.is_border(claim.directory())
    }

    /// What a demand takes from each allowance.
    pub(super) fn price(
        &self,
        hierarchy: Hierarchy<'_>,
        demand: &Demand,
        time: WallTime,
    ) -> Result<Vec<Claim>, Shortage> {
        let mut price = Vec::new();
        for &(directory, gain) in &demand.places {
            let quotas = self.quotas_at(hierarchy, directory, time).unwrap_or_default();
            let within =
                quotas.iter().map(|quota| quota.directory).find(|quota| demand.common.contains(quota));
            let growth = if within.is_some() { gain.at_most(demand.net) } else { gain };
            if hierarchy.is_border(directory) {
                let moved = plant!("rename-needs-no-allowance", gain - growth, Resources::default());
                price.push(Claim::for_growth(directory, growth));
                price.push(Claim { purpose: Purpose { directory, within }, wanted: moved });
                continue;
            }
            let reserved = self.use_of(hierarchy, directory).reserved;
            if reserved.grows() && quotas.iter().any(|quota| quota.plus(reserved).forbids(growth)) {
                return Err(Shortage::Reserved(directory));
            }
        }
        price.retain(|claim| claim.wanted.grows());
        if demand.only_moves {
            // Without net growth, each border has one claim. So no allowance pays twice.
            price.iter_mut().for_each(|claim| *claim = self.payer_of_move(hierarchy, *claim));
        }
        let missing = Vec::from_iter(
            price.iter().copied().filter(|claim| !self.is_satisfied(hierarchy, claim)).take(CLAIMS_MAX),
        );
        if missing.is_empty() { Ok(price) } else { Err(Shortage::Claims(missing)) }
    }

    /// A rename may use any allowance that all the quotas which it enters have limited.
    fn payer_of_move(&self, hierarchy: Hierarchy<'_>, claim: Claim) -> Claim {
        let Claim { purpose: Purpose { directory, .. }, wanted } = claim;
        let payers = [claim, Claim::within_root(directory, wanted), Claim::for_growth(directory, wanted)];
        payers.into_iter().find(|payer| self.is_satisfied(hierarchy, payer)).unwrap_or(claim)
    }

    pub(super) fn pay(&mut self, hierarchy: Hierarchy<'_>, price: &[Claim]) {
        for &Claim { purpose, wanted } in price {
            self.allowances.change(&purpose, |allowance| allowance.left = allowance.left - wanted);
            self.add_difference(hierarchy, purpose.directory, -Amount::reservation(wanted));
        }
    }

    /// Grants a claim. If it cannot, it tries to grant an empty allowance, which brings the ceiling.
    pub(super) fn grant_allowance(
        &mut self,
        hierarchy: Hierarchy<'_>,
        claim: Claim,
        restrictions: &Restrictions,
        time: WallTime,
        shortages: &mut Vec<Shortage>,
    ) -> Option<Allowance> {
        let Claim { purpose, wanted } = claim;
        if !restrictions.moving.is_empty() {
            let above =
                with_ancestors(&[(purpose.directory, Amount::default())], |at| self.parent_of(hierarchy, at));
            if above.iter().any(|(at, _)| restrictions.moving.contains(at)) {
                return None;
            }
        }
        // With anything spare, the empty allowance could be in the way of this group's own claim.
        let empty = (Resources::default(), Resources { shares: SPARE_MAX.shares, ..Resources::default() });
        [(wanted.positive(), SPARE_MAX), empty].into_iter().find_map(|(wanted, spare)| {
            let granted =
                self.grant_in_full(hierarchy, Claim { purpose, wanted }, spare, &restrictions.scarce, time);
            granted.map_err(|shortage| shortages.extend(shortage)).ok()
        })
    }

    /// An error without a shortage means that real use is in the way.
    fn grant_in_full(
        &mut self,
        hierarchy: Hierarchy<'_>,
        Claim { purpose: Purpose { directory, within }, wanted }: Claim,
        mut spare: Resources,
        scarce: &BTreeSet<InodeId>,
        time: WallTime,
    ) -> Result<Allowance, Option<Shortage>> {
        let needed = wanted + Resources::SHARE;
        let places = self.places_over(hierarchy, directory);
        let ceiling = self.ceiling(hierarchy, directory, time).map_err(|border| {
            // A quota of this group may be the one that the rename stays within. The groups above do not know it.
            let claim = if within.is_some() && places != [border] {
                Claim::within_root(border, needed)
            } else {
                Claim { purpose: Purpose { directory: border, within }, wanted: needed }
            };
            Shortage::Claims(vec![claim])
        })?;
        let (inner, common) =
            ceiling.split_at(ceiling.iter().take_while(|quota| Some(quota.directory) != within).count());
        if inner.iter().any(|quota| quota.forbids(wanted)) {
            return Err(None);
        }
        let demand = Demand {
            places: places.iter().map(|place| (*place, needed)).collect(),
            common: common.iter().map(|quota| quota.directory).collect(),
            net: Resources::default(),
            only_moves: within.is_some(),
        };
        let price = self.price(hierarchy, &demand, time)?;
        for &place in places.iter().filter(|place| !hierarchy.is_border(**place)) {
            spare = spare.at_most(self.spare_below(hierarchy, place, wanted, time));
            if scarce.contains(&place) {
                // Small changes may overtake the one that has claimed this.
                spare = spare.at_most(Resources { shares: spare.shares, ..wanted.half() });
            }
        }
        let mut version = self.version();
        if let Some(&Claim { purpose, .. }) = price.first()
            && let Some(own) = self.allowances.get(&purpose)
        {
            version = own.version;
            spare = spare.at_most((own.left - needed).half());
            self.pay(hierarchy, &[Claim { purpose, wanted: needed + spare }]);
        }
        let allowance = Allowance { left: wanted + spare, ceiling, version, rounds: 0 };
        self.add_difference(hierarchy, directory, allowance.reservation());
        Ok(allowance)
    }

    /// A sixteenth of what a quota leaves free. Further grants get less, so that all of them leave half of it.
    fn spare_below(
        &self,
        hierarchy: Hierarchy<'_>,
        quota: InodeId,
        wanted: Resources,
        time: WallTime,
    ) -> Resources {
        let reserved = self.use_of(hierarchy, quota).reserved.positive();
        let own = self.quotas_at(hierarchy, quota, time).into_iter().flatten().next();
        let [bytes, inodes] =
            own.map(|own| own.plus(wanted + reserved + reserved).free()).unwrap_or_default();
        let spare = Resources {
            bytes: bytes.map_or(SPARE_MAX.bytes, |free| free / 16),
            inodes: inodes.map_or(SPARE_MAX.inodes, |free| (free / 16) as i64),
            ..SPARE_MAX
        };
        spare.positive()
    }

    pub(super) fn add_allowance(
        &mut self,
        hierarchy: Hierarchy<'_>,
        purpose: Purpose,
        allowance: &Allowance,
    ) {
        self.end_allowance(hierarchy, purpose);
        self.update_ceiling(purpose.directory, &allowance.ceiling);
        self.allowances.insert(purpose, allowance.clone());
    }

    /// Returns what an allowance has left.
    pub(super) fn end_allowance(&mut self, hierarchy: Hierarchy<'_>, purpose: Purpose) {
        if let Some(allowance) = self.allowances.remove(&purpose) {
            probe!("an allowance is returned");
            self.add_difference(hierarchy, purpose.directory, -allowance.reservation());
            self.place_use.remove(&purpose.directory);
        }
    }
}

impl State {
    /// Like [`Self::is_satisfied`], but a smaller allowance counts, too. Its ceiling may refuse the change.
    pub fn is_answered(&self, claim: &Claim) -> bool {
        self.quotas.is_satisfied(hierarchy!(self), &Claim { wanted: Resources::default(), ..*claim })
    }

    /// The allowances that do not last, each with whether the next round ends it.
    pub(super) fn ending_allowances(&self) -> Vec<(Purpose, bool)> {
        if self.quotas.allowances.is_empty() {
            return Vec::new();
        }
        let keeps_none =
            self.quotas.allowances.len() > limit!(KEPT_MAX, 1) || self.owned_slots().next().is_none();
        // The change that waits for a grant may need the others, too.
        let rounds_max = ROUNDS_MAX + u8::from(self.quotas.awaits_grants());
        let ending = self.quotas.allowances.iter().filter_map(|(purpose, allowance)| {
            let is_over = allowance.rounds >= rounds_max
                || allowance.version < self.quotas.version()
                || self.layout.owns(purpose.directory);
            (is_over || keeps_none || !allowance.ceiling.is_empty()).then_some((*purpose, is_over))
        });
        ending.collect()
    }

    /// Ends the allowances that are due. Returns the directories whose ceilings are to be renewed.
    pub(super) fn age_allowances(&mut self) -> Vec<InodeId> {
        let mut renewed = Vec::new();
        for (purpose, is_over) in self.ending_allowances() {
            if is_over {
                self.quotas.end_allowance(hierarchy!(self), purpose);
            } else {
                let aged = self.quotas.allowances.change(&purpose, |allowance| allowance.rounds += 1);
                // A renewal would take the batch that a claim needs.
                let is_extended = aged.is_some_and(|allowance| allowance.rounds > ROUNDS_MAX);
                if !is_extended && self.quotas.is_below_remote_quota(purpose.directory) {
                    renewed.push(purpose.directory);
                }
            }
        }
        renewed
    }
}
