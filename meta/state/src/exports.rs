//! The replicated exports and keys, and the commands that change them.

pub mod reach;
pub mod residence;

use crate::command::Reply;
use crate::subject::subject;
use crate::{Keyed, Nonce, Result, SmallTable, State, StateTable, fields};
use mooseng_core::capability::{Key, PartAccess, PrincipalId};
use mooseng_core::codec::COUNT_MAX;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::export::{Export, ExportRule};
use mooseng_core::id::{PartId, SessionId};
use mooseng_core::identity::{Principal, Role};
use mooseng_core::namespace::{NewSlice, Refusal};
use mooseng_meta_store::keyed_records;
use std::ops::BitXor;

subject! {
    /// The exports, and the keys that sign their access to parts.
    pub struct Exports {
        tables {
            records: StateTable<ExportRecord> => pub records,
            /// One record, once the leader has drawn keys.
            access_keys: SmallTable<AccessKeys>,
        }
    }
}

/// Max exports, including those that were revoked in this epoch or the one before.
pub const EXPORTS_MAX: usize = 16_384;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ExportCommand {
    Grant(Export),
    Revoke(Principal),
    /// Begins `epoch` if it is the next one. `key` is the key of the epoch after it.
    RotateKeys {
        epoch: u64,
        key: Key,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExportRecord {
    pub export: Export,
    /// The epoch in which it was revoked. The record stays while capabilities of that epoch are valid.
    pub revoked: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AccessKeys {
    pub epoch: u64,
    /// It never changes, so tags outlive sessions and leaders.
    pub tag_key: Key,
    /// The keys of the current, the previous and the next epoch. Chunk servers get a key one epoch before its use.
    pub epoch_keys: [Key; 3],
}

/// What a group other than the root needs before it registers a session of an export.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExportCopy {
    export: Keyed<ExportRecord>,
    keys: AccessKeys,
    /// The root group's log index.
    map_index: u64,
}

fields!(enum ExportCommand {
    1 => Grant(export),
    2 => Revoke(principal),
    3 => RotateKeys { epoch, key },
} where |command| !matches!(command, ExportCommand::Revoke(principal) if principal.role() != Role::Mount));
fields!(struct ExportCopy { export, keys, map_index });
fields!(struct ExportRecord { export, revoked } where |record| record.revoked <= Some(COUNT_MAX));
fields!(struct AccessKeys { epoch, tag_key, epoch_keys } where |keys| keys.epoch <= COUNT_MAX);
keyed_records! {
    80 => ExportRecord: PrincipalId where |id, record| *id == PrincipalId::of(&record.export.principal),
    81 => AccessKeys: (),
}

impl AccessKeys {
    pub fn capability(&self, principal: PrincipalId, access: PartAccess) -> u64 {
        self.epoch_keys[0].for_server(access.server).capability(principal, access.slice, access.right)
    }

    /// What each disk's keys are derived from: the epoch keys, and then the key for receipts, which never expire.
    pub fn for_disks(&self) -> [Key; 4] {
        let [current, previous, next] = self.epoch_keys;
        [current, previous, next, self.tag_key]
    }

    /// What the writer of a slice has, if it has stored all parts that the slice names.
    pub fn receipt(&self, info: &NewSlice) -> u64 {
        let content = ContentId::new(info.digest, info.class, info.length);
        let receipts = (0..=u8::MAX).zip(&info.parts).filter_map(|(index, server)| {
            Some(self.tag_key.for_server((*server)?).receipt(PartId { slice: info.slice, index }, content))
        });
        receipts.fold(0, BitXor::bitxor)
    }
}

/// The principal that has opened a session. The leader writes it into the nonce.
pub fn owner_of(nonce: &Nonce) -> PrincipalId {
    PrincipalId(u64::from_be_bytes(std::array::from_fn(|at| nonce[at])))
}

/// The inverse of [`owner_of`]. The other half depends on all bytes of the client's nonce.
pub fn owned_nonce(owner: PrincipalId, nonce: Nonce) -> Nonce {
    let mut owned = [0; 16];
    owned[..8].copy_from_slice(&owner.0.to_be_bytes());
    owned[8..].copy_from_slice(&blake3::hash(&nonce).as_bytes()[..8]);
    owned
}

impl Exports {
    pub fn keys(&self) -> Option<&AccessKeys> {
        self.access_keys.get(&())
    }

    pub(crate) fn revoke(&mut self, principal: PrincipalId) -> Result<()> {
        let epoch = self.keys().ok_or(Refusal::NotFound)?.epoch;
        let revoke = |record: &mut ExportRecord| record.revoked = record.revoked.or(Some(epoch));
        self.records.change(&principal, revoke).map(drop).ok_or(Refusal::NotFound)
    }

    /// The export of a principal, unless it is revoked.
    pub fn get(&self, principal: PrincipalId) -> Option<&Export> {
        let record = self.records.get(&principal)?;
        record.revoked.is_none().then_some(&record.export)
    }

    pub fn named(&self, name: &str) -> Option<&Export> {
        let valid = self.records.iter().filter(|(_, record)| record.revoked.is_none());
        valid.map(|(_, record)| &record.export).find(|export| export.name() == name)
    }

    pub fn revoked_principals(&self) -> impl Iterator<Item = PrincipalId> + '_ {
        self.records.iter().filter(|(_, record)| record.revoked.is_some()).map(|(principal, _)| *principal)
    }

    /// Takes over the root group's keys, unless they are older.
    pub(crate) fn copy_keys(&mut self, keys: AccessKeys) {
        if self.keys().is_some_and(|own| own.epoch >= keys.epoch) {
            return;
        }
        self.access_keys.insert((), keys);
        let revoked = self.records.iter().filter_map(|(id, record)| Some((*id, record.revoked?)));
        for (principal, _) in Vec::from_iter(revoked.filter(|(_, epoch)| epoch + 2 <= keys.epoch)) {
            self.records.remove(&principal);
        }
    }

    fn rotate_keys(&mut self, epoch: u64, key: &Key) -> Result<()> {
        let (tag_key, epoch_keys) = match self.keys() {
            None if epoch == 1 => (key.derive(0), [1, 2, 3].map(|at| key.derive(at))),
            Some(&AccessKeys { epoch: ending, tag_key, epoch_keys: [current, _, next] })
                if epoch == ending + 1 =>
            {
                (tag_key, [next, current, *key])
            }
            _ => return Err(Refusal::Conflict),
        };
        self.copy_keys(AccessKeys { epoch, tag_key, epoch_keys });
        Ok(())
    }

    /// What a further group of a restored cluster begins with.
    pub(crate) fn for_further_group(&self) -> Self {
        Self { access_keys: self.access_keys.clone(), ..Self::default() }
    }
}

impl State {
    pub fn export_copy(&self, session: SessionId) -> Option<ExportCopy> {
        let key = self.sessions.owner(session)?;
        let record = self.exports.records.get(&key)?.clone();
        Some(ExportCopy {
            export: Keyed { key, record },
            keys: *self.exports.keys()?,
            map_index: self.applied(),
        })
    }

    /// Refuses a copy that may be older than a revocation.
    pub(crate) fn adopt_export(&mut self, copy: &ExportCopy) -> Result<()> {
        if copy.map_index < self.layout.map_index() {
            return Err(Refusal::Conflict);
        }
        self.exports.copy_keys(copy.keys);
        if self.exports.records.get(&copy.export.key).is_none_or(|own| own.revoked.is_none()) {
            self.add_export(copy.export.record.clone());
        }
        Ok(())
    }

    fn add_export(&mut self, record: ExportRecord) {
        if self.exports.records.is_empty() {
            self.data.mark_all_inline();
        }
        self.exports.records.insert(PrincipalId::of(&record.export.principal), record);
    }

    /// The rule of a session's export, for checks that depend on the state at the time of `apply`.
    pub fn session_rule(&self, session: SessionId) -> Option<ExportRule> {
        self.exports.records.get(&self.sessions.owner(session)?).map(|record| record.export.rule)
    }
}

pub fn apply(state: &mut State, command: &ExportCommand) -> Reply {
    let result = match command {
        ExportCommand::Grant(export) => grant(state, export),
        ExportCommand::Revoke(principal) => state.exports.revoke(PrincipalId::of(principal)),
        ExportCommand::RotateKeys { epoch, key } => state.exports.rotate_keys(*epoch, key),
    };
    result.map_or_else(Reply::Refused, |()| Reply::Done)
}

fn grant(state: &mut State, export: &Export) -> Result<()> {
    let principal = PrincipalId::of(&export.principal);
    state.exports.keys().ok_or(Refusal::Invalid)?;
    if state.layout.owns(export.root) {
        state.namespace.directory(export.root)?;
    }
    if state.exports.records.get(&principal).is_some() || state.exports.named(export.name()).is_some() {
        return Err(Refusal::Exists);
    }
    if state.exports.records.len() >= EXPORTS_MAX {
        return Err(Refusal::NoSpace);
    }
    state.add_export(ExportRecord { export: export.clone(), revoked: None });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StateConfig;
    use crate::image::{image, restore};
    use mooseng_core::export::{ExportRule, Operations, Squash};
    use mooseng_core::id::InodeId;

    #[test]
    fn exports_revocations_and_keys_survive_an_image() {
        let export = |name: &str, squash, denied| Export {
            principal: Principal::new(Role::Mount, name).unwrap(),
            root: InodeId::ROOT,
            path: "/".into(),
            rule: ExportRule {
                writable: true,
                squash,
                uid: 7,
                gid: 8,
                denied: Operations::new(denied).unwrap(),
                history: denied != 0,
                audit: denied == 0,
                quotas: denied != 0,
            },
            classes: if denied == 0 { Vec::new() } else { vec!["copies=3".into(), "acme".into()] },
            broker: (denied != 0).then(|| "broker/s3".parse().unwrap()),
        };
        let (old, new) = (export("a.1", Squash::All, 0), export("a.2", Squash::None, 0x180));
        let mut state = State::new(StateConfig::default());
        for (command, reply) in [
            (ExportCommand::RotateKeys { epoch: 1, key: Key([1; 32]) }, Reply::Done),
            (ExportCommand::RotateKeys { epoch: 1, key: Key([2; 32]) }, Reply::Refused(Refusal::Conflict)),
            (ExportCommand::Grant(old.clone()), Reply::Done),
            (ExportCommand::Grant(new.clone()), Reply::Refused(Refusal::Exists)),
            (ExportCommand::Revoke(old.principal.clone()), Reply::Done),
            (ExportCommand::Grant(old.clone()), Reply::Refused(Refusal::Exists)),
            (ExportCommand::Grant(new.clone()), Reply::Done),
        ] {
            assert_eq!(apply(&mut state, &command), reply, "{command:?}");
        }
        let restored = restore(image(&state)).unwrap();
        assert_eq!(restored.exports.keys(), state.exports.keys());
        assert_eq!(restored.exports.named("a"), Some(&new));
        let revoked = Vec::from_iter(restored.exports.revoked_principals());
        assert_eq!(revoked, [PrincipalId::of(&old.principal)]);
    }
}
