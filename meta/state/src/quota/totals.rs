//! The files, directories and bytes below each directory.
//!
//! A change only adds a difference to the *unpropagated* amount of its own directory. Propagation moves that to the
//! directory's [`Total`], and hands it to the parent. So a directory holds its total plus the unpropagated amounts at
//! and below it. Propagation ends at a *border*: a directory whose total this group may not change now. From there,
//! `border` takes the difference to the directory's group.
//!
//! Differences commute, and a parent always counts the total of its child. So it does not matter where a difference is
//! when a directory or a slot moves. Only totals belong to slots.

use super::amount::saturated;
use crate::volumes::is_root;
use crate::{Amount, Hierarchy, Inode, Namespace, Quotas, State, fields, hierarchy};
use mooseng_core::id::{IdKind, InodeId, Slot};
use mooseng_core::namespace::Totals;
use mooseng_core::{limit, plant};
use mooseng_meta_store::keyed_records;
use std::collections::BTreeMap;

/// Max directories with unpropagated amounts before a command moves this many up one level.
const UNPROPAGATED_MAX: usize = 512;

/// What a directory has handed to its parent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Total(pub(super) Amount);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Unpropagated(pub(super) Amount);

/// What has reached a border, and is in no batch yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Unsent(pub(super) Amount);

fields!(struct Total { 0 });
fields!(struct Unpropagated { 0 });
fields!(struct Unsent { 0 });
keyed_records! {
    164 => Total: InodeId,
    165 => Unpropagated: InodeId,
    166 => Unsent: (Slot, InodeId),
}

/// Adds an amount to a record of one of the three tables. They store no zero.
macro_rules! add_to {
    ($table:expr, $record:ident, $key:expr, $amount:expr) => {
        if !$amount.is_zero() {
            match $table.change(&$key, |sum| sum.0 = sum.0 + $amount).map(|sum| sum.0.is_zero()) {
                Some(true) => _ = $table.remove(&$key),
                Some(false) => {}
                None => _ = $table.insert($key, $record($amount)),
            }
        }
    };
}

/// Lists these directories and their ancestors once each, with the sum of the amounts at and below them. It visits
/// no directory twice, however many paths share it, and ends even at a cycle.
pub(super) fn with_ancestors(
    amounts: &[(InodeId, Amount)],
    mut parent_of: impl FnMut(InodeId) -> Option<InodeId>,
) -> Vec<(InodeId, Amount)> {
    #[derive(Default)]
    struct Visited {
        parent: Option<InodeId>,
        /// Subdirectories that have not added their sum yet.
        awaited: u32,
        sum: Amount,
    }
    let mut visited: BTreeMap<InodeId, Visited> = BTreeMap::new();
    for (directory, amount) in amounts {
        let (mut next, mut from_below) = (Some(*directory), 0);
        while let Some(at) = next.take() {
            let entry = visited.entry(at).or_insert_with(|| {
                next = parent_of(at);
                Visited { parent: next, ..Visited::default() }
            });
            entry.awaited += std::mem::replace(&mut from_below, 1);
        }
        visited.entry(*directory).and_modify(|entry| entry.sum = entry.sum + *amount);
    }
    let leaves = visited.iter().filter(|(_, entry)| entry.awaited == 0);
    let mut complete: Vec<_> = leaves.map(|(at, entry)| (*at, entry.parent, entry.sum)).collect();
    let mut sums = Vec::with_capacity(visited.len());
    while let Some((at, parent, sum)) = complete.pop() {
        sums.push((at, sum));
        if let Some((parent, entry)) = parent.and_then(|parent| Some((parent, visited.get_mut(&parent)?))) {
            (entry.sum, entry.awaited) = (entry.sum + sum, entry.awaited - 1);
            complete.extend((entry.awaited == 0).then_some((parent, entry.parent, entry.sum)));
        }
    }
    sums
}

