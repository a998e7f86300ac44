//! Checks that a change stays within all quotas, and pays for it from allowances. Call a check just before its change.
//!
//! Only real use refuses a change. What allowances reserve can only delay it, so the last byte of a quota can be used.

use super::allowance::{CLAIMS_MAX, Demand};
use super::amount::Resources;
use super::credit::counts_credits;
use super::names::of_rename;
use super::usage::Gain;
use crate::command::Plan;
use crate::{Amount, Claim, Inode, Item, Payer, Result, Shortage, State, hierarchy};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::rules::links::NameChange;
use mooseng_core::namespace::{Op, Refusal};
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};
use std::collections::{BTreeMap, BTreeSet};

/// A rename between directories whose nearest places differ.
pub(super) struct Crossing {
    parents: [InodeId; 2],
    /// A moved directory with allowances below it.
    shared_out: Option<InodeId>,
}

impl State {
    /// Checks the growth of a file to `size`, under all its names or as an orphan.
    pub(crate) fn check_size(&mut self, file: InodeId, size: u64, time: WallTime) -> Result<()> {
        if !self.quotas.has_any() && self.quotas.orphan_limits.is_empty() {
            return Ok(());
        }
        let Some(growth @ 1..) =
            self.namespace.inodes().get(&file).and_then(|record| size.checked_sub(record.size()))
        else {
            return Ok(());
        };
        self.check_orphan_size(file, size)?;
        self.check_growth(file, growth, time)
    }

    /// Checks that an inode may count `growth` more bytes.
    pub(crate) fn check_growth(&mut self, inode: InodeId, growth: u64, time: WallTime) -> Result<()> {
        if !self.quotas.has_any() {
            return Ok(());
        }
        let gains = match self.namespace.inodes().get(&inode).and_then(Inode::orphaned_in) {
            Some(directory) => vec![(
                self.quotas.nearest_place(hierarchy!(self), directory),
                Amount::orphan_growth(growth.into()),
            )],
            None => self.quotas.gains_of_growth(hierarchy!(self), inode, growth.into()),
        };
        self.check_gains(&gains, None, time)
    }

    /// Checks the net effect of one operation's names. `known_weight` covers new inodes and those of other groups.
    /// `orphan` is what a directory gains because a file becomes an orphan, or stops being one.
    pub(crate) fn check_names(
        &mut self,
        changes: &[NameChange],
        orphan: Option<(InodeId, Amount)>,
        known_weight: impl Fn(InodeId) -> Option<Amount>,
        time: WallTime,
    ) -> Result<()> {
        if !self.quotas.has_any() || !changes.iter().any(|change| change.is_added) {
            return Ok(());
        }
        let directories = changes.iter().map(|change| change.directory);
        let directories = Vec::from_iter(directories.chain(orphan.map(|(directory, _)| directory)));
        let places = Vec::from_iter(
            directories.iter().map(|directory| self.quotas.nearest_place(hierarchy!(self), *directory)),
        );
        let other = places.iter().position(|place| *place != places[0]);
        let mut crossing =
            other.map(|other| Crossing { parents: [directories[0], directories[other]], shared_out: None });
        let mut gains = Vec::from_iter(orphan.map(|(_, gain)| (places[changes.len()], gain)));
        for (change @ &NameChange { inode, is_added, .. }, place) in changes.iter().zip(places) {
            let is_moved = changes.iter().any(|other| other.inode == inode && other.is_added != is_added);
            let weight = match (inode.kind(), known_weight(inode)) {
                (IdKind::File, weight) => {
                    weight.unwrap_or_else(|| self.quotas.weight(&self.namespace, inode))
                }
                // Any other directory is empty, or its contents cancel out. They are costly to sum.
                (IdKind::Directory, weight)
                    if is_moved && plant!("moved-tree-weighs-one-inode", crossing.is_some(), false) =>
                {
                    weight.unwrap_or_else(|| {
                        Amount::named(inode, self.quotas.amount_below(hierarchy!(self), inode))
                    })
                }
                (IdKind::Directory, Some(new)) if is_added && !is_moved => new,
                (IdKind::Directory, _) => Amount::named(inode, Amount::default()),
            };
            if let (Some(crossing), 1..) = (&mut crossing, weight.reserved.shares) {
                crossing.shared_out = Some(inode);
            }
            gains.push((place, change.gain(weight)));
        }
        self.check_gains(&gains, crossing, time)
    }

    /// The allowances that a transaction will lack, as far as its plan shows them yet.
    pub fn foreseen_claims(&self, op: &Op, plan: &Plan) -> Vec<Claim> {
        match op {
            _ if !self.quotas.has_any() => Vec::new(),
            // What a grant adds to an empty claim usually covers one name.
            Op::Link { parent, .. } | Op::Mkdir { parent, .. } => self.claims_for_limits(*parent),
            _ => self.claims_for_rename(op, plan).unwrap_or_default(),
        }
    }

