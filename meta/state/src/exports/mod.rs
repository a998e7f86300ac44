//! The replicated exports and keys, and the commands that change them.

pub mod reach;
pub mod residence;

use crate::command::Reply;
use crate::{Field, Keyed, Nonce, Reader, Sink, State, StateRecord, fields};
use bytes::Bytes;
use mooseng_core::capability::{Key, PartAccess, PrincipalId};
use mooseng_core::export::{Export, ExportRule, Operations, PATH_BYTES_MAX, Squash};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::identity::{Principal, Role};
use mooseng_core::namespace::Refusal;
use mooseng_net::convert::{self, Malformed};
use mooseng_net::proto::exports as proto;
use mooseng_net::proto::exports::export_command::Kind;

/// Max exports, including those that were revoked in this epoch or the one before.
pub const EXPORTS_MAX: usize = 16_384;
/// Flags of an export's record. `DENIES`, `BROKERED` and `CLASSES` each announce an optional field.
const WRITABLE: u8 = 1;
const DENIES: u8 = 2;
const HISTORY: u8 = 4;
const AUDIT: u8 = 8;
const QUOTAS: u8 = 16;
const BROKERED: u8 = 32;
const CLASSES: u8 = 64;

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

fields!(struct ExportCopy { export, keys, map_index });

impl AccessKeys {
    pub fn capability(&self, principal: PrincipalId, access: PartAccess) -> u64 {
        self.epoch_keys[0].for_server(access.server).capability(principal, access.slice, access.right)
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

impl State {
    pub fn keys(&self) -> Option<&AccessKeys> {
        self.access_keys.get(&0)
    }

    /// Takes over the root group's keys, unless they are older.
    pub(crate) fn copy_keys(&mut self, keys: AccessKeys) {
        if self.keys().is_none_or(|own| own.epoch < keys.epoch) {
            self.access_keys.insert(0, keys);
            forget_revoked(self, keys.epoch);
        }
    }

    pub fn export_copy(&self, session: SessionId) -> Option<ExportCopy> {
        Some(ExportCopy {
            export: self.exports.keyed(self.session_owner(session)?)?,
            keys: *self.keys()?,
            map_index: self.applied(),
        })
    }

    /// Refuses a copy that may be older than a revocation.
    pub(crate) fn adopt_export(&mut self, copy: &ExportCopy) -> Result<(), Refusal> {
        if copy.map_index < self.map_index() {
            return Err(Refusal::Conflict);
        }
        self.copy_keys(copy.keys);
        if self.exports.get(&copy.export.key).is_none_or(|own| own.revoked.is_none()) {
            self.add_export(copy.export.record.clone());
        }
        Ok(())
    }

    fn add_export(&mut self, record: ExportRecord) {
        if self.exports.is_empty() {
            self.mark_all_inline();
        }
        self.exports.insert(PrincipalId::of(&record.export.principal), record);
    }

    pub(crate) fn revoke_export(&mut self, principal: PrincipalId) -> Result<(), Refusal> {
        let epoch = self.keys().ok_or(Refusal::NotFound)?.epoch;
        let revoke = |record: &mut ExportRecord| record.revoked = record.revoked.or(Some(epoch));
        self.exports.change(&principal, revoke).map(drop).ok_or(Refusal::NotFound)
    }

    /// The export of a principal, unless it is revoked.
    pub fn export(&self, principal: PrincipalId) -> Option<&Export> {
        let record = self.exports.get(&principal)?;
        record.revoked.is_none().then_some(&record.export)
    }

    pub fn export_named(&self, name: &str) -> Option<&Export> {
        let valid = self.exports.iter().filter(|(_, record)| record.revoked.is_none());
        valid.map(|(_, record)| &record.export).find(|export| export.name() == name)
    }

    pub fn revoked_principals(&self) -> impl Iterator<Item = PrincipalId> + '_ {
        self.exports.iter().filter(|(_, record)| record.revoked.is_some()).map(|(principal, _)| *principal)
    }

    pub fn sessions_of(&self, principal: PrincipalId) -> impl Iterator<Item = SessionId> + '_ {
        let first: Nonce = (u128::from(principal.0) << 64).to_be_bytes();
        let own = self.nonces.iter_from(&first).take_while(move |(nonce, _)| owner_of(nonce) == principal);
        own.map(|(_, session)| *session)
    }

