//! Compares the totals with the entries, or makes them anew from those. Both visit all records.

use super::border::{Batch, Receipt};
use super::totals::with_ancestors;
use super::with_use;
use crate::{Amount, Quotas, State, hierarchy};
use mooseng_core::id::{GroupId, IdKind, InodeId, Slot};
use mooseng_core::namespace::Quota;
use mooseng_core::namespace::rules::links::NameChange;
use mooseng_core::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};

/// Finds the state that has an inode.
fn position(states: &[State], inode: InodeId) -> Option<usize> {
    let slot = inode.slot();
    states
        .iter()
        .position(|state| state.layout.owns_slot(slot) && state.namespace.inodes().get(&inode).is_some())
}

#[derive(Default)]
struct Sums(BTreeMap<InodeId, Amount>);

impl Sums {
    fn add(&mut self, directory: InodeId, amount: Amount) {
        let sum = self.0.entry(directory).or_default();
        *sum = *sum + amount;
    }
}

/// Makes all totals and the names that files record anew, for all groups of a new generation. They have no intents
/// and no delegations. No orphan is open, so none counts.
pub fn count_again(states: &mut [State]) {
    let has_quotas = states.iter().any(|state| !state.quotas.records.is_empty());
    for state in states.iter_mut() {
        for file in Vec::from_iter(state.namespace.inodes().iter().map(|(inode, _)| *inode)) {
            state.namespace.change_inode(&file, |record| record.set_named_in(None));
        }
        state.quotas.forget_all_totals();
    }
    let mut sums = Sums::default();
    for entries in Vec::from_iter(states.iter().map(|state| state.namespace.entries().clone())) {
        for (key, entry) in entries.iter() {
            let Some(owner) = position(states, entry.inode()) else { continue };
            sums.add(key.directory, states[owner].quotas.weight(&states[owner].namespace, entry.inode()));
            states[owner].record_name(NameChange::added(key.directory, entry.inode()));
        }
    }
    for (&directory, record) in states.iter().flat_map(|state| state.namespace.inodes().iter()) {
        if record.is_directory() && record.xattr_kib > 0 {
            sums.add(directory, Amount::growth(record.charged_bytes().into(), 1));
        }
    }
    let parent_of = |at| {
        let state = &states[position(states, at)?];
        state.quotas.parent_of(hierarchy!(state), at)
    };
    for (directory, total) in with_ancestors(&Vec::from_iter(sums.0), parent_of) {
        position(states, directory).into_iter().for_each(|owner| {
            states[owner].quotas.add_propagated(hierarchy!(states[owner]), directory, total)
        });
    }
    for state in states {
        state.quotas.learn_quota_version(has_quotas.into());
        for (directory, _) in state.quotas.records.iter() {
            state.quotas.charged_quotas.insert(*directory, ());
        }
        state.quotas.update_grace_periods(hierarchy!(state), state.time());
    }
}

/// Checks that each directory's inodes, allowances and credit equal its total plus the differences on their way to it.
///
/// It takes the states of all groups one by one. They are of one instant, with committed transactions resolved.
#[derive(Default)]
pub struct TotalsCheck {
    left: Sums,
    directories: BTreeSet<InodeId>,
    /// The entries of each file in each directory, less the names that the file records. None is zero.
    names: BTreeMap<(InodeId, InodeId), i64>,
    batches: Vec<((Slot, GroupId), Batch)>,
    receipts: BTreeMap<(Slot, GroupId), Receipt>,
}

impl TotalsCheck {
    pub fn add(&mut self, state: &State) {
        for (directory, _, file) in state.namespace.names().filter(|(.., inode)| inode.kind() == IdKind::File)
        {
            self.count_names(file, directory, 1);
        }
        for (&inode, record) in state.namespace.inodes().iter() {
            if record.is_directory() && self.directories.insert(inode) && record.parent() != inode {
                self.left.add(record.parent(), state.quotas.weight(&state.namespace, inode));
            }
            if record.is_directory() {
                self.left.add(inode, Amount::growth(record.charged_bytes().into(), 1));
            }
            if let Some(directory) = record.orphaned_in() {
                self.left.add(directory, Amount::orphan(record.charged_bytes()));
            }
            for (directory, count) in state.quotas.names_of(&state.namespace, inode) {
                self.count_names(inode, directory, -i64::from(count));
                (0..count).for_each(|_| self.left.add(directory, Amount::of(record)));
            }
        }
        for (&directory, removed) in state.quotas.removed_directories.iter() {
            if self.directories.insert(directory) {
                self.left.add(removed.parent, state.quotas.total_of(directory));
            }
        }
        let left = &mut self.left;
        let quotas = &state.quotas;
        quotas.allowances.iter().for_each(|(purpose, held)| left.add(purpose.directory, held.reservation()));
        state.delegations.records().iter().for_each(|(at, held)| left.add(*at, held.credit.reserved()));
        quotas.totals.iter().for_each(|(at, total)| left.add(*at, -total.0));
        quotas.uncounted_growth(&state.namespace).for_each(|(at, amount)| left.add(at, -amount));
        quotas.unpropagated.iter().for_each(|(at, amount)| left.add(*at, -amount.0));
        quotas.unsent.iter().for_each(|((_, at), amount)| left.add(*at, -amount.0));
        for (slot, batch) in quotas.batches.iter() {
            self.batches.push(((*slot, state.layout.group()), batch.clone()));
        }
        for ((at, sender), receipt) in quotas.receipts.iter() {
            self.receipts.insert((at.slot(), *sender), receipt.clone());
        }
    }

