//! The use of each quota, without waiting for propagation.
//!
//! A *place* is a directory with a quota, or a border. A change goes from its directory straight to the nearest place,
//! and from there to the next one above. Three caches hold these places and their use. Replicas differ in what they
//! have cached, but never in a result. Only a change of the places above a directory clears the caches.

use super::totals::with_ancestors;
use crate::{Amount, Hierarchy, Quotas};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::rules::links::NameChange;
use mooseng_meta_store::tree::Tree;
use std::collections::BTreeMap;

/// An amount for the nearest place, if there is one.
pub(super) type Gain = (Option<InodeId>, Amount);

impl Quotas {
    /// All below a quota. For a border, it is what the directory's group has not confirmed yet.
    pub(super) fn use_of(&self, hierarchy: Hierarchy<'_>, place: InodeId) -> Amount {
        let cached = self.place_use.get(&place).copied();
        cached.unwrap_or_else(|| {
            self.count_use(hierarchy, place, &BTreeMap::from_iter(self.pending_sums(hierarchy)))
        })
    }

    fn count_use(
        &self,
        hierarchy: Hierarchy<'_>,
        place: InodeId,
        pending: &BTreeMap<InodeId, Amount>,
    ) -> Amount {
        let propagated =
            if hierarchy.is_border(place) { self.unconfirmed(place) } else { self.total_of(place) };
        propagated + pending.get(&place).copied().unwrap_or_default()
    }

    /// Makes [`Self::use_of`] cheap for these places.
    pub(super) fn cache_use(&mut self, hierarchy: Hierarchy<'_>, places: impl IntoIterator<Item = InodeId>) {
        let mut pending = None;
        for place in places {
            let is_needed = !hierarchy.is_border(place) || self.is_below_remote_quota(place);
            if is_needed && !self.place_use.contains(&place) {
                let pending =
                    pending.get_or_insert_with(|| BTreeMap::from_iter(self.pending_sums(hierarchy)));
                self.place_use.insert(place, self.count_use(hierarchy, place, pending));
            }
        }
    }

    /// The nearest place at or above a directory. Caches it for the whole path. A cluster without quotas has none.
    pub(super) fn nearest_place(&mut self, hierarchy: Hierarchy<'_>, directory: InodeId) -> Option<InodeId> {
        if !self.has_any() {
            return None;
        }
        let mut path = Vec::new();
        let mut next = Some(directory);
        let nearest = loop {
            let Some(at) = next else { break None };
            if let Some(cached) = self.nearest_places.get(&at) {
                break *cached;
            }
            if hierarchy.is_border(at) {
                break Some(at);
            }
            if let Some(parent) = self.former_parent(at) {
                next = Some(parent);
                continue;
            }
            // Only a cycle is longer.
            if hierarchy.namespace.inodes().get(&at).is_none()
                || path.len() > hierarchy.namespace.inodes().len()
            {
                break None;
            }
            path.push(at);
            if self.get(at).is_some() {
                break Some(at);
            }
            next = self.parent_of(hierarchy, at);
        };
        path.into_iter().for_each(|at| _ = self.nearest_places.insert(at, nearest));
        nearest
    }

    /// These places and all above them, inner ones first, each with the sum of the gains below it.
    pub(super) fn with_outer_places(
        &mut self,
        hierarchy: Hierarchy<'_>,
        gains: &[Gain],
    ) -> Vec<(InodeId, Amount)> {
        let gains = Vec::from_iter(gains.iter().filter_map(|&(place, gain)| Some((place?, gain))));
        with_ancestors(&gains, |place| {
            self.parent_of(hierarchy, place).and_then(|parent| self.nearest_place(hierarchy, parent))
        })
    }

    /// The places at and above a directory, inner ones first. Only the last one can be a border.
    pub(super) fn places_over(&mut self, hierarchy: Hierarchy<'_>, directory: InodeId) -> Vec<InodeId> {
        let nearest = self.nearest_place(hierarchy, directory);
        let places = self.with_outer_places(hierarchy, &[(nearest, Amount::default())]);
        let places = Vec::from_iter(places.into_iter().map(|(place, _)| place));
        self.cache_use(hierarchy, places.iter().copied());
        places
    }

    /// What the places nearest to a directory, or to the names of a file, gain if it grows by `bytes`.
    pub(super) fn gains_of_growth(
        &mut self,
        hierarchy: Hierarchy<'_>,
        inode: InodeId,
        bytes: i128,
    ) -> Vec<Gain> {
        if inode.kind() == IdKind::Directory {
            return vec![(self.nearest_place(hierarchy, inode), Amount::growth(bytes, 1))];
        }
        let mut counts: BTreeMap<_, _> = self.cached_names(inode).collect();
        if counts.is_empty() {
            for (directory, count) in Vec::from_iter(self.names_of(hierarchy.namespace, inode)) {
                *counts.entry(self.nearest_place(hierarchy, directory)).or_default() += count;
            }
            if self.has_further_names(inode) {
                for (place, count) in &counts {
                    self.names_by_place.insert((inode, *place), *count);
                }
            }
        }
        counts.into_iter().map(|(place, count)| (place, Amount::growth(bytes, count))).collect()
    }

