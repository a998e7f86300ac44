//! The commands that change keys. A late or repeated one does no harm.

use super::{KeyCounters, KeyRecord, SealedKey};
use crate::command::Reply;
use crate::{Hosts, Keys, Result, State, fields};
use mooseng_core::id::GroupId;
use mooseng_core::key::{KeyName, KeyVersion};
use mooseng_core::namespace::Refusal;
use mooseng_core::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};

/// Max versions of all keys, without the destroyed ones.
pub const KEY_VERSIONS_MAX: usize = 4_096;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeyCommand {
    /// Adds a pending version if `previous` is the current one, and the key has no pending one.
    Add { name: KeyName, previous: Option<KeyVersion>, secret: SealedKey },
    /// Makes a version current, once all groups have its copy. `rewrites` marks the earlier ones as replaced.
    Activate { version: KeyVersion, rewrites: bool },
    /// Stores the same secrets under the newest master key.
    Reseal(BTreeMap<KeyVersion, SealedKey>),
    /// Refused unless the keys are as the leader has checked them, after that many `changes`.
    Destroy { versions: BTreeSet<KeyVersion>, changes: u64 },
    /// From here on, a leader of the group seals only if it knows this many changes. So does the one that proposes it.
    Require { changes: u64 },
    /// Updates the copies of another group than the root, as of that many `changes`. `None` marks a destroyed version.
    Copy { changes: u64, records: BTreeMap<KeyVersion, Option<KeyRecord>> },
}

fields!(enum KeyCommand {
    1 => Add { name, previous, secret },
    2 => Reseal(secrets),
    3 => Destroy { versions, changes },
    4 => Require { changes },
    5 => Activate { version, rewrites },
    6 => Copy { changes, records },
});

impl Keys {
    pub(super) fn require_key_changes(&mut self, changes: u64) {
        if changes > self.key_changes() {
            self.key_counters.insert((), KeyCounters { changes, ..self.counters_of_keys() });
        }
    }

    fn add_key_version(
        &mut self,
        hosts: &Hosts,
        record: KeyRecord,
        previous: Option<KeyVersion>,
    ) -> Result<()> {
        if self.key_after(&record.name, previous).is_some() {
            return Ok(());
        }
        if self.current_key(Some(&record.name)) != previous {
            return Err(Refusal::NotFound);
        }
        // A rotation of the CA has begun since the leader sealed it.
        if record.secret.master != hosts.master_key_number() {
            return Err(Refusal::Conflict);
        }
        let counters = self.counters_of_keys();
        let version =
            KeyVersion::from_raw(counters.last_version.saturating_add(1)).ok_or(Refusal::NoSpace)?;
        // The last place is for a rotation, without which no key in use can be destroyed.
        let versions_max = KEY_VERSIONS_MAX - usize::from(previous.is_none());
        if version == KeyVersion::PUBLIC || self.key_versions.len() >= versions_max {
            return Err(Refusal::NoSpace);
        }
        self.key_versions.insert(version, record);
        self.key_counters.insert((), KeyCounters { last_version: version.to_raw(), ..counters });
        Ok(())
    }

    fn mark_replaced(&mut self, name: &KeyName, successor: KeyVersion) {
        for version in Vec::from_iter(self.versions_of(name.as_str()).filter(|version| *version < successor))
        {
            self.key_versions.change(&version, |record| record.is_replaced = true);
        }
    }

    fn reseal_keys(&mut self, hosts: &Hosts, secrets: &BTreeMap<KeyVersion, SealedKey>) {
        let master = hosts.master_key_number();
        for (version, secret) in secrets.iter().filter(|(_, secret)| secret.master == master) {
            let record = self.key_versions.change(version, |record| record.secret = secret.clone());
            // The old master key may be in other hands, so the next version must have a new secret.
            if record.is_some_and(|record| record.is_pending) {
                self.key_versions.remove(version);
            }
        }
    }

    fn update_key_copies(&mut self, records: &BTreeMap<KeyVersion, Option<KeyRecord>>) {
        for (version, record) in records {
            match record {
                Some(record) => self.key_versions.insert(*version, record.clone()),
                None => self.key_versions.remove(version),
            };
        }
    }
}

impl State {
    /// Outside `apply`, only the founder of a cluster may call this.
    pub fn apply_keys(&mut self, time: WallTime, command: &KeyCommand) -> Reply {
        match command {
            KeyCommand::Require { changes } => {
                self.keys.require_key_changes(*changes);
                return Reply::Done;
            }
            KeyCommand::Copy { changes, records } => {
                if self.layout.group() != GroupId::ROOT && *changes >= self.keys.key_changes() {
                    self.keys.update_key_copies(records);
                }
                return Reply::Done;
            }
            KeyCommand::Add { name, previous, secret } => {
                let record = KeyRecord {
                    name: name.clone(),
                    created: time,
                    is_replaced: false,
                    is_pending: true,
                    secret: secret.clone(),
                };
                if let Err(refusal) = self.keys.add_key_version(&self.hosts, record, *previous) {
                    return Reply::Refused(refusal);
                }
            }
            KeyCommand::Activate { version, rewrites } => {
                let record = self.keys.key_versions.change(version, |record| record.is_pending = false);
                let Some(name) = record.map(|record| record.name.clone()) else {
                    return Reply::Refused(Refusal::Conflict);
                };
                if *rewrites {
                    self.keys.mark_replaced(&name, *version);
                }
            }
            KeyCommand::Reseal(secrets) => self.keys.reseal_keys(&self.hosts, secrets),
            KeyCommand::Destroy { versions, changes } => {
                if *changes != self.keys.key_changes() {
                    return Reply::Refused(Refusal::Conflict);
                }
                for version in versions {
                    self.keys.key_versions.remove(version);
                }
            }
        }
        self.keys.note_key_change();
        Reply::Done
    }
}