    fn count_names(&mut self, file: InodeId, directory: InodeId, count: i64) {
        let sum = self.names.remove(&(file, directory)).unwrap_or(0) + count;
        self.names.extend((sum != 0).then_some(((file, directory), sum)));
    }

    pub fn finish(self) -> Result<(), String> {
        let Self { mut left, directories, names, batches, receipts } = self;
        if let Some((file, directory)) = names.keys().next() {
            return Err(format!("the names of {file} in {directory} are miscounted"));
        }
        for (key, batch) in batches {
            match receipts.get(&key).filter(|receipt| receipt.number == batch.number) {
                Some(receipt) => receipt
                    .grants
                    .iter()
                    .for_each(|(purpose, held)| left.add(purpose.directory, held.reservation())),
                None => batch.differences.iter().for_each(|(at, amount)| left.add(*at, -*amount)),
            }
        }
        match left.0.into_iter().find(|(at, amount)| !amount.is_zero() && directories.contains(at)) {
            Some((directory, amount)) => Err(format!("the totals of {directory} lack {amount:?}")),
            None => Ok(()),
        }
    }
}

/// Runs a [`TotalsCheck`] on the states of all groups at an instant at which each slot has an owner.
pub fn check_sums(states: &[&State]) -> Result<(), String> {
    let mut check = TotalsCheck::default();
    for mut state in states.iter().copied().cloned() {
        for (intent, commit) in
            states.iter().flat_map(|coordinator| coordinator.transactions.commit_records())
        {
            state.resolve(intent, Some(commit));
        }
        check.add(&state);
    }
    check.finish()
}

impl Quotas {
    /// Keeps only the limits.
    fn forget_all_totals(&mut self) {
        let Self { mut further_names, records, orphan_limits, charged_quotas, .. } = std::mem::take(self);
        further_names.clone().iter().for_each(|(key, _)| _ = further_names.remove(key));
        *self = Self { further_names, records, orphan_limits, charged_quotas, ..Self::default() };
    }
}

impl State {
    /// Checks what one group can know about its totals and quotas.
    pub(crate) fn check_totals(&self) -> Result<(), String> {
        if self.layout.slot_table().is_single() {
            check_sums(&[self])?;
        }
        for (&file, record) in self.namespace.inodes().iter().filter(|(_, record)| !record.is_directory()) {
            let names: u32 = self.quotas.names_of(&self.namespace, file).map(|(_, count)| count).sum();
            if names != u32::from(record.links).saturating_add(self.surplus_links(file)) {
                return Err(format!("{file} records {names} names, and has {} links", record.links));
            }
        }
        let mut removed = self.quotas.removed_directories.iter().map(|(at, _)| *at);
        if let Some(directory) =
            removed.find(|at| self.namespace.inodes().contains(at) || self.quotas.total_of(*at).is_zero())
        {
            return Err(format!("{directory} is kept as a removed directory without need"));
        }
        let with_totals = self.quotas.totals.iter().map(|(at, _)| *at);
        let with_totals = with_totals.filter(|at| self.quotas.former_parent(*at).is_none());
        let mut directories = with_totals.chain(self.quotas.records.iter().map(|(at, _)| *at));
        if let Some(inode) = directories.find(|at| self.namespace.directory(*at).is_err()) {
            return Err(format!("{inode} has a total or a quota, and is no directory"));
        }
        if let Some((file, _)) =
            self.quotas.orphan_limits.iter().find(|(file, _)| !self.namespace.is_orphan(**file))
        {
            return Err(format!("{file} has the limit of an orphan and is none"));
        }
        self.quotas.check_caches(hierarchy!(self))?;
        let running = |quota: &Quota| [quota.bytes_grace_end.is_some(), quota.inodes_grace_end.is_some()];
        for (&directory, quota) in
            self.quotas.records.iter().filter(|(at, _)| !hierarchy!(self).is_border(**at))
        {
            let used = self.quotas.use_of(hierarchy!(self), directory).used().limited();
            if running(quota) != running(&with_use(*quota, used, WallTime(0))) {
                return Err(format!("the grace periods of {directory} do not match its totals"));
            }
        }
        Ok(())
    }
}