    pub fn session_owner(&self, session: SessionId) -> Option<PrincipalId> {
        self.sessions.get(&session).map(|record| owner_of(&record.nonce))
    }

    /// The rule of a session's export, for checks that depend on the state at the time of `apply`.
    pub fn session_rule(&self, session: SessionId) -> Option<ExportRule> {
        self.exports.get(&self.session_owner(session)?).map(|record| record.export.rule)
    }
}

pub fn apply(state: &mut State, command: &ExportCommand) -> Reply {
    let result = match command {
        ExportCommand::Grant(export) => grant(state, export),
        ExportCommand::Revoke(principal) => state.revoke_export(PrincipalId::of(principal)),
        ExportCommand::RotateKeys { epoch, key } => rotate_keys(state, *epoch, key),
    };
    result.map_or_else(Reply::Refused, |()| Reply::Done)
}

fn grant(state: &mut State, export: &Export) -> Result<(), Refusal> {
    let principal = PrincipalId::of(&export.principal);
    state.keys().ok_or(Refusal::Invalid)?;
    if state.owns(export.root) {
        state.directory(export.root)?;
    }
    if state.exports.get(&principal).is_some() || state.export_named(export.name()).is_some() {
        return Err(Refusal::Exists);
    }
    if state.exports.len() >= EXPORTS_MAX {
        return Err(Refusal::NoSpace);
    }
    state.add_export(ExportRecord { export: export.clone(), revoked: None });
    Ok(())
}

fn rotate_keys(state: &mut State, epoch: u64, key: &Key) -> Result<(), Refusal> {
    let keys = match state.keys() {
        None if epoch == 1 => {
            AccessKeys { epoch, tag_key: key.derive(0), epoch_keys: [1, 2, 3].map(|at| key.derive(at)) }
        }
        Some(&AccessKeys { epoch: ending, tag_key, epoch_keys: [current, _, next] })
            if epoch == ending + 1 =>
        {
            AccessKeys { epoch, tag_key, epoch_keys: [next, current, *key] }
        }
        _ => return Err(Refusal::Conflict),
    };
    state.access_keys.insert(0, keys);
    forget_revoked(state, epoch);
    Ok(())
}

fn forget_revoked(state: &mut State, epoch: u64) {
    let is_over = |record: &ExportRecord| record.revoked.is_some_and(|revoked| revoked + 2 <= epoch);
    let over: Vec<_> =
        state.exports.iter().filter(|(_, record)| is_over(record)).map(|(id, _)| *id).collect();
    for principal in over {
        state.exports.remove(&principal);
    }
}

