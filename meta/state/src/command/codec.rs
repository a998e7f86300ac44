//! Encodes commands as the `CommandRecord` of `log.proto`. Decoding validates every field, because the bytes
//! come from disk.

use super::{Command, CommandKind, ModeChange, RebalanceChange};
use crate::Field;
use bytes::Bytes;
use mooseng_core::id::{InodeId, ServerId, SessionId};
use mooseng_core::label::DiskKind;
use mooseng_core::level::Level;
use mooseng_core::namespace::Op;
use mooseng_core::setting::Setting;
use mooseng_core::time::{Stamp, WallTime};
use mooseng_net::convert::{
    self, Malformed, SEQUENCE_RANGE_BITS, caller, count, nonce, part_index, required, session, sessions,
    slice, slot, write_caller,
};
use mooseng_net::proto::log as proto;
use prost::Message;
use std::time::Duration;

/// Each level has one format. The numbers up to this one belong to development builds, and are refused.
const FORMAT_OFFSET: u32 = 15;

fn format_of(level: Level) -> u32 {
    FORMAT_OFFSET + u32::from(level.get())
}

/// Why a command cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// Written by a newer build. Skipping it would make the replica diverge, so the replica stops until it is
    /// upgraded.
    #[error("command from a newer version ({0}): upgrade this server")]
    Newer(String),
    #[error("command from an older version (format {0}): start the version of MooseNG that wrote it")]
    Older(u32),
    #[error("malformed command: {0}")]
    Malformed(#[from] Malformed),
}

impl Command {
    pub fn encode(&self) -> Bytes {
        assert!(self.region < 64, "the region must fit in six bits of an inode id");
        let record = proto::CommandRecord {
            format: self.format(),
            time: self.time.0,
            elapsed_micros: u64::try_from(self.elapsed.as_micros()).unwrap_or(u64::MAX),
            stamp: self.stamp.0,
            region: u32::from(self.region),
            deleted_max: self.deleted_max,
            kind: Some(encode_kind(&self.kind)),
        };
        Bytes::from(record.encode_to_vec())
    }

    /// The oldest format that can express this command, so that older builds keep working where possible.
    fn format(&self) -> u32 {
        match &self.kind {
            // A build that does not support the new level must stop here.
            CommandKind::RaiseLevel { level } => format_of(*level),
            kind => format_of(kind.level()),
        }
    }

    /// The level that a build must support to apply an encoded command, even one that this build cannot decode.
    pub fn level_of(bytes: &[u8]) -> Level {
        // The format is the first field.
        let format = bytes.strip_prefix(&[1 << 3]).and_then(|rest| prost::decode_length_delimiter(rest).ok());
        let format = format.and_then(|format| u32::try_from(format).ok()).unwrap_or(0);
        Level::new(format.saturating_sub(FORMAT_OFFSET)).unwrap_or(Level::OLDEST)
    }

    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let record = proto::CommandRecord::decode(bytes)
            .map_err(|error| Malformed::new("command", error.to_string()))?;
        count("command.format", u64::from(record.format))?;
        if record.format > format_of(Level::TEST) {
            return Err(DecodeError::Newer(format!("format {}", record.format)));
        }
        if record.format < format_of(Level::OLDEST) {
            return Err(DecodeError::Older(record.format));
        }
        count("command.deleted_max", u64::from(record.deleted_max))?;
        let region = u8::try_from(record.region).ok().filter(|region| *region < 64);
        let region = region
            .ok_or_else(|| Malformed::new("command.region", format!("{} is not below 64", record.region)))?;
        // A kind that this build does not know was skipped as an unknown field.
        let kind = record.kind.ok_or_else(|| DecodeError::Newer("unknown kind".into()))?;
        if let proto::command_record::Kind::Mutate(mutate) = &kind
            && mutate.op.as_ref().is_some_and(|op| op.kind.is_none())
        {
            return Err(DecodeError::Newer("unknown operation".into()));
        }
        let (time, stamp) = (WallTime(record.time), Stamp(record.stamp));
        let elapsed = Duration::from_micros(record.elapsed_micros);
        Ok(Self { time, elapsed, stamp, region, deleted_max: record.deleted_max, kind: decode_kind(kind)? })
    }
}

fn known_level(number: u32) -> Result<Level, Malformed> {
    let level = Level::new(number).filter(|level| *level <= Level::TEST);
    level.ok_or_else(|| Malformed::new("raise_level", format!("{number} is not a level of this build")))
}

fn known_setting(number: u32) -> Result<Setting, Malformed> {
    Setting::numbered(number)
        .ok_or_else(|| Malformed::new("set_setting", format!("{number} is not a setting")))
}

fn field<T: Field>(name: &'static str, bytes: &[u8]) -> Result<T, Malformed> {
    T::from_bytes(bytes).map_err(|field| Malformed::new(name, format!("invalid {field}")))
}

