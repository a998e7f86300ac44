//! Encodes a command as one byte for its format, and its fields. Decoding validates them, because the bytes come from disk.

use super::{Command, CommandKind};
use crate::{Field, Reader, Sink, fields};
use bytes::Bytes;
use mooseng_core::codec::level_of;
use mooseng_core::id::{SLOTS, ServerId, SessionId};
use mooseng_core::level::Level;
use mooseng_core::namespace::Op;
use mooseng_net::proto::namespace as proto;
use prost::Message;

/// Each level has one format. The numbers up to this one belong to development builds, and are refused.
const FORMAT_OFFSET: u8 = 19;

fields!(struct Command { time, elapsed, stamp, region, deleted_max, kind }
    where |command| command.region < 64 && command.deleted_max > 0);

fields!(enum CommandKind {
    1 => Noop,
    2 => RaiseLevel { level },
    3 => OpenSession { nonce, caches },
    4 => CloseSession { session },
    5 => ExpireSessions { sessions },
    6 => SetCaching { sessions, caches },
    7 => Revoke { sessions },
    8 => Mutate { session, sequence, low_water, slot, op as WireOp, caller, plan },
    9 => Collect { orphans },
    10 => PurgeTrash { items, reason },
    11 => DeleteCut { first },
    12 => AllotReplica { server, nonce },
    13 => RegisterServer { server, process, kind, address, rack },
    14 => ServerMode { server, change },
    15 => SetSetting { setting, value } later { 1 => marks_hosts since 200 },
    16 => Rebalance(change),
    17 => ForgetSlices { slices },
    18 => MovePart { slice, index, source, target },
    19 => Hosts(command),
    20 => Export(command),
    21 => Backup(command),
    22 => Groups(command),
    23 => Volume(step),
    24 => Federation(command),
    25 => Undo(command),
    26 => Keys(command),
    27 => Classes(command),
    28 => Chain(report),
    29 => AbandonSlices { slices },
} where CommandKind::is_valid);

/// An operation has the same protobuf message in the log as in a call.
struct WireOp;

impl WireOp {
    fn write<S: Sink>(op: &Op, sink: &mut S) {
        sink.needs(op.level());
        sink.long_with(|| proto::Op::from(op).encode_to_vec());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Op, &'static str> {
        let wire = proto::Op::decode(reader.long("operation")?).map_err(|_| "operation")?;
        wire.try_into().map_err(|_| "operation")
    }
}

/// Why a command cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// Written by a newer build. Skipping it would make the replica diverge, so the replica stops until it is
    /// upgraded.
    #[error("command from a newer version (format {0}): upgrade this server")]
    Newer(u8),
    #[error("command from an older version (format {0}): start the version of MooseNG that wrote it")]
    Older(u8),
    #[error("malformed command: invalid {0}")]
    Malformed(&'static str),
}

impl CommandKind {
    /// The lowest level at which this command may enter the log. A replica of an older build would stop at it.
    pub fn level(&self) -> Level {
        if let Self::RaiseLevel { .. } = self { Level::OLDEST } else { level_of(self) }
    }

    fn is_valid(&self) -> bool {
        let is_session = |session: &SessionId| session.0 > 0;
        match self {
            Self::CloseSession { session } => is_session(session),
            Self::Mutate { session, slot, .. } => is_session(session) && slot.get() != SLOTS,
            Self::ExpireSessions { sessions }
            | Self::SetCaching { sessions, .. }
            | Self::Revoke { sessions } => sessions.iter().all(is_session),
            Self::RegisterServer { server, .. } | Self::ServerMode { server, .. } => *server != ServerId(0),
            Self::MovePart { index, source, target, .. } => {
                *index < 64 && ![source, target].contains(&&Some(ServerId(0)))
            }
            _ => true,
        }
    }
}

impl Command {
    /// Uses the oldest format that can express the command, so that older builds keep working where possible.
    pub fn encode(&self) -> Bytes {
        assert!(self.region < 64, "the region must fit in six bits of an inode id");
        let mut bytes = Vec::with_capacity(192);
        bytes.push(FORMAT_OFFSET + level_of(self).get());
        self.write(&mut bytes);
        // The log keeps many commands in memory.
        bytes.into_boxed_slice().into()
    }

    /// The level that a build must support to apply an encoded command, even one that this build cannot decode.
    pub fn level_of(bytes: &[u8]) -> Level {
        let level = bytes.first().and_then(|format| Level::new(format.saturating_sub(FORMAT_OFFSET).into()));
        level.unwrap_or(Level::OLDEST)
    }

    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let (&format, fields) = bytes.split_first().ok_or(DecodeError::Malformed("format"))?;
        match Level::new(format.saturating_sub(FORMAT_OFFSET).into()) {
            Some(level) if level.is_known() => {
                Reader::up_to(level, fields).whole().map_err(DecodeError::Malformed)
            }
            _ if format < FORMAT_OFFSET + Level::OLDEST.get() => Err(DecodeError::Older(format)),
            _ => Err(DecodeError::Newer(format)),
        }
    }
}