impl From<&ExportCommand> for proto::ExportCommand {
    fn from(command: &ExportCommand) -> Self {
        let kind = match command {
            ExportCommand::Grant(export) => Kind::Grant(export.into()),
            ExportCommand::Revoke(principal) => Kind::Revoke(principal.to_string()),
            ExportCommand::RotateKeys { epoch, key } => Kind::RotateKeys(proto::RotateKeysCommand {
                epoch: *epoch,
                key: Bytes::copy_from_slice(&key.0),
            }),
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<proto::ExportCommand> for ExportCommand {
    type Error = Malformed;

    fn try_from(command: proto::ExportCommand) -> Result<Self, Malformed> {
        Ok(match convert::required("export.kind", command.kind)? {
            Kind::Grant(export) => Self::Grant(export.try_into()?),
            Kind::Revoke(principal) => Self::Revoke(convert::mount_principal("export.revoke", &principal)?),
            Kind::RotateKeys(proto::RotateKeysCommand { epoch, key }) => {
                Self::RotateKeys { epoch, key: convert::key("export.rotate_keys.key", &key)? }
            }
        })
    }
}

impl StateRecord for ExportRecord {
    type Key = PrincipalId;
    const TABLE: u8 = 80;

    fn put<S: Sink>(&self, _: &PrincipalId, sink: &mut S) {
        let Export { principal, root, path, rule, classes, broker } = &self.export;
        sink.bytes(principal.name().as_bytes());
        sink.u64(root.raw());
        sink.long(path);
        let denies = !rule.denied.is_empty();
        sink.u8((u8::from(rule.writable) * WRITABLE)
            | (u8::from(denies) * DENIES)
            | (u8::from(rule.history) * HISTORY)
            | (u8::from(rule.audit) * AUDIT)
            | (u8::from(rule.quotas) * QUOTAS)
            | (u8::from(broker.is_some()) * BROKERED)
            | (u8::from(!classes.is_empty()) * CLASSES));
        if denies {
            sink.u32(rule.denied.bits());
        }
        sink.bytes(rule.squash.as_str().as_bytes());
        sink.u32(rule.uid);
        sink.u32(rule.gid);
        sink.u64(self.revoked.unwrap_or(0));
        if let Some(broker) = broker {
            sink.bytes(broker.name().as_bytes());
        }
        if !classes.is_empty() {
            classes.write(sink);
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<(PrincipalId, Self), &'static str> {
        let principal = take_principal(reader, Role::Mount, "name of an export")?;
        let root = InodeId::from_raw(reader.u64("root of an export")?).ok_or("root of an export")?;
        let path = Some(reader.long("path of an export")?).filter(|path| path.len() <= PATH_BYTES_MAX);
        let path = Bytes::copy_from_slice(path.ok_or("path of an export")?);
        let flags = reader.u8("flags of an export")?;
        let denied = if flags & DENIES == 0 { 0 } else { reader.u32("denied operations")? };
        let denied = Operations::new(denied).ok_or("denied operations")?;
        let (writable, squash) = (flags & WRITABLE != 0, reader.bytes("squash")?);
        let squash =
            Squash::ALL.into_iter().find(|known| known.as_str().as_bytes() == squash).ok_or("squash")?;
        let history = flags & HISTORY != 0;
        let rule = ExportRule {
            writable,
            squash,
            uid: reader.u32("uid")?,
            gid: reader.u32("gid")?,
            denied,
            history,
            audit: flags & AUDIT != 0,
            quotas: flags & QUOTAS != 0,
        };
        let revoked = Some(reader.count("epoch of a revocation")?).filter(|epoch| *epoch != 0);
        let broker =
            (flags & BROKERED != 0).then(|| take_principal(reader, Role::Broker, "broker")).transpose()?;
        let classes = if flags & CLASSES == 0 { Vec::new() } else { Field::read(reader)? };
        let export = Export { principal, root, path, rule, classes, broker };
        Ok((PrincipalId::of(&export.principal), Self { export, revoked }))
    }
}

fn take_principal(
    reader: &mut Reader<'_>,
    role: Role,
    field: &'static str,
) -> Result<Principal, &'static str> {
    let name = std::str::from_utf8(reader.bytes(field)?).map_err(|_| field)?;
    Principal::new(role, name).map_err(|_| field)
}

impl StateRecord for AccessKeys {
    type Key = u8;
    const TABLE: u8 = 81;

    fn put<S: Sink>(&self, _: &u8, sink: &mut S) {
        sink.u64(self.epoch);
        sink.bytes(&self.tag_key.0);
        self.epoch_keys.iter().for_each(|key| sink.bytes(&key.0));
    }

    fn take(reader: &mut Reader<'_>) -> Result<(u8, Self), &'static str> {
        let epoch = reader.count("key epoch")?;
        let mut key = || reader.bytes("key")?.try_into().map(Key).map_err(|_| "key");
        Ok((0, Self { epoch, tag_key: key()?, epoch_keys: [key()?, key()?, key()?] }))
    }
}

impl Field for AccessKeys {
    fn write<S: Sink>(&self, sink: &mut S) {
        self.put(&0, sink);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        Self::take(reader).map(|(_, keys)| keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StateConfig;
    use crate::image::{image, restore};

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
        assert_eq!((restored.keys(), restored.export_named("a")), (state.keys(), Some(&new)));
        assert_eq!(restored.revoked_principals().collect::<Vec<_>>(), [PrincipalId::of(&old.principal)]);
    }
}
