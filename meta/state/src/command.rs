//! The commands in a group's log, and the results of applying them. Each command carries its time and region,
//! so applying it needs no outside input.

mod codec;

#[cfg(test)]
mod tests;

pub use crate::backup::command::BackupCommand;
pub use crate::chunk_servers::mode_command::ModeChange;
pub use crate::chunk_servers::rebalance::RebalanceOrder;
pub use crate::chunk_servers::rebalance_command::RebalanceChange;
pub use crate::classes::ClassCommand;
pub use crate::groups::command::{GroupCommand, Plan, Prepare, Resolution};
pub use crate::slots::command::SlotCommand;
pub use codec::DecodeError;

use crate::exports::ExportCommand;
use crate::hosts::{HostCommand, HostRefusal};
use crate::keys::KeyCommand;
use crate::trash::{PurgeReason, TrashItem};
use crate::undo::UndoCommand;
use crate::volumes::VolumeStep;
use crate::{Departure, Evidence, Nonce};
use mooseng_core::id::{InodeId, ReplicaId, ServerId, SessionId, SliceId, Slot};
use mooseng_core::label::DiskKind;
use mooseng_core::level::Level;
use mooseng_core::namespace::{Caller, Op, Outcome, Refusal};
use mooseng_core::setting::Setting;
use mooseng_core::slot_table::Ownership;
use mooseng_core::time::{Stamp, WallTime};
use mooseng_volume::{FederationCommand, VolumeError};
use std::collections::BTreeSet;
use std::time::Duration;

/// One log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Command {
    /// The leader's wall time, used for file timestamps.
    pub time: WallTime,
    /// The time since this leader's last command, by its monotonic clock, in whole microseconds. 0 for its first.
    pub elapsed: Duration,
    pub stamp: Stamp,
    /// The originating region, below 64. It becomes part of new inode ids.
    pub region: u8,
    /// Max extents this command deletes; later commands delete the rest. At least 1.
    pub deleted_max: u32,
    pub kind: CommandKind,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CommandKind {
    Noop,
    Export(ExportCommand),
    Backup(BackupCommand),
    Groups(GroupCommand),
    Volume(Box<VolumeStep>),
    Undo(UndoCommand),
    Keys(KeyCommand),
    Classes(ClassCommand),
    Chain(Box<crate::audit::ChainReport>),
    Federation(Box<FederationCommand>),
    /// Raises the format level, unless it is that high already.
    RaiseLevel {
        level: Level,
    },
    OpenSession {
        nonce: Nonce,
        /// The client caches replies and may be granted leases.
        caches: bool,
    },
    CloseSession {
        session: SessionId,
    },
    /// Ends sessions that timed out at the leader.
    ExpireSessions {
        sessions: Vec<SessionId>,
    },
    /// Sets whether these sessions may hold leases.
    SetCaching {
        sessions: Vec<SessionId>,
        caches: bool,
    },
    /// Ends all directory delegations of these sessions, unless they may still hold leases.
    Revoke {
        sessions: Vec<SessionId>,
    },
    Mutate {
        session: SessionId,
        /// The request's number in its session, from 1.
        sequence: u64,
        /// The lowest sequence whose reply the client still needs.
        low_water: u64,
        /// The slot the request was sent to.
        slot: Slot,
        op: Op,
        /// The credentials for permission checks.
        caller: Caller,
        plan: Option<Box<Plan>>,
    },
    /// Deletes orphans that no client has open according to the leader.
    Collect {
        orphans: Vec<InodeId>,
    },
    /// Removes records from the trash, and deletes the files that only they have kept.
    PurgeTrash {
        items: Vec<TrashItem>,
        reason: PurgeReason,
    },
    /// Deletes hidden extents, up to `deleted_max`. Starts with the file `first`, whose writes are waiting
    /// for this.
    DeleteCut {
        first: Option<InodeId>,
    },
    /// Allocates a replica id for a server's new incarnation as a group member.
    AllotReplica {
        server: ServerId,
        nonce: Nonce,
    },
    Hosts(HostCommand),
    /// Records a disk, and where its chunk server is.
    RegisterServer {
        server: ServerId,
        process: ServerId,
        kind: DiskKind,
        address: Box<str>,
        rack: Box<str>,
    },
    /// Drains, maintains or retires a chunk server.
    ServerMode {
        server: ServerId,
        change: ModeChange,
    },
    /// Changes a cluster-wide setting. `None` resets it.
    SetSetting {
        setting: Setting,
        value: Option<u64>,
        /// The field that the format level for tests adds.
        marks_hosts: bool,
    },
    Rebalance(RebalanceChange),
    /// Drops garbage slices whose parts were deleted wherever possible.
    ForgetSlices {
        slices: Vec<SliceId>,
    },
    /// Takes slices from their sessions, as far as they are still pending.
    AbandonSlices {
        slices: Vec<SliceId>,
    },
    /// Records that a part of a live slice moved from `source` to `target`. `None` means no server.
    MovePart {
        slice: SliceId,
        index: u8,
        source: Option<ServerId>,
        target: Option<ServerId>,
    },
}

