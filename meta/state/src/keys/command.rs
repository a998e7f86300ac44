//! The commands that change keys. A late or repeated one does no harm.

use super::{KeyCounters, KeyRecord, SealedKey};
use crate::command::Reply;
use crate::{State, fields};
use mooseng_core::key::{KeyName, KeyVersion};
use mooseng_core::namespace::Refusal;
use mooseng_core::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};

/// Max versions of all keys, without the destroyed ones.
pub const KEY_VERSIONS_MAX: usize = 4_096;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeyCommand {
    /// Adds a version if `previous` is the current one. `rewrites` marks the versions up to that as replaced.
    Add { name: KeyName, previous: Option<KeyVersion>, rewrites: bool, secret: SealedKey },
    /// Stores the same secrets under the newest master key.
    Reseal(BTreeMap<KeyVersion, SealedKey>),
    /// Refused unless the keys are as the leader has checked them, after that many `changes`.
    Destroy { versions: BTreeSet<KeyVersion>, changes: u64 },
    /// From here on, a leader of the group seals only if it knows this many changes. So does the one that proposes it.
    Require { changes: u64 },
}

fields!(enum KeyCommand {
    1 => Add { name, previous, rewrites, secret },
    2 => Reseal(secrets),
    3 => Destroy { versions, changes },
    4 => Require { changes },
});

impl State {
    /// Outside `apply`, only the founder of a cluster may call this.
    pub fn apply_keys(&mut self, time: WallTime, command: &KeyCommand) -> Reply {
        match command {
            KeyCommand::Require { changes } => {
                self.require_key_changes(*changes);
                return Reply::Done;
            }
            KeyCommand::Add { name, previous, rewrites, secret } => {
                let record = KeyRecord {
                    name: name.clone(),
                    created: time,
                    is_replaced: false,
                    secret: secret.clone(),
                };
                if let Err(refusal) = self.add_key_version(record, *previous) {
                    return Reply::Refused(refusal);
                }
                if *rewrites {
                    self.mark_replaced(name, *previous);
                }
            }
            KeyCommand::Reseal(secrets) => {
                let master = self.master_key_number();
                for (version, secret) in secrets.iter().filter(|(_, secret)| secret.master == master) {
                    self.key_versions.change(version, |record| record.secret = secret.clone());
                }
            }
            KeyCommand::Destroy { versions, changes } => {
                if *changes != self.key_changes() {
                    return Reply::Refused(Refusal::Conflict);
                }
                for version in versions {
                    self.key_versions.remove(version);
                }
            }
        }
        self.note_key_change();
        Reply::Done
    }

    pub fn require_key_changes(&mut self, changes: u64) {
        if changes > self.key_changes() {
            self.key_counters.insert((), KeyCounters { changes, ..self.counters_of_keys() });
        }
    }

    fn add_key_version(&mut self, record: KeyRecord, previous: Option<KeyVersion>) -> Result<(), Refusal> {
        let current = self.current_key(Some(&record.name));
        if current != previous {
            return if current > previous { Ok(()) } else { Err(Refusal::NotFound) };
        }
        // A rotation of the CA has begun since the leader sealed it.
        if record.secret.master != self.master_key_number() {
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

    fn mark_replaced(&mut self, name: &KeyName, last: Option<KeyVersion>) {
        for version in
            Vec::from_iter(self.versions_of(name.as_str()).filter(|version| Some(*version) <= last))
        {
            self.key_versions.change(&version, |record| record.is_replaced = true);
        }
    }
}