    fn cached_names(&self, file: InodeId) -> impl Iterator<Item = (Option<InodeId>, u32)> + '_ {
        let counts = self.names_by_place.iter_from(&(file, None));
        counts.take_while(move |((of, _), _)| *of == file).map(|((_, place), count)| (*place, *count))
    }

    pub(super) fn update_cached_names(
        &mut self,
        hierarchy: Hierarchy<'_>,
        NameChange { directory, inode, is_added }: NameChange,
    ) {
        if self.cached_names(inode).next().is_some() {
            let key = (inode, self.nearest_place(hierarchy, directory));
            match (self.names_by_place.remove(&key), is_added) {
                (count, true) => _ = self.names_by_place.insert(key, count.unwrap_or(0) + 1),
                (Some(count @ 2..), false) => _ = self.names_by_place.insert(key, count - 1),
                (_, false) => {}
            }
        }
    }

    pub(super) fn charge(&mut self, hierarchy: Hierarchy<'_>, gains: &[Gain]) {
        for (place, gain) in self.with_outer_places(hierarchy, gains) {
            if let Some(used) = self.place_use.get_mut(&place) {
                *used = *used + gain;
            }
            self.charged_quotas.insert(place, ());
        }
    }

    pub(super) fn charge_growth(&mut self, hierarchy: Hierarchy<'_>, file: InodeId, bytes: i128) {
        if self.has_any() {
            let gains = self.gains_of_growth(hierarchy, file, bytes);
            self.charge(hierarchy, &gains);
        }
    }

    /// Call this just before a directory gets a new parent.
    pub(crate) fn before_move(&mut self, hierarchy: Hierarchy<'_>, directory: InodeId, target: InodeId) {
        if self.has_any()
            && let Some(source) = hierarchy.namespace.recorded_parent(directory)
            && self.nearest_place(hierarchy, source) != self.nearest_place(hierarchy, target)
        {
            self.clear_caches();
        }
    }

    /// Call this just before a directory that has no other place enters or leaves `parent`.
    pub(crate) fn before_subtree_change(&mut self, hierarchy: Hierarchy<'_>, parent: InodeId) {
        if self.nearest_place(hierarchy, parent).is_some() {
            self.clear_caches();
        }
    }

    pub(super) fn clear_caches(&mut self) {
        self.nearest_places = Tree::default();
        self.names_by_place = Tree::default();
        self.place_use = Tree::default();
    }

    /// Call this just before an intent locks or unlocks a whole inode. A locked directory is a border. The directory of
    /// a locked file may be removed before the file learns that it has left, so no cache or recount may rely on it.
    pub(crate) fn before_lock_change(&mut self, hierarchy: Hierarchy<'_>, inode: InodeId) {
        if !self.has_any() {
            return;
        }
        for (place, _) in Vec::from_iter(self.cached_names(inode)) {
            self.names_by_place.remove(&(inode, place));
        }
        if hierarchy.namespace.recorded_parent(inode).is_some() || self.recounts.get(&inode).is_some() {
            self.take_back_unsent(hierarchy, inode);
            self.before_border_change(hierarchy);
        }
    }

    /// Compares the caches with those of a replica that fills them now.
    pub(super) fn check_caches(&self, hierarchy: Hierarchy<'_>) -> Result<(), String> {
        if !self.has_any() {
            return Ok(());
        }
        let pending = BTreeMap::from_iter(self.pending_sums(hierarchy));
        for (&at, &used) in self.place_use.iter() {
            if self.count_use(hierarchy, at, &pending) != used {
                return Err(format!("the cached use of {at} differs from its totals"));
            }
        }
        let mut fresh = self.clone();
        fresh.clear_caches();
        for (&at, &nearest) in self.nearest_places.iter() {
            if hierarchy.namespace.directory(at).is_err() || fresh.nearest_place(hierarchy, at) != nearest {
                return Err(format!("the cached quota of {at} is wrong"));
            }
        }
        for (&(file, place), &count) in self.names_by_place.iter() {
            if !fresh.gains_of_growth(hierarchy, file, 1).contains(&(place, Amount::growth(1, count))) {
                return Err(format!("the cached quotas of {file} are wrong"));
            }
        }
        Ok(())
    }
}