#[cfg(test)]
thread_local! {
    /// How many parent links and further names this thread has visited.
    pub(crate) static STEPS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

pub(super) fn count_step() {
    #[cfg(test)]
    STEPS.set(STEPS.get() + 1);
}

impl Quotas {
    /// All that this group knows to be below a directory. This visits all directories that a change has yet to reach.
    pub(super) fn amount_below(&self, hierarchy: Hierarchy<'_>, directory: InodeId) -> Amount {
        let unpropagated = self.pending_sums(hierarchy).into_iter().find(|(at, _)| *at == directory);
        let unpropagated = plant!("totals-omit-unpropagated-changes", unpropagated, None);
        self.total_of(directory) + unpropagated.map(|(_, amount)| amount).unwrap_or_default()
    }

    /// What propagation has yet to bring to each directory.
    pub(super) fn pending_sums(&self, hierarchy: Hierarchy<'_>) -> Vec<(InodeId, Amount)> {
        let mut changes = Vec::from_iter(self.unpropagated.iter().map(|(at, amount)| (*at, amount.0)));
        changes.extend(self.uncounted_growth(hierarchy.namespace));
        with_ancestors(&changes, |at| self.parent_of(hierarchy, at))
    }

    pub(super) fn total_of(&self, directory: InodeId) -> Amount {
        self.totals.get(&directory).map(|total| total.0).unwrap_or_default()
    }

    /// What one name of an inode counts in its directory. It stays the same while an intent locks the inode.
    pub(crate) fn weight(&self, namespace: &Namespace, inode: InodeId) -> Amount {
        match inode.kind() {
            // Totals and quotas end at the root of a volume.
            IdKind::Directory if is_root(inode) => Amount::named(inode, Amount::default()),
            IdKind::Directory => Amount::named(inode, self.total_of(inode)),
            IdKind::File => Amount::file(namespace.inodes().get(&inode).map_or(0, Inode::charged_bytes)),
        }
    }

    /// Gives a new directory the total that its parent has counted: see [`Amount::of_new`].
    pub(crate) fn begin_total(&mut self, id: InodeId, inode: &Inode) {
        if inode.is_directory() {
            let inherited = Amount::growth(i128::from(inode.xattr_kib) << 10, 1);
            add_to!(self.totals, Total, id, inherited);
        }
    }

    /// Adds a difference to a directory of any group, and to the quotas above it.
    pub(crate) fn add_difference(&mut self, hierarchy: Hierarchy<'_>, directory: InodeId, amount: Amount) {
        // This comes first, because the difference may end a removed directory.
        if let Some(place) = self.nearest_place(hierarchy, directory) {
            self.charge(hierarchy, &[(Some(place), amount)]);
        }
        self.add_unpropagated(hierarchy, directory, amount);
    }

    /// A removed directory passes a difference on at once, so that its total shows when it can end.
    pub(super) fn add_unpropagated(
        &mut self,
        hierarchy: Hierarchy<'_>,
        mut directory: InodeId,
        amount: Amount,
    ) {
        while let Some(parent) = self.former_parent(directory)
            && !hierarchy.is_border(directory)
        {
            self.add_propagated(hierarchy, directory, amount);
            directory = parent;
        }
        add_to!(self.unpropagated, Unpropagated, directory, amount);
    }

    /// Forgets a directory that is about to be removed. Its parent subtracts the total, unless that is kept.
    pub(crate) fn forget_totals(&mut self, hierarchy: Hierarchy<'_>, directory: InodeId) {
        if self.former_parent(directory).is_none() {
            if let Some(&Unpropagated(amount)) = self.unpropagated.get(&directory) {
                self.add_difference(hierarchy, directory, -amount);
            }
            self.totals.remove(&directory);
        }
        self.nearest_places.remove(&directory);
        self.remove(directory);
    }

    /// Ends a command with a bounded amount of work. Recounts wait while they would add to a backlog.
    pub(crate) fn propagate(&mut self, hierarchy: Hierarchy<'_>) {
        let count = limit!(UNPROPAGATED_MAX, 2);
        if self.unpropagated.len() <= count {
            return self.recount(hierarchy);
        }
        let chosen = Vec::from_iter(self.unpropagated.iter().take(count).map(|(at, amount)| (*at, amount.0)));
        let parents = BTreeMap::from_iter(chosen.iter().map(|(at, _)| (*at, self.parent_of(hierarchy, *at))));
        let chosen_parent = |at| parents[&at].filter(|parent| parents.contains_key(parent));
        // Children come first, so that nested directories leave one amount, and the next commands have nothing to move.
        for (directory, _) in with_ancestors(&chosen, chosen_parent) {
            let Some(Unpropagated(amount)) = self.unpropagated.remove(&directory) else { continue };
            self.add_propagated(hierarchy, directory, amount);
            if let Some(parent) = parents[&directory] {
                self.add_unpropagated(hierarchy, parent, amount);
            }
        }
    }

    /// Takes all differences to the root directory or to a border.
    pub(super) fn propagate_all(&mut self, hierarchy: Hierarchy<'_>) {
        for (directory, amount) in self.pending_sums(hierarchy) {
            self.add_propagated(hierarchy, directory, amount);
        }
        self.unpropagated = Default::default();
        self.recounts = Default::default();
    }

    /// Drops a difference for a removed directory, whose whole total was subtracted.
    pub(super) fn add_propagated(&mut self, hierarchy: Hierarchy<'_>, directory: InodeId, amount: Amount) {
        if hierarchy.is_border(directory) {
            add_to!(self.unsent, Unsent, (directory.slot(), directory), amount);
        } else if hierarchy.namespace.inodes().get(&directory).is_some() {
            add_to!(self.totals, Total, directory, amount);
        } else if self.former_parent(directory).is_some() {
            add_to!(self.totals, Total, directory, amount);
            if self.total_of(directory).is_zero() {
                self.removed_directories.remove(&directory);
            }
        }
    }

    /// Call this just before a directory becomes a border or stops being one. Otherwise a quota could miss
    /// growth that it has allowed.
    pub(crate) fn before_border_change(&mut self, hierarchy: Hierarchy<'_>) {
        plant!("new-border-hides-growth", self.propagate_all(hierarchy), ());
        self.clear_caches();
    }

    /// Where a difference goes next within this group.
    pub(super) fn parent_of(&self, hierarchy: Hierarchy<'_>, directory: InodeId) -> Option<InodeId> {
        count_step();
        if directory == InodeId::ROOT || is_root(directory) || hierarchy.is_border(directory) {
            return None;
        }
        let parent = hierarchy.namespace.recorded_parent(directory).or_else(|| self.former_parent(directory));
        parent.filter(|parent| *parent != directory)
    }
}

impl State {
    pub fn totals(&self, directory: InodeId) -> Totals {
        let Amount { files, directories, bytes, .. } = self.quotas.amount_below(hierarchy!(self), directory);
        Totals {
            files: saturated(files.into()),
            directories: saturated(directories.into()),
            bytes: saturated(bytes),
        }
    }
}