impl CommandKind {
    pub fn set(setting: Setting, value: Option<u64>) -> Self {
        Self::SetSetting { setting, value, marks_hosts: setting == Setting::Test }
    }

    /// The session and sequence number of a client's change.
    pub fn request(&self) -> Option<(SessionId, u64)> {
        let Self::Mutate { session, sequence, .. } = self else { return None };
        Some((*session, *sequence))
    }
}

/// The result of applying a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// For the proposer, if it is still waiting.
    pub reply: Reply,
    /// For the replica itself.
    pub effects: Vec<Effect>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    Done,
    Session {
        session: SessionId,
    },
    /// The op's outcome and the log index at which it took effect. A retry gets the original index.
    Outcome {
        outcome: Outcome,
        index: u64,
    },
    Replica {
        replica: ReplicaId,
    },
    /// The number of the admitted host or chunk server, or 0.
    Hosts(Result<ServerId, HostRefusal>),
    /// The session was never opened, is closed, or has expired. This attempt was not executed.
    UnknownSession,
    /// The sequence is below the client's low-water mark, so no reply is cached. This attempt was not
    /// executed.
    AnswerGone,
    /// Too far ahead of the client's oldest request in flight. Not executed: the client waits for older
    /// replies and retries with the same sequence.
    TooManyInFlight,
    TooManySessions,
    /// The file has too many cuts or too much to save, its volume waits, or a delegation is in the way. Not executed: the
    /// client retries with the same sequence.
    HasToWait,
    /// The change fits its quotas, but not the allowances. Not executed: the leader claims one, and proposes it again.
    NeedsAllowance(crate::Shortage),
    /// An intent is in the way, or the plan is outdated or missing. Not executed: the leader plans anew.
    Again,
    /// Another group owns the slot. Not executed.
    WrongGroup {
        slot: Slot,
    },
    /// The leader's reply to a request for another owner of the slot. If `owner` is a later one, this group has
    /// executed no copy of the request, and never will.
    Redirect {
        slot: Slot,
        owner: Ownership,
    },
    /// The hash of the staged records.
    Staged(u128),
    /// The entry has removed these slots from the group, or added them.
    SlotsMoved(Box<Departure>),
    Prepared(Evidence),
    /// The result of a command for a volume or the federation.
    Volume(Result<(), VolumeError>),
    /// The command would alter these further inodes. Not executed: the leader recalls them, and proposes it again.
    Recall(BTreeSet<InodeId>),
    /// The request is in its volume's outbox. The leader proposes it again when the home's reply has arrived.
    Forwarded,
    /// A maintenance command was refused and changed nothing.
    Refused(Refusal),
}

/// A session change that the replica must react to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    SessionOpened(SessionId),
    SessionEnded(SessionId),
    CachingEnabled(SessionId),
    CachingDisabled(SessionId),
}
