//! The use of each quota. Unlike the totals of other directories, it is exact at all times.
//!
//! A change goes from its directory straight to the nearest quota, and from there to the next one above. Two caches
//! find these quotas. Replicas differ in what they have cached, but never in a result. Only a new or removed quota, and
//! a directory that moves, clear the caches.
//!
//! A directory with a `ceiling` counts as a quota here.

use super::totals::{add_to, with_ancestors};
use crate::store::tree::Tree;
use crate::{Amount, State};
use mooseng_core::id::InodeId;
use std::collections::{BTreeMap, BTreeSet};

/// Amounts by the nearest quota, if there is one.
pub(super) type Gains = Vec<(Option<InodeId>, Amount)>;

impl State {
    pub(super) fn use_of(&self, quota: InodeId) -> Amount {
        self.quota_use.get(&quota).copied().unwrap_or_default()
    }

    /// The nearest directory with a quota at or above this one. Caches it for the whole path.
    pub(crate) fn nearest_quota(&mut self, directory: InodeId) -> Option<InodeId> {
        let (mut path, mut next) = (Vec::new(), Some(directory).filter(|_| self.has_quotas()));
        let nearest = loop {
            // Only a cycle is longer.
            let Some(at) = next.filter(|_| path.len() <= self.inodes.len()) else { break None };
            if let Some(cached) = self.nearest_quotas.get(&at) {
                break *cached;
            }
            path.push(at);
            if self.has_limit(at) {
                break Some(at);
            }
            next = self.parent_of(at);
        };
        path.into_iter().for_each(|at| _ = self.nearest_quotas.insert(at, nearest));
        nearest
    }

    /// These quotas and all above them, inner ones first, each with the sum of the gains below it.
    pub(super) fn with_outer_quotas(&mut self, gains: Gains) -> Vec<(InodeId, Amount)> {
        let gains: Vec<_> = gains.into_iter().filter_map(|(quota, gain)| Some((quota?, gain))).collect();
        with_ancestors(&gains, |quota| self.parent_of(quota).and_then(|parent| self.nearest_quota(parent)))
    }

    /// What the quotas nearest to the names of a file gain if it grows by `bytes`.
    pub(super) fn gains_of_growth(&mut self, file: InodeId, bytes: i128) -> Gains {
        let mut counts: BTreeMap<_, _> = self.cached_names(file).collect();
        if counts.is_empty() {
            let names: Vec<_> = self.names_of(file).collect();
            for (directory, count) in names {
                *counts.entry(self.nearest_quota(directory)).or_default() += count;
            }
            if self.has_further_names(file) {
                counts
                    .iter()
                    .for_each(|(quota, count)| _ = self.names_by_quota.insert((file, *quota), *count));
            }
        }
        counts.into_iter().map(|(quota, count)| (quota, Amount::growth(bytes, count))).collect()
    }

    fn cached_names(&self, file: InodeId) -> impl Iterator<Item = (Option<InodeId>, u32)> + '_ {
        let counts = self.names_by_quota.iter_from(&(file, None));
        counts.take_while(move |((of, _), _)| *of == file).map(|((_, quota), count)| (*quota, *count))
    }

    pub(super) fn charge(&mut self, gains: Gains) {
        for (quota, gain) in self.with_outer_quotas(gains) {
            add_to(&mut self.quota_use, quota, gain);
            self.charged_quotas.insert(quota, ());
        }
    }

    pub(super) fn charge_growth(&mut self, file: InodeId, bytes: i128) {
        if self.has_quotas() {
            let gains = self.gains_of_growth(file, bytes);
            self.charge(gains);
        }
    }

    /// Charges an added (1) or removed (-1) name, with all that is below it.
    pub(super) fn charge_name(&mut self, directory: InodeId, inode: InodeId, sign: i32) {
        if !self.has_quotas() {
            return;
        }
        let quota = self.nearest_quota(directory);
        let amount = Amount::named(inode, self.contents()(inode));
        self.charge(vec![(quota, if sign < 0 { -amount } else { amount })]);
        if self.nearest_quotas.remove(&inode).is_some() && !self.is_empty(inode) {
            self.clear_quota_caches();
        }
        if self.cached_names(inode).next().is_some() {
            let count = self.names_by_quota.remove(&(inode, quota)).unwrap_or(0).saturating_add_signed(sign);
            if count > 0 {
                self.names_by_quota.insert((inode, quota), count);
            }
        }
    }

    /// Starts to keep the use of a directory that gets a quota.
    pub(super) fn add_quota_use(&mut self, directory: InodeId) {
        self.quota_use.remove(&directory);
        let below = self.amount_below(directory);
        add_to(&mut self.quota_use, directory, below);
        self.clear_quota_caches();
    }

    pub(crate) fn remove_quota(&mut self, directory: InodeId) {
        if self.quotas.remove(&directory).is_some() {
            self.drop_unneeded_use(directory);
        }
    }

    /// Call this after a directory has lost a quota or a ceiling.
    pub(super) fn drop_unneeded_use(&mut self, directory: InodeId) {
        if !self.has_limit(directory) {
            self.quota_use.remove(&directory);
            self.clear_quota_caches();
        }
    }

    fn clear_quota_caches(&mut self) {
        (self.nearest_quotas, self.names_by_quota) = (Tree::default(), Tree::default());
    }

    /// Takes the use of all quotas from the totals.
    pub(crate) fn rebuild_quota_use(&mut self) {
        self.quota_use = Tree::default();
        self.reset_quota_use(self.limited_directories());
    }

    /// Takes the use of these directories from the totals, or drops it if they have no limit.
    pub(super) fn reset_quota_use(&mut self, mut directories: BTreeSet<InodeId>) {
        directories.iter().for_each(|at| _ = self.quota_use.remove(at));
        directories.retain(|at| self.has_limit(*at));
        let uses = {
            let contents = self.contents();
            Vec::from_iter(directories.into_iter().map(|at| (at, contents(at))))
        };
        self.clear_quota_caches();
        for (directory, used) in uses {
            add_to(&mut self.quota_use, directory, used);
            self.charged_quotas.insert(directory, ());
        }
    }

    pub(crate) fn check_quota_use(&self) -> Result<(), String> {
        let contents = self.contents();
        for at in self.limited_directories().into_iter().chain(self.quota_use.iter().map(|(at, _)| *at)) {
            if !self.has_limit(at) || self.use_of(at) != contents(at) {
                return Err(format!("the use of a quota on {at:?} differs from its totals"));
            }
        }
        let cached = |directory: InodeId| self.nearest_quotas.get(&directory).copied();
        for (&at, &nearest) in self.nearest_quotas.iter() {
            let expected = if self.has_limit(at) {
                Some(Some(at))
            } else {
                self.parent_of(at).map_or(Some(None), cached)
            };
            if self.directory(at).is_err() || expected != Some(nearest) {
                return Err(format!("the cached quota of {at:?} is wrong"));
            }
        }
        for (&(file, quota), &count) in self.names_by_quota.iter() {
            let names = self.names_of(file).filter(|(directory, _)| cached(*directory) == Some(quota));
            if names.map(|(_, count)| count).sum::<u32>() != count {
                return Err(format!("the cached quotas of {file:?} are wrong"));
            }
        }
        Ok(())
    }
}
