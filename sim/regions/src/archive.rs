//! Every change that any member of a volume has ever made, also those that members have deleted or lost.

use crate::model::{RegionNames, View};
use crate::{Checked, ensure};
use mooseng_core::id::VolumeId;
use mooseng_volume::{Change, ChangeId, Effect, Epoch, MemberId, Progress, Vector};
use std::collections::{BTreeMap, BTreeSet};

pub struct Archive {
    volume: VolumeId,
    regions: RegionNames,
    /// By their running hash.
    changes: BTreeMap<u128, Change>,
    hashes: BTreeMap<(Epoch, ChangeId), u128>,
}

impl Archive {
    pub fn new(volume: VolumeId) -> Self {
        Self { volume, regions: RegionNames::new(), changes: BTreeMap::new(), hashes: BTreeMap::new() }
    }

    /// Records a change that a member has made or merged.
    pub fn add(&mut self, change: &Change, regions: &RegionNames) -> Checked {
        self.regions.extend(regions.clone());
        let hash = change.running_hash();
        let first = *self.hashes.entry((change.epoch, change.id)).or_insert(hash);
        ensure!(first == hash, "two changes have the number {:?}", change.id);
        if self.changes.contains_key(&hash) {
            return Ok(());
        }
        let causes = self.select(&change.seen, change.previous)?;
        ensure!(
            causes.values().all(|cause| cause.stamp < change.stamp),
            "{:?} is older than a cause",
            change.id
        );
        self.changes.insert(hash, change.clone());
        Ok(())
    }

    /// With a home, epochs reuse numbers, so only the hash of the `last` change identifies a history.
    fn select(&self, vector: &Vector, mut last: u128) -> Checked<BTreeMap<u128, &Change>> {
        let mut selected = BTreeMap::new();
        if vector.get(MemberId::HOME) == 0 {
            let known = self.changes.iter().filter(|(_, change)| vector.has(change.id));
            selected.extend(known.map(|(hash, change)| (*hash, change)));
        } else {
            while let Some(change) = self.changes.get(&last) {
                selected.insert(last, change);
                last = change.previous;
            }
        }
        let count: u64 = vector.latest().map(|id| id.number).sum();
        ensure!(selected.len() as u64 == count, "only {} changes of {vector:?} were made", selected.len());
        Ok(selected)
    }

    /// The changes that a member has merged, by their hash. They must include their causes, and no request twice.
    pub fn merged(&self, progress: &Progress) -> Checked<BTreeMap<u128, &Change>> {
        let merged =
            self.select(&progress.vector, progress.hashes.get(&MemberId::HOME).copied().unwrap_or(0))?;
        let mut requests = BTreeSet::new();
        for change in merged.values() {
            ensure!(progress.vector.covers(&change.seen), "{:?} is merged before its cause", change.id);
            if let Some(origin) = &change.origin {
                ensure!(requests.insert(origin.request), "{:?} has taken effect twice", origin.request);
            }
        }
        Ok(merged)
    }

    /// Adds these changes to `known`, with the earlier ones of their makers.
    pub fn add_ancestors(&self, heads: impl Iterator<Item = u128>, known: &mut BTreeSet<u128>) {
        for mut hash in heads {
            while let Some(change) = self.changes.get(&hash)
                && known.insert(hash)
            {
                hash = change.previous;
            }
        }
    }

    pub fn view(&self, progress: &Progress) -> Checked<View<'_>> {
        Ok(View::of(self.volume, self.merged(progress)?.into_values().collect(), &self.regions))
    }

    /// The hashes of the changes with such an effect.
    pub fn find(&self, is_wanted: impl Fn(&Effect) -> bool) -> Vec<u128> {
        let found = self.changes.iter().filter(|(_, change)| change.effects.iter().any(&is_wanted));
        found.map(|(hash, _)| *hash).collect()
    }
}
