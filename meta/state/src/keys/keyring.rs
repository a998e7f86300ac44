//! The opened keys of a metadata server. They seal commands before the log, and open slices for replies. `apply`
//! never needs them.

use super::{ClassKeys, KeyCommand, SealedKey};
use crate::State;
use crate::command::CommandKind;
use mooseng_core::class::FileClass;
use mooseng_core::delegation::{LocalAction, LocalBatch};
use mooseng_core::env::Authority;
use mooseng_core::id::InodeId;
use mooseng_core::identity::{IdentityError, MasterKey};
use mooseng_core::key::{ClassKey, KeyName, KeyVersion, SliceSecret};
use mooseng_core::namespace::{Op, SliceInfo};
use mooseng_core::plant;
use mooseng_volume::VolumeCommand;
use std::collections::BTreeMap;

/// Max versions in one [`KeyCommand::Reseal`].
const RESEALED_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyError {
    /// This server's replica of the root group does not have the key yet. A retry may succeed.
    Lagging,
    /// No master key of this server opens the key.
    Locked,
    /// A client has sent a key that only a leader may set.
    Forged,
}

pub struct Keyring {
    pub keys: ClassKeys,
    secrets: BTreeMap<KeyVersion, ClassKey>,
}

fn open_key(tool: &dyn Authority, master: &MasterKey, sealed: &[u8]) -> Option<[u8; 32]> {
    tool.open(master, sealed).ok()?[..].try_into().ok()
}

impl Keyring {
    /// Opens the keys that it can. During a rotation of the CA, the master key before suffices.
    pub fn new(keys: ClassKeys, tool: &dyn Authority, stored: &[MasterKey]) -> Self {
        let next =
            stored.iter().find_map(|master| open_key(tool, master, &keys.sealed_master_key)).map(MasterKey);
        let mut secrets = BTreeMap::new();
        for (version, record) in keys.versions.iter() {
            let secret =
                next.iter().chain(stored).find_map(|master| open_key(tool, master, &record.secret.bytes));
            secrets.extend(secret.map(|secret| (*version, ClassKey(secret))));
        }
        Self { keys, secrets }
    }

    /// The number of versions that it could not open.
    pub fn locked(&self) -> usize {
        self.keys.versions.len() - self.secrets.len()
    }

    fn secret(&self, version: KeyVersion) -> Result<&ClassKey, KeyError> {
        match self.secrets.get(&version) {
            Some(secret) => Ok(secret),
            None if version == KeyVersion::PUBLIC => Ok(&ClassKey::PUBLIC),
            None if self.keys.record(version).is_some() => Err(KeyError::Locked),
            None => Err(KeyError::Lagging),
        }
    }

    /// Wraps the slice keys and seals the inline bytes of a client's command for the group with this `state`.
    pub fn seal(&self, tool: &dyn Authority, state: &State, kind: &mut CommandKind) -> Result<(), KeyError> {
        if self.keys.changes() < state.keys.key_changes() {
            return Err(KeyError::Lagging);
        }
        if let CommandKind::Mutate { op: Op::Batch(batch), .. } = kind {
            return self.seal_batch(tool, state, batch);
        }
        kind.new_slices().into_iter().try_for_each(|info| self.seal_slice(tool, info))
    }

    fn seal_slice(&self, tool: &dyn Authority, info: &mut SliceInfo) -> Result<(), KeyError> {
        let current = self.keys.current(info.format.class);
        let key = match (info.key, current) {
            (None, Some(version))
                if !info.inline.is_empty() && plant!("inline-bytes-logged-plain", true, false) =>
            {
                let (sealed, wrapped) = self.secret(version)?.seal_inline(tool, &info.inline);
                info.inline = sealed;
                Some((version, wrapped))
            }
            // If its writer has not heard of the key yet, a rewrite follows.
            (None, _) => None,
            // A client could have any slice's key unwrapped by committing it.
            (Some(SliceSecret::Wrapped(_)), _) => return Err(KeyError::Forged),
            (Some(_), _) if info.is_inline() => return Err(KeyError::Forged),
            // Its writer knows of a key. Only a named class can have lost one since.
            (Some(_), None) if !self.keys.classes.contains_key(&info.format.class) => {
                return Err(KeyError::Lagging);
            }
            (Some(SliceSecret::Clear(key)), _) => {
                let version = current.unwrap_or(KeyVersion::PUBLIC);
                Some((version, tool.wrap_key(self.secret(version)?, &key)))
            }
        };
        info.format.key = key.map(|(version, _)| version);
        info.key = key.map(|(_, wrapped)| SliceSecret::Wrapped(wrapped));
        Ok(())
    }

