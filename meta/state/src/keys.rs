//! The keys of encryption at rest. The root group has them, sealed under the master key. The leader of any group
//! reads them from its server's replica of the root group, which may lag.
//!
//! So each group logs how many *changes* of keys its leader must know before it seals anything. Once all groups have
//! logged a rotation, no slot gains a slice of the earlier versions. A count of zero then allows their destruction.

mod command;
mod copies;
mod keyring;
mod usage;

#[cfg(test)]
mod tests;

pub use command::{KEY_VERSIONS_MAX, KeyCommand};
pub(crate) use copies::SurvivingKeys;
pub use keyring::{KeyError, Keyring};
pub use usage::KeyUses;

use crate::subject::subject;
use crate::{SmallTable, State, fields};
use bytes::Bytes;
use mooseng_core::class::FileClass;
use mooseng_core::key::{KeyName, KeyVersion};
use mooseng_core::time::WallTime;
use mooseng_meta_store::keyed_records;
use std::collections::{BTreeMap, BTreeSet};

subject! {
    /// The keys of file data.
    pub struct Keys {
        tables {
            key_versions: SmallTable<crate::keys::KeyRecord> => pub(crate) key_versions,
            /// One record, once the cluster has had a key.
            key_counters: SmallTable<crate::keys::KeyCounters>,
        }
    }
}

/// One version of a key. Its destruction removes the record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyRecord {
    pub name: KeyName,
    pub created: WallTime,
    /// Workers rewrite its slices.
    pub is_replaced: bool,
    /// Some group may lack its copy, so no data get it yet. Only the newest version of a key can be pending.
    pub is_pending: bool,
    pub secret: SealedKey,
}

/// A class key under a master key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SealedKey {
    /// The number of the rotation that drew the master key, or 0.
    pub master: u64,
    pub bytes: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct KeyCounters {
    changes: u64,
    /// 0 in other groups than the root.
    last_version: u32,
}

fields!(struct KeyRecord { name, created, is_replaced, is_pending, secret });
fields!(struct SealedKey { master, bytes });
fields!(struct KeyCounters { changes, last_version });

keyed_records! {
    186 => KeyRecord: KeyVersion,
    187 => KeyCounters: (),
}

/// The sealed keys of one state of the root group, and the classes that use them.
#[derive(Clone, Default)]
pub struct ClassKeys {
    counters: KeyCounters,
    versions: SmallTable<KeyRecord>,
    newest: BTreeMap<KeyName, KeyVersion>,
    default: Option<KeyVersion>,
    /// The current version for each named class.
    classes: BTreeMap<FileClass, Option<KeyVersion>>,
    /// During a rotation of the CA: the new master key under the old one.
    sealed_master_key: Bytes,
}

impl ClassKeys {
    pub fn changes(&self) -> u64 {
        self.counters.changes
    }

    /// The version for new slices of a class.
    pub fn current(&self, class: FileClass) -> Option<KeyVersion> {
        self.classes.get(&class).copied().flatten().or(self.default)
    }

    pub fn record(&self, version: KeyVersion) -> Option<&KeyRecord> {
        self.versions.get(&version)
    }

    pub fn is_destroyed(&self, version: KeyVersion) -> bool {
        version.to_raw() <= self.counters.last_version && self.record(version).is_none()
    }

    pub fn has_destroyed(&self) -> bool {
        self.versions.len() < self.counters.last_version as usize
    }

    /// Must a slice of this class and version be rewritten? Not if its version is destroyed, or unknown so far.
    pub fn needs_new_key(&self, class: FileClass, version: Option<KeyVersion>) -> bool {
        let current = self.current(class).and_then(|current| self.record(current));
        match version {
            None => current.is_some(),
            Some(KeyVersion::PUBLIC) => true,
            Some(version) => self.record(version).is_some_and(|record| {
                let has_other_key = current.is_none_or(|current| current.name != record.name);
                self.knows(class) && (record.is_replaced || has_other_key)
            }),
        }
    }