    /// A guess would not do: the weight of a directory includes the allowances below it.
    fn claims_for_rename(&self, op: &Op, plan: &Plan) -> Option<Vec<Claim>> {
        let Op::Rename { source_parent, source_name, target_parent, target_name, mode, .. } = op else {
            return None;
        };
        self.namespace.directory(*target_parent).ok()?;
        let facts = plan.facts();
        let source = match facts.get(&Item::name(*source_parent, source_name)) {
            Some((_, fact)) => fact.entry.as_ref()?.record.inode(),
            None => self.find(*source_parent, source_name).ok()?.1,
        };
        let target = self.find(*target_parent, target_name).ok().map(|(_, inode)| inode);
        let mut weights = BTreeMap::new();
        for inode in target.into_iter().chain([source]).filter(|inode| !self.layout.owns(*inode)) {
            weights.insert(inode, facts.get(&Item::whole(inode))?.1.weight?);
        }
        let changes = of_rename([*source_parent, *target_parent], source, target, *mode);
        let mut copy = self.clone();
        copy.check_names(&changes, None, |inode| weights.get(&inode).copied(), self.time()).err()?;
        let Shortage::Claims(claims) = copy.current.shortage.take()? else { return None };
        Some(claims)
    }

    pub(super) fn check_gains(
        &mut self,
        gains: &[Gain],
        crossing: Option<Crossing>,
        time: WallTime,
    ) -> Result<()> {
        if self.current.payer == Payer::Credit && counts_credits() {
            return Ok(());
        }
        let places = self.quotas.with_outer_places(hierarchy!(self), gains);
        let grows = places.iter().any(|(_, gain)| gain.bound().grows() || gain.used().grows());
        if !grows && crossing.is_none() {
            return Ok(());
        }
        self.quotas.cache_use(hierarchy!(self), places.iter().map(|(place, _)| *place));
        let net = gains.iter().fold(Resources::default(), |sum, (_, gain)| sum + gain.bound()).positive();
        self.check_use(&places, net, time)?;
        let only_moves = crossing.is_some() && !net.grows();
        let mut common = BTreeSet::new();
        if let Some(Crossing { parents, shared_out }) = crossing {
            let [first, second] = parents.map(|parent| {
                let ceiling = self.quotas.ceiling(hierarchy!(self), parent, time).unwrap_or_default();
                BTreeSet::from_iter(ceiling.iter().map(|quota| quota.directory))
            });
            // Those allowances rely on the quotas above them.
            if let (Some(directory), true) = (shared_out, first != second) {
                plant!(
                    "directory-changes-quota-with-allowances",
                    self.wait_for(Shortage::Below(directory))?,
                    _ = directory
                );
            }
            common = &first & &second;
        }
        let places = places.into_iter().map(|(place, gain)| (place, gain.bound().positive())).collect();
        match self.quotas.price(hierarchy!(self), &Demand { places, common, net, only_moves }, time) {
            Ok(price) => self.quotas.pay(hierarchy!(self), &price),
            Err(shortage) => self.wait_for(shortage)?,
        }
        Ok(())
    }

    /// Compares each quota with its net gain, to which several places may contribute.
    fn check_use(&mut self, places: &[(InodeId, Amount)], net: Resources, time: WallTime) -> Result<()> {
        let mut unknown = Vec::new();
        let mut quotas = Vec::new();
        let mut sums: BTreeMap<InodeId, Resources> = BTreeMap::new();
        for &(place, gain) in places {
            let Some(ceiling) = self.quotas.quotas_at(hierarchy!(self), place, time) else {
                unknown.push((place, gain.bound().positive()));
                continue;
            };
            for quota in ceiling {
                let sum = sums.entry(quota.directory).or_default();
                *sum = *sum + gain.used();
                quotas.push(quota);
            }
        }
        if !unknown.is_empty() {
            // One claim brings both the ceiling and the allowance, unless a quota is nearly full.
            let claims = unknown.into_iter().take(CLAIMS_MAX).map(|(border, gain)| {
                if net.grows() {
                    Claim::for_growth(border, gain.at_most(net))
                } else {
                    Claim::within_root(border, gain)
                }
            });
            return self.wait_for(Shortage::Claims(claims.collect()));
        }
        quotas.truncate(plant!("outer-quota-ignored", usize::MAX, 1));
        if quotas.iter().any(|quota| quota.forbids(sums[&quota.directory])) {
            probe!("a quota refuses a change");
            return Err(Refusal::QuotaExceeded);
        }
        Ok(())
    }

    /// Ends a change that must be proposed again. [`State::shortage`] tells that from a refusal.
    pub(super) fn wait_for(&mut self, shortage: Shortage) -> Result<()> {
        probe!("a change waits for an allowance");
        self.current.shortage = Some(shortage);
        Err(Refusal::QuotaExceeded)
    }
}