    fn seal_batch(
        &self,
        tool: &dyn Authority,
        state: &State,
        batch: &mut LocalBatch,
    ) -> Result<(), KeyError> {
        // A new file has the class of the nearest directory that is older than the batch.
        let mut parents = BTreeMap::<InodeId, InodeId>::new();
        for change in &mut batch.changes {
            match &mut change.action {
                LocalAction::Op { op, created } => {
                    let parent = op.inodes()[0].map(|parent| parents.get(&parent).copied().unwrap_or(parent));
                    parents.extend(created.zip(parent));
                }
                LocalAction::Append(append) if append.key.is_some() => return Err(KeyError::Forged),
                LocalAction::Append(append) if !append.is_inline() => {
                    append.slices.iter_mut().try_for_each(|info| self.seal_slice(tool, info))?;
                }
                LocalAction::Append(append) => {
                    let record =
                        state.namespace.inodes().get(parents.get(&append.inode).unwrap_or(&append.inode));
                    let class = record.map_or_else(FileClass::default, |record| record.class());
                    let Some(version) = self.keys.current(class) else { continue };
                    let (sealed, wrapped) = self.secret(version)?.seal_inline(tool, &append.bytes);
                    append.bytes = sealed;
                    append.key = Some((version, wrapped));
                }
            }
        }
        Ok(())
    }

    /// Prepares a slice for a client. If its version is destroyed or does not open it, its key stays wrapped.
    pub fn open_slice(&self, tool: &dyn Authority, info: &mut SliceInfo) -> Result<(), KeyError> {
        let (Some(version), Some(SliceSecret::Wrapped(wrapped))) = (info.format.key, info.key) else {
            return Ok(());
        };
        if self.keys.is_destroyed(version) {
            return Ok(());
        }
        let secret = self.secret(version)?;
        if !info.is_inline() {
            info.key = tool.unwrap_key(secret, &wrapped).map(SliceSecret::Clear).or(info.key);
        } else if let Some(plain) = secret.open_inline(tool, &info.inline, &wrapped) {
            info.inline = plain;
            info.key = None;
        }
        Ok(())
    }
}

impl CommandKind {
    /// Does it bring file data, or the keys to them?
    pub fn has_data(&mut self) -> bool {
        match self {
            Self::Mutate { op: Op::Batch(batch), .. } => batch.appends().next().is_some(),
            _ => !self.new_slices().is_empty(),
        }
    }

    fn new_slices(&mut self) -> Vec<&mut SliceInfo> {
        match self {
            Self::Mutate { op: Op::Commit { slices, .. } | Op::Compact { slices, .. }, .. } => {
                slices.iter_mut().collect()
            }
            Self::Mutate { op: Op::StoreInline { slice, .. } | Op::Rewrite { slice, .. }, .. } => vec![slice],
            Self::Volume(step) => match &mut step.command {
                VolumeCommand::Hold(payload) => payload.stored.slices.iter_mut().collect(),
                VolumeCommand::Merge { payloads, .. } => {
                    payloads.iter_mut().flat_map(|payload| &mut payload.stored.slices).collect()
                }
                VolumeCommand::Execute { stored: Some(stored), .. } | VolumeCommand::Fill { stored, .. } => {
                    stored.slices.iter_mut().collect()
                }
                _ => Vec::new(),
            },
            _ => Vec::new(),
        }
    }
}

impl KeyCommand {
    /// Draws the secret for [`Self::Add`].
    pub fn draw(
        root: &State,
        tool: &dyn Authority,
        stored: &[MasterKey],
        name: KeyName,
        previous: Option<KeyVersion>,
    ) -> Result<Self, IdentityError> {
        let secret = seal_key(root, tool, stored, &ClassKey(tool.create_slice_key().0))?;
        Ok(Self::Add { name, previous, secret })
    }

    /// Seals some of [`State::keys_to_reseal`] anew.
    pub fn reseal(root: &State, tool: &dyn Authority, stored: &[MasterKey]) -> Result<Self, IdentityError> {
        let keyring = Keyring::new(root.class_keys(), tool, stored);
        let mut secrets = BTreeMap::new();
        for version in root.keys_to_reseal().take(RESEALED_MAX) {
            let secret = keyring.secret(version).map_err(|_| wrong_master_key())?;
            secrets.insert(version, seal_key(root, tool, stored, secret)?);
        }
        Ok(Self::Reseal(secrets))
    }
}

fn wrong_master_key() -> IdentityError {
    IdentityError::new("the master key is missing or wrong")
}

/// Seals under the newest master key: that of the rotation in progress, or else the one that opens the other secrets.
fn seal_key(
    root: &State,
    tool: &dyn Authority,
    stored: &[MasterKey],
    secret: &ClassKey,
) -> Result<SealedKey, IdentityError> {
    let sealed_master_key = root.hosts.rotation().sealed_master_key;
    let next = stored.iter().find_map(|master| open_key(tool, master, &sealed_master_key)).map(MasterKey);
    let first_key = root.keys.key_versions.first().map(|(_, record)| &record.secret.bytes);
    let known = root.hosts.authority().map(|authority| &authority.sealed_key).or(first_key);
    let current = stored.iter().find(|master| known.is_none_or(|sealed| tool.open(master, sealed).is_ok()));
    let master = next.as_ref().or(current).ok_or_else(wrong_master_key)?;
    Ok(SealedKey { master: root.hosts.master_key_number(), bytes: tool.seal(master, &secret.0)? })
}