fn decode_mutate(mutate: proto::MutateCommand) -> Result<CommandKind, Malformed> {
    let first = u64::from(mutate.range) << SEQUENCE_RANGE_BITS;
    Ok(CommandKind::Mutate {
        session: session("mutate.session", mutate.session)?,
        sequence: mutate.sequence ^ first,
        low_water: mutate.low_water ^ first,
        slot: slot("mutate.slot", mutate.slot)?,
        op: Op::try_from(required("mutate.op", mutate.op)?)?,
        caller: caller("mutate.caller", mutate.caller)?,
        plan: if mutate.plan.is_empty() { None } else { Some(Box::new(field("mutate.plan", &mutate.plan)?)) },
    })
}

fn decode_registration(register: proto::RegisterServerCommand) -> Result<CommandKind, Malformed> {
    Ok(CommandKind::RegisterServer {
        server: ServerId(count("register_server.server", register.server)?),
        process: ServerId(register.process),
        kind: required("register_server.kind", DiskKind::from_raw(register.kind))?,
        address: register.address.into(),
        rack: register.rack.into(),
    })
}

fn encode_open(nonce: &[u8]) -> proto::OpenSessionCommand {
    proto::OpenSessionCommand { nonce: Bytes::copy_from_slice(nonce) }
}

fn raw_ids(sessions: &[SessionId]) -> Vec<u64> {
    sessions.iter().map(|session| session.0).collect()
}

#[expect(clippy::too_many_lines, reason = "lists every command kind")]
fn encode_kind(kind: &CommandKind) -> proto::command_record::Kind {
    use proto::command_record::Kind;
    match kind {
        CommandKind::Noop => Kind::Noop(proto::NoopCommand {}),
        CommandKind::Hosts(command) => Kind::Hosts(command.into()),
        CommandKind::Export(command) => Kind::Export(command.into()),
        CommandKind::Backup(command) => Kind::Backup(command.into()),
        CommandKind::Groups(command) => Kind::Groups(command.to_bytes()),
        CommandKind::Undo(command) => Kind::Undo(command.to_bytes()),
        CommandKind::Keys(command) => Kind::Keys(command.to_bytes()),
        CommandKind::Chain(report) => Kind::Chain(report.to_bytes()),
        CommandKind::Classes(command) => Kind::Classes(command.to_bytes()),
        CommandKind::Volume(step) => Kind::Volume(step.to_bytes()),
        CommandKind::PurgeTrash { items, reason } => Kind::PurgeTrash((*reason, items.clone()).to_bytes()),
        CommandKind::Federation(command) => Kind::Federation(command.to_bytes()),
        CommandKind::RaiseLevel { level } => Kind::RaiseLevel(level.get().into()),
        CommandKind::OpenSession { nonce, caches: true } => Kind::OpenCachingSession(encode_open(nonce)),
        CommandKind::OpenSession { nonce, caches: false } => Kind::OpenSession(encode_open(nonce)),
        CommandKind::CloseSession { session } => {
            Kind::CloseSession(proto::CloseSessionCommand { session: session.0 })
        }
        CommandKind::ExpireSessions { sessions } => {
            Kind::ExpireSessions(proto::ExpireSessionsCommand { sessions: raw_ids(sessions) })
        }
        CommandKind::SetCaching { sessions, caches } => {
            Kind::SetCaching(proto::SetCachingCommand { sessions: raw_ids(sessions), caches: *caches })
        }
        CommandKind::Revoke { sessions } => {
            Kind::Revoke(proto::RevokeDelegationsCommand { sessions: raw_ids(sessions) })
        }
        CommandKind::Mutate { session, sequence, low_water, slot, op, caller, plan } => {
            let range = sequence >> SEQUENCE_RANGE_BITS;
            Kind::Mutate(proto::MutateCommand {
                session: session.0,
                range: range as u32,
                sequence: sequence ^ (range << SEQUENCE_RANGE_BITS),
                low_water: low_water ^ (range << SEQUENCE_RANGE_BITS),
                slot: u32::from(slot.get()),
                op: Some(op.into()),
                caller: write_caller(caller),
                plan: plan.as_deref().map(Field::to_bytes).unwrap_or_default(),
            })
        }
        CommandKind::AllotReplica { server, nonce } => Kind::AllotReplica(proto::AllotReplicaCommand {
            server: server.0,
            nonce: Bytes::copy_from_slice(nonce),
        }),
        CommandKind::Collect { orphans } => {
            Kind::Collect(proto::CollectCommand { orphans: orphans.iter().map(|id| id.raw()).collect() })
        }
        CommandKind::DeleteCut { first } => {
            Kind::DeleteCut(proto::DeleteCutCommand { first: first.map_or(0, InodeId::raw) })
        }
        CommandKind::RegisterServer { server, process, kind, address, rack } => {
            Kind::RegisterServer(proto::RegisterServerCommand {
                server: server.0,
                process: process.0,
                kind: *kind as u32,
                address: address.to_string(),
                rack: rack.to_string(),
            })
        }
        CommandKind::ServerMode { server, change } => Kind::ServerMode(change.encode(*server)),
        CommandKind::SetSetting { setting, value } => {
            Kind::SetSetting(proto::SetSettingCommand { setting: *setting as u32, value: *value })
        }
        CommandKind::Rebalance(change) => Kind::Rebalance(change.encode()),
        CommandKind::ForgetSlices { slices } => {
            let slices = slices.iter().map(|slice| slice.raw()).collect();
            Kind::ForgetSlices(proto::ForgetSlicesCommand { slices })
        }
        CommandKind::MovePart { slice, index, source, target } => Kind::MovePart(proto::MovePartCommand {
            slice: slice.raw(),
            index: u32::from(*index),
            source: source.map_or(0, |server| server.0),
            target: target.map_or(0, |server| server.0),
        }),
    }
}

