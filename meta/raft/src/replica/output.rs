//! A replica's outputs and results. They are plain values; the driver executes them.

use bytes::Bytes;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId};
use raft::eraftpb::{Message, MessageType};

/// An outgoing message to another replica.
#[derive(Clone, PartialEq, Debug)]
pub struct OutgoingMessage {
    pub target: ReplicaId,
    pub message: Message,
    /// This replica's clock, nanoseconds.
    pub sent: u64,
    /// The last `sent` received from the target as leader of this term.
    pub echo: u64,
}

/// A committed entry to apply. Membership changes have already taken effect.
#[derive(Clone, PartialEq, Debug)]
pub struct CommittedEntry {
    pub index: u64,
    pub term: u64,
    pub context: Bytes,
    /// Empty for Raft's internal entries.
    pub data: Bytes,
}

impl OutgoingMessage {
    /// The vote or acknowledgement in this message, as an event. The sender must remember it across crashes.
    pub fn promise(&self, group: GroupId, replica: ReplicaId) -> Option<Event> {
        let Message { term, index, reject, .. } = self.message;
        match self.message.get_msg_type() {
            MessageType::MsgRequestVote => Some(Event::Voted { group, replica, term, candidate: replica }),
            MessageType::MsgRequestVoteResponse if !reject => {
                Some(Event::Voted { group, replica, term, candidate: self.target })
            }
            // Index 0 only notifies a stale leader of a later term.
            MessageType::MsgAppendResponse if !reject && index > 0 => {
                Some(Event::Acknowledged { group, replica, term, leader: self.target, index })
            }
            _ => None,
        }
    }
}

/// A state change reported to the driver.
#[derive(Clone, PartialEq, Debug)]
pub enum Notice {
    Elected {
        term: u64,
    },
    SteppedDown {
        term: u64,
    },
    /// As leader of `term`, it committed up to `index`, an entry of term `counted`.
    Committed {
        term: u64,
        index: u64,
        counted: u64,
    },
    /// The uncertain tail is resolved at log index `end`. `vouched`: no acknowledged entry can have been lost.
    Cleared {
        end: u64,
        vouched: bool,
    },
    /// The membership has changed.
    Members,
}

/// Actions for the driver to execute.
#[derive(Debug, Default)]
pub struct Output {
    /// Records to persist atomically, in output order. Call [`persisted`](super::Replica::persisted) once
    /// when they are durable.
    pub records: Vec<Bytes>,
    pub send: Vec<OutgoingMessage>,
    /// Replace the state with the snapshot passed to [`snapshot_ready`](super::Replica::snapshot_ready).
    pub installed: Option<u64>,
    /// To be applied before the replica is called again.
    pub committed: Vec<CommittedEntry>,
    /// (Ticket, index): each read may be served once its index is applied.
    pub reads: Vec<(u64, u64)>,
    pub notices: Vec<Notice>,
}

/// A leader's snapshot that must be fetched.
#[derive(Clone, PartialEq, Debug)]
pub struct SnapshotFetch {
    pub source: ReplicaId,
    pub index: u64,
    pub term: u64,
    pub manifest: Bytes,
}

/// The result of handling a message.
#[derive(Clone, PartialEq, Debug)]
pub enum Stepped {
    Accepted,
    /// The message is deferred until its snapshot is fetched and durable.
    Fetch(SnapshotFetch),
}

/// Why a leader-only operation was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeaderRefusal {
    NotLeader,
    /// Nothing was proposed: too much is in flight, or a leadership transfer is in progress.
    Busy,
    /// The group is at its member limit.
    TooManyMembers,
}
