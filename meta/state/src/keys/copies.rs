//! Each group keeps a copy of the sealed keys, and new data get a version only once all groups have logged it. So any
//! copy of any group has the keys of its slices, even if a recovery finds only an older copy of the root group.
//!
//! Only a recovery reads the copies. Leaders use their server's replica of the root group.

use super::{ClassKeys, KeyCommand, KeyCounters, KeyRecord};
use crate::State;
use mooseng_core::key::KeyVersion;
use std::collections::BTreeMap;

/// Max versions in one [`KeyCommand::Copy`].
const COPIED_MAX: usize = 16;

impl ClassKeys {
    /// The commands that give another group than the root the first `required` changes of keys, or more. `None` if
    /// these keys are too old for that.
    pub fn updates_for(&self, state: &State, required: u64) -> Option<Vec<KeyCommand>> {
        let changes = self.changes();
        if changes < required.max(state.keys.key_changes()) {
            return (state.keys.key_changes() >= required).then(Vec::new);
        }
        let mut commands = Vec::new();
        for batch in self.differences(state).chunks(COPIED_MAX) {
            commands.push(KeyCommand::Copy { changes, records: batch.iter().cloned().collect() });
        }
        // Last, because it confirms that the copy is complete.
        if state.keys.key_changes() < required {
            commands.push(KeyCommand::Require { changes: required });
        }
        Some(commands)
    }

    fn differences(&self, state: &State) -> Vec<(KeyVersion, Option<KeyRecord>)> {
        let own = &state.keys.key_versions;
        if own.sum() == self.versions.sum() {
            return Vec::new();
        }
        let changed = self.versions.iter().filter(|(version, record)| own.get(*version) != Some(*record));
        let changed = changed.map(|(version, record)| (*version, Some(record.clone())));
        let destroyed = own.iter().map(|(version, _)| *version).filter(|version| self.is_destroyed(*version));
        changed.chain(destroyed.map(|version| (version, None))).collect()
    }
}

impl State {
    /// Gives the first state of another group the keys of the root group.
    pub fn inherit_keys(&mut self, root: &State) {
        self.keys.key_versions = root.keys.key_versions.clone();
        self.keys.require_key_changes(root.keys.key_changes());
    }
}

/// The key versions of the copies from which a recovery takes slots.
pub(crate) struct SurvivingKeys(BTreeMap<KeyVersion, KeyRecord>);

impl SurvivingKeys {
    pub(crate) fn of<'a>(copies: impl IntoIterator<Item = &'a State>) -> Self {
        let mut copies = Vec::from_iter(copies);
        // The newest record of a version replaces the others.
        copies.sort_by_key(|state| (state.backups.generation(), state.keys.key_changes()));
        let records = copies.iter().flat_map(|state| state.keys.key_versions.iter());
        Self(records.map(|(version, record)| (*version, record.clone())).collect())
    }

    /// Gives the groups of a new generation, the root group first, the versions that their slices need. Returns how
    /// many of those need another master key than the root group.
    pub(crate) fn unite(mut self, states: &mut [State]) -> u64 {
        let used = states.iter().flat_map(|state| state.key_use().into_keys());
        let used = used.filter_map(KeyVersion::from_raw).filter(|version| *version != KeyVersion::PUBLIC);
        let used = Vec::from_iter(used);
        let Some((root, others)) = states.split_first_mut() else { return 0 };
        // A version that no copy has counts as destroyed. So its readers do not wait, and no key gets its number.
        let known = used.iter().chain(self.0.keys()).map(|version| version.to_raw());
        let last_version = known.fold(root.keys.counters_of_keys().last_version, u32::max);
        let mut of_other_masters = 0;
        for version in used {
            if root.keys.key_versions.get(&version).is_none()
                && let Some(record) = self.0.remove(&version)
            {
                of_other_masters += u64::from(record.secret.master != root.hosts.master_key_number());
                root.keys.key_versions.insert(version, record);
            }
        }
        // A copy may be from just before the activation.
        for (version, _) in root.keys.key_versions.clone().iter() {
            root.keys.key_versions.change(version, |record| record.is_pending = false);
        }
        if last_version > 0 {
            root.keys
                .key_counters
                .insert((), KeyCounters { changes: root.keys.key_changes() + 1, last_version });
        }
        others.iter_mut().for_each(|state| state.inherit_keys(root));
        of_other_masters
    }
}