fn decode_kind(kind: proto::command_record::Kind) -> Result<CommandKind, Malformed> {
    use proto::command_record::Kind;
    Ok(match kind {
        Kind::Noop(proto::NoopCommand {}) => CommandKind::Noop,
        Kind::Hosts(command) => CommandKind::Hosts(required("hosts.kind", command.kind)?.try_into()?),
        Kind::Export(command) => CommandKind::Export(command.try_into()?),
        Kind::Backup(command) => CommandKind::Backup(command.try_into()?),
        Kind::RaiseLevel(number) => CommandKind::RaiseLevel { level: known_level(number)? },
        Kind::OpenSession(open) => {
            CommandKind::OpenSession { nonce: nonce("open_session.nonce", &open.nonce)?, caches: false }
        }
        Kind::OpenCachingSession(open) => {
            let nonce = nonce("open_caching_session.nonce", &open.nonce)?;
            CommandKind::OpenSession { nonce, caches: true }
        }
        Kind::CloseSession(close) => {
            CommandKind::CloseSession { session: session("close_session.session", close.session)? }
        }
        Kind::ExpireSessions(expire) => {
            CommandKind::ExpireSessions { sessions: sessions("expire_sessions.sessions", expire.sessions)? }
        }
        Kind::SetCaching(set) => {
            let sessions = sessions("set_caching.sessions", set.sessions)?;
            CommandKind::SetCaching { sessions, caches: set.caches }
        }
        Kind::Revoke(revoke) => {
            CommandKind::Revoke { sessions: sessions("revoke.sessions", revoke.sessions)? }
        }
        Kind::Mutate(mutate) => decode_mutate(mutate)?,
        Kind::Groups(bytes) => CommandKind::Groups(field("groups", &bytes)?),
        Kind::Undo(bytes) => CommandKind::Undo(field("undo", &bytes)?),
        Kind::Keys(bytes) => CommandKind::Keys(field("keys", &bytes)?),
        Kind::Chain(bytes) => CommandKind::Chain(field("chain", &bytes)?),
        Kind::Classes(bytes) => CommandKind::Classes(field("classes", &bytes)?),
        Kind::Volume(bytes) => CommandKind::Volume(field("volume", &bytes)?),
        Kind::PurgeTrash(bytes) => {
            field("purge_trash", &bytes).map(|(reason, items)| CommandKind::PurgeTrash { items, reason })?
        }
        Kind::Federation(bytes) => CommandKind::Federation(field("federation", &bytes)?),
        Kind::AllotReplica(allot) => CommandKind::AllotReplica {
            server: ServerId(allot.server),
            nonce: nonce("allot_replica.nonce", &allot.nonce)?,
        },
        Kind::Collect(collect) => {
            CommandKind::Collect { orphans: convert::inodes("collect.orphans", collect.orphans)? }
        }
        Kind::DeleteCut(proto::DeleteCutCommand { first: 0 }) => CommandKind::DeleteCut { first: None },
        Kind::DeleteCut(proto::DeleteCutCommand { first }) => {
            CommandKind::DeleteCut { first: Some(convert::inode("delete_cut.first", first)?) }
        }
        Kind::RegisterServer(register) => decode_registration(register)?,
        Kind::ServerMode(command) => {
            let (server, change) = ModeChange::decode(command)?;
            CommandKind::ServerMode { server, change }
        }
        Kind::SetSetting(set) => {
            CommandKind::SetSetting { setting: known_setting(set.setting)?, value: set.value }
        }
        Kind::Rebalance(command) => CommandKind::Rebalance(RebalanceChange::decode(command)?),
        Kind::ForgetSlices(forget) => {
            let each = forget.slices.into_iter().map(|raw| slice("forget_slices.slices", raw));
            CommandKind::ForgetSlices { slices: each.collect::<Result<_, Malformed>>()? }
        }
        Kind::MovePart(moved) => CommandKind::MovePart {
            slice: slice("move_part.slice", moved.slice)?,
            index: part_index("move_part.index", moved.index)?,
            source: convert::server(moved.source),
            target: convert::server(moved.target),
        },
    })
}