    fn knows(&self, class: FileClass) -> bool {
        class.plain().is_some() || self.classes.contains_key(&class)
    }

    /// The versions that new slices get.
    fn active(&self) -> BTreeSet<KeyVersion> {
        self.classes.values().flatten().copied().chain(self.default).collect()
    }

    /// Refuses versions that new slices need. The error is one line for the operator.
    pub fn check_destruction(&self, versions: &BTreeSet<KeyVersion>) -> Result<(), String> {
        let active = self.active();
        // An earlier version must not become the current one again.
        let confirmed = self.versions.iter().filter(|(_, record)| !record.is_pending);
        let kept = confirmed.filter(|(version, _)| !versions.contains(*version));
        let current =
            BTreeSet::from_iter(kept.filter_map(|(_, record)| self.newest.get(&record.name).copied()));
        for version in versions.iter().filter(|version| !self.is_destroyed(**version)) {
            let Some(KeyRecord { name, .. }) = self.record(*version) else {
                return Err(format!("version: there is no version {version}; see `mooseng security key ls`"));
            };
            if active.contains(version) || current.contains(version) {
                return Err(format!(
                    "version: {version} is the current one of {name}, which new data get; run \
                     `mooseng security key rotate {name} --rewrite` first"
                ));
            }
        }
        Ok(())
    }
}

impl Keys {
    /// The newest version of a key. `None` names the key `default`.
    pub fn current_key(&self, name: Option<&KeyName>) -> Option<KeyVersion> {
        self.versions_of(name.map_or(KeyName::DEFAULT, KeyName::as_str)).max()
    }

    /// Once true, this stays true.
    pub fn has_default_key(&self) -> bool {
        self.versions_of(KeyName::DEFAULT).next().is_some()
    }

    /// The version of a key that follows `previous`. It may be pending.
    pub fn key_after(&self, name: &KeyName, previous: Option<KeyVersion>) -> Option<KeyVersion> {
        let mut versions = self.key_versions.iter().filter(|(_, record)| record.name == *name);
        versions.find(|(version, _)| Some(**version) > previous).map(|(version, _)| *version)
    }

    /// Omits a pending one.
    fn versions_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = KeyVersion> + 'a {
        let named = self.key_versions.iter().filter(move |(_, record)| record.name.as_str() == name);
        let versions = named.filter(|(_, record)| !record.is_pending);
        versions.map(|(version, _)| *version)
    }

    /// The changes of keys that the leader of this group must know. 0 if the cluster has never had a key.
    pub fn key_changes(&self) -> u64 {
        self.counters_of_keys().changes
    }

    /// Counts a change of the root group that [`ClassKeys`] shows.
    pub(crate) fn note_key_change(&mut self) {
        self.key_counters.change(&(), |counters| counters.changes += 1);
    }

    fn counters_of_keys(&self) -> KeyCounters {
        self.key_counters.get(&()).copied().unwrap_or_default()
    }
}

impl State {
    pub fn class_keys(&self) -> ClassKeys {
        let mut newest = BTreeMap::new();
        let active = self.keys.key_versions.iter().filter(|(_, record)| !record.is_pending);
        newest.extend(active.map(|(version, record)| (record.name.clone(), *version)));
        let mut classes = BTreeMap::new();
        for (id, definition) in &self.classes.all().0 {
            let version = definition.key.as_ref().and_then(|name| newest.get(name)).copied();
            classes.insert(FileClass::Named(*id), version);
        }
        ClassKeys {
            counters: self.keys.counters_of_keys(),
            versions: self.keys.key_versions.clone(),
            default: newest.get(&KeyName::default()).copied(),
            newest,
            classes,
            sealed_master_key: self.hosts.rotation().sealed_master_key,
        }
    }

    /// The versions that a rotation of the CA has not sealed under its master key yet.
    pub fn keys_to_reseal(&self) -> impl Iterator<Item = KeyVersion> + '_ {
        let master = self.hosts.master_key_number();
        let old = self.keys.key_versions.iter().filter(move |(_, record)| record.secret.master != master);
        old.map(|(version, _)| *version)
    }
}
